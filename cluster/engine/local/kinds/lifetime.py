"""Opens a drive of any kind, runs it, and closes it."""

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

import trio

from cluster.engine.local.file_system.file_threads import FileThreads
from cluster.engine.local.kinds.indexed_drive import IndexedDrive
from cluster.engine.local.kinds.storage import DriveOpening, DriveStorage
from cluster.engine.os_errors import StorageFailure


@asynccontextmanager
async def run_drive[S: DriveStorage, D: IndexedDrive](
    opening: DriveOpening,
    open_storage: Callable[[], S],
    make_drive: Callable[[S, FileThreads], D],
) -> AsyncIterator[D]:
    """Opens a drive and runs its threads and periodic jobs for the duration of the block.

    `open_storage` runs in a thread, and its errors propagate. A drive that was rolled back starts as FAULTY.
    """
    threads = FileThreads(opening.injector)
    storage = await _open_in_thread(threads, open_storage)
    try:
        drive = make_drive(storage, threads)
    except BaseException:  # for example, a thread could not be started
        storage.close()
        storage.release()
        raise
    try:
        if opening.quarantine:
            yield drive
            return
        if storage.rollback:
            drive.health.fail(StorageFailure(storage.rollback))
        else:
            await drive.measure()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(drive.run_jobs)
            yield drive
            nursery.cancel_scope.cancel()
    finally:
        await drive.aclose()


async def _open_in_thread[S: DriveStorage](threads: FileThreads, opening: Callable[[], S]) -> S:
    """Opens the storage in a thread. If the caller is cancelled, the thread closes it again."""
    is_given_up = False

    def work() -> S:
        threads.running.injector.hold()
        threads.running.injector.check_write()
        storage = opening()
        if is_given_up:
            storage.close()
            storage.release()
        return storage

    try:
        return await threads.run(work, may_take_long=True)
    except trio.Cancelled:
        is_given_up = True
        raise
