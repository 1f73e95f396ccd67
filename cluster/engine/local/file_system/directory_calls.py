"""Calls a function on several directories in parallel, with a timeout for disks that hang.

This blocks and must run in a worker thread. It is meant for drives that are not open, since an open drive has its own
threads (see file_threads).
"""

import os
import threading
import time
from collections.abc import Callable, Iterable
from concurrent.futures import Future, wait
from typing import TypeVar

from cluster.base.lookups import SLOW_LOOKUP_SECONDS
from cluster.state.locations import DriveLocation, DriveUrl

_T = TypeVar("_T")
_L = TypeVar("_L", bound=DriveLocation)
DIRECTORY_TIMEOUT_SECONDS = 5.0  # enough to read or write a few small files

# Each directory has one call at a time, so that threads do not pile up on a hung disk.
_locks: dict[DriveLocation, threading.Lock] = {}

os.register_at_fork(after_in_child=_locks.clear)  # their holders do not exist in the child


def call_for_directories(work: Callable[[_L], _T], directories: Iterable[_L]) -> dict[_L, _T]:
    """Calls `work` on all directories at once, and returns the results that arrive within DIRECTORY_TIMEOUT_SECONDS.

    Errors from `work` propagate. Calls on the same directory are serialized, so `work` may safely read and then replace
    a file there.
    """
    deadline = time.monotonic() + DIRECTORY_TIMEOUT_SECONDS  # noqa: TID251 - Trio has no clock for this thread
    results: dict[_L, Future[_T]] = {}
    left = list(directories)
    if any(isinstance(location, DriveUrl) for location in left):
        deadline += SLOW_LOOKUP_SECONDS
    for may_wait in (False, True):  # start with the directories that are not locked
        for directory in left.copy():
            lock = _locks.setdefault(directory, threading.Lock())
            if lock.acquire(timeout=_seconds_until(deadline) if may_wait else 0):
                left.remove(directory)
                results[directory] = _start_thread(work, directory, lock)
    done = wait(results.values(), timeout=_seconds_until(deadline)).done
    return {directory: result.result() for directory, result in results.items() if result in done}


def _seconds_until(deadline: float) -> float:
    return max(0.0, deadline - time.monotonic())  # noqa: TID251 - as above


def _start_thread(work: Callable[[_L], _T], directory: _L, lock: threading.Lock) -> Future[_T]:
    """Runs `work` in a new thread, which releases `lock` when it ends."""
    result: Future[_T] = Future()

    def call() -> None:
        try:
            result.set_result(work(directory))
        except Exception as error:  # noqa: BLE001 - the caller gets it
            result.set_exception(error)
        finally:
            lock.release()

    try:
        threading.Thread(target=call, name="storectl-directory", daemon=True).start()
    except BaseException:
        lock.release()
        raise
    return result
