"""Missing shards are rebuilt from the other drives. Failed repairs are reported and retried."""

import contextlib
from collections.abc import AsyncIterator
from contextlib import nullcontext
from pathlib import Path

import attrs
import pytest
import trio
from msgspec.structs import replace

from cluster.base.errors import ConfigError, NotFoundError, UnavailableError
from cluster.base.ids import DataId, RowKey
from cluster.drives.drive import DriveError
from cluster.drives.throttle import BackgroundSettings, BackgroundSwitch
from cluster.engine.local.file_system.file_ops import FileOps
from cluster.engine.local.shards.extents import locate_file
from cluster.healing.repair.giving_up import GivingUp
from cluster.healing.repair.queues import rank_bodies
from cluster.healing.repair.shards import BeyondRepair, RoundPacing, ShardRepair
from cluster.healing.row_repair import Copier
from cluster.healing.settings import HealingSettings
from cluster.layout.partitions import KeySpace
from cluster.objects.model import BodySummary, Bucket, PartChoice
from cluster.register.anti_entropy import DropMissingShards, MissingShard
from tests.support.drives.benches import header
from tests.support.drives.directories import list_shards
from tests.support.objects.faulty_drive import FaultyDrive
from tests.support.objects.local_store import LocalStore, noise, open_store, put_request, read_all

SIZES = [10_000, 300_000, 9 << 20]  # rows of the index, files of one chunk, files of several


@attrs.frozen
class World:
    local: LocalStore
    drives: list[FaultyDrive]
    bucket: Bucket
    repair: ShardRepair
    switch: BackgroundSwitch

    def set(self, mode: str, *positions: int) -> None:
        for position, drive in enumerate(self.drives):
            drive.mode = mode if position in positions else "fine"

    async def repair_all(self) -> None:
        await self.wait_for_writes()
        await self.repair.repair_all()

    async def wait_for_writes(self) -> None:
        """Waits for late drives, whose writes would otherwise change the repair queues."""
        with trio.fail_after(60):
            while self.local.used or any(drive.unanswered for drive in self.drives):  # noqa: ASYNC110 - nobody tells
                await trio.sleep(0.005)
            await self.local.wait_for_commits()

    async def missing_shards(self) -> int:
        await self.wait_for_writes()
        found = [(await drive.status()).missing_shards or 0 for drive in self.local.drives]
        return sum(found)

    async def require_readable(self, keys: dict[bytes, bytes], *without: int) -> None:
        self.set("gone", *without)
        for key, data in keys.items():
            assert await read_all(self.local.store, self.bucket, key) == data
        self.set("fine")


@contextlib.asynccontextmanager
async def world(root: Path) -> AsyncIterator[World]:
    drives: list[FaultyDrive] = []

    def wrap(_, drive):
        drives.append(FaultyDrive(drive))
        return drives[-1]

    async with open_store(root, wrap=wrap) as local:
        bucket = await local.store.create_bucket("bucket", "me", b"")
        switch = BackgroundSwitch(BackgroundSettings())
        repair = ShardRepair(local.store.context, HealingSettings(), switch)
        yield World(local, drives, bucket, repair, switch)


async def test_sources_are_read_in_their_order_on_disk(tmp_path, monkeypatch):
    opened, open_file = [], FileOps.open_direct

    def record(self, path):
        opened.append(path.stem)
        return open_file(self, path)

    async with world(tmp_path) as w:
        w.set("broken-stages", 5)
        for number in range(5):
            await w.local.store.put(w.bucket, b"%d" % number, put_request(noise(600_000)))
        w.set("fine")
        await w.wait_for_writes()
        orders = []
        for root in w.local.paths[:5]:
            files = sorted(root.glob("shards/*/*"), reverse=True)
            for file in files:  # as in a restored copy, their order is no longer that of their ids
                file.write_bytes(file.rename(tmp_path / file.name).read_bytes())
                FileOps().evict(file)
            orders.append(
                [one.stem for one in sorted(files, key=lambda f: locate_file(f, FileOps()))]
            )
        monkeypatch.setattr(FileOps, "open_direct", record)
        await ShardRepair(w.local.store.context, HealingSettings(at_once=1), w.switch).repair_all()
        assert list(dict.fromkeys(opened)) in orders


