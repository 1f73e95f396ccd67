"""A drive whose disk hangs goes out of service: all callers get an error, and no stop waits for the disk."""

import threading
from contextlib import suppress

import attrs
import pytest
import trio

from cluster.base.errors import ConfigError
from cluster.base.ids import DriveId
from cluster.drives.drive import DriveError, DriveState
from cluster.engine.local.error_counter import ErrorCounter
from cluster.engine.local.file_system.file_threads import THREADS, FileThreads
from cluster.engine.local.health import DriveHealth
from cluster.engine.local.settings import DriveSettings
from cluster.engine.local.shards.stage import LocalStage
from cluster.register.messages import Failed
from tests.support.drives.benches import BLOCK, LocalBench, ask, expect_hang, header, query, stage
from tests.support.drives.directories import list_shards
from tests.support.waiting import until

LARGE = [bytes(BLOCK), b"the rest"]


@pytest.fixture
def bench(tmp_path):
    return LocalBench(tmp_path)


@pytest.fixture
def gate():
    """An event at which threads hang until the test sets it, or ends."""
    event = threading.Event()
    yield event
    event.set()


def hang(tools, verb, gate):
    """Makes a file function wait for the gate. Returns an event that is set when a call waits."""
    do, arrived = getattr(tools, verb), threading.Event()

    def hanging(*arguments):
        arrived.set()
        gate.wait(120)
        return do(*arguments)

    setattr(tools, verb, hanging)
    return arrived


@pytest.mark.parametrize("verb", ["append", "sync_file", "sync_directory"])
async def test_a_hung_write_or_sync_fails_the_drive_and_releases_all_waiters(bench, gate, verb):
    bench.settings = attrs.evolve(bench.settings, guard_seconds=0.02)
    reported = []
    with trio.fail_after(60):  # the stop included: the gate is closed all the time
        async with bench.open() as drive:
            arrived = hang(bench.tools, verb, gate)

            async def staging(number):
                with pytest.raises(DriveError, match="hung"):
                    await stage(drive, header(number), LARGE)
                reported.append(number)

            async with trio.open_nursery() as nursery:
                for number in range(THREADS + 2):  # more than there are threads
                    nursery.start_soon(staging, number)
                await until(arrived.is_set)
                expect_hang(drive)
            assert drive.state is DriveState.HUNG
            assert sorted(reported) == list(range(THREADS + 2))
            assert isinstance(await ask(drive, query()), Failed)
            assert (await drive.status()).state is DriveState.HUNG


async def test_a_hung_read_takes_the_drive_out_of_service(bench, gate):
    bench.settings = attrs.evolve(bench.settings, guard_seconds=0.02)
    with trio.fail_after(60):
        async with bench.open() as drive:
            await stage(drive, header(), LARGE)
            hang(bench.tools, "read", gate)
            expect_hang(drive)
            with pytest.raises(DriveError, match="hung"):
                await drive.read_blocks(header(), 0, [BLOCK])
            assert drive.state is DriveState.HUNG


async def test_a_hung_index_read_fails_the_drive_and_releases_all_waiters(bench, gate):
    bench.settings = attrs.evolve(bench.settings, guard_seconds=0.02)
    reported = []
    with trio.fail_after(60):
        async with bench.open() as drive:
            await stage(drive, header(), [b"small"])
            drive._reads.submit(lambda _: gate.wait(120), lambda *_: None)

            def oldest_call():
                return drive._threads.running.oldest(trio.current_time())

            async def reading(number):
                with pytest.raises(DriveError, match="a read of the index hung"):
                    await drive.read_blocks(header(), 0, [5])
                reported.append(number)

            async with trio.open_nursery() as nursery:
                for number in range(5):
                    nursery.start_soon(reading, number)
                await until(lambda: oldest_call()[1] == "a read of the index")
                expect_hang(drive)
                answer = await ask(drive, query())
            assert isinstance(answer, Failed)
            assert sorted(reported) == list(range(5))
            assert drive.state is DriveState.HUNG
            gate.set()
            with pytest.raises(DriveError):  # nor does a later one wait
                await drive._rows.count_missing_shards(())


async def test_a_directory_whose_poll_hangs_is_noticed_though_the_guard_hangs(bench, gate):
    bench.settings = attrs.evolve(bench.settings, guard_seconds=0.02)
    with trio.fail_after(60):
        async with bench.open() as drive:
            hang(drive.directory.guard, "check", gate)
            expect_hang(drive)
            await until(lambda: drive.state is DriveState.HUNG)


async def test_a_stop_does_not_wait_for_a_write_that_hangs_and_is_not_clean(bench, gate):
    with trio.fail_after(60):
        async with bench.open() as drive, trio.open_nursery() as nursery:
            arrived = hang(bench.tools, "sync_file", gate)
            nursery.start_soon(stage, drive, header(), LARGE)
            await until(arrived.is_set)
            nursery.cancel_scope.cancel()
    gate.set()
    await drive.wait_closed()
    async with bench.open() as drive:
        assert not drive.directory.was_clean
        # The thread may have finished the file by now, but a file without a row is not a shard.
        assert await drive.stat_shard(header().data_id, 0) is None


