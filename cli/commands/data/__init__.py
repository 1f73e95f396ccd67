"""The commands for buckets, accounts, multipart uploads and share links."""
