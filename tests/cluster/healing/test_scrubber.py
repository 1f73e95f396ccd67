"""The scrubber finds every kind of damage, resumes after restarts, and follows its settings."""

import time

import attrs
import pytest
import trio

from cluster.base.ids import RowKey
from cluster.drives.drive import ScrubStatus
from cluster.drives.throttle import BackgroundSettings, BackgroundSwitch, Priority
from cluster.engine.index.sqlite import Index
from cluster.engine.local.shards.extents import locate_file
from cluster.engine.local.shards.files import shard_path
from cluster.register.anti_entropy import ListMissing, MissingRow, MissingRows, Sync, SyncPage
from cluster.register.messages import Accepted, Body, Done, NeedBodies, ReadBody, Value
from cluster.register.records import BodyId
from tests.support.drives.benches import (
    BLOCK,
    ROW,
    LocalBench,
    accept,
    at,
    expect,
    header,
    inline,
    learn,
    query,
    stage,
    stored,
)
from tests.support.healing.scrubbing import count_reads, scrub, status_of
from tests.support.waiting import until

LARGE = [bytes(BLOCK)] * 70 + [b"the rest"]  # more than one piece
SMALL = [b"small"]
BODY = BodyId(b"b" * 16)


@pytest.fixture
def bench(tmp_path):
    return LocalBench(tmp_path)


async def repairs(drive):
    found = await drive._rows.read(lambda index: index.missing_shards_after(bytes(16), 100))
    return [data_id for data_id, _, _ in found]


async def missing(drive):
    request = ListMissing(limit=10, epoch=1, start=b"", stop=None)
    return (await expect(drive, request, MissingRows)).rows


def damage(bench, *statements):
    """Modifies the index directly, so that its pages are valid but its rows are corrupt."""
    index = Index(bench.root, writable=True)
    for statement in statements:
        index._db.execute(statement)
        assert index._db.changes() == 1
    index.close()


async def test_an_intact_drive_has_no_findings(bench):
    ballot = at(bench, 0)
    async with bench.open() as drive:
        await stage(drive, header(1), LARGE)
        await stage(drive, header(2), SMALL)
        await expect(
            drive, accept(ballot, inline(ballot, BODY, b"data"), bodies={BODY: b"data"}), Accepted
        )
        begun = bench.runtime.wall_ms()
        assert await scrub(bench, drive) == 0
        assert (await repairs(drive), await missing(drive)) == ([], [])
        status = (await drive.status()).scrub
        assert status.checked_ms >= begun
        assert status.share == 1


async def test_a_drive_reports_progress_before_its_first_scan_has_begun(bench):
    """`scrub start --wait` takes a drive that reports no progress to be out of service."""
    bench.settings.background.apply(BackgroundSettings(is_paused=True))
    async with bench.open() as drive:
        assert (await drive.status()).scrub == ScrubStatus(
            checked_ms=None, begun_ms=0, share=0.0, end_ms=None, corruptions=0, verified_bytes=0
        )


def flip(at_byte):
    def work(path):
        data = bytearray(path.read_bytes())
        data[at_byte] ^= 1
        path.write_bytes(data)

    return work


def cut(path):
    path.write_bytes(path.read_bytes()[:-BLOCK])


def grow(path):
    path.write_bytes(path.read_bytes() + b"more")


def swap(path):
    path.write_bytes(shard_path(path.parents[2], header(2).data_id, 0).read_bytes())


DAMAGES = {
    "header": flip(20), "first block": flip(200), "last block": flip(70 * (BLOCK + 4) + 130), "owner": flip(-1200),
    "digests": flip(-100), "trailer": flip(-10), "cut": cut, "longer": grow, "other shard": swap,
    "empty": lambda path: path.write_bytes(b""), "gone": lambda path: path.unlink(),
}  # fmt: skip


@pytest.mark.parametrize("name", DAMAGES)
async def test_a_damaged_shard_file_is_queued_for_repair(bench, name):
    async with bench.open() as drive:
        await stage(drive, header(1), LARGE)
        await stage(drive, header(2), LARGE)
        DAMAGES[name](shard_path(bench.root, header(1).data_id, 0))
        assert await scrub(bench, drive) == 1
        assert await repairs(drive) == [header(1).data_id]


