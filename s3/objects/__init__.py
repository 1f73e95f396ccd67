"""The S3 attributes of objects: metadata, tags, ETags, Object Lock and encryption."""
