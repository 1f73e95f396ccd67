"""Tests LocalDrive beyond the common contract, with locks, bad disks, full file systems, crashes and garbage."""

import errno
import shutil
import threading
from contextlib import contextmanager

import apsw
import attrs
import pytest
import trio

from cluster.base.errors import ConfigError
from cluster.base.ids import UploadId
from cluster.drives.drive import (
    SHARD_MISSING,
    DriveError,
    DriveFullError,
    DriveState,
    ShardCorruptError,
    ShardMissingError,
)
from cluster.engine.index import group_commit
from cluster.engine.index.group_commit import MAX_BATCH_OPERATIONS
from cluster.engine.index.sqlite import INDEX_FILE, PAGE_BYTES
from cluster.engine.local import reconciler
from cluster.engine.local.directory import RECONCILED
from cluster.engine.local.health import ShardDamaged
from cluster.engine.local.shards.files import shard_path
from cluster.engine.os_errors import ErrorClass, classify_error
from cluster.engine.rows import chosen_flags, superseded
from cluster.register.anti_entropy import DropMissingShards, FindLacking
from cluster.register.keys import object_row, part_row
from cluster.register.messages import CHOSEN, Accepted, Done, Failed, Page, Promise, Scan, Value
from cluster.register.records import BodyId, KeyState
from tests.support.drives.benches import (
    BLOCK,
    BUCKET,
    Answers,
    LocalBench,
    accept,
    ask,
    at,
    expect,
    header,
    inline,
    learn,
    live,
    prepare,
    query,
    stage,
    stored,
    tombstone,
    uploading,
)
from tests.support.drives.directories import list_shards
from tests.support.waiting import until

LARGE = [bytes(BLOCK), b"the rest"]
OUT = {DriveState.FAULTY, DriveState.MISSING, DriveState.WRONG}


@pytest.fixture
def bench(tmp_path):
    return LocalBench(tmp_path)


def files_of(bench):
    return {path.name for _, _, path in list_shards(bench.root)}


async def test_a_directory_belongs_to_one_process(bench):
    async with bench.open():
        with pytest.raises(ConfigError, match="in use"):
            async with bench.open():
                pass
    async with bench.open() as drive:
        assert drive.directory.was_clean