async def test_a_scrub_does_not_end_before_a_slow_disk_has_stored_its_findings(bench):
    async with bench.open() as drive:
        await stage(drive, header(1), LARGE)
        bench.lose_shard(header(1))
        apply = drive.directory.writer.apply

        def apply_late(batch):
            time.sleep(0.1)
            apply(batch)

        drive.directory.writer.apply = apply_late
        assert await scrub(bench, drive) == 1
        assert await repairs(drive) == [header(1).data_id]


async def test_a_damaged_shard_row_is_queued_for_repair(bench):
    async with bench.open() as drive:
        await stage(drive, header(1), SMALL)
        await stage(drive, header(2), SMALL)
    damage(bench, "UPDATE body SET crc=crc+1 WHERE id=(SELECT min(id) FROM body)")
    async with bench.open() as drive:
        assert await scrub(bench, drive) == 1
        assert await repairs(drive) == [header(1).data_id]
        assert await drive.stat_shard(header(1).data_id, 0) is None
    damage(
        bench, "UPDATE body SET crc=crc-1 WHERE id=(SELECT min(id) FROM body)"
    )  # the fault passes
    async with bench.open() as drive:
        assert await drive.stat_shard(header(1).data_id, 0)


async def test_a_damaged_register_becomes_a_missing_row(bench):
    ballot = at(bench, 0)
    async with bench.open() as drive:
        await expect(
            drive, accept(ballot, inline(ballot, BODY, b"data"), bodies={BODY: b"data"}), Accepted
        )
        await expect(drive, learn(ballot), Done)
    bench.rot_row(ROW)
    async with bench.open() as drive:
        assert await scrub(bench, drive) == 1
        assert await missing(drive) == [MissingRow(ROW, None)]


async def test_a_damaged_body_comes_back_with_the_next_state(bench):
    ballot, later = at(bench, 0), at(bench, 1)
    state, data = inline(ballot, BODY, b"data"), {BODY: b"data"}
    async with bench.open() as drive:
        await expect(drive, accept(ballot, state, bodies=data), Accepted)
        await expect(drive, learn(ballot), Done)
    damage(bench, "UPDATE body SET crc=crc+1")
    async with bench.open() as drive:
        assert await scrub(bench, drive) == 1
        assert await missing(drive) == [MissingRow(ROW, None)]
        found = await expect(drive, query(), Value)  # the record itself is sound, and still counts
        assert found.register.ballot == ballot
        await expect(drive, accept(later, state, base=ballot), NeedBodies)
        await expect(drive, accept(later, state, base=ballot, bodies=data), Accepted)
        assert await missing(drive) == []
    async with bench.open() as drive:
        request = ReadBody(row=ROW, body=BODY, epoch=1)
        assert (await expect(drive, request, Body)).data == b"data"
        assert await scrub(bench, drive) == 0


async def test_a_referenced_shard_that_never_arrived_is_found(bench):
    ballot = at(bench, -2)
    async with bench.open() as drive:
        await expect(
            drive, accept(ballot, stored(ballot, header(1, ballot))), Accepted
        )  # the record marks it as staged
        await expect(drive, learn(ballot), Done)
        page = Sync(start=RowKey(b""), stop=None, limit=1, max_bytes=1, epoch=1)
        await expect(
            drive, page, SyncPage
        )  # stores the chosen flag, which would otherwise take a second
        assert await repairs(drive) == [header(1, ballot).data_id]
    damage(bench, "DELETE FROM heal")
    async with bench.open() as drive:
        assert await repairs(drive) == []
        assert await scrub(bench, drive) == 1
        assert await repairs(drive) == [header(1, ballot).data_id]


async def test_a_shard_that_may_still_arrive_is_not_reported_as_corruption(bench):
    ballot = at(bench, 0)
    async with bench.open() as drive:
        await expect(drive, accept(ballot, stored(ballot, header(1, ballot))), Accepted)
        await expect(drive, learn(ballot), Done)
        assert await scrub(bench, drive) == 0


