"""A drive caches the rows that clients use, and reads its index only when necessary."""

import trio
from msgspec.structs import replace

from cluster.base.ids import NodeId
from cluster.engine.index.rows import Batch, HeadRow
from cluster.engine.rows.queues import undecided_rows
from cluster.engine.rows.queues.undecided_rows import UNDECIDED_SECONDS
from cluster.layout.encoding import encode_layout
from cluster.layout.levels import SUPPORTED_LEVEL
from cluster.layout.partitions import Partition, Position
from cluster.register.anti_entropy import GetBallots, HeldBallots, ListMissing, MissingRows, RowAt
from cluster.register.keys import object_row
from cluster.register.messages import CHOSEN, WITHDRAWN, Accepted, Done, Failed, Value
from tests.support.drives.benches import (
    BUCKET,
    ROW,
    LocalBench,
    MemoryBench,
    accept,
    at,
    expect,
    learn,
    live,
    query,
    tombstone,
)
from tests.support.topology.layouts import make_layout

OTHER = object_row(BUCKET, b"other")


async def reads_index(drive, work):
    """Whether the work waits for the index."""
    before, begun = drive.faults.read_seconds, trio.current_time()
    drive.faults.read_seconds = 4.0
    await work
    drive.faults.read_seconds = before
    return trio.current_time() - begun > 1.0


async def test_rows_that_are_compared_neither_come_into_the_cache_nor_leave_it(autojump_clock):
    bench = MemoryBench()
    ballot = at(bench, 1)
    async with bench.open() as drive:
        for row in (ROW, OTHER):
            await expect(drive, accept(ballot, live(ballot), row), Accepted)
        drive.drop_caches()
        assert await reads_index(drive, expect(drive, query(), Value))
        both = GetBallots(rows=[RowAt(ROW, ballot), RowAt(OTHER, ballot)], epoch=1)
        assert (await expect(drive, both, HeldBallots)).ballots == [ballot, ballot]
        assert not await reads_index(drive, expect(drive, query(), Value))
        assert await reads_index(drive, expect(drive, query(OTHER), Value))


async def test_rows_that_are_compared_and_surely_absent_do_not_fill_the_cache(autojump_clock):
    bench = MemoryBench(cache_bytes=20_000)
    ballot = at(bench, 1)
    async with bench.open() as drive:
        await expect(drive, accept(ballot, live(ballot)), Accepted)
        await trio.sleep(1)  # the gaps around the row are known then
        absent = [RowAt(object_row(BUCKET, b"%d" % n), ballot) for n in range(100)]
        await expect(drive, GetBallots(rows=absent, epoch=1), HeldBallots)
        assert not await reads_index(drive, expect(drive, query(), Value))


async def test_writes_do_not_trigger_an_index_search_for_undecided_rows(autojump_clock):
    bench = MemoryBench()
    ballot = at(bench, 1)
    async with bench.open() as drive:
        assert await reads_index(drive, drive._registers.sweep())
        await expect(drive, accept(ballot, tombstone(ballot)), Accepted)
        assert not await reads_index(drive, drive._registers.sweep())


async def test_an_undecided_row_that_did_not_fit_into_memory_is_found(autojump_clock, monkeypatch):
    monkeypatch.setattr(undecided_rows, "UNDECIDED_ROWS_KEPT", 1)
    bench = MemoryBench()
    ballot = at(bench, 1)
    async with bench.open() as drive:
        await drive.collect()
        await expect(drive, accept(ballot, live(ballot)), Accepted)
        drive.faults.commit_seconds = 1.0  # the search begins before the index has the second row
        drive.submit(accept(ballot, live(ballot), OTHER), lambda _: None)
        await trio.sleep(0.1)
        await expect(drive, learn(ballot), Done)
        await drive.collect()
        await trio.sleep(2 * UNDECIDED_SECONDS)
        listed = await expect(drive, ListMissing(limit=10, epoch=1), MissingRows)
        assert [item.row for item in listed.rows] == [OTHER]


