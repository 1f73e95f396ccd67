"""Scans of a bucket that answer where an object is, and what takes the space. They keep nothing between two pages."""