async def test_a_damaged_index_takes_the_drive_out_and_never_votes_absent(bench):
    ballot = at(bench, 1)
    rows = [object_row(BUCKET, b"%04d" % number) for number in range(300)]
    async with bench.open() as drive:
        for row in rows:
            await expect(drive, accept(ballot, live(ballot), row), Accepted)
        drive.directory.checkpointer.checkpoint()
    path = bench.root / INDEX_FILE
    for log in bench.root.glob(f"{INDEX_FILE}-*"):
        log.unlink()
    data = bytearray(path.read_bytes())
    for page in range(len(data) // PAGE_BYTES - 3, len(data) // PAGE_BYTES):
        data[page * PAGE_BYTES + 2000] ^= 1  # pages of rows: the drive still opens
    path.write_bytes(data)
    async with bench.open() as drive:
        replies = [await ask(drive, query(row)) for row in rows]
        for reply in replies:
            assert not isinstance(reply, Value) or reply.register.ballot == ballot
        assert drive.state is DriveState.FAULTY
        assert bench.runtime.events[-1].state is DriveState.FAULTY


async def test_a_failed_sync_takes_the_drive_out_of_service_and_is_reported(bench):
    async with bench.open() as drive:
        assert not drive.health.out_of_service.is_set()
        bench.tools.failing = "sync"
        with pytest.raises(DriveError):
            await stage(drive, header(), LARGE)
        assert drive.state is DriveState.FAULTY
        assert drive.health.out_of_service.is_set()
        bench.tools.failing = ""
        with pytest.raises(DriveError):
            await stage(drive, header(2), LARGE)
        assert not isinstance(await ask(drive, query()), Value)


@pytest.mark.parametrize("number", [errno.EMFILE, errno.ENFILE, errno.ENOMEM])
async def test_a_resource_shortage_of_the_process_does_not_fail_the_drive(bench, number):
    async with bench.open() as drive:
        await stage(drive, header(2), LARGE)
        bench.tools.error = OSError(number, "lacking")
        bench.tools.failing = "append"
        with pytest.raises(DriveError):
            await stage(drive, header(), LARGE)
        bench.tools.failing = "read"
        for _ in range(5):
            with pytest.raises(DriveError):
                await drive.read_blocks(header(2), 0, [BLOCK])
        bench.tools.failing = ""
        assert drive.state is DriveState.ACTIVE
        await stage(drive, header(3), LARGE)
        await drive.read_blocks(header(2), 0, [BLOCK])
        assert (await drive.status()).missing_shards == 0


def test_errors_that_are_not_known_to_be_harmless_fail_the_drive():
    assert classify_error(OSError(errno.EIO, "")) is ErrorClass.BROKEN
    assert classify_error(OSError(errno.EROFS, "")) is ErrorClass.BROKEN
    assert classify_error(OSError(12345, "")) is ErrorClass.BROKEN
    assert classify_error(OSError(errno.ENOSPC, "")) is ErrorClass.FULL


async def test_a_disk_that_reads_nothing_leaves_service_after_a_few_shards(bench):
    async with bench.open() as drive:
        for number in (1, 2, 3):
            await stage(drive, header(number), LARGE)
        bench.tools.failing = "every read"
        for number in (1, 1, 1, 2):
            with pytest.raises(ShardCorruptError):
                await drive.read_blocks(header(number), 0, [BLOCK])
        assert drive.state is DriveState.ACTIVE
        await drive._commits.drain()
        assert (await drive.status()).missing_shards == 2
        with pytest.raises(DriveError):
            await drive.read_blocks(header(3), 0, [BLOCK])
        assert drive.state is DriveState.FAULTY


@pytest.mark.parametrize("loss", ["gone", "exchanged", "emptied"])
async def test_a_drive_whose_directory_was_swapped_counts_as_missing(bench, loss):
    bench.settings = attrs.evolve(bench.settings, guard_seconds=0.02)
    async with bench.open() as drive:
        match loss:
            case "gone":
                bench.root.rename(bench.root.with_name("away"))
            case "exchanged":
                bench.root.rename(bench.root.with_name("away"))
                bench.root.mkdir()
            case _:
                for name in bench.root.glob("format.json*"):
                    name.unlink()
        await until(lambda: drive.state is DriveState.MISSING)
        assert drive.reason
        assert not isinstance(await ask(drive, query()), Value)


def hang(drive, gate):
    """Blocks a call of the drive, and only then shortens its timeout, which a healthy call could exceed too."""
    drive.periodic._settings = attrs.evolve(drive.periodic._settings, hung_seconds=0.05)
    gate.wait(120)


async def test_a_hung_commit_fails_the_drive_and_releases_all_waiters(bench):
    bench.settings = attrs.evolve(bench.settings, guard_seconds=0.02)
    ballot, gate = at(bench, 1), threading.Event()
    async with bench.open() as drive:
        apply = drive.directory.writer.apply

        def hanging(batch):
            hang(drive, gate)
            apply(batch)

        drive.directory.writer.apply = hanging
        waiting, shard = Answers(), []
        drive.submit(accept(ballot, live(ballot)), waiting)

        async def staging():
            with pytest.raises(DriveError):
                await stage(drive, header(), [b"small"])
            shard.append("told")

        async with trio.open_nursery() as nursery:
            nursery.start_soon(staging)
            assert isinstance(await waiting.first(), Failed)
        assert shard == ["told"]
        assert drive.state is DriveState.HUNG
        gate.set()
        await trio.sleep(0.05)
        assert len(waiting.replies) == 1


async def test_a_directory_is_not_reopened_while_an_old_commit_may_still_complete(bench):
    """The late commit would replace new promises by old ones."""
    bench.settings = attrs.evolve(bench.settings, guard_seconds=0.02)
    gate = threading.Event()
    async with bench.open() as drive:
        drive.directory.writer.apply = lambda _: hang(drive, gate)
        ballot = at(bench, 1)
        drive.submit(accept(ballot, live(ballot)), Answers())
        await drive.health.out_of_service.wait()
    with pytest.raises(ConfigError):
        async with bench.open():
            pass
    gate.set()
    await until(lambda: drive.directory._lock._fd < 0)
    async with bench.open() as drive:
        assert drive.state is DriveState.ACTIVE


@pytest.mark.parametrize("ends_during_read", [False, True])
async def test_a_read_of_a_shard_that_is_being_collected_queues_no_repair(
    bench, monkeypatch, ends_during_read
):
    """The file is removed before the row."""
    first, second = at(bench, 1), at(bench, 2)
    shard = header(1, first)
    unlink, gate = bench.tools.unlink, threading.Event()

    def slow(path):
        unlink(path)
        gate.wait(120)

    async with bench.open() as drive:
        await stage(drive, shard, LARGE)
        await ask(drive, accept(first, stored(first, shard)))
        await ask(drive, learn(first))
        await ask(drive, accept(second, tombstone(second, (shard.data_id,)), base=first))
        await ask(drive, learn(second))
        await trio.sleep(0.02)
        bench.tools.unlink = slow
        find = drive._rows.find

        async def find_before_the_end(*key):
            row = await find(*key)
            gate.set()
            await until(lambda: not drive._rows._removing)
            return row

        async with trio.open_nursery() as nursery:
            nursery.start_soon(drive.collect)
            await until(lambda: not files_of(bench))
            if ends_during_read:
                monkeypatch.setattr(drive._rows, "find", find_before_the_end)
            with pytest.raises(DriveError):
                await drive.read_blocks(shard, 0, [len(block) for block in LARGE])
            await drive._commits.drain()
            assert (await drive.status()).missing_shards == 0, "noted while it went"
            gate.set()
        await until(lambda: not drive._rows._removing)
        assert (await drive.status()).missing_shards == 0


async def test_hanging_files_take_the_drive_out_of_service_and_block_nothing_else(bench):
    """More calls hang than the drive has threads. Another drive goes on, and the stop does not wait."""
    hung, other, gate = bench.fresh(), bench.fresh(), threading.Event()
    hung.settings = attrs.evolve(bench.settings, guard_seconds=0.02)
    hung.tools.sync_file = lambda _: hang(drive, gate)

    async def staging(drive, number):
        with pytest.raises(DriveError):
            await stage(drive, header(number), LARGE)

    try:
        with trio.fail_after(60):
            async with other.open() as healthy, hung.open() as drive:
                async with trio.open_nursery() as nursery:
                    for number in range(50):
                        nursery.start_soon(staging, drive, number)
                    await stage(healthy, header(), LARGE)
                assert drive.state is DriveState.HUNG
                assert "hung" in drive.reason
                assert healthy.state is DriveState.ACTIVE
    finally:
        gate.set()


async def test_a_drive_is_full_below_its_reserve_and_takes_shards_again_above(bench):
    gib = 1 << 30
    disk_space = {"free": 100 * gib}
    bench.settings = attrs.evolve(bench.settings, min_free_bytes=gib, min_free_ratio=0.02)
    bench.tools.free_bytes = lambda _: (100 * gib, disk_space["free"])
    async with bench.open() as drive:
        disk_space["free"] = gib
        await until(lambda: drive.state is DriveState.READONLY)
        assert "full" in (await drive.status()).reason
        with pytest.raises(DriveFullError):
            drive.open_stage(header(), 0)
        assert await ask(drive, prepare(at(bench, 1))) is not None
        disk_space["free"] = gib - gib // 8
        await until(lambda: drive.state is DriveState.OUT_OF_SPACE)
        with pytest.raises(DriveFullError):
            drive.open_stage(header(), 0)
        ballot = at(bench, 2)
        await expect(drive, accept(ballot, live(ballot)), Accepted)
        disk_space["free"] = 2 * gib + gib // 16
        await until(lambda: drive.state is DriveState.READONLY)
        disk_space["free"] = 2 * gib + gib // 2  # above the reserve, but not by half
        await trio.sleep(0.2)
        assert drive.state is DriveState.READONLY
        disk_space["free"] = 4 * gib
        await until(lambda: drive.state is DriveState.ACTIVE)
        with pytest.raises(DriveFullError, match="does not fit"):
            await drive.open_stage(header(), 3 * gib).write(())


async def test_an_admitted_shard_may_use_half_of_the_reserve(bench):
    gib = 1 << 30
    disk_space = {"free": 100 * gib}
    bench.settings = attrs.evolve(bench.settings, min_free_bytes=2 * gib)
    bench.tools.free_bytes = lambda _: (100 * gib, disk_space["free"])
    async with bench.open() as drive:
        begun, disk_space["free"] = drive.open_stage(header(), 0), gib
        await drive.tasks.measure()
        assert drive.state is DriveState.READONLY
        await begun.write([bytes(BLOCK)])
        disk_space["free"] = gib // 2
        await drive.tasks.measure()
        with pytest.raises(DriveFullError):
            await begun.write([bytes(BLOCK)])
        begun.abort()


async def test_a_drive_filled_with_small_objects_has_free_space_after_their_deletion(bench):
    """The file system shows no free space, because the index file never shrinks."""
    gib, reserve = 1 << 30, 256 * 1024
    bench.settings = attrs.evolve(bench.settings, min_free_bytes=reserve, min_free_ratio=0.0)
    bench.tools.free_bytes = lambda _: (gib, reserve // 4)
    rows = [object_row(BUCKET, b"%d" % number) for number in range(150)]
    async with bench.open() as drive:
        await until(lambda: drive.state is DriveState.OUT_OF_SPACE)
        ballot, later = at(bench, 1), at(bench, 2)
        for number, row in enumerate(rows):
            body = BodyId(number.to_bytes(16, "big"))
            state = inline(ballot, body, bytes(4096))
            message = accept(ballot, state, row, bodies={body: bytes(4096)})
            await expect(drive, message, Accepted)
        await trio.sleep(0.2)
        assert drive.state is DriveState.OUT_OF_SPACE
        for row in rows:
            await expect(drive, accept(later, tombstone(later), row, base=ballot), Accepted)
        await until(lambda: drive.state is DriveState.ACTIVE)
        await stage(drive, header(1), [b"of an index row"])
        with pytest.raises(DriveFullError, match="does not fit"):
            await drive.open_stage(header(2), BLOCK).write(())


async def test_an_index_that_is_out_of_space_uses_the_ballast(bench):
    bench.settings = attrs.evolve(bench.settings, ballast_bytes=1 << 20)
    ballot = at(bench, 1)
    async with bench.open() as drive:
        assert (bench.root / "ballast").stat().st_size == 1 << 20
        apply, tries = drive.directory.writer.apply, []

        def full_once(batch):
            tries.append((bench.root / "ballast").exists())
            if len(tries) == 1:
                raise apsw.FullError("database or disk is full")
            apply(batch)

        drive.directory.writer.apply = full_once
        await expect(drive, accept(ballot, live(ballot)), Accepted)
        assert tries == [True, False]
        assert drive.state not in OUT


async def test_too_many_waiting_operations_are_refused_at_once(bench):
    gate = threading.Event()
    async with bench.open() as drive:
        await ask(drive, prepare(at(bench, 1)))
        apply = drive.directory.writer.apply

        def slow(batch):
            gate.wait(120)
            apply(batch)

        drive.directory.writer.apply = slow
        answers = Answers()
        drive.submit(accept(at(bench, 2), live(at(bench, 2))), answers)
        await trio.sleep(0.02)
        for _ in range(MAX_BATCH_OPERATIONS):
            drive._commits.schedule()
        assert isinstance(await ask(drive, query()), Failed)
        gate.set()
        await until(lambda: not drive._commits.is_full)
        await expect(drive, query(), Value)
        assert drive.state is DriveState.ACTIVE


# -- cleanup of leftovers


@pytest.mark.parametrize("how", ["abort", "error", "cancel"])
async def test_an_abandoned_stage_leaves_no_file_and_no_row(bench, how):
    shard = header()
    async with bench.open() as drive:
        writing = drive.open_stage(shard, 0, for_repair=how == "cancel")  # which waits for its row
        await writing.write(LARGE)
        assert files_of(bench) == {shard_path(bench.root, shard.data_id, 0).name}
        match how:
            case "abort":
                writing.abort()
            case "error":
                bench.tools.failing, bench.tools.error = "append", OSError(errno.ENOSPC, "full")
                with pytest.raises(DriveFullError):
                    await writing.close(bytes(32))
                bench.tools.failing = ""
            case _:
                gate, apply = threading.Event(), drive.directory.writer.apply

                def slow(batch):
                    gate.wait(120)
                    apply(batch)

                drive.directory.writer.apply = slow
                with trio.move_on_after(0.1) as scope:
                    await writing.close(bytes(32))
                assert scope.cancelled_caught
                gate.set()
                writing.abort()
        await until(lambda: not files_of(bench))
        assert await drive.stat_shard(shard.data_id, 0) is None
        with pytest.raises(ShardMissingError):
            await drive.read_blocks(shard, 0, [BLOCK])


@pytest.mark.parametrize("at_once", [False, True])
@pytest.mark.parametrize("verb", ["create", "append", "unlink"])
async def test_a_stage_whose_first_write_fails_leaves_no_file(bench, verb, at_once):
    """The unlink fails once, too: it is tried again."""
    tools, calls = bench.tools, []
    do = getattr(tools, verb)

    def failing_once(*arguments):
        calls.append(arguments)
        if len(calls) == 1:
            raise OSError(errno.EMFILE, "too many open files")
        return do(*arguments)

    async with bench.open() as drive:
        setattr(tools, verb, failing_once)
        writing = drive.open_stage(header(), 0)
        if verb == "unlink":
            await writing.write(LARGE)
            writing.abort()
        else:
            with pytest.raises(DriveError):
                await (writing.close(bytes(32), LARGE) if at_once else writing.write(LARGE))
        await until(lambda: calls)
        await until(lambda: not files_of(bench))
        assert drive.state is DriveState.ACTIVE


async def test_a_shard_is_replaced_only_by_a_complete_one(bench):
    async with bench.open() as drive:
        await stage(drive, header(), LARGE)
        bench.rot_shard(header())
        aborted = drive.open_stage(header(), 0)
        await aborted.write(LARGE)
        with pytest.raises(DriveError):
            drive.open_stage(header(), 0)  # one at a time
        aborted.abort()
        del aborted
        await until(lambda: len(files_of(bench)) == 1)
        await drive.read_blocks(header(), 1, [8])  # the intact data is unchanged
        await stage(drive, header(), LARGE)
        assert len(await drive.read_blocks(header(), 0, [BLOCK, 8])) == 2
        assert (await drive.status()).missing_shards == 0


async def test_an_unfinished_repair_is_removed_after_a_crash(bench):
    async with bench.open() as drive:
        await stage(drive, header(), LARGE)
        left = drive.open_stage(header(), 0)
        await left.write(LARGE)
        assert len(files_of(bench)) == 2
        bench.crash()
        left.abort()
    async with bench.open() as drive:
        await until(lambda: len(files_of(bench)) == 1)
        await drive.read_blocks(header(), 0, [BLOCK])


async def lose_row(drive, shard):
    drive._commits.batch.drop_shards.append((shard.data_id, 0))
    drive._commits.schedule()
    await drive._commits.drain()


async def test_after_a_crash_torn_files_are_removed_and_complete_ones_regain_their_rows(bench):
    torn, whole, lost, rotten = (header(number) for number in range(1, 5))
    away = header(6)
    async with bench.open() as drive:
        left = drive.open_stage(torn, 0)
        await left.write(LARGE)
        await stage(drive, whole, LARGE)
        for shard in (lost, rotten, away):
            await stage(drive, shard, LARGE)
            await lose_row(drive, shard)
        bench.crash()
        bench.rot_shard(rotten)
        left.abort()
    async with bench.open() as drive:
        assert not drive.directory.was_clean
        begun = drive.open_stage(header(5), 0)
        await begun.write(LARGE)
        await until(lambda: len(files_of(bench)) == 5)
        for shard in (lost, rotten, away):
            with trio.fail_after(60):
                while (found := await drive._rows.find(shard.data_id, 0)) is None:  # noqa: ASYNC110 - rows tell nobody
                    await trio.sleep(0.01)
            assert (found.owner, found.payload_bytes) == (shard.owner, sum(map(len, LARGE)))
        assert (await drive.status()).missing_shards == 1  # its first block is bad
        await begun.close(bytes(32))
        for shard in (whole, lost, header(5)):
            assert len(await drive.read_blocks(shard, 0, [BLOCK])) == 1


async def test_the_search_for_files_without_rows_resumes_after_a_stop(bench):
    async with bench.open() as drive:
        await stage(drive, header(), LARGE)
        await lose_row(drive, header())
        bench.crash()
    hour = attrs.evolve(bench.settings, free_seconds=3600)
    quick, bench.settings = bench.settings, hour
    async with bench.open():
        pass  # stopped before the search
    bench.settings = quick
    async with bench.open() as drive:
        assert drive.directory.was_clean
        with trio.fail_after(60):
            while await drive._rows.find(header().data_id, 0) is None:  # noqa: ASYNC110 - rows tell nobody
                await trio.sleep(0.01)
        await until(lambda: drive.directory.writer.value(RECONCILED) == b"256")


async def discard(drive, count):
    """Makes a number of shards garbage."""
    shards = [header(number) for number in range(count)]
    async with trio.open_nursery() as nursery:
        for shard in shards:
            nursery.start_soon(stage, drive, shard, [b"small"])
    drive._registers.rows.superseded.discard({shard.data_id for shard in shards})
    await drive._commits.drain()


async def test_garbage_is_removed_without_throttling_on_a_nearly_full_drive(bench):
    gib = 1 << 30
    bench.settings = attrs.evolve(
        bench.settings, collect_seconds=0.2, collect_batch=2, min_free_bytes=2 * gib
    )
    bench.tools.free_bytes = lambda _: (100 * gib, 3 * gib)
    async with bench.open() as drive:
        await discard(drive, 200)  # one piece at each poll would take 20 seconds
        with trio.fail_after(60):
            while await drive._rows.read(lambda index: index.count("shard")):  # noqa: ASYNC110 - rows tell nobody
                await trio.sleep(0.02)


async def put_rows(bench, drive, names, step=1):
    """Accepts one row after the other, each known to be chosen afterwards. Returns the rows."""
    ballot = at(bench, step)
    rows = [object_row(BUCKET, name) for name in names]
    for row in rows:
        await expect(drive, accept(ballot, live(ballot), row), Accepted)
        await expect(drive, learn(ballot, row), Done)
    return rows


async def stored_flags(drive, rows):
    heads = await drive._rows.read(lambda index: index.heads(rows))
    return [bool(heads[row].flags & CHOSEN) for row in rows]


async def are_chosen(drive, rows):
    return [(await expect(drive, query(row), Value)).register.chosen for row in rows]


async def test_chosen_flags_are_written_together(bench, monkeypatch):
    monkeypatch.setattr(chosen_flags, "FLAGS_COLLECTED", 4)
    bench.settings = attrs.evolve(bench.settings, flags_seconds=3600)
    async with bench.open() as drive:
        rows = await put_rows(bench, drive, [b"1", b"2", b"3"])
        assert await stored_flags(drive, rows) == [False] * 3
        rows += await put_rows(bench, drive, [b"4", b"5"])  # its commit includes the flags
        assert await stored_flags(drive, rows) == [True] * 4 + [False]
        assert await are_chosen(drive, rows) == [True] * 5


async def test_a_chosen_flag_that_is_due_shares_the_next_commit(bench):
    bench.settings = attrs.evolve(bench.settings, flags_seconds=3600)
    async with bench.open() as drive, trio.open_nursery() as nursery:
        nursery.start_soon(drive._write_chosen_flags)
        rows = await put_rows(bench, drive, [b"1"])
        assert await stored_flags(drive, rows) == [False]
        commits = drive.watermark.durable
        await put_rows(bench, drive, [b"2"])
        assert await stored_flags(drive, rows) == [True]
        assert drive.watermark.durable == commits + 1


async def test_a_chosen_flag_is_durable_soon_though_nothing_else_is_written(bench):
    bench.settings = attrs.evolve(bench.settings, flags_seconds=0.02)
    async with bench.open() as drive:
        rows = await put_rows(bench, drive, [b"1"])
        with trio.fail_after(60):
            while await stored_flags(drive, rows) == [False]:  # noqa: ASYNC110 - a commit tells nobody here
                await trio.sleep(0.01)


async def test_a_drive_that_stops_keeps_its_chosen_flags(bench):
    bench.settings = attrs.evolve(bench.settings, flags_seconds=3600)
    async with bench.open() as drive:
        rows = await put_rows(bench, drive, [b"1", b"2"])
    async with bench.open() as drive:
        assert await are_chosen(drive, rows) == [True, True]


async def test_a_drive_without_work_sleeps_until_the_next_commit(bench):
    looks = []
    bench.settings = attrs.evolve(bench.settings, free_seconds=0.01, guard_seconds=3600)
    bench.tools.free_bytes = lambda _: looks.append(1) or (1 << 40, 1 << 40)
    async with bench.open() as drive:
        await until(lambda: not drive._commits.in_flight)
        await trio.sleep(0.3)
        before = len(looks)
        await trio.sleep(0.3)
        assert len(looks) == before
        await put_rows(bench, drive, [b"1"])
        await until(lambda: len(looks) > before)


async def test_garbage_is_removed_early_on_a_nearly_full_drive(bench):
    gib = 1 << 30
    disk_space = {"free": 5 * gib}
    bench.settings = attrs.evolve(
        bench.settings, min_free_bytes=2 * gib, read_grace_ms=3_600_000, short_grace_ms=1
    )
    bench.tools.free_bytes = lambda _: (100 * gib, disk_space["free"])
    async with bench.open() as drive:
        await discard(drive, 3)
        await trio.sleep(0.05)
        await drive.collect()
        assert await drive._rows.read(lambda index: index.count("shard")) == 3
        disk_space["free"] = 3 * gib
        await drive.tasks.measure()
        assert drive.state is DriveState.ACTIVE
        await drive.collect()
        assert await drive._rows.read(lambda index: index.count("shard")) == 0


@pytest.mark.parametrize("is_paused", [False, True])
async def test_garbage_that_nobody_reads_goes_before_a_write_is_refused(
    bench, is_paused, monkeypatch
):
    monkeypatch.setattr("cluster.engine.rows.shards._GARBAGE_PAGE", 1)  # less than an object
    gib = 1 << 30
    bench.settings = attrs.evolve(bench.settings, min_free_bytes=2 * gib, read_grace_ms=3_600_000)
    shards = first_part, second_part, unread = [header(number) for number in range(3)]

    def free_bytes(root):  # each file seems to take 30 GiB
        count = sum(shard_path(root, shard.data_id, shard.position).exists() for shard in shards)
        return 100 * gib, (100 - 30 * count) * gib

    bench.tools.free_bytes = free_bytes
    async with bench.open() as drive:
        for shard in shards:
            await stage(drive, shard, LARGE)
        await drive.measure()
        if is_paused:
            await drive.stat_shard(second_part.data_id, second_part.position)
        else:
            await drive.read_blocks(first_part, 0, [len(LARGE[0])])
        drive._registers.rows.superseded.discard({first_part.data_id, second_part.data_id})
        await trio.sleep(0.01)  # another object has another due time
        drive._registers.rows.superseded.discard({unread.data_id})
        admitted = drive.open_stage(header(3), 20 * gib)
        await admitted.write(())
        await drive.measure()  # the admitted shard still counts
        assert drive._space.is_tight(20 * gib, in_index=False)
        admitted.abort()
        with pytest.raises(DriveFullError):
            await drive.open_stage(header(4), 50 * gib).write(())
        await drive.read_blocks(second_part, 0, [len(LARGE[0])])
        assert (await drive.status()).backlog.garbage_bytes == 2 * sum(map(len, LARGE))


@pytest.mark.parametrize("at_once", [1, 250])
async def test_closing_an_upload_removes_its_part_rows_and_their_data(bench, at_once, monkeypatch):
    monkeypatch.setattr(superseded, "PARTS_AT_ONCE", at_once)
    upload = UploadId(b"u" * 16)
    first, second, third = (at(bench, step) for step in (1, 2, 3))
    shard = header(1, second)
    row = part_row(BUCKET, upload, 1, b"key")
    others = [part_row(BUCKET, upload, number, b"key") for number in (2, 3)]
    async with bench.open() as drive:
        await expect(drive, accept(first, uploading(first, upload)), Accepted)
        await expect(drive, learn(first), Done)
        await stage(drive, shard, LARGE)
        await expect(drive, accept(second, stored(second, shard), row), Accepted)
        await expect(drive, learn(second, row), Done)
        for other in others:
            await expect(drive, accept(second, live(second), other), Accepted)
            await expect(drive, learn(second, other), Done)
        await expect(drive, accept(third, KeyState(), base=first), Accepted)
        await expect(drive, learn(third), Done)
        start = object_row(BUCKET, b"")[:16]
        everything = Scan(start=start, stop=None, limit=10, epoch=1, bucket_epoch=1)

        with trio.fail_after(60):
            while True:
                await drive.collect()
                page = await expect(drive, everything, Page)
                if len(page.rows) == 1 and await drive.stat_shard(shard.data_id, 0) is None:
                    break
                await trio.sleep(0.01)
        assert isinstance(await ask(drive, prepare(at(bench, 4), row)), Promise)


async def test_errors_in_the_tasks_of_a_drive_do_not_propagate(bench):
    bench.settings = attrs.evolve(bench.settings, guard_seconds=0.02, checkpoint_bytes=0)
    async with bench.open() as drive:
        drive.directory.checkpointer.checkpoint = _raise(apsw.IOError("disk I/O error"))
        await expect(drive, accept(at(bench, 1), live(at(bench, 1))), Accepted)
        await until(lambda: drive.state is DriveState.FAULTY)


def _raise(error):
    def broken(*_, **__):
        raise error

    return broken


async def test_a_copy_of_the_directory_opens_as_an_equivalent_drive(bench, tmp_path):
    ballot = at(bench, 1)
    async with bench.open() as drive:
        await expect(drive, accept(ballot, live(ballot)), Accepted)
    shutil.copytree(bench.root, tmp_path / "copy")
    shutil.rmtree(bench.root)
    bench.root = tmp_path / "copy"
    async with bench.open() as drive:
        assert drive.directory.was_clean
        assert (await expect(drive, query(), Value)).register.ballot == ballot


@pytest.fixture
def rows_wait_for_their_record(monkeypatch):
    monkeypatch.setattr(group_commit, "_DEFER_SECONDS", 600.0)


@pytest.mark.usefixtures("rows_wait_for_their_record")
async def test_the_row_of_a_file_shares_the_commit_of_its_record(bench):
    async with bench.open() as drive:
        batches, apply = [], drive.directory.writer.apply
        drive.directory.writer.apply = lambda batch: (batches.append(batch), apply(batch))
        ballot = at(bench, 1)
        await stage(drive, header(1, ballot), LARGE)
        await expect(drive, accept(ballot, stored(ballot, header(1, ballot))), Accepted)
        assert [(len(b.shards), len(b.heads)) for b in batches if b.shards or b.heads] == [(1, 1)]
        assert (await drive.status()).missing_shards == 0


async def test_the_row_of_a_file_is_committed_without_a_record_too(bench):
    async with bench.open() as drive:
        await stage(drive, header(), LARGE)
        await until(lambda: not drive._commits.batch.shards)


@pytest.mark.usefixtures("rows_wait_for_their_record")
@pytest.mark.parametrize("is_intact", [True, False])
async def test_a_file_that_lost_its_row_is_queued_for_repair_until_it_is_found(
    bench, monkeypatch, is_intact
):
    """The scan of the reconciler never ends here, and never reaches the file."""
    ballot = at(bench, 1)
    shard = header(1, ballot)
    async with bench.open() as drive:
        await stage(drive, shard, LARGE)
        bench.crash()
    if not is_intact:
        shard_path(bench.root, shard.data_id, 0).write_bytes(b"")
    other = header(2).data_id, 0, bench.root / "gone"
    monkeypatch.setattr(reconciler, "_next_files", lambda _: [other])
    async with bench.open() as drive:
        await expect(drive, accept(at(bench, 2), stored(at(bench, 2), shard, staged=1)), Accepted)
        assert (await drive.status()).missing_shards == 1

        async def is_reconciled():
            found = await ask(drive, FindLacking(data=[shard.data_id], epoch=1))
            return not found.data if is_intact else not files_of(bench)

        with trio.fail_after(60):
            while not await is_reconciled():  # noqa: ASYNC110
                await trio.sleep(0.01)
        assert (await drive.status()).missing_shards == (0 if is_intact else 1)


@pytest.mark.usefixtures("rows_wait_for_their_record")
async def test_a_file_without_its_row_and_its_footer_is_kept_while_a_record_needs_it(bench):
    shard = header(1, at(bench, 1))
    async with bench.open() as drive:
        await expect(drive, accept(at(bench, 2), stored(at(bench, 2), shard, staged=1)), Accepted)
        await stage(drive, shard, LARGE)
        bench.crash()
    path = shard_path(bench.root, shard.data_id, 0)
    path.write_bytes(path.read_bytes()[:-8])
    async with bench.open() as drive:
        await until(lambda: drive._reconciler._next_directory == 256)
        assert len(await drive.read_blocks(shard, 0, [BLOCK, 8])) == 2
        await ask(drive, DropMissingShards(data=[shard.data_id], epoch=1))
    async with bench.open():
        await until(lambda: not files_of(bench))


async def test_the_reconciler_leaves_the_file_of_a_repair_that_began_after_its_scan(
    bench, monkeypatch
):
    """Repair asks about a shard, which makes the reconciler look for its file, and then writes it."""
    old, wanted = header(1), header(2)
    async with bench.open() as drive:
        await stage(drive, old, LARGE)
        await lose_row(drive, old)
        bench.crash()
    page = [(one.data_id, 0, shard_path(bench.root, one.data_id, 0)) for one in (old, wanted)]
    pages = iter([page])
    monkeypatch.setattr(reconciler, "_next_files", lambda _: next(pages, []))
    async with bench.open() as drive:
        with held(bench.tools, "evict") as is_reached:
            await until(is_reached.is_set)
            repair = drive.open_stage(wanted, 0, for_repair=True)
            await repair.write(LARGE[:1])
        await until(lambda: drive._reconciler._next_directory == 256)
        await repair.close(bytes(32), LARGE[1:])
        assert len(await drive.read_blocks(wanted, 0, [BLOCK, 8])) == 2


@pytest.mark.parametrize("step", ["sync", "commit"])
async def test_a_repair_that_is_cancelled_after_it_replaced_a_file_leaves_the_shard(bench, step):
    """Repair rewrites an intact shard if its row was deferred, or has just been restored."""
    async with bench.open() as drive:
        await stage(drive, header(), LARGE)
        assert await drive.stat_shard(header().data_id, 0)
        repair = drive.open_stage(header(), 0, for_repair=True)
        call = (
            (bench.tools, "sync_directory") if step == "sync" else (drive.directory.writer, "apply")
        )
        with held(*call) as is_reached:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(repair.close, bytes(32), LARGE)
                await until(is_reached.is_set)
                nursery.cancel_scope.cancel()
        repair.abort()
        await until(lambda: not drive._writing)
        assert len(await drive.read_blocks(header(), 0, [BLOCK, 8])) == 2
        assert await drive.stat_shard(header().data_id, 0)


@contextmanager
def held(owner, method):
    """Makes the threads that call a method wait until the block ends. Yields an event that the first one sets."""
    is_reached, may_go, call = threading.Event(), threading.Event(), getattr(owner, method)

    def wait_and_call(*arguments):
        is_reached.set()
        may_go.wait()
        return call(*arguments)

    setattr(owner, method, wait_and_call)
    try:
        yield is_reached
    finally:
        may_go.set()


async def test_a_late_shard_that_a_reader_missed_does_not_count_as_damage(bench):
    async with bench.open() as drive:
        await stage(drive, header(1), LARGE)  # it arrived before the report of the reader
        for number in (1, 2):
            drive.report_bad_shard(header(number), SHARD_MISSING)
        await drive._commits.drain()
        lacking = await ask(drive, FindLacking(data=[header(1).data_id], epoch=1))
        assert not lacking.data
        assert (await drive.status()).missing_shards == 1
        assert not [event for event in bench.runtime.events if isinstance(event, ShardDamaged)]


async def test_a_shard_that_arrives_during_a_failing_read_does_not_count_as_damage(
    bench, monkeypatch
):
    async with bench.open() as drive:
        find = drive._rows.find

        async def find_after_its_arrival(data_id, position):
            monkeypatch.setattr(drive._rows, "find", find)
            await stage(drive, header(1), LARGE)
            return await find(data_id, position)

        monkeypatch.setattr(drive._rows, "find", find_after_its_arrival)
        with pytest.raises(ShardMissingError):
            await drive.read_blocks(header(1), 0, [len(block) for block in LARGE])
        assert not [event for event in bench.runtime.events if isinstance(event, ShardDamaged)]
