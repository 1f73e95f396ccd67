"""Writes log lines to a file descriptor from a thread, so that a stalled or closed reader never blocks the node."""

import os
import select
import threading
from collections.abc import Callable

_CAPACITY = 1 << 20  # characters, or a few thousand lines


def end_of_piece(data: bytes, start: int) -> int:
    """Returns where the next write ends: after whole lines within PIPE_BUF, so that processes do not interleave."""
    newline = data.rfind(b"\n", start, start + select.PIPE_BUF)
    if newline < 0:  # the first line is too long to be written atomically
        newline = data.find(b"\n", start)
    return len(data) if newline < 0 else newline + 1


class LineWriter:
    """A bounded queue of lines, and the thread that writes them.

    Lines that do not fit or cannot be written are counted, and the count is logged later.
    """

    def __init__(
        self, fd: int, loss_line: Callable[[int], str], *, capacity: int = _CAPACITY
    ) -> None:
        """Starts the thread. `loss_line` formats the line that reports the number of lost lines."""
        self._fd = fd
        self._loss_line = loss_line
        self._capacity = capacity
        self._changed = threading.Condition()
        self._waiting: list[str] = []
        self._size = 0  # characters in `_waiting`
        self._dropped = 0  # lines, since the thread last emptied the queue
        self._closing = False
        self._is_torn = False  # the last write ended within a line
        self._thread = threading.Thread(target=self._run, name="log", daemon=True)
        self._thread.start()

    def put(self, text: str, *, is_expendable: bool = False) -> None:
        """Queues whole lines. It is thread-safe, and never blocks or raises.

        Expendable lines are dropped once the queue is half full, so that a flood of them displaces no others.
        """
        capacity = self._capacity // 2 if is_expendable else self._capacity
        with self._changed:
            if self._size + len(text) > capacity:
                self._dropped += text.count("\n")
                return
            self._waiting.append(text)
            self._size += len(text)
            self._changed.notify()

    def close(self, seconds: float) -> None:
        """Flushes the queue and stops the thread. Lines that are not written within `seconds` are lost."""
        with self._changed:
            self._closing = True
            self._changed.notify()
        self._thread.join(seconds)

    def _run(self) -> None:
        """Writes the queued lines in the thread, each batch followed by a report of any losses, until `close`."""
        lost = 0
        while True:
            with self._changed:
                while not (self._waiting or self._dropped or self._closing):
                    self._changed.wait()
                if not (self._waiting or self._dropped):
                    return
                text = "".join(self._waiting)
                dropped = self._dropped
                self._waiting = []
                self._size = 0
                self._dropped = 0
            lost += self._write(text) + dropped
            if lost:
                is_reported = self._write(self._loss_line(lost)) == 0
                if is_reported:
                    lost = 0

    def _write(self, text: str) -> int:
        """Writes lines, however long it takes. Returns how many could not be written."""
        end_of_torn_line = "\n" if self._is_torn else ""
        data = (end_of_torn_line + text).encode(errors="backslashreplace")
        sent = 0
        while sent < len(data):
            try:
                sent += os.write(self._fd, memoryview(data)[sent : end_of_piece(data, sent)])
            except BlockingIOError:  # a process that shares the descriptor has made it non-blocking
                ready = select.poll()
                ready.register(self._fd, select.POLLOUT)
                ready.poll()
            except OSError:  # the reader is gone or the disk is full, perhaps only temporarily
                if sent:
                    self._is_torn = not data[:sent].endswith(b"\n")
                return min(data.count(b"\n", sent), text.count("\n"))
        self._is_torn = False
        return 0
