"""Quotas: counts what buckets, accounts and users store, and enforces their limits."""
