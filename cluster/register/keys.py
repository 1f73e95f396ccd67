"""Row keys: the names of registers, which drives store and scan in byte order.

    object   bucket_id(16) ‖ b"o" ‖ key
    part     bucket_id(16) ‖ b"p" ‖ upload_id(16) ‖ part_number(2, big-endian) ‖ key of the upload
    spill    bucket_id(16) ‖ b"v" ‖ BLAKE2b(key)(16) ‖ ~oldest version id(16) ‖ ballot of the move(16) ‖ key
    overflow the same, with sixteen zero bytes as the oldest version id
    alias    bucket_id(16) ‖ b"x" ‖ BLAKE2b(foreign id ‖ key)(16) ‖ order key(16) ‖ version ballot(16) ‖ key
    segment  QUEUES(6) ‖ BLAKE2b(subscriber)(10) ‖ b"q" ‖ oldest time in ms(8) ‖ ballot(16) ‖ subscriber
    system   sixteen zero bytes ‖ b"s" ‖ name        (b"layout", b"bucket/NAME", b"root-key", b"access/user/NAME")

Within a bucket, object rows sort in the byte order of their keys, which is the order of S3 listings. The spill
registers of a key are adjacent, and the complemented id sorts those with newer versions first. Its overflow
registers follow them.
"""

from hashlib import blake2b

from cluster.base.clock import BALLOT_BYTES, Ballot
from cluster.base.ids import SYSTEM_BUCKET, BucketId, RowKey, UploadId

BUCKET_ID_BYTES = 16
MAX_OBJECT_KEY = 1024  # bytes
MAX_PART_NUMBER = 10_000
_OBJECT = b"o"
_PART = b"p"
_SYSTEM = b"s"
_SPILL = b"v"
_SEGMENT = b"q"
_ALIAS = b"x"
KINDS = frozenset({_OBJECT, _PART, _SYSTEM, _SPILL, _SEGMENT, _ALIAS})
QUEUES = bytes(5) + b"q"  # begins the ids of the pseudo-buckets that hold the change feed's queues
SEGMENT_ROW_BYTES = BUCKET_ID_BYTES + 1 + 8 + BALLOT_BYTES  # without the subscriber
SPILL_ROW_BYTES = BUCKET_ID_BYTES + 1 + 16 + 2 * BALLOT_BYTES  # without the key; also of an alias
LAST_ORDER = b"\xff" * 16  # above the order key of every version
_NO_ORDER = bytes(16)  # below the order key of every version
AFTER_SYSTEM = RowKey(SYSTEM_BUCKET + b"t")  # sorts after system rows, before all others
AFTER_ALL = RowKey(b"\xff" * 17)  # sorts after all rows, whose 17th byte is a letter


def object_row(bucket: BucketId, key: bytes) -> RowKey:
    """Returns the row key of an object's register."""
    assert len(bucket) == BUCKET_ID_BYTES
    return RowKey(bucket + _OBJECT + key)


def object_key(row: RowKey) -> bytes:
    """Returns the object key contained in an object's row key."""
    assert row[16:17] == _OBJECT
    return row[17:]


def part_row(bucket: BucketId, upload: UploadId, number: int, key: bytes = b"") -> RowKey:
    """Returns the row key of one part of a multipart upload. The register is in the partition of the upload's key.

    Without `key`, the result is the start of a scan for the part.
    """
    return RowKey(bucket + _PART + upload + number.to_bytes(2, "big") + key)


def parts_span(bucket: BucketId) -> tuple[RowKey, RowKey]:
    """Returns the half-open range of the row keys of all parts in a bucket."""
    return RowKey(bucket + _PART), RowKey(bucket + bytes([_PART[0] + 1]))


def part_upload(row: RowKey) -> UploadId:
    """Returns the upload id contained in a part's row key."""
    assert row[16:17] == _PART
    return UploadId(row[17:33])


def number_of_part(row: RowKey) -> int:
    """Returns the part number contained in a part's row key."""
    assert row[16:17] == _PART
    return int.from_bytes(row[33:35], "big")


def spill_row(owner: RowKey, oldest: bytes, moved: Ballot) -> RowKey:
    """Returns the row key of a spill register of the object `owner`.

    `oldest` is the order key of the oldest version in it, and `moved` the ballot at which the move began.
    """
    return RowKey(_spill_prefix(owner) + _complement(oldest) + moved.pack() + object_key(owner))


def spills_from(owner: RowKey, order: bytes = LAST_ORDER) -> tuple[RowKey, RowKey]:
    """Returns the half-open range of `owner`'s spill registers whose oldest version id is at most `order`."""
    prefix = _spill_prefix(owner)
    return RowKey(prefix + _complement(order)), RowKey(prefix + _complement(_NO_ORDER))


def overflow_row(owner: RowKey, moved: Ballot) -> RowKey:
    """Returns the row key of the overflow register of `owner` that is filled by the move with this ballot."""
    return spill_row(owner, _NO_ORDER, moved)


def overflows_of(owner: RowKey) -> tuple[RowKey, RowKey]:
    """Returns the half-open range of `owner`'s overflow registers."""
    prefix = _spill_prefix(owner)
    return RowKey(prefix + _complement(_NO_ORDER)), end_of(prefix)


def other_registers_of(owner: RowKey) -> tuple[RowKey, RowKey]:
    """Returns the half-open range of all spill registers and overflow registers of `owner`."""
    prefix = _spill_prefix(owner)
    return RowKey(prefix), end_of(prefix)


