"""Carries over what only MinIO has, and S3 cannot read: its identities and the quotas of its buckets."""
