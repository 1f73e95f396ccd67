"""A register holds a record: the versions of one key, its open uploads, and its last operations.

All classes here are frozen, array-like msgspec structs, stored and sent as they are (docs/formats/records.md). The
cluster only stores `attributes` (S3's metadata), and only compares `validator` (S3's ETag).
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

# 16 bytes, unique: the data id of an inline object, or the hash of a part list.
BodyId = NewType("BodyId", bytes)

INLINE_LIMIT = 4096  # bytes of an object that is stored beside its record, on all n home drives
PARTS_IN_RECORD = 16  # a longer part list is a body row, so that HEAD and LIST do not read it


class _Record(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, gc=False):
    """Base of all stored structs: positional on the wire, frozen in memory.

    They cannot form reference cycles, so the garbage collector skips them: a page of a listing makes five thousand of
    them, and a row cache keeps as many.
    """


class Part(_Record, frozen=True):
    """One body in shards: that of a whole PUT, or of one part of a multipart upload."""

    number: int  # part number as S3 knows it; 1 for a plain PUT
    size: int  # bytes of plaintext
    validator: str  # the part's ETag
    attributes: bytes  # opaque: the part's checksums
    data_id: DataId
    intro: Ballot  # ballot of the state that introduced this data
    codec: str  # identity of the code, e.g. "isa_l_rs_cauchy/8"
    set_id: int  # shard p lies on the drive at position p of that set
    k: int
    m: int
    block: int  # bytes of a block: the unit of coding and of CRC
    staged: int  # bitmap of the n shards that were durable at commit
    digest_root: bytes  # XXH3-128 over the list of stripe digests


class BodyRef(_Record, frozen=True):
    """Refers to a body row beside the record: an inline object's bytes, or an encoded part list."""

    id: BodyId
    size: int  # bytes of the body row
    digest: bytes  # XXH3-128 of the body row
    count: int = 0  # parts in an encoded part list; 0: the bytes of an inline object


class VersionOutline(_Record, frozen=True, forbid_unknown_fields=False):
    """What a listing of objects shows of a version: it does not decode the rest."""

    version_id: (
        bytes | None
    )  # its packed stamp; None: S3's "null" version, of which a key has at most one
    delete_marker: bool
    stamp: Ballot  # ballot that introduced it; it never changes, and orders the versions of a key
    op_hlc: int  # hybrid time when the coordinator began to commit, for the age rule (I8)
    size: int
    validator: str
    attributes: bytes
    mtime_ms: int


class Version(VersionOutline, frozen=True, forbid_unknown_fields=True):
    """One version of a key, or a delete marker. Exactly one of body and parts, or neither for an empty object."""

    body: BodyRef | None = None
    parts: tuple[Part, ...] = ()
    upload_id: UploadId | None = None  # of the multipart upload that made it
    # The latest date that an earlier version of the key showed, if a wrong clock made it later than this write.
    misdated_ms: int = 0


class Upload(_Record, frozen=True):
    """An open multipart upload. A closed one is removed; `done` keeps the last completions."""

    upload_id: UploadId
    created: Ballot
    attributes: bytes
    mtime_ms: int
    counted_bytes: int = 0  # of its parts that count towards a quota; see CountPart


class CompletedUpload(_Record, frozen=True):
    """Remembers a completed upload, so that a repeated Complete gets the same answer."""

    upload_id: UploadId
    stamp: Ballot
    validator: str


class Applied(_Record, frozen=True):
    """Remembers an applied operation, so that it takes effect at most once (I19)."""

    op_id: OpId
    ballot: Ballot
    removed: tuple[
        DataId, ...
    ]  # data that the operation replaced: garbage when the state is chosen


class Move(enum.IntEnum):
    """Which versions of a key are moving between its record and a spill register."""

    NONE = 0
    OUT = 1  # the record's versions from `below` up to `edge` are written to a new spill register
    BACK = 2  # those of the spill register `row` are written to the record
    DROP = 3  # the record has them: `row` is being emptied


class Spilled(_Record, frozen=True):
    """Tells where the old versions of a key are that its record does not hold. See cluster.register.spill."""

    below: Ballot  # named versions with lower stamps are in spill registers
    edge: Ballot  # named versions with lower stamps must not be changed in this record
    changed: Ballot  # the ballot of the last change of this
    move: Move = Move.NONE
    row: RowKey = RowKey(b"")  # the spill register of a move back


