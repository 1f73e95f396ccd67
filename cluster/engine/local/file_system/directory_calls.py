"""Calls a function on several directories in parallel, with a timeout for disks that hang.

This blocks and must run in a worker thread. It is meant for drives that are not open, since an open drive has its own
threads (see file_threads).
"""

import os
import threading
import time
from collections.abc import Callable, Iterable
from concurrent.futures import Future, wait
from functools import partial

import attrs

from cluster.base.timeouts import Pauses, report_pauses_to
from cluster.state.locations import DriveLocation

DIRECTORY_TIMEOUT_SECONDS = 5.0  # enough to read or write a few small files
_STEP_SECONDS = 0.1


@attrs.frozen
class _DirectoryLock:
    """The lock that the running call on a directory holds, and the name lookups for which that call waits."""

    lock: threading.Lock = attrs.Factory(threading.Lock)
    lookups: Pauses = attrs.Factory(Pauses)


# Each directory has one call at a time, so that threads do not pile up on a hung disk.
_locks: dict[DriveLocation, _DirectoryLock] = {}

os.register_at_fork(after_in_child=_locks.clear)  # their holders do not exist in the child


@attrs.define
class _Timeout:
    """The time that is left for some directories. It stands still while the server of one of them is looked up."""

    _seconds_left: float
    _locks: list[_DirectoryLock]

    def wait_for(self, attempt: Callable[[float], bool]) -> bool:
        """Repeats `attempt`, which may wait for the given seconds, until it succeeds. Returns whether it has."""
        while self._seconds_left > 0:
            began = time.monotonic()  # noqa: TID251 - Trio has no clock for this thread
            has_succeeded = attempt(min(_STEP_SECONDS, self._seconds_left))
            if not any(guard.lookups.current for guard in self._locks):
                self._seconds_left -= time.monotonic() - began  # noqa: TID251 - as above
            if has_succeeded:
                return True
        return attempt(0)


def call_for_directories[L: DriveLocation, T](
    work: Callable[[L], T], directories: Iterable[L]
) -> dict[L, T]:
    """Calls `work` on all directories at once, and returns the results that arrive within DIRECTORY_TIMEOUT_SECONDS.

    The lookup of a server's name does not count towards that time. Errors from `work` propagate. Calls on the same
    directory are serialized, so `work` may safely read and then replace a file there.
    """
    locks = [
        (directory, _locks.setdefault(directory, _DirectoryLock())) for directory in directories
    ]
    timeout = _Timeout(DIRECTORY_TIMEOUT_SECONDS, [guard for _, guard in locks])
    results: dict[L, Future[T]] = {}
    busy = []
    for directory, guard in locks:
        if guard.lock.acquire(blocking=False):
            results[directory] = _start_thread(work, directory, guard)
        else:
            busy.append((directory, guard))
    for directory, guard in busy:
        if timeout.wait_for(partial(guard.lock.acquire, True)):
            results[directory] = _start_thread(work, directory, guard)
    timeout.wait_for(lambda seconds: not wait(results.values(), seconds).not_done)
    return {directory: result.result() for directory, result in results.items() if result.done()}


def _start_thread[L: DriveLocation, T](
    work: Callable[[L], T], directory: L, guard: _DirectoryLock
) -> Future[T]:
    """Runs `work` in a new thread, which releases the lock of `guard` when it ends."""
    result: Future[T] = Future()

    def call() -> None:
        try:
            report_pauses_to(guard.lookups)
            result.set_result(work(directory))
        except Exception as error:  # noqa: BLE001 - the caller gets it
            result.set_exception(error)
        finally:
            guard.lock.release()

    try:
        threading.Thread(target=call, name="storectl-directory", daemon=True).start()
    except BaseException:
        guard.lock.release()
        raise
    return result
