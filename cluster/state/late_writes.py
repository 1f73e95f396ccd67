"""Repeats those writes to the state directory without which a node can serve, until its disk accepts them."""

from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import TypeVar

import msgspec
import trio

from cluster.base.supervision import Emit
from cluster.state.durable_files import is_disk_error

WRITE_RETRY_SECONDS = 5.0
_T = TypeVar("_T")


class StateFileNotStored(msgspec.Struct, frozen=True):
    """Event: the disk of the state directory is full or fails. The node serves, and writes the file when it can."""

    path: str
    reason: str


async def write_eventually(
    path: Path,
    write: Callable[[], Awaitable[_T]],
    emit: Emit,
    on_delay: Callable[[], object] = lambda: None,
) -> _T:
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
