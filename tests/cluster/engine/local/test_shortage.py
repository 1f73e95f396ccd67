"""A drive stays in service when the process lacks files, memory or threads, or meets a bug."""

import contextlib
import errno
import os
import resource
import threading

import apsw
import pytest
import trio

from cluster.base.supervision import TaskFailed
from cluster.drives.drive import DriveError, DriveState
from cluster.engine.local.file_system.file_threads import FileThreads
from cluster.engine.os_errors import ErrorClass, classify_error
from tests.support.drives.benches import BLOCK, LocalBench, header, stage
from tests.support.objects.local_store import ThreadRuntime

LARGE = [bytes(BLOCK), b"the rest"]


class Survivor(ThreadRuntime):
    """Continues after a bug, as a node does."""

    def emit(self, event):
        self.events.append(event)


@contextlib.contextmanager
def no_files_left():
    """Lets this process open no more files."""
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    lowest_free = os.open("/", os.O_RDONLY)
    os.close(lowest_free)
    resource.setrlimit(resource.RLIMIT_NOFILE, (lowest_free, limits[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)


@pytest.mark.parametrize(
    "error",
    [
        OSError(errno.EMFILE, ""), OSError(errno.ENFILE, ""), OSError(errno.ENOMEM, ""), OSError(errno.EAGAIN, ""),
        MemoryError(), RuntimeError("can't start new thread"), apsw.NoMemError(),
        apsw.CantOpenError(), KeyError("a bug"),
    ],
)  # fmt: skip
def test_shortages_and_bugs_are_transient(error):
    assert classify_error(error) is ErrorClass.TRANSIENT


@pytest.mark.parametrize(
    "error", [apsw.IOError("disk"), apsw.CorruptError("malformed"), OSError(errno.EIO, "")]
)
def test_disk_errors_are_not_transient(error):
    assert classify_error(error) is ErrorClass.BROKEN


async def test_a_descriptor_shortage_fails_requests_but_not_the_drive(tmp_path):
    bench = LocalBench(tmp_path)
    async with bench.open() as drive:
        await stage(drive, header(1), LARGE)
        with no_files_left():
            with pytest.raises(DriveError):
                await stage(drive, header(2), LARGE)
            with pytest.raises(DriveError):
                await drive.read_blocks(header(1), 0, [BLOCK])
            for work in (
                drive.tasks.guard_directory,
                drive.tasks._checkpoint,
                drive.tasks.measure,
            ):
                await drive.periodic._run_job(work)
        assert drive.state is DriveState.ACTIVE
        assert [bytes(block) for block in await drive.read_blocks(header(1), 0, [BLOCK])] == LARGE[
            :1
        ]
        await stage(drive, header(3), LARGE)


async def test_a_failure_to_start_a_thread_does_not_fail_the_drive():
    """The test asks for stacks that are too large for the machine."""
    gate, all_threads = threading.Event(), trio.CapacityLimiter(100)

    async def occupy():
        with contextlib.suppress(RuntimeError):
            await trio.to_thread.run_sync(gate.wait, limiter=all_threads)

    before = threading.stack_size(1 << 46)
    try:
        async with trio.open_nursery() as nursery:
            for _ in range(50):  # threads of earlier work would be used again
                nursery.start_soon(occupy)
            await trio.testing.wait_all_tasks_blocked()
            with pytest.raises(DriveError, match="thread"):
                await FileThreads().run(lambda: None)
            gate.set()
    finally:
        gate.set()
        threading.stack_size(before)


@pytest.mark.parametrize("error", [MemoryError(), KeyError("a bug")])
async def test_a_commit_failure_not_caused_by_the_disk_restarts_the_drive(tmp_path, error):
    bench = LocalBench(tmp_path)
    bench.runtime = Survivor()
    async with bench.open() as drive:

        def fail(_):
            raise error

        drive.directory.writer.apply = fail
        with pytest.raises(DriveError):
            await stage(drive, header(1), [b"stored in the index"])
        assert drive.state is DriveState.MISSING
        bugs = [event for event in bench.runtime.events if isinstance(event, TaskFailed)]
        assert len(bugs) == isinstance(error, KeyError)


async def test_a_bug_in_a_callback_restarts_the_drive_and_not_the_node(tmp_path):
    bench = LocalBench(tmp_path)
    bench.runtime = Survivor()
    async with bench.open() as drive:

        def reply(_):
            raise AssertionError("never so")

        drive._reads.submit(lambda index: index.last_body(), lambda value, error: reply(value))
        assert await drive._reads.run(lambda index: index.last_body()) == 0  # others are told
        with trio.fail_after(60):
            await drive.health.out_of_service.wait()
        assert drive.state is DriveState.MISSING
        assert isinstance(bench.runtime.events[0].error, AssertionError)
