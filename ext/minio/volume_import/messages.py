"""What a node and its import worker send each other, as lines of JSON. Both are always of the same version."""

from typing import Literal, TypeAlias

import msgspec

from ext.minio.volume_import.record import ImportRecord


class ImportJob(msgspec.Struct, frozen=True, kw_only=True):
    """What the worker needs to know.

    Attributes:
        volumes: The directories of `server`.
        socket_directory: Holds the admin socket that only the worker uses.
        cluster: The id of the store, in hexadecimal.
        record: What earlier starts have left.
        root_user: The name of MinIO's root user, which the volumes do not hold.
        capacity_bytes: How much object data the drives can still take.
        data_shards: The k of the store's code.
        accepted_gaps: The setting `import.accepted_gaps`.
        ignored_changes: The setting `import.ignored_changes`.
    """

    volumes: list[bytes]
    socket_directory: bytes
    cluster: str
    record: ImportRecord | None
    root_user: str
    capacity_bytes: int
    data_shards: int
    accepted_gaps: int
    ignored_changes: str


class MinioImportProgress(msgspec.Struct, frozen=True, tag=True):
    """Event: how far the import has come. `copied_bytes` counts from this start of the node."""

    step: Literal["reading its metadata", "copying", "checking that it has stopped"]
    keys: int = 0
    total_keys: int = 0
    copied_bytes: int = 0
    total_bytes: int = 0


class MinioImportFinding(msgspec.Struct, frozen=True, tag=True):
    """Event: something was not carried over (`is_gap`), or works differently than it did on MinIO."""

    is_gap: bool
    count: int
    reason: str
    examples: str


class MinioImported(msgspec.Struct, frozen=True, tag=True):
    """Event: the import is complete."""

    buckets: int
    versions: int
    bytes: int
    gaps: int
    report: str


class ImportRefusal(msgspec.Struct, frozen=True, tag=True):
    """Why the node must not serve, with the way out."""

    reason: str


WorkerMessage: TypeAlias = MinioImportProgress | MinioImportFinding | MinioImported | ImportRefusal
