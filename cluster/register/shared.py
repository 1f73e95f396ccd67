"""The registers of shared bodies, which several versions refer to (ADR 50, I26).

An account that deduplicates has a *space*, which is eight random bytes. The space names three pseudo-buckets, whose
rows are ordinary object registers, and are therefore replicated, repaired, moved and counted like all others:

    bodies       key: body id                  owns the shards of a shared body; the id is never reused
    referrers    key: body id ‖ reference id   names the key that may hold that reference; in its body's partition
    index        key: SHA-256                  names a body with that content; it is only a hint

A version holds a *reference* in place of a part with shards. The reference has a data id of its own, so the rules that
decide when a body is garbage (I7, I8) also decide when its referrer may be removed.
"""

import enum

import msgspec

from cluster.base.clock import BALLOT_ZERO
from cluster.base.ids import BucketId, DataId, RowKey
from cluster.register.keys import bucket_of, object_key, object_row
from cluster.register.records import Part, SharedBody

SPACE_BYTES = 8
_PREFIX = b"\xfeshared"  # one random bucket id in 2**56 begins with it
_ID_BYTES = 16


class SpacePart(bytes, enum.Enum):
    """One of the three pseudo-buckets of a space."""

    BODIES = b"b"
    REFERRERS = b"r"
    INDEX = b"i"

    def bucket(self, space: bytes) -> BucketId:
        """Returns the id of this pseudo-bucket in a space."""
        return BucketId(_PREFIX + self.value + space)

    def has(self, row: RowKey) -> bool:
        """Returns whether a row belongs to this pseudo-bucket of any space."""
        return row.startswith(_PREFIX + self.value)


class _Stored(msgspec.Struct, frozen=True, array_like=True):
    pass


class Referrer(_Stored, frozen=True):
    """The attributes of a referrer: the register of the key that may hold the reference."""

    owner: RowKey
    reserved: int  # always 0


class BodyStatus(_Stored, frozen=True):
    """The attributes of a shared body."""

    sha256: bytes
    reserved: int  # always 0
    # A random mark of an attempt to close the body, which a new referrer removes.
    closing: bytes = b""
    is_closed: bool = False  # final: the body has no referrers, and accepts none


_referrers = msgspec.msgpack.Decoder(Referrer)
_statuses = msgspec.msgpack.Decoder(BodyStatus)


def decode_referrer(attributes: bytes) -> Referrer:
    """Decodes the attributes of a referrer. Raises msgspec.DecodeError."""
    return _referrers.decode(attributes)


def decode_body_status(attributes: bytes) -> BodyStatus:
    """Decodes the attributes of a shared body. Raises msgspec.DecodeError."""
    return _statuses.decode(attributes)


def is_shared(row: RowKey) -> bool:
    """Returns whether a row belongs to a space, rather than to a bucket that clients see."""
    return row.startswith(_PREFIX)


def space_of(row: RowKey) -> bytes:
    """Returns the space that a row belongs to."""
    return bucket_of(row)[-SPACE_BYTES:]


def body_row(space: bytes, body_id: bytes) -> RowKey:
    """Returns the row key of a shared body."""
    return object_row(SpacePart.BODIES.bucket(space), body_id)


def index_row(space: bytes, sha256: bytes) -> RowKey:
    """Returns the row key of the index entry for a digest."""
    return object_row(SpacePart.INDEX.bucket(space), sha256)


def referrer_row(body: RowKey, reference: bytes) -> RowKey:
    """Returns the row key of the referrer for one reference to the body in the row `body`."""
    return object_row(SpacePart.REFERRERS.bucket(space_of(body)), object_key(body) + reference)


def split_referrer_row(row: RowKey) -> tuple[RowKey, DataId]:
    """Returns the row key of the shared body, and the id of the reference, that a referrer's row key contains."""
    key = object_key(row)
    return body_row(space_of(row), key[:_ID_BYTES]), DataId(key[_ID_BYTES:])


def make_reference(
    body: SharedBody, data_id: DataId, *, number: int, size: int, etag: str, attributes: bytes
) -> Part:
    """Returns a part that refers to a shared body, and has no shards of its own.

    `data_id` is the new id of the reference itself. The other arguments are what clients see of the part.
    """
    return Part(
        number,
        size,
        etag,
        attributes,
        data_id,
        intro=BALLOT_ZERO,
        codec="",
        reserved=0xFFFF_FFFF,
        k=0,
        m=0,
        block=0,
        staged=0,
        digest_root=b"",
        shared=body,
    )