async def test_objects_of_an_outage_survive_the_loss_of_two_other_drives(tmp_path):
    async with world(tmp_path) as w:
        keys = {b"%d" % size: noise(size, size) for size in SIZES}
        w.set("broken-stages", 5)
        for key, data in keys.items():
            await w.local.store.put(w.bucket, key, put_request(data))
        w.set("fine")
        assert await w.missing_shards() == len(keys)
        await w.repair_all()
        assert await w.missing_shards() == 0
        assert w.repair.count.shards == len(keys)
        await w.require_readable(keys, 0, 1)


async def test_damaged_and_lost_files_are_replaced(tmp_path):
    async with world(tmp_path) as w:
        keys = {b"key": noise(9 << 20)}
        await w.local.store.put(w.bucket, b"key", put_request(keys[b"key"]))
        for position in (0, 1):
            ((_, _, path),) = list_shards(w.local.paths[position])
            if position:
                path.unlink()
            else:
                with path.open("r+b") as file:
                    file.seek(1000)
                    file.write(b"damage")
        await w.require_readable(keys)
        await w.repair_all()
        assert await w.missing_shards() == 0
        await w.require_readable(keys, 2, 3)
        assert not list(tmp_path.glob("**/*.repair"))


async def test_a_pause_stops_repair_until_it_is_over(tmp_path):
    async with world(tmp_path) as w:
        w.set("broken-stages", 5)
        await w.local.store.put(w.bucket, b"key", put_request(noise(300_000)))
        w.set("fine")
        w.switch.apply(BackgroundSettings(is_paused=True))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(w.repair_all)
            await trio.sleep(0.5)
            assert await w.missing_shards() == 1
            w.switch.apply(BackgroundSettings())
        assert await w.missing_shards() == 0


async def test_repair_respects_its_speed_limit(tmp_path):
    async with world(tmp_path) as w:
        w.set("broken-stages", 5)
        await w.local.store.put(w.bucket, b"key", put_request(noise(4 << 20)))
        w.set("fine")
        w.switch.apply(BackgroundSettings(mib_per_second=1.0))
        begun = trio.current_time()
        await w.repair_all()  # a shard of 1 MiB
        assert trio.current_time() - begun >= 1


async def test_parts_of_open_and_of_completed_uploads_are_repaired(tmp_path):
    async with world(tmp_path) as w:
        store, data = w.local.store, noise(300_000)
        w.set("broken-stages", 5)
        upload = await store.create_upload(w.bucket, b"many", b"")
        parts = [
            await store.put_part(w.bucket, b"many", upload, number, put_request(data))
            for number in range(1, 19)
        ]
        w.set("fine")
        await w.repair_all()
        assert await w.missing_shards() == 0
        w.set("broken-stages", 4)
        parts[0] = await store.put_part(w.bucket, b"many", upload, 1, put_request(data))
        w.set("fine")
        await store.complete_upload(
            w.bucket, b"many", upload, [PartChoice(number=p.number, etag=p.etag) for p in parts],
            lambda *_: BodySummary(etag="v", attributes=b""),
        )  # fmt: skip
        await w.repair_all()
        assert await w.missing_shards() == 0
        await w.require_readable({b"many": data * 18}, 0, 1)


async def test_an_empty_part_is_repaired(tmp_path):
    async with world(tmp_path) as w:
        upload = await w.local.store.create_upload(w.bucket, b"key", b"")
        w.set("broken-stages", 5)
        await w.local.store.put_part(w.bucket, b"key", upload, 1, put_request(b""))
        w.set("fine")
        assert await w.missing_shards() == 1
        await w.repair_all()
        assert await w.missing_shards() == 0
        assert w.repair.count.shards == 1


