"""The record, which is the value of a register: a key's versions, its open uploads, and its recent operations.

All classes here are frozen, array-like msgspec structs, with the same encoding on drives and on the wire
(docs/formats/records.md). The cluster layer treats `attributes` (the S3 metadata) as opaque bytes, and only compares
ETags for equality.

A *body* is the data of one PUT or of one part. It is normally erasure-coded into shards, which a Part describes. A
*body row* is something else: bytes that every drive stores beside the record, and that a BodyRef names. They are the
data of a small (*inline*) object, or a part list that is too long for the record.
"""

import enum
import functools
from collections.abc import Callable
from contextlib import suppress
from typing import NewType

import msgspec
import xxhash

from cluster.base.clock import BALLOT_ZERO, Ballot
from cluster.base.ids import DataId, OpId, RowKey, UploadId
from cluster.base.path_sizes import SMALL_SHARD_BYTES
from cluster.register.version_ids import ORDER_BYTES, foreign_id_of

# 16 bytes, unique: the data id of an inline object, or the hash of a part list.
BodyId = NewType("BodyId", bytes)

# A longer part list is stored as a body row, so that HEAD and LIST do not read it.
PARTS_IN_RECORD = 16


class _Record(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Base class of the stored structs, which are encoded by field position and are immutable.

    They cannot form reference cycles, so they are exempt from Python's garbage collector. That matters because a
    listing page creates five thousand of them, and a row cache holds as many.
    """


class SharedBody(_Record, frozen=True):
    """The register that owns the shards of a shared body. See cluster.register.shared."""

    row: RowKey
    reserved: int  # always 0


class PartOutline(_Record, frozen=True):
    """What clients can know of a part. It is all that remains of a part whose data has moved to a tier."""

    number: int  # the S3 part number; 1 for a plain PUT
    size: int  # bytes of plaintext
    etag: str  # the part's ETag
    attributes: bytes  # opaque: the part's checksums


class Part(PartOutline, frozen=True):
    """An erasure-coded body: the data of a whole PUT, or of one part of a multipart upload.

    With `shared`, it is a reference. It then has a unique data id but no shards, and its code is 0+0.
    Otherwise, shard p lies at position p of the partition of its owner.
    """

    data_id: DataId
    intro: Ballot  # ballot of the state that introduced this data
    codec: str  # identity of the code, e.g. "isa_l_rs_cauchy/8"
    reserved: int  # 0, or 0xFFFFFFFF in a reference
    k: int  # data shards
    m: int  # parity shards
    block: int  # bytes of a block: the unit of coding and of CRC
    # The positions whose shards were staged (durable) when the commit began, as the bitmap of a PositionSet.
    staged: int
    digest_root: bytes  # XXH3-128 over the list of stripe digests
    shared: SharedBody | None = None


class BodyRef(_Record, frozen=True):
    """A reference to a body row, which holds an inline object's bytes or an encoded part list beside the record."""

    id: BodyId
    size: int  # bytes of the body row
    digest: bytes  # XXH3-128 of the body row
    count: int = 0  # number of parts in a part list; 0 for an inline object, and for part outlines


class Tiered(_Record, frozen=True):
    """The copy of a version's data on a tier, which is a server outside the cluster. See cluster.register.tiering."""

    tier: str  # the name of the tier, which is the version's storage class
    copy_id: DataId  # names the copy there
    mac_key: bytes  # verifies its frames; see cluster.objects.tier_format
    block: int  # bytes of data in a frame
    changed: Ballot  # the ballot at which this struct last changed
    # Those of a cold multipart object, unless there are more than PARTS_IN_RECORD, which are in its `body`.
    parts: tuple[PartOutline, ...] = ()
    restore_days: int = 0  # not 0 while a restore has been requested, and is not complete
    # The wall time at which the local data of a restored version expires.
    restored_until_ms: int = 0


class External(_Record, frozen=True):
    """Marks a version whose data is still only in the files of MinIO. See cluster.register.external."""

    part_sizes: tuple[int, ...] = ()  # of a multipart object
    gap: str = ""  # why the data cannot be read there, with the way out


class FormerAttributes(_Record, frozen=True):
    """The attributes and the date that a version has had until a generation. See cluster.register.snapshots."""

    ended: int
    attributes: bytes
    mtime_ms: int


class VersionOutline(_Record, frozen=True):
    """The leading fields of a version, which are all that an object listing needs to decode."""

    # See cluster.register.version_ids. It is None for S3's "null" version, of which a key has at most one.
    version_id: bytes | None
    delete_marker: bool
    # The version ballot, at which the version was introduced. It never changes, and identifies it in this cluster.
    version_ballot: Ballot
    op_hlc: int  # hybrid time when the coordinator began to commit, for the age rule (I8)
    size: int
    etag: str
    attributes: bytes
    mtime_ms: int


class Version(VersionOutline, frozen=True):
    """One version of a key, or a delete marker. It has either `body` or `parts`, or neither if it has no data."""

    body: BodyRef | None = None  # bytes that are stored inline, beside the record
    parts: tuple[Part, ...] = ()  # data in shards; an object from a plain PUT has one part
    upload_id: UploadId | None = None  # the multipart upload that created the version
    # The latest Last-Modified of an earlier version of the key, if a wrong clock put that date after this write.
    misdated_ms: int = 0
    is_imported: bool = False  # `mtime_ms` is the time at which another store received the version
    is_replica: bool = False  # it was imported by replication
    null_order: bytes = b""  # the order key of a null version, unless that is its packed ballot
    tiered: Tiered | None = None
    external: External | None = None
    # The generations of its bucket in which it was written, and removed if it is kept. See cluster.register.snapshots.
    born: int = 0
    ended: int = 0
    former: tuple[FormerAttributes, ...] = ()  # oldest first

    @property
    def order(self) -> bytes:
        """The order key: 16 bytes that sort the versions of a key in the same way in every cluster."""
        return (self.version_id or self.null_order or self.version_ballot.pack())[:ORDER_BYTES]

    @property
    def foreign_id(self) -> bytes:
        """The 16 bytes of the UUID that an imported version has kept, or empty bytes if it has none."""
        return foreign_id_of(self.version_id)

    @property
    def small_part(self) -> Part | None:
        """The version's only part if each of its shards is one small block, or else None.

        Such shards travel with the messages of the record, which saves a round trip.
        """
        if len(self.parts) != 1:
            return None
        part = self.parts[0]
        max_shard_bytes = min(part.block, SMALL_SHARD_BYTES)
        return part if 0 < part.size <= part.k * max_shard_bytes else None

    @property
    def is_imported_in_place(self) -> bool:
        """Whether the version was imported from MinIO's files, even if its data has been moved since.

        Such an import is the only commit of a version that leaves `op_hlc` at 0.
        """
        return self.is_imported and not self.op_hlc

    @property
    def is_gap(self) -> bool:
        """Whether it only holds the place of a version that an import could not read."""
        return self.external is not None and bool(self.external.gap)

    @property
    def is_cold(self) -> bool:
        """Whether the data is only on a tier. A restored version is not cold, because it has parts again.

        The body row of a cold version can only hold the outlines of its parts, for which `count` is 0.
        """
        if self.tiered is None:
            return False
        return not self.parts and (self.body is None or not self.body.count)


class Upload(_Record, frozen=True):
    """An open multipart upload. It is removed from the record when it is completed or aborted."""

    upload_id: UploadId
    created: Ballot
    attributes: bytes
    mtime_ms: int
    counted_bytes: int = 0  # bytes of its parts that count towards a quota; see CountPart


class CompletedUpload(_Record, frozen=True):
    """A recently completed upload, kept so that a retried CompleteMultipartUpload gets the same response."""

    upload_id: UploadId
    version_ballot: Ballot
    etag: str
    version_id: bytes | None


class Applied(_Record, frozen=True):
    """An entry of the op ring: a recently applied operation, kept so that it takes effect at most once (I19)."""

    op_id: OpId
    ballot: Ballot
    # The data that the operation replaced, which becomes garbage once the state is chosen.
    removed: tuple[DataId, ...]


class Move(enum.IntEnum):
    """The phase of a move of versions between a key's record and a spill register."""

    NONE = 0
    OUT = 1  # the record's named versions below `edge` are written to a new spill register
    BACK = 2  # the versions of the spill register `row` are copied back to the record
    DROP = 3  # the record has those versions, and `row` is being emptied
    JOIN = 4  # like BACK, but `below` stays, so that they move out again with a late version


class Spilled(_Record, frozen=True):
    """Describes which of a key's versions are in spill registers. See cluster.register.spill."""

    below: bytes  # named versions with lower ids are in spill registers, or on their way there
    edge: bytes  # named versions with lower ids must not be changed in this record
    changed: Ballot  # the ballot at which this struct last changed
    move: Move = Move.NONE
    row: RowKey = RowKey(b"")  # the spill register being emptied, in BACK, JOIN and DROP


class Overflowed(_Record, frozen=True):
    """Says that some of a key's kept versions may be in overflow registers. See cluster.register.overflow."""

    changed: Ballot  # the ballot at which this struct last changed
    leaving: int = 0  # so many of the record's last kept versions are on their way there


class ChangeKind(enum.IntEnum):
    """What a write has done to the versions of a key."""

    CREATED = 1  # it added a version with data, which may have replaced another
    MARKER = 2  # it added a delete marker
    REMOVED = 3  # it removed a version or a delete marker
    UPDATED = 4  # it changed the attributes of a version, or where its data is
    READ = 5  # nothing: an extension has queued the event of a read; never in a record


class PendingChange(_Record, frozen=True, kw_only=True):
    """A change that has yet to reach the queues of its subscribers. cluster.feed.model.ObjectChange has the details."""

    sequencer: Ballot  # the ballot at which the write was applied
    time_ms: int
    kind: ChangeKind
    cause: str
    bucket: str
    version_id: bytes | None
    delete_marker: bool
    size: int
    etag: str
    details: bytes
    recipients: tuple[tuple[str, str], ...]  # pairs of subscriber and label


class KeyState(_Record, frozen=True):
    """The value of one register. If it holds nothing, it is a tombstone."""

    versions: tuple[Version, ...] = ()  # newest first, by order key
    uploads: tuple[Upload, ...] = ()  # in order of creation
    done: tuple[CompletedUpload, ...] = ()  # the last DONE_KEPT completions
    ring: tuple[Applied, ...] = ()  # the op ring, oldest first; the last entry produced this state
    spilled: Spilled | None = None  # None if all versions are in this record
    deleted: tuple[bytes, ...] = ()  # order keys of deleted versions; see order.remove_version
    changes: tuple[PendingChange, ...] = ()  # oldest first; see cluster.register.changes
    kept: tuple[Version, ...] = ()  # removed versions that snapshots show, the last to arrive first
    overflow: Overflowed | None = None  # None if no kept version is in an overflow register
    generation: int = 0  # that of the last write by a client; 0 before the bucket's first snapshot

    @property
    def held(self) -> tuple[Version, ...]:
        """All versions whose data the register refers to, including those that only snapshots show."""
        return self.versions + self.kept

    @property
    def has_other_registers(self) -> bool:
        """Whether spill registers or overflow registers may hold further versions of the key."""
        return self.spilled is not None or self.overflow is not None

    @property
    def serves_snapshots(self) -> bool:
        """Whether the register holds, or points to, something that only snapshots need."""
        if self.kept or self.overflow is not None:
            return True
        return any(version.former for version in self.versions)

    @property
    def head(self) -> Version | None:
        """The newest version, which may be a delete marker, or None if there are no versions."""
        return self.versions[0] if self.versions else None

    @property
    def live(self) -> Version | None:
        """The version that a plain GET returns, or None if the key is absent or hidden by a delete marker."""
        head = self.head
        return head if head is not None and not head.delete_marker else None

    @property
    def is_tombstone(self) -> bool:
        """Whether there are no versions, not even kept ones, and no open uploads."""
        return not (self.versions or self.uploads or self.kept) and self.overflow is None

    @property
    def names_data(self) -> bool:
        """Whether any version refers to shards, directly or through a part list. Inline objects have no shards."""
        for version in self.versions + self.kept:
            if version.parts or (version.body is not None and version.body.count):
                return True
        return False

    def body_ids(self) -> frozenset[BodyId]:
        """Returns the ids of the body rows that this state refers to."""
        held = self.versions + self.kept
        return frozenset(version.body.id for version in held if version.body is not None)


EMPTY = KeyState()


class Register(_Record, frozen=True):
    """One drive's accepted state of a register. The defaults describe a row that the drive does not have."""

    ballot: Ballot = BALLOT_ZERO
    state: KeyState = EMPTY
    chosen: bool = False  # the drive has learned that a quorum has accepted the state
    # Set only in replies, if this copy must not be counted towards a quorum of accepts. See Acceptor.show.
    is_below_floor: bool = False


BOTTOM = Register()

_encoder = msgspec.msgpack.Encoder()
_state_decoder = msgspec.msgpack.Decoder(KeyState)
_parts_decoder = msgspec.msgpack.Decoder(tuple[Part, ...])


def encode_state(state: KeyState) -> bytes:
    """Encodes a state for storage."""
    return _encoder.encode(state)


def decode_state(data: bytes | memoryview) -> KeyState:
    """Decodes the result of encode_state. Raises msgspec.DecodeError for any other input."""
    try:
        return _state_decoder.decode(data)
    except UnicodeDecodeError as error:  # msgspec does not translate it
        raise msgspec.DecodeError(str(error)) from error


class _Outline(_Record, frozen=True):
    """The leading field of a KeyState. Decoding it skips everything else."""

    versions: tuple[VersionOutline, ...] = ()


_outline_decoder = msgspec.msgpack.Decoder(_Outline)


def decode_outline(data: bytes) -> tuple[VersionOutline, ...]:
    """Decodes only the version fields that a listing needs, which takes a third of the time of decode_state."""
    return _outline_decoder.decode(data).versions


def encode_parts(parts: tuple[Part, ...]) -> bytes:
    """Encodes a long part list as a body row."""
    return _encoder.encode(parts)


def make_part_list(parts: tuple[Part, ...]) -> tuple[BodyRef, dict[BodyId, bytes]]:
    """Returns the reference to a long part list, and its body row keyed by id."""
    data = encode_parts(parts)
    digest = xxhash.xxh3_128_digest(data)
    body = BodyRef(id=BodyId(digest), size=len(data), digest=digest, count=len(parts))
    return body, {body.id: data}


@functools.lru_cache(maxsize=2)  # every drive of a node decodes the same new list
def decode_parts(data: bytes) -> tuple[Part, ...]:
    """Decodes the result of encode_parts. Raises msgspec.DecodeError for any other input."""
    try:
        return _parts_decoder.decode(data)
    except UnicodeDecodeError as error:
        raise msgspec.DecodeError(str(error)) from error


def named_parts(state: KeyState, find_list: Callable[[BodyId], bytes | None]) -> list[Part]:
    """Returns the parts of all versions of a state, skipping long part lists that are missing or corrupt.

    `find_list` returns the body row with a given id, or None if it is missing.
    """
    parts: list[Part] = []
    for version in state.held:
        parts += version.parts
        if version.body is not None and version.body.count:
            with suppress(msgspec.DecodeError):
                parts += decode_parts(find_list(version.body.id) or b"")
    return parts