class KeyState(_Record, frozen=True):
    """The value of one register. Without versions and uploads it is a tombstone."""

    versions: tuple[Version, ...] = ()  # newest first: their stamps fall strictly
    uploads: tuple[Upload, ...] = ()  # by creation
    done: tuple[CompletedUpload, ...] = ()  # the last 16
    ring: tuple[Applied, ...] = ()  # oldest first; the last one made this state
    spilled: Spilled | None = None  # None: all versions are here

    @property
    def head(self) -> Version | None:
        """The newest version (it may be a delete marker); None: there is no version."""
        return self.versions[0] if self.versions else None

    @property
    def live(self) -> Version | None:
        """The current version that a plain GET serves; None: absent, or a delete marker."""
        head = self.head
        return head if head is not None and not head.delete_marker else None

    @property
    def is_tombstone(self) -> bool:
        """Whether there are no versions and no open uploads."""
        return not self.versions and not self.uploads

    @property
    def names_data(self) -> bool:
        """Whether a version refers to shards, in the record or in a part list. That of a small object does not."""
        for version in self.versions:
            if version.parts or (version.body is not None and version.body.count):
                return True
        return False

    def body_ids(self) -> frozenset[BodyId]:
        """The body rows that this state refers to."""
        return frozenset(v.body.id for v in self.versions if v.body is not None)


EMPTY = KeyState()


class Register(_Record, frozen=True):
    """One drive's accepted state of a register. A missing row is ⊥ = (0, empty, not chosen)."""

    ballot: Ballot = BALLOT_ZERO
    state: KeyState = EMPTY
    chosen: bool = False


BOTTOM = Register()

_encoder = msgspec.msgpack.Encoder()
_state_decoder = msgspec.msgpack.Decoder(KeyState)
_parts_decoder = msgspec.msgpack.Decoder(tuple[Part, ...])


def encode_state(state: KeyState) -> bytes:
    """Encode a state for storage."""
    return _encoder.encode(state)


def decode_state(data: bytes | memoryview) -> KeyState:
    """Inverse of encode_state. Raises msgspec.DecodeError (ValidationError included) on anything else."""
    try:
        return _state_decoder.decode(data)
    except UnicodeDecodeError as error:  # msgspec does not translate it
        raise msgspec.DecodeError(str(error)) from error


class _Outline(_Record, frozen=True, forbid_unknown_fields=False):
    versions: tuple[VersionOutline, ...] = ()


_outline_decoder = msgspec.msgpack.Decoder(_Outline)


def decode_outline(data: bytes) -> tuple[VersionOutline, ...]:
    """Decode the versions of a state as far as a listing shows them: that takes a third of the time."""
    return _outline_decoder.decode(data).versions


def encode_parts(parts: tuple[Part, ...]) -> bytes:
    """Encode a long part list as a body row."""
    return _encoder.encode(parts)


def make_part_list(parts: tuple[Part, ...]) -> tuple[BodyRef, dict[BodyId, bytes]]:
    """Make the reference to a long part list, and its body row."""
    data = encode_parts(parts)
    digest = xxhash.xxh3_128_digest(data)
    body = BodyRef(id=BodyId(digest), size=len(data), digest=digest, count=len(parts))
    return body, {body.id: data}


@functools.lru_cache(maxsize=2)  # all drives of a node look at the list of a new object
def decode_parts(data: bytes) -> tuple[Part, ...]:
    """Inverse of encode_parts. Raises msgspec.DecodeError on anything else."""
    try:
        return _parts_decoder.decode(data)
    except UnicodeDecodeError as error:
        raise msgspec.DecodeError(str(error)) from error


def named_parts(state: KeyState, find_list: Callable[[BodyId], bytes | None]) -> list[Part]:
    """Lists the parts of all versions of a state. A long part list that is missing or damaged is left out."""
    parts: list[Part] = []
    for version in state.versions:
        parts += version.parts
        if version.body is not None and version.body.count:
            with suppress(msgspec.DecodeError):
                parts += decode_parts(find_list(version.body.id) or b"")
    return parts
