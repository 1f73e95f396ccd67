"""Each tick makes one batch, acknowledgements follow its commit, and failures reach all waiters."""

import contextlib
import threading
import time

import apsw
import pytest
import trio

from cluster.drives.drive import DriveError
from cluster.engine.index.group_commit import COMMIT_SEQ, MAX_BATCH_OPERATIONS, GroupCommit
from cluster.engine.index.group_read import GroupRead
from cluster.engine.index.losses import NO_LOSSES
from cluster.engine.index.reads.queries import SqlIndex
from cluster.engine.index.threads import ReaderThread, WriterThread
from cluster.engine.running_calls import RunningCalls
from tests.support.waiting import until


class Disk:
    """A disk that commits one batch at a time, when the test allows it."""

    def __init__(self):
        self.gate = threading.Semaphore(0)
        self.batches = []
        self.error = None

    def apply(self, batch):
        self.gate.acquire()
        if self.error is not None:
            raise self.error
        self.batches.append(batch)


@pytest.fixture
async def disk():
    return Disk()


@pytest.fixture
async def failures():
    return []


@contextlib.asynccontextmanager
async def committing(disk, on_failure, *, durable=0):
    """A group commit over a thread."""
    writer = WriterThread(disk.apply, RunningCalls(), print)
    yield GroupCommit(writer.begin, soon(), on_failure, incarnation=1, durable=durable)
    disk.gate.release(100)
    writer.stop()
    with trio.fail_after(60):
        await trio.to_thread.run_sync(writer.join, abandon_on_cancel=True)


@contextlib.asynccontextmanager
async def reading(index, on_broken=print):
    """Group reads over a thread."""
    reader = ReaderThread(lambda: index, RunningCalls(), print)
    yield GroupRead(reader.begin, soon(), on_broken)
    reader.stop()
    with trio.fail_after(60):
        await trio.to_thread.run_sync(reader.join, abandon_on_cancel=True)


def soon():
    return trio.lowlevel.current_trio_token().run_sync_soon


@pytest.fixture
async def commits(disk, failures):
    async with committing(disk, failures.append) as group:
        yield group


def write(group, name, reported):
    """Submits one operation that waits for its commit."""
    group.batch.ctl[name] = b""
    group.schedule()
    group.when_durable(group.seq, lambda durable: reported.append((name, durable)))


async def test_a_tick_forms_one_batch_and_writes_during_its_commit_form_the_next(commits, disk):
    reported = []
    write(commits, "a", reported)
    write(commits, "b", reported)
    await until(lambda: commits.in_flight)
    write(commits, "c", reported)
    await trio.sleep(0.02)
    write(commits, "d", reported)
    assert reported == []
    disk.gate.release()
    await until(lambda: len(reported) == 2)
    assert reported == [("a", True), ("b", True)]
    disk.gate.release()
    await until(lambda: len(reported) == 4)
    assert [set(batch.ctl) for batch in disk.batches] == [
        {"a", "b", COMMIT_SEQ},
        {"c", "d", COMMIT_SEQ},
    ]
    assert [batch.ctl[COMMIT_SEQ] for batch in disk.batches] == [b"1", b"2"]


async def test_a_tick_with_many_writers_is_committed_in_parts(commits, disk):
    reported = []
    for name in "abcdefghijklmnopqrs":
        write(commits, name, reported)
        commits.launch_early()
    assert set(commits.in_flight.ctl) == {*"abcdefghijklmnop", COMMIT_SEQ}  # the tick is not over
    disk.gate.release(10)
    await until(lambda: len(reported) == 19)
    assert [set(batch.ctl) for batch in disk.batches[1:]] == [{*"qrs", COMMIT_SEQ}]


def write_in_one_tick(commits, disk, reported):
    """Writes enough for a second commit to begin within the tick. Returns the first batch."""
    for number in range(80):
        write(commits, f"{number}", reported)
        commits.launch_early()
    first = commits.in_flight
    disk.gate.release()
    end = time.monotonic() + 60
    while not first.is_written and time.monotonic() < end:
        time.sleep(0.001)
    write(commits, "last", reported)
    commits.launch_early()
    return first


async def test_in_a_long_tick_one_commit_follows_the_other(commits, disk):
    reported = []
    first = write_in_one_tick(commits, disk, reported)
    assert (len(first.ctl), len(commits.in_flight.ctl)) == (16 + 1, 65 + 1)
    assert commits.durable == 1
    assert reported == []  # the writers are notified when the tick is over
    disk.gate.release()
    await until(lambda: len(reported) == 81)
    assert reported == [*((f"{number}", True) for number in range(80)), ("last", True)]
    assert commits.durable == 2


async def test_a_failed_drive_acknowledges_nothing_further(commits, disk, failures):
    reported = []
    write_in_one_tick(commits, disk, reported)
    commits.fail("it hangs")
    assert [is_durable for _, is_durable in reported] == [False] * 81
    await trio.sleep(0.02)
    assert len(reported) == 81


@contextlib.asynccontextmanager
async def three_drives_commit(operations):
    """Provides the disks, each blocked in a commit of the same tick, and the results of the writers."""
    disks, reported = {name: Disk() for name in "abc"}, []
    async with contextlib.AsyncExitStack() as stack:
        groups = [await stack.enter_async_context(committing(one, print)) for one in disks.values()]
        for name, group in zip(disks, groups, strict=True):
            for _ in range(operations):
                write(group, name, reported)
        await until(lambda: all(group.in_flight for group in groups))
        yield disks.values(), reported


async def test_a_hung_drive_does_not_delay_the_replies_of_the_others():
    async with three_drives_commit(4) as ((first, second, _), reported):
        first.gate.release()
        await until(lambda: reported == [("a", True)] * 4)
        second.error = apsw.IOError("it is broken")
        second.gate.release()
        await until(lambda: reported[4:] == [("b", False)] * 4)


