"""The interface between a local drive and its scrubber, which cluster.healing.scrubber implements."""

from collections.abc import Awaitable, Callable, Sequence
from typing import Any, NamedTuple, Protocol

import attrs

from cluster.base.runtime import Runtime
from cluster.drives.drive import ScrubStatus
from cluster.drives.throttle import Throttle
from cluster.engine.index.check import SqlChecks
from cluster.engine.index.group_commit import GroupCommit
from cluster.engine.index.rows import ShardRow
from cluster.engine.local.file_system.file_threads import FileThreads
from cluster.engine.rows.register_rows import RegisterRows
from cluster.engine.rows.shards import ShardRows
from cluster.register.acceptor import Acceptor

# Verifies the next piece of a shard's data, and returns the bytes read, or None at the end. It raises the errors of
# Drive.read_blocks, and queues a damaged shard for repair.
type ShardCheck = Callable[[], Awaitable[int | None]]
type FileCursor = tuple[str, int]  # the name of a file of the drive, and an offset in it
FIRST_FILE: FileCursor = ("", 0)


class CheckedPiece(NamedTuple):
    """The result of checking a piece of a file."""

    size: int  # bytes read
    index_bytes: int  # bytes of the database that were passed, including holes
    corruptions: int
    next: FileCursor | None  # None after the last file


class ScrubMedium(Protocol):
    """The disk below a drive. The methods raise DriveError, OSError or apsw.Error."""

    async def check_piece(self, cursor: FileCursor) -> CheckedPiece:
        """Verifies a piece of the files that are not shards, and reports and repairs its damage."""
        ...

    async def locate(self, rows: Sequence[ShardRow]) -> list[int]:
        """Returns an address for each shard file. Reading in ascending order of these needs the fewest seeks."""
        ...

    async def find_suspects(self, rows: Sequence[ShardRow]) -> list[ShardRow]:
        """Verifies small shard files in one call, and returns those that have failed. It reports nothing."""
        ...


@attrs.frozen(kw_only=True)
class ScrubTarget:
    """The parts of an open drive that its scrubber uses."""

    open_index: Callable[[], SqlChecks[Any]]
    saved: bytes | None  # the progress that was saved before the last restart
    acceptor: Acceptor
    registers: RegisterRows
    rows: ShardRows
    begin_check: Callable[[ShardRow], ShardCheck]
    medium: ScrubMedium | None  # None if another server stores the data
    commits: GroupCommit
    threads: FileThreads
    throttle: Throttle
    runtime: Runtime


class DriveScrubber(Protocol):
    """Verifies the data of one open drive."""

    async def run(self) -> None:
        """Scrubs until cancelled. Raises DriveError, OSError or apsw.Error; the next call continues the scan."""
        ...

    def status(self) -> ScrubStatus:
        """Returns the progress, which is zero while the first scan has not begun."""
        ...

    def check_rows_again(self) -> None:
        """Has all rows and shards checked soon, because the index has lost some of what it knew about them."""
        ...

    def start_now(self) -> None:
        """Starts a new scan of this drive, as fast as client load allows. It waits while background work is paused."""
        ...

    def save(self) -> None:
        """Stores the progress with the next commit."""
        ...
