"""The names of registers are bytes, which drives store and scan in order.

    object   bucket_id(16) ‖ b"o" ‖ key
    part     bucket_id(16) ‖ b"p" ‖ upload_id(16) ‖ part_number(2, big-endian) ‖ key of the upload
    spill    bucket_id(16) ‖ b"v" ‖ BLAKE2b of the key(16) ‖ complement of its oldest stamp(16) ‖ ballot of its move(16) ‖ key
    system   sixteen zero bytes ‖ b"s" ‖ name        (b"layout", b"bucket/NAME", b"root-key", b"access/user/NAME")

Byte order of object rows within a bucket is the byte order of keys, which is the order that S3 lists in. The spill
registers of a key lie together, those with its newer versions first.
"""

from hashlib import blake2b

from cluster.base.clock import BALLOT_BYTES, Ballot
from cluster.base.ids import SYSTEM_BUCKET, BucketId, RowKey, UploadId

BUCKET_ID_BYTES = 16
_OBJECT, _PART, _SYSTEM, _SPILL = b"o", b"p", b"s", b"v"
KINDS = frozenset({_OBJECT, _PART, _SYSTEM, _SPILL})
SPILL_ROW_BYTES = BUCKET_ID_BYTES + 1 + 16 + 2 * BALLOT_BYTES  # without the key
AFTER_SYSTEM = RowKey(SYSTEM_BUCKET + b"t")  # behind the system registers, and before all others


def object_row(bucket: BucketId, key: bytes) -> RowKey:
    """Name the register of an object key."""
    assert len(bucket) == BUCKET_ID_BYTES
    return RowKey(bucket + _OBJECT + key)


def object_key(row: RowKey) -> bytes:
    """Read the object key from its register's name."""
    assert row[16:17] == _OBJECT
    return row[17:]


def part_row(bucket: BucketId, upload: UploadId, number: int, key: bytes = b"") -> RowKey:
    """Name the register of one part of a multipart upload. It lies in the home set of the upload's key.

    Without `key` the name is where a scan for the part begins.
    """
    return RowKey(bucket + _PART + upload + number.to_bytes(2, "big") + key)


def parts_span(bucket: BucketId) -> tuple[RowKey, RowKey]:
    """The range of all part registers of a bucket: first name, and the name after the last."""
    return RowKey(bucket + _PART), RowKey(bucket + bytes([_PART[0] + 1]))


def part_upload(row: RowKey) -> UploadId:
    """Read the upload id from a part register's name."""
    assert row[16:17] == _PART
    return UploadId(row[17:33])


def spill_row(owner: RowKey, oldest: Ballot, moved: Ballot) -> RowKey:
    """Name a spill register of an object's register, by its oldest version and by the ballot of the move to it."""
    return RowKey(_spill_prefix(owner) + _complement(oldest) + moved.pack() + object_key(owner))


def spills_from(owner: RowKey, stamp: Ballot) -> tuple[RowKey, RowKey]:
    """The range of an object's spill registers that were made for a version of this stamp, or older ones."""
    prefix = _spill_prefix(owner)
    stop = successor(prefix)
    assert stop is not None  # a row key begins with a bucket id and a kind, never only with 0xff
    return RowKey(prefix + _complement(stamp)), RowKey(stop)


def spill_oldest(row: RowKey) -> Ballot:
    """Read from a spill register's name the stamp of the oldest version that it was made for."""
    assert row[16:17] == _SPILL
    return Ballot.unpack(bytes(255 - byte for byte in row[33:49]))


def spill_ballot(row: RowKey) -> Ballot:
    """Read from a spill register's name the ballot at which the move to it began."""
    assert row[16:17] == _SPILL
    return Ballot.unpack(row[49:SPILL_ROW_BYTES])


def _spill_prefix(owner: RowKey) -> bytes:
    return bucket_of(owner) + _SPILL + blake2b(object_key(owner), digest_size=16).digest()


def _complement(stamp: Ballot) -> bytes:
    return bytes(255 - byte for byte in stamp.pack())


def owner_row(row: RowKey) -> RowKey:
    """Name the register that owns the data of this one: that of the key for a part or a spill, else the same."""
    if is_part(row):
        return object_row(bucket_of(row), row[35:])
    if is_spill(row):
        return object_row(bucket_of(row), row[SPILL_ROW_BYTES:])
    return row


def system_row(name: bytes) -> RowKey:
    """Name a register of the cluster itself. It lies in the system set."""
    return RowKey(SYSTEM_BUCKET + _SYSTEM + name)


def bucket_of(row: RowKey) -> BucketId:
    """Read the bucket id from a register's name; SYSTEM_BUCKET for the cluster's own registers."""
    return BucketId(row[:BUCKET_ID_BYTES])


def is_object(row: RowKey) -> bool:
    """Whether the register holds an object's KeyState (and not a part or a system document)."""
    return row[16:17] == _OBJECT


def is_part(row: RowKey) -> bool:
    """Whether the register holds one part of a multipart upload."""
    return row[16:17] == _PART


def is_spill(row: RowKey) -> bool:
    """Whether the register holds old versions of an object."""
    return row[16:17] == _SPILL


def successor(prefix: bytes) -> bytes | None:
    """The smallest byte string after all strings that start with `prefix`; None: there is none."""
    stripped = prefix.rstrip(b"\xff")
    return stripped[:-1] + bytes([stripped[-1] + 1]) if stripped else None