async def test_batch_numbers_continue_after_a_restart(disk):
    async with committing(disk, print, durable=41) as group:
        disk.gate.release(10)
        reported = []
        group.when_durable(41, reported.append)
        assert reported == [True]
        write(group, "a", reported)
        assert group.seq == 42
        await group.drain()
        assert group.durable == 42
        assert disk.batches[0].ctl[COMMIT_SEQ] == b"42"


async def test_waiting_for_the_filling_batch_commits_it_even_when_empty(commits, disk):
    disk.gate.release(10)
    with trio.fail_after(60):
        assert await commits.committed(commits.seq)
    assert len(disk.batches) == 1


@pytest.mark.parametrize("error", [apsw.IOError("disk I/O error"), OSError(5, "bad")])
async def test_a_failed_commit_notifies_all_waiters_and_stops_further_writes(
    commits, disk, failures, error
):
    reported = []
    disk.error = error
    write(commits, "a", reported)
    await until(lambda: commits.in_flight)
    write(commits, "b", reported)
    disk.gate.release()
    await until(lambda: len(reported) == 2)
    assert reported == [("a", False), ("b", False)]
    assert len(failures) == 1
    disk.error = None
    disk.gate.release(10)
    write(commits, "c", reported)
    assert reported[2] == ("c", False)
    await trio.sleep(0.02)
    assert disk.batches == []
    await commits.drain()


async def test_abandoning_a_hung_commit_notifies_its_waiters_once(commits, disk, failures):
    reported = []
    write(commits, "a", reported)
    await until(lambda: commits.in_flight)
    write(commits, "b", reported)
    commits.fail("it hangs")
    commits.fail("again")
    assert reported == [("a", False), ("b", False)]
    assert [failure.reason for failure in failures] == ["it hangs"]
    disk.gate.release(10)
    await until(lambda: disk.batches)
    await trio.sleep(0.02)
    assert reported == [("a", False), ("b", False)]
    assert commits.durable == 0


async def test_the_queue_is_bounded(commits):
    for _ in range(MAX_BATCH_OPERATIONS):
        assert not commits.is_full
        commits.schedule()
    assert commits.is_full


class Rows:
    """An index that counts its queries."""

    losses, run = NO_LOSSES, SqlIndex.run

    def __init__(self):
        self.asked = []
        self.error = None

    def heads(self, rows):
        if self.error is not None:
            raise self.error
        self.asked.append(sorted(rows))
        return dict.fromkeys(rows)

    def flags_of(self, rows):
        return dict.fromkeys(rows, 0)

    def drop_cache(self, above_bytes):
        pass

    def close(self):
        pass


async def test_rows_of_a_tick_are_read_by_one_statement():
    rows, landed = Rows(), []
    async with reading(rows) as reader:
        reader.set_head_receiver(
            lambda found, wanted, error: landed.append((found.rows, wanted, error))
        )
        for row in (b"b", b"a", b"b"):
            reader.read_head(row)
        assert await reader.run(lambda _: "value") == "value"
        assert rows.asked == [[b"a", b"b"]]
        assert landed == [({b"a": None, b"b": None}, [b"b", b"a"], "")]


async def test_rows_that_are_wanted_during_a_read_are_read_together_after_it():
    rows, landed = Rows(), []
    resume, read_at_once = threading.Event(), rows.heads

    def heads(asked):
        resume.wait(120)
        return read_at_once(asked)

    rows.heads = heads
    async with reading(rows) as reader:
        reader.set_head_receiver(lambda _, wanted, __: landed.extend(wanted))
        for row in (b"a", b"b", b"c"):
            reader.read_head(row)
            await trio.sleep(0.02)
        resume.set()
        await until(lambda: len(landed) == 3)
        assert rows.asked == [[b"a"], [b"b", b"c"]]


async def test_rows_that_wait_for_a_read_which_hangs_get_the_error_of_the_drive():
    rows, landed = Rows(), []
    resume = threading.Event()
    rows.heads = lambda _: resume.wait(120)
    async with reading(rows) as reader:
        reader.set_head_receiver(lambda _, wanted, error: landed.append((wanted, error)))
        for row in (b"a", b"b"):
            reader.read_head(row)
            await trio.sleep(0.02)
        reader.fail("it hangs")
        await until(lambda: len(landed) == 2)
        assert landed == [([b"a"], "it hangs"), ([b"b"], "it hangs")]
        resume.set()


@pytest.mark.parametrize(
    ("error", "is_broken"),
    [
        (apsw.CorruptError("malformed"), True),
        (apsw.IOError("bad page"), True),
        (apsw.BusyError("busy"), False),
    ],
)
async def test_a_broken_index_is_reported_and_a_busy_one_is_not(error, is_broken):
    rows, broken, landed = Rows(), [], []
    rows.error = error
    async with reading(rows, broken.append) as reader:
        reader.set_head_receiver(lambda found, wanted, error: landed.append(error))
        reader.read_head(b"a")
        await until(lambda: landed)
        assert landed[0]
        assert bool(broken) == is_broken
        with pytest.raises(DriveError, match=r"the index (cannot be read|is damaged)"):
            await reader.run(lambda index: index.heads([b"a"]))


async def test_waiting_for_an_empty_batch_ends_though_nothing_is_put_into_it(disk, failures):
    """An existing fence is requested during a commit, and no further write follows."""
    async with committing(disk, failures.append) as commits:
        commits.schedule()
        await until(lambda: commits.in_flight is not None)
        reported = trio.Event()
        commits.when_durable(commits.seq, lambda _: reported.set())
        disk.gate.release(2)
        with trio.fail_after(60):
            await reported.wait()
