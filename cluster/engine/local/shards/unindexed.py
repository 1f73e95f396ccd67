"""Reads the shard files of a drive whose index is out of service (ADR 18).

A file is found by its name and verified by its own checksums, so neither the index nor the drive's lock is needed.
Nothing is written, and no file stays open between reads, so that the disk can be unmounted.
"""

from collections.abc import Callable, Sequence
from pathlib import Path

import attrs
import trio

from cluster.base.ids import ClusterId, DriveId
from cluster.drives.drive import DriveError, ShardCorruptError, ShardMissingError
from cluster.engine.local.file_system.file_ops import FileOps
from cluster.engine.local.file_system.file_threads import FileThreads
from cluster.engine.local.format import inspect_directory
from cluster.engine.local.medium import is_medium_error
from cluster.engine.local.shards.files import read_blocks, read_footer
from cluster.erasure.shard_format import ShardHeader


@attrs.frozen
class UnindexedShards:
    """The shard files in a drive's directory. No shard is reported as missing, because it may be in the index."""

    _root: Path
    _cluster: ClusterId
    _drive: DriveId
    _files: FileOps
    _threads: FileThreads
    _hung_seconds: float

    async def read_blocks(
        self, header: ShardHeader, first: int, lengths: Sequence[int]
    ) -> Sequence[memoryview]:
        """See Drive."""
        return await self._read(
            lambda: read_blocks(self._root, header, first, lengths, self._files)
        )

    async def read_digests(self, header: ShardHeader, stripes: int) -> bytes:
        """See Drive."""
        return await self._read(
            lambda: read_footer(self._root, self._cluster, header, stripes, self._files).digests
        )

    async def _read[T](self, read: Callable[[], T]) -> T:
        """Runs `read` in a thread, after checking that the directory still holds the drive. Raises DriveError.

        That is a ShardCorruptError for a bad sector, but never a ShardMissingError.
        """

        def work() -> T:
            self._check_directory()
            return read()

        try:
            with trio.move_on_after(self._hung_seconds):
                return await self._threads.run(work)
        except ShardMissingError:
            raise DriveError("the drive is out of service, and has no file of the shard") from None
        except OSError as error:
            kind = ShardCorruptError if is_medium_error(error) else DriveError
            raise kind(str(error)) from error
        raise DriveError(f"a read of a file hung for more than {self._hung_seconds:g} seconds")

    def _check_directory(self) -> None:
        """Raises DriveError unless the directory holds the drive, or the one that has renewed its index (I15)."""
        form = inspect_directory(self._root).format
        if form is None or all(member.drive != self._drive for member in form.members):
            raise DriveError(f"{self._root} does not hold the drive now")
        if form.drive != self._drive and form.me.path != str(self._root):
            raise DriveError(f"{self._root} holds a different drive")
