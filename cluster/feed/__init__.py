"""The change feed, which delivers the changes of buckets to their subscribers at least once (ADR 45)."""
