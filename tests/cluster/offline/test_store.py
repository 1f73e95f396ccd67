"""Tests which copies of a register count, and where shards are searched for, using handmade indexes."""

from contextlib import ExitStack, closing

import msgspec
import pytest
import xxhash
from msgspec.structs import replace

from cli.salvage.plaintext import describe_object, read_plaintext
from cluster.base.clock import Ballot
from cluster.base.errors import CorruptError, SealedError
from cluster.engine.index.rows import Batch, HeadRow, ShardRow, pack_bodies
from cluster.engine.index.sqlite import Index
from cluster.erasure.codec import CODEC
from cluster.erasure.shard_format import digest_root, stripe_digest
from cluster.layout.document import Layout
from cluster.layout.encoding import encode_layout
from cluster.layout.levels import SUPPORTED_LEVEL
from cluster.layout.partitions import SYSTEM, DriveRef, Partition, Position
from cluster.objects.buckets.records import BucketRecord
from cluster.objects.tier_format import Frames, copy_name
from cluster.offline.drives import OfflineDrive, OfflineDrives
from cluster.offline.index import ReadOnlyIndex
from cluster.offline.store import OfflineStore
from cluster.register.keys import object_row, spill_row, system_row
from cluster.register.partitions import partition_of
from cluster.register.records import (
    BodyRef,
    KeyState,
    Move,
    Part,
    Spilled,
    Tiered,
    Version,
    encode_state,
)
from s3.encryption.segments import CUSTOMER, Encryption
from s3.objects.metadata import ObjectMeta, encode
from tests.support.topology.layouts import one_set

BUCKET, HOME, OTHERS, REPLACED = b"b" * 16, (0, 1, 2), (3, 4, 5), 6


def drive_id(number):
    return bytes([number]) * 16


def at(ms):
    return Ballot(ms, 0, 0)


class Drives:
    """A partition of 2+1, whose read quorum is two, three free drives, and one that has lost its position."""

    def __init__(self, root, stack):
        self._root, self._stack = root, stack
        self.batches = [Batch() for _ in range(REPLACED + 1)]
        self.layout = Layout(
            1,
            bytes(16),
            (),
            one_set((drive_id(number), 1) for number in HOME),
            0,
            2,
            1,
            CODEC,
            feature_level=SUPPORTED_LEVEL,
            formed_level=SUPPORTED_LEVEL,
        )
        record = msgspec.msgpack.encode(BucketRecord(BUCKET, 1, False, (0,), 0, "root", b""))
        self.write(HOME, system_row(b"bucket/data"), 1, record)

    def write(self, numbers, row, ms, data=None, **fields):
        """Writes an inline object, a version with these fields, or else a tombstone."""
        digest = xxhash.xxh3_128_digest(data or b"")
        version = Version(None, False, at(ms), ms, len(data or b""), "", b"", ms)
        version = replace(version, body=data and BodyRef(digest, len(data), digest), **fields)
        state = encode_state(KeyState(versions=(version,) if data or fields else ()))
        for batch in (self.batches[number] for number in numbers):
            rowid = len(batch.bodies) + 1
            batch.bodies[rowid] = data or b""
            batch.heads[row] = HeadRow(row, at(ms), 1, state, pack_bodies([(digest, rowid)]))

    def open(self, *numbers, copies=()):
        drives = []
        for number in numbers or range(REPLACED + 1):
            path, batch = self._root / str(number), self.batches[number]
            path.mkdir()
            batch.ctl["layout"] = encode_layout(self.layout)
            with closing(Index(path, writable=True)) as index:
                index.apply(batch)
            index = self._stack.enter_context(closing(ReadOnlyIndex(path)))
            drives.append(OfflineDrive(path=path, drive=drive_id(number), index=index))
        return OfflineStore(OfflineDrives(cluster=bytes(16), drives=drives, problems=()), copies)

    def read(self, *numbers):
        objects = self.open(*numbers).objects()
        return {f"{one.bucket}/{one.key.decode()}": b"".join(one.read()) for one in objects}


