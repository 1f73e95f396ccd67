"""Reads the directories of a stopped MinIO, and never changes them (docs/internals/minio-volumes.md).

`opening` recognizes the drives, and returns a `Volume` (`base`) of one of two kinds: `erasure_mode` or `file_mode`. A
volume walks its directories (`files`), and describes each key with its `versions`, whose bytes `data` reads. Whatever
cannot be read is reported as one of the `gaps`. `buckets`, `identities` and `configuration` read MinIO's own objects,
and `source` offers all of this to a migration.
"""
