"""Makes those writes to the state directory without which a node can serve, although its disk may be full or hang."""

from collections.abc import Awaitable, Callable
from pathlib import Path

import msgspec
import trio

from cluster.base.supervision import Emit
from cluster.state.durable_files import is_disk_error
from cluster.state.mirror import remove_mirrored, write_mirrored

WRITE_RETRY_SECONDS = 5.0
_WRITE_SECONDS = 2.0


class StateFileNotStored(msgspec.Struct, frozen=True):
    """Event: the disk of the state directory is full or fails. The node serves, and writes the file when it can."""

    path: str
    reason: str


class StateFile:
    """A file that a running node rewrites again and again.

    Attributes:
        problem: Why the last write has failed, or an empty string.
    """

    def __init__(
        self, path: Path, emit: Emit, content: bytes = b"", *, replaces: Path | None = None
    ) -> None:
        """`content` is what the file holds. The first write that succeeds removes the file `replaces`."""
        self._path = path
        self._emit = emit
        self._replaces = replaces
        self._data = content
        self._written = content
        self._writer = trio.CapacityLimiter(1)  # an abandoned write must end before the next begins
        self.problem = ""

    async def store(self, data: bytes) -> None:
        """Writes the file unless it has that content, and waits up to two seconds for that, even when cancelled.

        A failure is emitted, unless it repeats the last one. The next call tries again.
        """
        if data == self._data == self._written and not self.problem:
            return
        self._data = data
        problem = "its disk does not answer"
        with trio.move_on_after(_WRITE_SECONDS, shield=True):
            try:
                await trio.to_thread.run_sync(
                    self._write, limiter=self._writer, abandon_on_cancel=True
                )
                problem = ""
            except (OSError, RuntimeError, MemoryError) as error:
                problem = getattr(error, "strerror", None) or str(error)
        if problem and problem != self.problem:
            self._emit(StateFileNotStored(str(self._path), problem))
        self.problem = problem

    def _write(self) -> None:
        data = self._data
        write_mirrored(self._path, data)
        self._written = data
        if self._replaces is not None:
            remove_mirrored(self._replaces)
            self._replaces = None


async def write_eventually[T](
    path: Path,
    write: Callable[[], Awaitable[T]],
    emit: Emit,
    on_delay: Callable[[], object] = lambda: None,
) -> T:
    """Calls `write` until it succeeds, and `on_delay` at its first failure. Other errors than a disk's propagate."""
    is_reported = False
    while True:
        try:
            return await write()
        except OSError as error:
            if not is_disk_error(error):
                raise
            if not is_reported:
                is_reported = True
                emit(StateFileNotStored(str(path), str(error.strerror)))
                on_delay()
        await trio.sleep(WRITE_RETRY_SECONDS)
