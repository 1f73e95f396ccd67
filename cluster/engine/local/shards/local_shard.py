"""Direct access to a shard file of a LocalDrive, without the threads of the drive."""

from collections.abc import Sequence
from pathlib import Path

import attrs

from cluster.base.ids import ClusterId
from cluster.drives.drive import DriveError
from cluster.engine.local.file_system.file_ops import FileOps
from cluster.engine.local.shards.extents import locate_file
from cluster.engine.local.shards.files import fill_blocks, read_direct, read_footer, shard_path
from cluster.engine.local.shards.page_cache import CachedFileOps
from cluster.engine.running_calls import RunningCalls
from cluster.erasure.shard_format import ShardHeader


@attrs.define
class LocalShardFile:
    """The implementation of LocalShard.

    Errors are not reported, because the fallback to Drive.read_blocks records any corruption. Uncached reads are
    registered with `running`, so that a hang is detected.
    """

    _root: Path
    _cluster: ClusterId
    _header: ShardHeader
    _files: FileOps
    _cached: CachedFileOps
    _running: RunningCalls

    def read_cached(self, first: int, into: Sequence[memoryview]) -> bytes | None:
        """See LocalShard."""
        if self._running.injector.delays_calls:
            return None
        path = shard_path(self._root, self._header.data_id, self._header.position)
        try:
            return fill_blocks(path, self._header, first, into, self._cached)
        except DriveError, OSError:
            return None

    def read_cached_digests(self, stripes: int) -> bytes | None:
        """See LocalShard."""
        try:
            footer = read_footer(self._root, self._cluster, self._header, stripes, self._cached)
        except DriveError, OSError:
            return None
        return footer.digests

    def locate(self) -> int:
        """See LocalShard."""
        path = shard_path(self._root, self._header.data_id, self._header.position)
        number = self._running.begin("a read of a file")
        try:
            return locate_file(path, self._files)
        finally:
            self._running.end(number)

    def read_uncached(
        self, first: int, lengths: Sequence[int], buffer: memoryview
    ) -> Sequence[memoryview] | None:
        """See LocalShard."""
        number = self._running.begin("a read of a file")
        try:
            return read_direct(self._root, self._header, first, lengths, buffer, self._files)
        except DriveError, OSError:
            return None
        finally:
            self._running.end(number)
