"""Lets another process of the node write one shard file, while the drive keeps its row and its health (ADR 24)."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import attrs

from cluster.drives.drive import DriveError
from cluster.engine.index.rows import ShardRow
from cluster.engine.local.file_system.file_ops import FileOps
from cluster.engine.local.shards.files import shard_path, timed_sync
from cluster.engine.local.shards.group_sync import GroupSync
from cluster.engine.rows.shards import ShardKey, ShardRows
from cluster.erasure.shard_format import ShardHeader


@attrs.define(kw_only=True)
class ShardLease:
    """The exclusive right to create the file of a shard. It ends with one call of `commit`, `release` or `revoke`.

    The holder never removes or replaces a file, so even a call that hangs beyond the lease cannot harm another shard.
    """

    root: Path
    _header: ShardHeader
    # Updates the drive's state after a failed write or sync (I14), and returns the error for the writer.
    report: Callable[[OSError], DriveError]
    syncs: GroupSync
    _rows: ShardRows
    _files: FileOps
    _discard_later: Callable[[Callable[[], None]], None]
    _reconcile: Callable[[ShardKey], None]
    _writing: set[ShardKey]
    _leased: set[ShardKey]  # those of `_writing` that other processes hold

    def __attrs_post_init__(self) -> None:
        self._writing.add(self._key)
        self._leased.add(self._key)

    @property
    def _key(self) -> ShardKey:
        return self._header.data_id, self._header.position

    async def sync_in_group(self) -> None:
        """Makes the holder's complete file and its name durable. Raises DriveError."""
        await self.syncs.sync(self, shard_path(self.root, *self._key).parent)

    def write_back(self, *, wait: bool) -> None:
        """See UnsyncedFile."""
        with self._open() as fd:
            self._files.write_back(fd, wait=wait)

    def sync(self) -> float:
        """See UnsyncedFile."""
        with self._open() as fd:
            return timed_sync(fd, self._files)

    @contextmanager
    def _open(self) -> Iterator[int]:
        fd = self._files.open_update(shard_path(self.root, *self._key))
        try:
            yield fd
        finally:
            self._files.close(fd)

    def commit(self, payload_bytes: int) -> None:
        """Records a file that is durable. Raises DriveError if the drive has left service since the lease began."""
        header = self._header
        is_held = self._key in self._leased
        self._end()
        if not is_held:
            raise DriveError("the drive was closed")
        row = ShardRow(
            data_id=header.data_id,
            position=header.position,
            owner=header.owner,
            payload_bytes=payload_bytes,
        )
        self._rows.add_deferred(row)

    def release(self, *, has_file: bool) -> None:
        """Gives the shard up, and removes its file if the holder has created one."""
        if has_file:
            self._leased.discard(self._key)
            self._discard_later(self._discard)
        else:
            self._end()

    def revoke(self) -> None:
        """Ends the lease of a process that has died. Whatever it has left is treated as after a crash."""
        self._end()
        self._reconcile(self._key)

    def _discard(self) -> None:
        self._files.unlink(shard_path(self.root, *self._key))
        self._writing.discard(self._key)

    def _end(self) -> None:
        self._leased.discard(self._key)
        self._writing.discard(self._key)
