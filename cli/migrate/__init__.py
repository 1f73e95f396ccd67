"""`storectl migrate`, which copies buckets with all versions and settings from another S3 server (ADR 43)."""
