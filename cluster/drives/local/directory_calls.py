"""Calls a function for several folders at once, and does not wait for those whose disk hangs.

Blocking: for worker threads.

This is for drives that are not open. An open drive has its own threads (file_threads.py).
"""

import os
import threading
import time
from collections.abc import Callable, Iterable
from concurrent.futures import Future, wait
from pathlib import Path
from typing import TypeVar

_T = TypeVar("_T")
PATIENCE_SECONDS = 5.0  # for some small files

_locks: dict[
    Path, threading.Lock
] = {}  # one call for each folder: no threads pile up on a disk that hangs

os.register_at_fork(after_in_child=_locks.clear)  # the threads that held them are not there


def call_for_folders(work: Callable[[Path], _T], folders: Iterable[Path]) -> dict[Path, _T]:
    """Call `work` for all folders at once. Returns the results that came in time. Raises what `work` raises.

    Callers take turns at each folder: `work` may read a file there and replace it.
    """
    deadline = time.monotonic() + PATIENCE_SECONDS  # noqa: TID251 - Trio has no clock for this thread
    results: dict[Path, Future[_T]] = {}
    left = list(folders)
    for may_wait in (False, True):  # folders that nobody uses come first
        for folder in left.copy():
            lock = _locks.setdefault(folder, threading.Lock())
            if lock.acquire(timeout=_seconds_until(deadline) if may_wait else 0):
                left.remove(folder)
                results[folder] = _start_thread(work, folder, lock)
    done = wait(results.values(), timeout=_seconds_until(deadline)).done
    return {folder: result.result() for folder, result in results.items() if result in done}


def _seconds_until(deadline: float) -> float:
    return max(0.0, deadline - time.monotonic())  # noqa: TID251 - as above


def _start_thread(work: Callable[[Path], _T], folder: Path, lock: threading.Lock) -> Future[_T]:
    """Run `work` in a thread that releases `lock` at its end."""
    result: Future[_T] = Future()

    def call() -> None:
        try:
            result.set_result(work(folder))
        except Exception as error:  # noqa: BLE001 - the caller gets it
            result.set_exception(error)
        finally:
            lock.release()

    try:
        threading.Thread(target=call, name="storectl-folder", daemon=True).start()
    except BaseException:
        lock.release()
        raise
    return result
