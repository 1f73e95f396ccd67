"""The settings of buckets: CORS, default encryption, lifecycle rules and ownership."""