@pytest.fixture
def drives(tmp_path):
    with ExitStack() as stack:
        yield Drives(tmp_path, stack)


def key(name, bucket=BUCKET):
    return object_row(bucket, name.encode())


def test_the_highest_ballot_wins_even_if_it_is_a_deletion(drives):
    for name in ("overwritten", "deleted"):
        drives.write(HOME, key(name), 10, b"old")
    drives.write((1, 2), key("overwritten"), 20, b"new")
    drives.write((1, 2), key("deleted"), 20)
    assert drives.read(0, 1) == {"data/overwritten": b"new"}


def test_a_late_version_that_is_in_two_registers_is_salvaged_once(drives):
    newest, late, oldest = (
        Version(at(n).pack(), False, at(n), n, 0, "", b"", n) for n in (3, 2, 1)
    )
    moving = Spilled(newest.order, newest.order, at(9), Move.OUT)
    for row, state in (
        (key("k"), KeyState(versions=(newest, late), spilled=moving)),
        (spill_row(key("k"), late.order, at(9)), KeyState(versions=(late,))),
        (spill_row(key("k"), oldest.order, at(5)), KeyState(versions=(oldest,))),
    ):
        for number in HOME:
            drives.batches[number].heads[row] = HeadRow(row, at(9), 1, encode_state(state), b"")
    assert [one.version for one in drives.open().objects()] == [newest, late, oldest]


def test_a_replaced_drive_brings_no_key_back(drives):
    drives.write([REPLACED], key("deleted long ago"), 10, b"old")
    assert drives.read() == {}


def test_a_drive_that_a_forced_recovery_gave_up_brings_no_key_back(drives):
    first, *others = drives.layout.partitions[0].positions
    lost = replace(first, voting=False, recovery="lost")
    partitions = (Partition(0, (lost, *others)),)
    drives.layout = replace(drives.layout, partitions=partitions)
    drives.write([0], key("undone"), 10, b"value")
    assert drives.read() == {}


def test_the_former_drive_of_a_position_counts_until_the_new_one_votes(drives):
    first, *others = drives.layout.partitions[0].positions
    moving = replace(first, voting=False, previous=DriveRef(drive_id(REPLACED), 1))
    partitions = (Partition(0, (moving, *others)),)
    drives.layout = replace(drives.layout, partitions=partitions)
    drives.write((1, REPLACED), key("kept"), 10, b"value")
    assert drives.read(0, 2, REPLACED) == {"data/kept": b"value"}


def test_a_snapshot_of_a_drive_brings_back_no_key_whose_tombstone_was_purged(drives):
    drives.write([0], key("purged"), 10, b"old")
    drives.write([0], key("newer than the snapshots of the others"), 30, b"new")
    for number in (1, 2):
        drives.batches[number].ctl["gc_floor"] = at(20).pack()
    assert list(drives.read().values()) == [b"new"]


def test_rows_of_a_bucket_that_a_read_quorum_does_not_know_are_left_out(drives):
    drives.write([0], key("key", b"x" * 16), 10, b"value")
    assert drives.read() == {}


def test_without_the_system_set_undeleted_buckets_are_named_by_their_ids(drives):
    system = drives.layout.system_drives
    objects = one_set((drive_id(number), 1) for number in OTHERS)
    drives.layout = replace(drives.layout, partitions=objects, system_set=SYSTEM, system=system)
    drives.write(OTHERS, key("key"), 10, b"value")
    drives.write([3], key("key", b"x" * 16), 10, b"value")
    drives.batches[4].fences[b"x" * 16] = (2, True)
    assert drives.read(*OTHERS) == {f"_{BUCKET.hex()}/key": b"value"}


def test_objects_without_drives_are_reported(drives):
    system = drives.layout.system_drives
    objects = one_set((drive_id(number), 1) for number in OTHERS)
    drives.layout = replace(drives.layout, partitions=objects, system_set=SYSTEM, system=system)
    store = drives.open(*HOME)
    assert list(store.objects()) == []
    assert ["cannot be listed" in gap for gap in store.describe_gaps()] == [True]


