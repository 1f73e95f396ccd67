"""The settings of buckets, such as CORS, encryption, ownership, lifecycle and replication rules, and expiry."""