async def test_a_scrub_resumes_after_a_restart(bench):
    opened, switch = count_reads(bench), bench.settings.background
    switch.apply(BackgroundSettings(is_paused=True))
    async with bench.open() as drive:
        for number in range(1, 13):
            await stage(drive, header(number), [bytes(BLOCK)])
        # Slow enough that a restart comes in between: three or four files a second.
        switch.apply(BackgroundSettings(scrub_request=1, mib_per_second=0.25))
        await until(lambda: len(opened) >= 4)
    before = len(opened)
    assert before < 12
    switch = BackgroundSwitch()  # as in a node that has not read the settings yet
    bench.settings = attrs.evolve(bench.settings, background=switch)
    async with bench.open() as drive:
        await trio.sleep(0.2)
        assert len(opened) == before
        switch.apply(BackgroundSettings(scrub_request=1))
        await until(lambda: status_of(drive).share == 1)
    assert len(set(opened)) == 12
    assert len(opened) <= 13  # the one that was being read is read again


async def test_a_scrub_leaves_what_was_written_after_its_start_to_the_next_one(bench):
    """Otherwise it would never end while clients write faster than it reads."""
    opened, switch = count_reads(bench), bench.settings.background
    async with bench.open() as drive:
        for number in (1, 2):
            await stage(drive, header(number), LARGE)
        switch.apply(BackgroundSettings(scrub_request=1, mib_per_second=1e-6))
        await until(lambda: status_of(drive).begun_ms)
        await stage(drive, header(3), LARGE)
        switch.apply(BackgroundSettings(scrub_request=1))
        await until(lambda: status_of(drive).share == 1)
        assert len(set(opened)) == 2
        await scrub(bench, drive)
        assert len(set(opened)) == 3


async def test_a_pause_stops_the_scrub(bench):
    opened, switch = count_reads(bench), bench.settings.background
    switch.apply(BackgroundSettings(is_paused=True, scrub_request=1))
    async with bench.open() as drive:
        await stage(drive, header(1), LARGE)
        await trio.sleep(0.5)
        assert not opened
        switch.apply(BackgroundSettings(scrub_request=1))
        await until(lambda: opened)


async def test_a_periodic_scrub_is_spread_over_time(bench):
    opened = count_reads(bench)
    async with bench.open() as drive:
        for number in range(1, 13):
            await stage(drive, header(number), [bytes(BLOCK)])
        bench.settings.background.apply(BackgroundSettings())
        await until(lambda: status_of(drive).begun_ms)
        await trio.sleep(0.5)
        assert len(opened) <= 1
        assert status_of(drive).end_ms > bench.runtime.wall_ms() + 5 * 86_400_000


async def test_disk_errors_do_not_stop_the_scrub(bench):
    """Unreadable shards are queued for repair, and several errors take the drive out of service."""
    async with bench.open() as drive:
        await stage(drive, header(1), LARGE)
        bench.tools.failing = "read"
        assert await scrub(bench, drive) == 1
        assert await repairs(drive) == [header(1).data_id]


async def test_the_scrub_is_throttled_only_while_clients_use_the_drive(bench):
    async with bench.open() as drive:
        await stage(drive, header(1), LARGE)
        await drive._commits.drain()  # the shard's deferred commit would count as load

        def rest():
            return bench.settings.background.throttle(drive.drive_id).delay(Priority.SCRUB, 1.0)

        rest()
        drive._commits.seconds = 5.0  # the last client saw high latency, long ago
        assert rest() == 0
        await drive.read_blocks(header(1), 0, [BLOCK])
        assert rest() == 3
        assert rest() == 0
        drive.find_local(header(1))  # clients are served from memory
        assert rest() == 3
        await stage(drive, header(2), SMALL)
        assert rest() >= 3


async def test_shard_files_are_read_in_the_order_of_the_disk(bench):
    opened, numbers = count_reads(bench), [7, 3, 9, 1, 8, 2, 6, 4, 5]
    async with bench.open() as drive:
        for number in numbers:
            await stage(drive, header(number), [bytes(BLOCK)])
        paths = [shard_path(bench.root, header(number).data_id, 0) for number in numbers]
        paths.sort(key=lambda path: locate_file(path, bench.tools))
        drive._scrubber._checkpoint.origin = header(9).data_id
        assert await scrub(bench, drive) == 0
        assert opened == [path.name for path in paths]
