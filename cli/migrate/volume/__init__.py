"""Reads the directories of a stopped MinIO as the source of a migration (docs/internals/minio-volumes.md)."""
