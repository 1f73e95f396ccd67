"""Blocks that are wrong although they pass their CRCs are found and repaired, and only a whole search proves a loss."""

from itertools import combinations
from math import comb

import pytest

from cluster.base.errors import ConfigError, CorruptError, NotFoundError, UnavailableError
from cluster.drives.throttle import BackgroundSettings, BackgroundSwitch
from cluster.erasure.profile import Profile
from cluster.erasure.rotation import shard_positions
from cluster.erasure.shard_format import block_crc, block_offset
from cluster.healing.repair.giving_up import GivingUp
from cluster.healing.repair.lost_data import find_lost_data
from cluster.healing.repair.shards import ShardRepair
from cluster.healing.row_repair import Copier
from cluster.healing.settings import HealingSettings
from cluster.layout.partitions import KeySpace
from cluster.objects.model import Snapshot
from cluster.objects.read.shard_search import list_choices
from cluster.objects.snapshot_names import readable_name
from cluster.objects.snapshots.taking import take_snapshot
from tests.support.drives.directories import list_shards
from tests.support.objects.faulty_drive import FaultyDrive
from tests.support.objects.local_store import noise, open_store, put_request, read_all


class Sample:
    """A store with one object. Its shards are named by their order in the code, in which the data comes first."""

    def __init__(self, local):
        self.local = local
        self.store = local.store

    async def put(self, size):
        self.bucket = await self.store.create_bucket("bucket", "me", b"")
        self.data = noise(size)
        (self.part,) = (await self.store.put(self.bucket, b"key", put_request(self.data))).parts
        await self.local.wait_for_commits()
        self.positions = shard_positions(self.part.codec, self.part.k + self.part.m)
        self.originals = self.read_files()

    def path_of(self, number):
        ((_, _, path),) = list_shards(self.local.paths[self.positions[number]])
        return path

    def read_files(self):
        return [self.path_of(number).read_bytes() for number in range(len(self.positions))]

    def forge(self, *numbers, stripe=0):
        """Changes a bit in a block of these shards, and gives the block a matching CRC."""
        part = self.part
        start = block_offset(stripe, part.block)
        length = min(part.block, -(-part.size // part.k))
        for number in numbers:
            content = bytearray(self.path_of(number).read_bytes())
            content[start + number] ^= 1
            block = bytes(content[start : start + length])
            crc = block_crc(part.data_id, self.positions[number], stripe, block)
            content[start + length : start + length + len(crc)] = crc
            self.path_of(number).write_bytes(content)

    async def read(self):
        return await read_all(self.store, self.bucket, b"key")

    async def take_snapshot(self):
        """Returns the bucket as which a new snapshot is read."""
        wanted = Snapshot(0, "s", 0)
        self.bucket, taken = await take_snapshot(
            self.store.context, self.bucket, wanted, may_rename=True
        )
        return await self.store.get_bucket(readable_name(self.bucket, taken))

    async def give_up(self):
        await GivingUp(self.store, self.bucket, b"key", ()).delete_version(None)

    async def list_unreadable(self):
        await self.local.wait_for_commits()
        copier = Copier(self.local.registers, KeySpace.OBJECTS, HealingSettings())
        lost = []
        await find_lost_data(copier, self.store.context.drives_of, 10, lost)
        return [one.part.data_id for one in lost]

    async def repair(self):
        await self.local.wait_for_commits()
        switch = BackgroundSwitch(BackgroundSettings())
        await ShardRepair(self.store.context, HealingSettings(), switch).repair_all()


@pytest.mark.parametrize(("k", "m"), [(1, 2), (4, 2), (10, 4), (12, 4), (18, 2)])
def test_the_search_leaves_out_one_shard_first_and_then_two(k, m):
    shards = [(position, ()) for position in range(k + m)]
    choices = [tuple(choice) for choice in list_choices(shards, k)]
    assert sorted(choices) == list(combinations(range(k + m), k))
    for count in (1, 2):
        early = choices[: comb(k + count, count)]
        for wrong in combinations(range(k + m), count):
            assert any(set(wrong).isdisjoint(choice) for choice in early)


async def test_a_wide_code_reads_around_two_wrong_blocks_and_repairs_them(tmp_path):
    async with open_store(tmp_path, profile=Profile(12, 4)) as local:
        sample = Sample(local)
        await sample.put(300_000)
        sample.forge(sample.positions.index(0), 1)
        with pytest.raises(ConfigError, match="can be read or repaired"):
            await sample.give_up()
        assert await sample.read() == sample.data
        await sample.repair()
        assert sample.read_files() == sample.originals


async def test_repair_ends_the_search_that_a_read_has_cut_short(tmp_path):
    async with open_store(tmp_path, profile=Profile(12, 4)) as local:
        sample = Sample(local)
        await sample.put(300_000)
        sample.forge(0, 1, 2, 3)
        with pytest.raises(UnavailableError, match="being repaired"):
            await sample.read()
        assert await sample.list_unreadable() == [sample.part.data_id]
        with pytest.raises(ConfigError, match="can be read or repaired"):
            await sample.give_up()
        await sample.repair()
        assert sample.read_files() == sample.originals
        assert await sample.list_unreadable() == []


async def test_more_wrong_shards_than_the_parity_are_tolerated_if_their_stripes_differ(tmp_path):
    async with open_store(tmp_path) as local:
        sample = Sample(local)
        await sample.put(1 << 20)
        for number in range(4):
            sample.forge(number, stripe=number)
        assert await sample.read() == sample.data
        await sample.repair()
        assert sample.read_files() == sample.originals


@pytest.mark.parametrize("overwrites", [0, 1, 12])
async def test_a_version_in_a_snapshot_is_repaired_or_given_up_without_its_successors(
    tmp_path, overwrites
):
    async with open_store(tmp_path) as local:
        sample = Sample(local)
        await sample.put(200_000)
        first = await sample.take_snapshot()
        later = {}
        for number in range(overwrites):
            await sample.store.put(sample.bucket, b"key", put_request(b"%d" % number))
            later[b"%d" % number] = await sample.take_snapshot()
        sample.forge(0)
        assert await read_all(sample.store, first, b"key") == sample.data
        await sample.repair()
        assert sample.read_files() == sample.originals
        with pytest.raises(ConfigError, match="can be read or repaired"):
            await sample.give_up()

        sample.forge(0, 1, 2)
        with pytest.raises(CorruptError):
            await read_all(sample.store, first, b"key")
        assert await sample.list_unreadable() == [sample.part.data_id]
        await sample.give_up()
        assert await sample.list_unreadable() == []
        with pytest.raises(NotFoundError):
            await read_all(sample.store, first, b"key")
        for data, snapshot in later.items():
            assert await read_all(sample.store, snapshot, b"key") == data


async def test_an_object_that_no_choice_of_shards_yields_is_listed_and_can_be_given_up(tmp_path):
    async with open_store(tmp_path) as local:
        sample = Sample(local)
        await sample.put(200_000)
        sample.forge(0, 1, 2)
        with pytest.raises(CorruptError):
            await sample.read()
        await sample.repair()
        assert await sample.list_unreadable() == [sample.part.data_id]
        await sample.give_up()
        with pytest.raises(NotFoundError):
            await sample.read()


async def test_a_wrong_block_is_no_loss_while_other_drives_are_away(tmp_path):
    drives = []

    def wrap(_, drive):
        drives.append(FaultyDrive(drive))
        return drives[-1]

    async with open_store(tmp_path, wrap=wrap) as local:
        sample = Sample(local)
        await sample.put(200_000)
        sample.forge(0)
        for number in (4, 5):
            drives[sample.positions[number]].mode = "broken-reads"
        with pytest.raises(UnavailableError):
            await sample.read()
        for drive in drives:
            drive.mode = "fine"
        await sample.repair()
        assert sample.read_files() == sample.originals


async def test_shards_that_disagree_prove_no_loss_without_the_digests_of_their_stripes(tmp_path):
    async with open_store(tmp_path) as local:
        sample = Sample(local)
        await sample.put(1 << 20)
        sample.forge(sample.positions.index(0))
        for number in range(6):
            content = bytearray(sample.path_of(number).read_bytes())
            content[-1] ^= 1
            sample.path_of(number).write_bytes(content)
        with pytest.raises(UnavailableError, match="cannot be proved"):
            await sample.give_up()
