"""Direct access to a shard file of a LocalDrive from the caller's own thread."""

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TypeVar

from cluster.base.ids import ClusterId
from cluster.drives.drive import DriveError
from cluster.drives.local.file_ops import CachedFileOps, FileOps
from cluster.drives.local.shards.files import fill_blocks, read_direct, read_footer
from cluster.drives.running import RunningCalls
from cluster.erasure.shard_format import ShardHeader

_T = TypeVar("_T")
_CACHED = CachedFileOps()


class LocalShardFile:
    """The implementation of LocalShard. Its reads are registered with `running`, so that a hang is detected."""

    def __init__(
        self,
        root: Path,
        cluster: ClusterId,
        header: ShardHeader,
        files: FileOps,
        running: RunningCalls,
    ) -> None:
        self._root, self._cluster, self._header = root, cluster, header
        self._files, self._running = files, running

    def read_cached(self, first: int, into: Sequence[memoryview]) -> bool:
        """See LocalShard."""

        def read() -> bool:
            fill_blocks(self._root, self._header, first, into, _CACHED)
            return True

        return bool(self._try(read))

    def read_cached_digests(self, stripes: int) -> bytes | None:
        """See LocalShard."""
        return self._try(
            lambda: read_footer(self._root, self._cluster, self._header, stripes, _CACHED).digests
        )

    def read_uncached(
        self, first: int, lengths: Sequence[int], buffer: memoryview
    ) -> Sequence[memoryview] | None:
        """See LocalShard."""
        return self._try(
            lambda: read_direct(self._root, self._header, first, lengths, buffer, self._files)
        )

    def _try(self, read: Callable[[], _T]) -> _T | None:
        """Runs a read, and returns None on error. The fallback to Drive.read_blocks then records any corruption."""
        number = self._running.begin("a read of a file")
        try:
            return read()
        except (DriveError, OSError):
            return None
        finally:
            self._running.end(number)
