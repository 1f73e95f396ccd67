"""Replication: sends the versions of a bucket to buckets on a remote (ADR 48)."""