def spills_span(bucket: BucketId) -> tuple[RowKey, RowKey]:
    """Returns the half-open range of the spill registers and overflow registers of all keys in a bucket."""
    return RowKey(bucket + _SPILL), end_of(bucket + _SPILL)


def spill_oldest(row: RowKey) -> bytes:
    """Returns the id of the oldest version that a spill register was created with."""
    assert row[16:17] == _SPILL
    return _complement(row[33:49])


def spill_ballot(row: RowKey) -> Ballot:
    """Returns the ballot at which the move to a spill register began."""
    assert row[16:17] == _SPILL
    return Ballot.unpack(row[49:SPILL_ROW_BYTES])


def _spill_prefix(owner: RowKey) -> bytes:
    """Returns the bytes with which the row keys of all spill registers of an object begin."""
    return bucket_of(owner) + _SPILL + blake2b(object_key(owner), digest_size=16).digest()


def _complement(order: bytes) -> bytes:
    """Inverts every bit, which reverses the order in which keys of equal length sort."""
    return bytes(255 - byte for byte in order)


def alias_row(owner: RowKey, foreign_id: bytes, order: bytes, version_ballot: Ballot) -> RowKey:
    """Returns the row key of an alias, which leads from the foreign id of a spilled version to its order key."""
    prefix, _ = aliases_of(owner, foreign_id)
    return RowKey(prefix + order + version_ballot.pack() + object_key(owner))


def aliases_of(owner: RowKey, foreign_id: bytes) -> tuple[RowKey, RowKey]:
    """Returns the half-open range of the aliases of `owner`'s versions with this foreign id."""
    digest = blake2b(foreign_id + object_key(owner), digest_size=16).digest()
    prefix = bucket_of(owner) + _ALIAS + digest
    return RowKey(prefix), end_of(prefix)


def alias_order(row: RowKey) -> bytes:
    """Returns the order key contained in an alias's row key."""
    assert row[16:17] == _ALIAS
    return row[33:49]


def owner_row(row: RowKey) -> RowKey:
    """Returns the object's row for a part, spill or alias register, and otherwise `row` itself."""
    if is_part(row):
        return object_row(bucket_of(row), row[35:])
    if row[16:17] in {_SPILL, _ALIAS}:
        return object_row(bucket_of(row), row[SPILL_ROW_BYTES:])
    return row


def system_row(name: bytes) -> RowKey:
    """Returns the row key of a system register, which is stored in the system set."""
    return RowKey(SYSTEM_BUCKET + _SYSTEM + name)


def queue_id(subscriber: str) -> BucketId:
    """Returns the id of the pseudo-bucket that holds a subscriber's queue."""
    digest = blake2b(subscriber.encode(), digest_size=BUCKET_ID_BYTES - len(QUEUES)).digest()
    return BucketId(QUEUES + digest)


def segment_row(subscriber: str, oldest_ms: int, unique: Ballot) -> RowKey:
    """Returns the row key of a segment of a queue, whose oldest change has the time `oldest_ms`.

    The ballot `unique` only tells segments with the same time apart.
    """
    order = max(oldest_ms, 0).to_bytes(8, "big") + unique.pack()
    return RowKey(queue_id(subscriber) + _SEGMENT + order + subscriber.encode())


def segment_oldest_ms(row: RowKey) -> int:
    """Returns the time contained in a segment's row key."""
    return int.from_bytes(row[17:25], "big")


def segment_subscriber(row: RowKey) -> str:
    """Returns the subscriber contained in a segment's row key."""
    return row[SEGMENT_ROW_BYTES:].decode(errors="replace")


def bucket_of(row: RowKey) -> BucketId:
    """Returns the bucket id contained in a row key, which is SYSTEM_BUCKET for system registers."""
    return BucketId(row[:BUCKET_ID_BYTES])


def is_object(row: RowKey) -> bool:
    """Returns whether the row is an object's register, rather than one of the other kinds."""
    return row[16:17] == _OBJECT


def is_part(row: RowKey) -> bool:
    """Returns whether the row holds one part of a multipart upload."""
    return row[16:17] == _PART


def is_spill(row: RowKey) -> bool:
    """Returns whether the row holds old versions of an object, as a spill register or an overflow register."""
    return row[16:17] == _SPILL


def is_overflow(row: RowKey) -> bool:
    """Returns whether the row is an overflow register, which holds only versions that are kept for snapshots."""
    return is_spill(row) and spill_oldest(row) == _NO_ORDER


def holds_versions(row: RowKey) -> bool:
    """Returns whether the row is that of an object, or holds its old versions."""
    return row[16:17] in {_OBJECT, _SPILL}


def is_alias(row: RowKey) -> bool:
    """Returns whether the row leads from a foreign id to an old version of an object."""
    return row[16:17] == _ALIAS


def is_segment(row: RowKey) -> bool:
    """Returns whether the row holds changes in the queue of a subscriber."""
    return row[16:17] == _SEGMENT


def end_of(prefix: bytes) -> RowKey:
    """Returns the exclusive end of the range of rows that start with `prefix`, which must not be all 0xff."""
    end = end_of_prefix(prefix)
    assert end is not None  # a kind byte is never 0xff
    return RowKey(end)


def end_of_prefix(prefix: bytes) -> bytes | None:
    """Returns the smallest byte string above all strings that start with `prefix`, or None if there is none."""
    stripped = prefix.rstrip(b"\xff")
    return stripped[:-1] + bytes([stripped[-1] + 1]) if stripped else None
