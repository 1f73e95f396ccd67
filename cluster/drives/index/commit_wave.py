"""Lets the commits that the drives of a process began together share one wake-up of the event loop.

A write needs most of its drives, so the end of the first commit helps nobody. One wake-up instead of six saves a
small PUT about 7 % of its CPU where a node has several workers.
"""

import queue
import threading
from contextlib import suppress

import trio

_GATHER_SECONDS = 0.002  # for which a commit that has ended waits for a slow drive


class CommitWave:
    """The commits that began before any of them had ended. It starts with one."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._running = 1
        self._is_open = True
        self._is_gathering = False  # a thread waits for the others
        self._all_ended: queue.SimpleQueue[None] = queue.SimpleQueue()

    def join(self) -> bool:
        """Adds a commit. False: one has ended already."""
        with self._lock:
            if self._is_open:
                self._running += 1
            return self._is_open

    def leave(self) -> bool:
        """Ends a commit, and may wait for the others: call it in the commit's thread.

        True: the caller must wake the event loop. False: another thread will.
        """
        with self._lock:
            self._is_open = False
            self._running -= 1
            if not self._running:
                self._all_ended.put(None)
                return True
            if self._is_gathering:
                return False
            self._is_gathering = True
        with suppress(queue.Empty):
            self._all_ended.get(timeout=_GATHER_SECONDS)
            return False
        with self._lock:
            self._is_gathering = False
        return True


_newest: trio.lowlevel.RunVar[CommitWave | None] = trio.lowlevel.RunVar("commit_wave", None)


def join_wave() -> CommitWave:
    """Returns the wave of a commit that begins now. For the Trio thread."""
    wave = _newest.get()
    if wave is None or not wave.join():
        wave = CommitWave()
        _newest.set(wave)
    return wave