async def test_repair_entries_of_deleted_objects_are_dropped(tmp_path):
    async with world(tmp_path) as w:
        w.set("broken-stages", 5)
        await w.local.store.put(w.bucket, b"key", put_request(noise(300_000)))
        await w.local.store.delete(w.bucket, b"key")
        w.set("fine")
        await w.repair_all()
        assert await w.missing_shards() == 0
        assert (w.repair.count.shards, w.repair.count.dropped) == (0, 1)


async def test_unreadable_objects_are_reported_and_repaired_when_a_drive_returns(tmp_path):
    async with world(tmp_path) as w:
        data = noise(300_000)
        w.set("broken-stages", 5)
        await w.local.store.put(w.bucket, b"key", put_request(data))
        w.set("broken-reads", 0, 1)
        await w.repair_all()
        assert [owner[17:] for owner in w.repair.count.unrepairable.values()] == [b"key"]
        assert await w.missing_shards() == 1
        w.set("fine")
        await w.repair_all()
        assert not w.repair.count.unrepairable
        await w.require_readable({b"key": data}, 0, 1)


async def test_an_object_that_is_deleted_while_it_waits_for_repair_raises_no_alarm(tmp_path):
    async with world(tmp_path) as w:
        w.set("broken-stages", 5)
        await w.local.store.put(w.bucket, b"key", put_request(noise(300_000)))
        w.set("broken-reads", 0, 1)  # as if garbage collection had been there
        w.drives[0].before_next_read = lambda: w.local.store.delete(w.bucket, b"key")
        await w.repair_all()
        assert w.drives[0].before_next_read is None
        assert not [event for event in w.local.runtime.events if isinstance(event, BeyondRepair)]


async def test_unrepairable_objects_that_were_deleted_do_not_silence_later_alarms(tmp_path):
    async with world(tmp_path) as w:
        w.set("broken-stages", 5)
        await w.local.store.put(w.bucket, b"key", put_request(noise(300_000)))
        w.set("broken-reads", 0, 1)
        await w.repair_all()
        await w.repair_all()
        assert sum(isinstance(event, BeyondRepair) for event in w.local.runtime.events) == 1
        # Another node of the set may be the first to find that the entry is obsolete.
        copier = Copier(w.local.store.context.registers, KeySpace.OBJECTS, HealingSettings())
        request = DropMissingShards(data=list(w.repair.count.unrepairable), epoch=copier.epoch)
        await copier.ask_each([(drive, request) for drive in w.drives])
        await w.repair_all()
        assert not w.repair.count.unrepairable


async def test_a_full_drive_keeps_its_repair_queue(tmp_path):
    async with world(tmp_path) as w:
        w.set("full", 5)
        await w.local.store.put(w.bucket, b"key", put_request(noise(300_000)))
        await w.repair_all()
        assert await w.missing_shards() == 1


async def test_repair_skips_a_shard_that_a_put_is_still_writing(tmp_path):
    async with world(tmp_path) as w:
        await w.local.store.put(w.bucket, b"key", put_request(noise(300_000)))
        found = await w.local.store.get(w.bucket, b"key")
        (part,) = await found.parts()
        shard = replace(header(), data_id=part.data_id, position=0)
        writing = w.local.drives[0].open_stage(shard, 0)
        with pytest.raises(DriveError):
            w.local.drives[0].open_stage(shard, 0)
        writing.abort()


def test_the_most_endangered_bodies_come_first():
    names = [DataId(bytes([number]) * 16) for number in range(3)]
    repairs = {name: MissingShard(name, RowKey(b"owner"), None) for name in names}
    answers = {0: names, 1: names[1:2], 2: [], 3: None}
    found = rank_bodies(0, repairs, answers, writable=[0, 2], previous_answers={})
    assert [(body.data_id, body.intact_shards) for body in found] == [
        (names[1], 1),
        (names[0], 2),
        (names[2], 2),
    ]
    assert found[0].lacking == [0]


@pytest.mark.parametrize(
    ("rounds", "delay"),
    [
        ([(0.5, False)], 1.5),
        ([(0.01, True), (0.01, True)], 2.0),
        ([(0.01, True), (20.0, True)], 2.0),  # the disks stalled during the second round
        ([(20.0, False), (20.0, True)], 2.0),
        ([(20.0, True), (20.0, True)], 200.0),  # the queue is long, and nothing can be done
    ],
)
def test_only_a_queue_that_stays_expensive_delays_the_next_round(rounds, delay):
    pacing = RoundPacing(2.0)
    assert [pacing.delay_after(spent, is_idle=idle) for spent, idle in rounds][-1] == delay


