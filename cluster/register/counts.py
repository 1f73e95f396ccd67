"""Defines what a register adds to the usage of its bucket, and the messages that read a drive's totals.

A drive stores the counts of each row with the row, and updates the total of its bucket and its tag in the same
transaction. The totals therefore always equal the sum over the drive's rows, whichever way these have come or gone.
"""

from collections.abc import Iterable, Sequence

import msgspec

from cluster.base.ids import RowKey
from cluster.base.wire import Wire
from cluster.register.fields import (
    WireBuckets,
    WireInt,
    WireInts,
)
from cluster.register.keys import BUCKET_ID_BYTES, SPILL_ROW_BYTES, is_object, is_segment, is_spill
from cluster.register.records import KeyState

RECORD_BYTES = 128  # the fixed part of the metadata; the key and the attributes are added to it


class Counts(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """What one register, or a whole bucket, holds."""

    objects: int = 0  # keys whose newest version is not a delete marker
    versions: int = 0  # without delete markers
    delete_markers: int = 0
    uploads: int = 0
    bytes: int = 0  # of the versions' data
    quota_bytes: int = 0  # see counted_bytes; it includes delete markers and open uploads
    tiered_bytes: int = 0  # the part of `bytes` that has moved to a tier, even if it is restored
    kept_bytes: int = (
        0  # see counted_bytes; of the versions that only snapshots hold, and in no other field
    )


NO_COUNTS = Counts()


class ReadCounts(Wire, frozen=True, kw_only=True, tag=40):
    """Requests a voting drive's totals for these buckets, including all states that it has accepted so far."""

    buckets: WireBuckets
    epoch: WireInt
    key_space: WireInt = -1
    partitions: WireInts = ()  # by default, all in which the drive votes


class DriveCounts(Wire, frozen=True, tag=40):
    """The reply to ReadCounts, in the order of the request.

    `hints` is a sample of the drive's hints. Each is a bitmap of the positions that have missed a row, and whose totals
    may therefore be out of date. For a while after a split, the drive can only count whole families of partitions that
    were one under `tagged_mask`. If the request cuts through a family, `counts` is empty.
    """

    counts: Sequence[Counts]
    hints: WireInts
    hinted: WireInts = ()  # the partition of each hint
    tagged_mask: WireInt = 0


def counted_bytes(key: bytes, size: int, attributes: bytes = b"") -> int:
    """Returns the bytes that a version or a part counts towards a quota: its data, or its metadata if that is larger.

    Data and metadata together therefore never exceed twice the quota.
    """
    return max(size, RECORD_BYTES + len(key) + len(attributes))


def count_register(row: RowKey, state: KeyState) -> Counts:
    """Returns what a register adds to the usage of its bucket.

    Only the key's own register counts the object, while its spill registers count their versions. A segment of the
    change feed is counted under the pseudo-bucket of its queue, and its `bytes` are the number of its changes. All
    other rows, such as parts and system registers, count nothing.
    """
    if is_object(row):
        key = row[BUCKET_ID_BYTES + 1 :]
        objects = int(state.live is not None)
    elif is_spill(row):
        key = row[SPILL_ROW_BYTES:]
        objects = 0
    elif is_segment(row):
        key = b""
        objects = 0
    else:
        return NO_COUNTS
    markers = 0
    size = 0
    quota_bytes = 0
    tiered_bytes = 0
    for version in state.versions:
        markers += version.delete_marker
        size += version.size
        if version.tiered is not None:
            tiered_bytes += version.size
        quota_bytes += counted_bytes(key, version.size, version.attributes)
    for upload in state.uploads:
        quota_bytes += counted_bytes(key, 0, upload.attributes) + upload.counted_bytes
    versions = len(state.versions) - markers
    kept_bytes = 0
    for version in state.kept:
        kept_bytes += counted_bytes(key, version.size, version.attributes)
    uploads = len(state.uploads)
    return Counts(objects, versions, markers, uploads, size, quota_bytes, tiered_bytes, kept_bytes)


def add_counts(counts: Iterable[Counts]) -> Counts:
    """Returns the sum, field by field."""
    columns = zip(*map(msgspec.structs.astuple, counts), strict=True)
    return Counts(*map(sum, columns))