def test_shards_are_found_at_their_position_and_on_a_replaced_drive(drives):
    data, data_id = b"left" + b"more", b"d" * 16
    root = digest_root(stripe_digest(data))
    part = Part(1, len(data), "", b"", data_id, at(10), CODEC, 0, 2, 1, 1 << 16, 0b11, root)
    drives.write(HOME, key("moved"), 10, parts=(part,), size=len(data))
    for number, position, block in ((HOME[0], 0, b"left"), (REPLACED, 1, b"more")):
        batch = drives.batches[number]
        batch.bodies[99] = block
        batch.shards.append(
            ShardRow(
                data_id=data_id, position=position, owner=key("moved"), payload_bytes=4, body=99
            )
        )
    assert drives.read() == {"data/moved": data}


@pytest.mark.parametrize(
    ("is_restored", "lengths", "is_readable"),
    [
        (True, [], True),
        (True, [40], True),
        (False, [40, 0, None], True),
        (False, [40], False),
        (False, [], False),
    ],
)
def test_a_copy_from_a_tier_that_is_missing_or_cut_short_is_completed_from_elsewhere(
    drives, tmp_path, is_restored, lengths, is_readable
):
    data, data_id = b"left" + b"more", b"d" * 16
    tiered = Tiered("COLD", b"c" * 16, b"k" * 16, 3, at(10))
    root = digest_root(stripe_digest(data))
    part = Part(1, len(data), "", b"", data_id, at(10), CODEC, 0, 2, 1, 1 << 16, 0b11, root)
    drives.write(HOME, key("k"), 10, parts=(part,) * is_restored, size=len(data), tiered=tiered)
    for number, block in enumerate((b"left", b"more")):
        row = ShardRow(data_id=data_id, position=number, owner=key("k"), payload_bytes=4, body=99)
        drives.batches[number].bodies[99] = block
        drives.batches[number].shards.append(row)
    copy = b"".join(Frames(tiered, len(data)).encode(n, data[3 * n : 3 * n + 3]) for n in range(3))
    downloads = [tmp_path / f"download{number}" for number in range(len(lengths) + 1)]
    for download, length in zip(downloads[1:], lengths, strict=True):
        path = download / copy_name(bytes(16), tiered.copy_id)
        path.parent.mkdir(parents=True)
        path.write_bytes(copy[:length])
    (found,) = drives.open(*HOME, copies=downloads).objects()
    if is_readable:
        assert b"".join(found.read()) == data
    else:
        with pytest.raises(CorruptError, match="the tier COLD"):
            b"".join(found.read())


def test_an_object_with_a_customer_provided_key_is_listed_as_such(drives):
    attributes = encode(ObjectMeta(encryption=Encryption(CUSTOMER, b"md5", b"wrapped", 1)))
    drives.write(HOME, key("key"), 10, b"ciphertext", attributes=attributes)
    (found,) = drives.open().objects()
    assert describe_object(found, {})["encryption"] == "SSE-C"
    with pytest.raises(SealedError, match="SSE-C"):
        next(read_plaintext(found, {}))


def test_rows_of_a_partition_that_has_left_a_drive_are_ignored(drives):
    (stayed,) = drives.layout.partitions
    moved = tuple(Position(drive_id(number), 1) for number in (1, 2, REPLACED))
    halves = replace(stayed, bits=1), replace(stayed, positions=moved, index=1, bits=1)
    drives.layout = replace(drives.layout, partitions=halves)
    names = [f"key{number}" for number in range(20)]
    for name in names:
        drives.write([0], key(name), 10, b"first")
        drives.write([REPLACED], key(name), 10, b"second")
    assert drives.read() == {
        f"data/{name}": b"second" if partition_of(1, key(name)) else b"first" for name in names
    }