@pytest.mark.parametrize("verb", ["create", "append", "sync_file"])
async def test_a_cancelled_write_returns_at_once_and_its_file_is_removed_later(bench, gate, verb):
    def files():
        return list(list_shards(bench.root))

    async with bench.open() as drive:
        arrived, begun = hang(bench.tools, verb, gate), trio.current_time()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(stage, drive, header(), LARGE)
            await until(arrived.is_set)
            nursery.cancel_scope.cancel()
        assert trio.current_time() - begun < 60  # the gate would open by itself after 120
        assert len(files()) == (0 if verb == "create" else 1)
        gate.set()
        await trio.sleep(0.2)
        await until(lambda: not files())
        assert drive.state is DriveState.ACTIVE
        await stage(drive, header(2), LARGE)
    async with bench.open() as drive:
        assert drive.directory.was_clean
        assert len(files()) == 1


async def test_files_of_aborted_stages_are_gone_after_a_stop(bench):
    bench.settings = attrs.evolve(bench.settings, free_seconds=60)
    async with bench.open() as drive:
        writing = drive.open_stage(header(), 0)
        await writing.write(LARGE)
        writing.abort()
    assert list(list_shards(bench.root)) == []


class LateThreads:
    """Threads that begin when the test says so."""

    def __init__(self):
        self.works = []

    async def run(self, work):
        self.works.append(work)
        await trio.sleep_forever()


async def test_a_thread_that_begins_after_the_stage_was_given_up_writes_nothing(bench):
    threads, discards = LateThreads(), []
    stage = LocalStage(
        bench.root, bench.plan.cluster, header(),
        health=DriveHealth(DriveId(bytes(16)), bench.root, print, ErrorCounter(DriveId(bytes(16)), bench.runtime)),
        rows=None, threads=threads, files=bench.tools, syncs=None, discard_later=discards.append,
        writing=set(), row_bytes=0,
    )  # fmt: skip
    with trio.move_on_after(0.01):
        await stage.write(LARGE)
    stage.abort()
    assert len(discards) == 1
    for discard in discards:
        discard()
    for work in threads.works:
        work()
    assert list(list_shards(bench.root)) == []
    with pytest.raises(DriveError):
        await stage.close(bytes(32))


# -- opening


async def test_a_drive_is_opened_off_the_trio_thread(bench):
    gate, passed = threading.Event(), []
    bench.tools.sync_directory = lambda _: passed.append(gate.wait(120))

    async def meanwhile():
        gate.set()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(meanwhile)
        async with bench.open():
            pass
    assert passed
    assert all(passed)


async def test_a_hung_open_can_be_cancelled_and_leaks_nothing(bench, gate):
    arrived, begun = hang(bench.tools, "sync_directory", gate), trio.current_time()
    async with trio.open_nursery() as nursery:

        async def opening():
            async with bench.open():
                raise AssertionError("it was given up")

        nursery.start_soon(opening)
        await until(arrived.is_set)
        nursery.cancel_scope.cancel()
    assert trio.current_time() - begun < 60  # the gate would open by itself after 120
    gate.set()
    with trio.fail_after(60):
        while True:
            with suppress(ConfigError):  # until the abandoned thread has unlocked the directory
                async with bench.open() as drive:
                    assert drive.state is DriveState.ACTIVE
                    return
            await trio.sleep(0.02)


# -- the threads without a drive


async def test_work_returns_its_result_or_its_error():
    threads = FileThreads()
    assert await threads.run(lambda: 1) == 1
    with pytest.raises(ZeroDivisionError):
        await threads.run(lambda: 1 // 0)
    assert threads.running.count == 0
    with trio.fail_after(60):
        await threads.wait_idle()


async def test_the_age_of_work_excludes_its_time_in_the_queue(gate):
    threads = FileThreads()
    begun, second = threading.Event(), threading.Event()
    async with trio.open_nursery() as nursery:
        for _ in range(THREADS):
            nursery.start_soon(threads.run, lambda: gate.wait(120))
        await until(lambda: threads.running.count == THREADS)
        assert threads.running.oldest(10.0)[0] == 0
        assert threads.running.oldest(13.0)[0] == 3
        nursery.start_soon(threads.run, lambda: begun.set() or second.wait(120))
        assert threads.running.oldest(14.0)[0] == 4
        gate.set()
        await until(lambda: begun.is_set() and threads.running.count == 1)
        assert threads.running.oldest(15.0)[0] == 0
        assert threads.running.oldest(16.0)[0] == 1
        second.set()


async def test_time_during_which_the_machine_was_suspended_does_not_count(gate):
    """Otherwise every drive would appear hung after a suspension, and be taken out of service."""
    threads = FileThreads()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(threads.run, lambda: gate.wait(120))
        await until(lambda: threads.running.count == 1)
        assert threads.running.oldest(10.0)[0] == 0
        assert threads.running.oldest(3600.0)[0] < DriveSettings().hung_seconds
        gate.set()


async def test_the_watchdog_ignores_long_work_but_not_abandoned_work(gate):
    threads = FileThreads()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(lambda: threads.run(lambda: gate.wait(120), may_take_long=True))
        await trio.sleep(0.02)
        assert threads.running.oldest(1.0)[0] == 0
        assert threads.running.oldest(9.0)[0] == 0
        nursery.cancel_scope.cancel()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(threads.run, lambda: gate.wait(120))
        await until(lambda: threads.running.count == 1)
        nursery.cancel_scope.cancel()
    assert threads.running.oldest(10.0)[0] == 0
    assert threads.running.oldest(12.0)[0] == 2
    with trio.move_on_after(0.05) as scope:
        await threads.wait_idle()
    assert scope.cancelled_caught


async def test_an_abandoned_drive_starts_no_further_work():
    threads = FileThreads()
    threads.fail("worn out")
    threads.fail("again")
    with pytest.raises(DriveError, match="worn out"):
        await threads.run(lambda: 1)
