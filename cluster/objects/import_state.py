"""The progress of an import of MinIO's volumes (ADR 117).

It is a register of the store, so no crash or copy leaves it ahead of the records, and every node can read it.
"""

import enum
from collections.abc import Collection
from typing import NamedTuple

import msgspec

from cluster.layout.document import ImportStage
from cluster.metadata.document import Document
from cluster.metadata.register_client import RegisterClient


class ImportPhase(enum.IntEnum):
    """The steps of an import, in their order. MinIO's files are unchanged before MOVING."""

    UNBEGUN = 0
    PREPARING = 1  # no client has been served, so the next start discards what the store has
    SWEEPING = 2  # some keys have no record yet
    COPYING = 3  # the data of several drives is copied, so that the store can repair it
    RESTING = 4  # the operator has yet to give up the way back
    MOVING = 5
    CLEARING = 6  # only MinIO's own directory is left
    ENDED = 7


class WalkPosition(NamedTuple):
    """The first key that a walk over all buckets has yet to handle."""

    bucket: str = ""
    key: str = ""


class ImportState(msgspec.Struct, frozen=True, kw_only=True):
    """The system document `minio-import`.

    Attributes:
        buckets: The ids of the buckets that the import has created. A later bucket of the same name inherits nothing.
        position: That of the sweep, or of the copying.
        keys: With `versions`, `data_bytes` and `gaps`, what the sweep has found so far.
        accepted_gaps: The settings and identities that were left out with the operator's consent.
        fingerprint: That of MinIO's identities and settings, and of the keys that the sweep has passed.
        activity: What `read_activity` returned when the fingerprint was last known to be right.
        checked_ms: The wall time at which the import began. MinIO has stored the later versions since.
        has_ignored_changes: The operator has accepted that MinIO has changed its data since the import began.
        is_copied: No record refers to MinIO's files.
        surveyed_ms: The wall time of the survey whose missing versions the operator has given up.
        accepted_stranded: How many of these are records whose data MinIO's files no longer have.
        moved_keys: The keys whose files were removed.
    """

    phase: ImportPhase = ImportPhase.UNBEGUN
    buckets: dict[str, bytes] = {}
    position: WalkPosition = WalkPosition()
    keys: int = 0
    versions: int = 0
    data_bytes: int = 0
    gaps: int = 0
    accepted_gaps: int = 0
    fingerprint: str = ""
    activity: frozenset[int] = frozenset()
    checked_ms: int = 0
    has_ignored_changes: bool = False
    is_copied: bool = False
    surveyed_ms: int = 0
    accepted_stranded: int = 0
    moved_keys: int = 0

    @property
    def stage(self) -> ImportStage:
        """What the layout must say."""
        if self.phase is ImportPhase.SWEEPING:
            return "keys"
        return "" if self.is_copied else "data"

    def has_swept(self, bucket: str, key: str) -> bool:
        """Returns whether the sweep has passed a key."""
        return self.phase > ImportPhase.SWEEPING or (bucket, key) < self.position


_decoder = msgspec.msgpack.Decoder(ImportState)


def import_document(registers: RegisterClient) -> Document[ImportState]:
    """Returns the document. Only the storage process writes it."""
    return Document(registers, b"minio-import", _decoder, ImportState())


async def read_imported_buckets(registers: RegisterClient) -> Collection[str] | None:
    """Returns the names of the imported buckets, including deleted ones, or None if the store has not imported MinIO.

    Raises the errors of Document.read.
    """
    state = await import_document(registers).read()
    return state.buckets.keys() if state.phase >= ImportPhase.SWEEPING else None
