"""Rebalancing: decides which positions move to other drives, and carries these changes out."""