async def test_a_long_pause_ends_when_the_queue_can_be_shortened(tmp_path):
    async with world(tmp_path) as w:
        await put_damaged(w, noise(600_000), [1000] * 3)
        repair = ShardRepair(w.local.store.context, HealingSettings(repair_seconds=0.01), w.switch)
        await repair.repair_all()
        await GivingUp(w.local.store, w.bucket, b"key", ()).delete_version(None)
        with trio.fail_after(60):
            await repair.pause(3600, w.local.store.context.layout(), trio.sleep_forever)
        assert await w.missing_shards() == 0


async def put_damaged(w: World, data: bytes, offsets: list[int], *, is_readable=False) -> None:
    """Stores an object, changes a byte in each of its first shards, and lets a read find that."""
    await w.local.store.put(w.bucket, b"key", put_request(data))
    await w.wait_for_writes()
    for directory, offset in zip(w.local.paths, offsets, strict=False):
        ((_, _, path),) = list_shards(directory)
        content = bytearray(path.read_bytes())
        content[offset] ^= 1
        path.write_bytes(content)
    with nullcontext() if is_readable else pytest.raises(UnavailableError):
        assert await read_all(w.local.store, w.bucket, b"key") == data


@pytest.mark.long
@pytest.mark.parametrize("offsets", [[1000, 70_000, 140_000], [-1] * 6], ids=["stripes", "footers"])
async def test_damage_in_more_shards_than_the_parity_may_still_be_repaired(tmp_path, offsets):
    async with world(tmp_path) as w:
        data = noise(5 << 20)
        await put_damaged(w, data, offsets, is_readable=-1 not in offsets)
        with pytest.raises(ConfigError, match="can be read or repaired"):
            await GivingUp(w.local.store, w.bucket, b"key", ()).delete_version(None)
        await w.repair_all()
        await w.require_readable({b"key": data}, 4, 5)


@pytest.mark.parametrize("mode", ["gone", "broken-reads"])
async def test_an_object_is_given_up_only_when_all_its_drives_have_answered(tmp_path, mode):
    async with world(tmp_path) as w:
        await put_damaged(w, noise(600_000), [1000] * 3)
        key = GivingUp(w.local.store, w.bucket, b"key", ())
        w.set(mode, 0)
        with pytest.raises(UnavailableError, match="does not answer"):
            await key.delete_version(None)
        w.set("fine")
        await key.delete_version(None)
        with pytest.raises(NotFoundError):
            await read_all(w.local.store, w.bucket, b"key")


async def test_an_object_that_is_replaced_during_the_check_is_not_given_up(tmp_path):
    async with world(tmp_path) as w:
        await put_damaged(w, noise(600_000), [1000] * 3)
        store = w.local.store
        w.drives[0].before_next_read = lambda: store.put(w.bucket, b"key", put_request(b"new"))
        with pytest.raises(UnavailableError, match="has changed"):
            await GivingUp(store, w.bucket, b"key", ()).delete_version(None)
        await w.require_readable({b"key": b"new"})


async def test_a_loss_is_checked_again_until_the_layout_stays_the_same(tmp_path):
    async with world(tmp_path) as w:
        await put_damaged(w, noise(600_000), [1000] * 3)
        key = GivingUp(w.local.store, w.bucket, b"key", ())

        async def change_at_every_read():
            await w.local.raise_epoch()
            w.drives[0].before_next_read = change_at_every_read

        w.drives[0].before_next_read = change_at_every_read
        with pytest.raises(UnavailableError, match="has changed"):
            await key.delete_version(None)
        w.drives[0].before_next_read = w.local.raise_epoch
        await key.delete_version(None)
        with pytest.raises(NotFoundError):
            await read_all(w.local.store, w.bucket, b"key")
