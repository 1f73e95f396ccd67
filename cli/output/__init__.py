"""Formats the responses of admin operations for people. Scripts get the same data as JSON."""