async def test_the_search_for_undecided_rows_passes_thousands_of_rows_in_a_sweep(autojump_clock):
    bench = MemoryBench()
    ballot, last = at(bench, 1), object_row(BUCKET, b"last")
    async with bench.open() as drive:
        rows = {object_row(BUCKET, b"%d" % n): CHOSEN for n in range(8000)} | {last: 0}
        heads = {row: HeadRow(row, ballot, flags, b"", b"") for row, flags in rows.items()}
        drive.disk.index.apply(Batch(heads=heads))
        for _ in range(2):
            await drive.collect()
        await trio.sleep(2 * UNDECIDED_SECONDS)
        listed = await expect(drive, ListMissing(limit=10, epoch=1), MissingRows)
        assert [item.row for item in listed.rows] == [last]


async def test_the_search_for_undecided_rows_goes_on_after_a_restart_and_then_starts_over(
    autojump_clock,
):
    bench = MemoryBench()
    ballot, first, last = at(bench, 1), object_row(BUCKET, b"!"), object_row(BUCKET, b"last")

    async def find_next():
        await drive.collect()
        await trio.sleep(2 * UNDECIDED_SECONDS)
        listed = await expect(drive, ListMissing(limit=10, epoch=2), MissingRows)
        return {item.row for item in listed.rows}

    async with bench.open() as drive:
        only = Partition(0, (Position(drive.drive_id, NodeId(1)),))
        layout = replace(
            make_layout(1, 1, 1, 0), epoch=2, partitions=(only,), feature_level=SUPPORTED_LEVEL
        )
        await drive.layout.keep(2, encode_layout(layout))
        rows = {object_row(BUCKET, b"%d" % n): CHOSEN for n in range(8000)} | {first: 0, last: 0}
        drive.disk.index.apply(
            Batch(heads={row: HeadRow(row, ballot, flags, b"", b"") for row, flags in rows.items()})
        )
        assert await find_next() == {first}
        drive.crash()
        assert await find_next() == {last}
        assert await find_next() == {first, last}


async def test_a_message_that_waits_for_a_compared_row_changes_the_cached_one(autojump_clock):
    bench = MemoryBench()
    ballot = at(bench, 1)
    async with bench.open() as drive:
        await expect(drive, accept(ballot, live(ballot)), Accepted)
        drive.drop_caches()
        drive.submit(GetBallots(rows=[RowAt(ROW, ballot)], epoch=1), lambda _: None)
        await expect(drive, learn(ballot), Done)
        assert (await expect(drive, query(), Value)).register.chosen


async def test_a_row_that_is_evicted_between_two_waiters_is_cached_again(autojump_clock):
    bench = MemoryBench(cache_bytes=0)
    ballot = at(bench, 1)
    async with bench.open() as drive:
        await expect(drive, accept(ballot, live(ballot)), Accepted)
        await expect(drive, query(OTHER), Value)  # its gap is known then, and asking trims at once
        await trio.sleep(1)
        drive.submit(query(), lambda _: drive.submit(query(OTHER), lambda _: None))
        await expect(drive, learn(ballot), Done)
        assert (await expect(drive, query(), Value)).register.chosen


async def test_a_drive_that_is_closed_keeps_no_rows_in_memory(tmp_path):
    bench = LocalBench(tmp_path)
    async with bench.open() as drive:
        ballot = at(bench, 1)
        await expect(drive, accept(ballot, live(ballot)), Accepted)
        cache = drive._registers.rows.cache
        assert cache.get(ROW) is not None
    assert cache.get(ROW) is None


async def test_a_withdrawn_lookup_is_dropped_unless_another_waits_for_its_row(autojump_clock):
    async with MemoryBench().open() as drive:
        alone, shared = [], []
        withdrawals = drive.submit(query(), alone.append), drive.submit(query(OTHER), shared.append)
        drive.submit(query(OTHER), shared.append)
        for withdraw in withdrawals:
            withdraw()
        await expect(drive, query(), Value)
        assert alone == [Failed(WITHDRAWN)]
        assert isinstance(shared[1], Value)
