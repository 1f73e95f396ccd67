"""Finds, in the background, the shard files that a crash or the renewal of the index has left without a row.

An incomplete file is removed, since it was never reported as durable. A complete file gets a row, because it may have
been (ADR 34). Its references are then checked like those of any other new shard.

A file with a damaged header or footer looks incomplete too, so none is removed while a record may need it (I38).
"""

import math
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import islice
from pathlib import Path

import trio

from cluster.base.ids import ClusterId, DataId
from cluster.drives.throttle import Priority, Throttle
from cluster.engine.index.group_commit import GroupCommit
from cluster.engine.index.rows import ShardRow
from cluster.engine.local.directory import RECONCILED
from cluster.engine.local.file_system.file_ops import FileOps
from cluster.engine.local.file_system.file_threads import FileThreads
from cluster.engine.local.medium import is_bad_sector
from cluster.engine.local.shards.files import (
    FANOUT,
    REPAIR_SUFFIX,
    list_directory,
    shard_directory_of,
    shard_path,
    verify_unknown_shard,
)
from cluster.engine.rows.shards import ShardKey, ShardRows

_FILES_AT_A_TIME = 256
_MAX_ASKED_AHEAD = 4096  # shards that wait to be reconciled ahead of the scan
_MAX_KEPT = 4096  # further incomplete files are left to the scan after the next crash
_KEPT_SECONDS = 10.0  # interval at which the kept files are reviewed
_SAVE_SECONDS = 10.0  # interval at which progress is saved

type File = tuple[DataId, int, Path]


class Reconciler:
    """Scans all shard directories after a crash, and resumes an unfinished scan after a restart.

    Call `run` each time the drive is opened.
    """

    def __init__(
        self,
        root: Path,
        cluster: ClusterId,
        rows: ShardRows,
        commits: GroupCommit,
        threads: FileThreads,
        files: FileOps,
        *,
        begin_at: int,
        writing: set[ShardKey],
        throttle: Throttle,
        knows_its_shards: Callable[[], bool],
    ) -> None:
        """Prepares a scan that begins at the shard directory with the number `begin_at`.

        `writing` holds the shards whose files are being changed. `knows_its_shards` returns whether every shard that a
        record needs from this drive has a row or is in the repair queue. Until then, an incomplete file is kept even if
        the index does not mention it.
        """
        self._root = root
        self._cluster = cluster
        self._rows = rows
        self._commits = commits
        self._threads = threads
        self._files = files
        self._writing = writing
        self._knows_its_shards = knows_its_shards
        self._kept: set[ShardKey] = set()  # incomplete files that may still be needed
        self._next_directory = begin_at  # the first that the scan has not finished
        self._saved_at = trio.current_time()
        self._throttle = throttle
        self._running = trio.CancelScope()
        self._asked_ahead: set[ShardKey] = set()  # to reconcile before their turn; see `advance`
        self.abandoned: set[ShardKey] = set()  # by a gateway that has died, and not reconciled yet
        self._has_abandoned = trio.lowlevel.ParkingLot()

    def add_abandoned(self, shard: ShardKey) -> None:
        """Has a file reconciled whose writer has died."""
        self.abandoned.add(shard)
        self._has_abandoned.unpark_all()

    def advance(self, data: Sequence[DataId], position: int) -> None:
        """Reconciles these shards ahead of the scan. Without their rows, their bodies would seem to be lost."""
        if self._next_directory < FANOUT and len(self._asked_ahead) < _MAX_ASKED_AHEAD:
            self._asked_ahead.update((data_id, position) for data_id in data)

    def restart(self) -> None:
        """Begins the scan again, because the index has lost rows of shards. A running call of `run` returns."""
        self._running.cancel()
        self._next_directory = 0
        self._commits.batch.ctl[RECONCILED] = b"0"
        self._commits.schedule()

    def is_ahead(self, shard: ShardKey) -> bool:
        """Returns whether the scan has yet to finish the directory of a shard."""
        data_id, _ = shard
        return shard_directory_of(data_id) >= self._next_directory and shard not in self._kept

    async def run(self) -> None:
        """Reconciles the remaining directories and then each file that is abandoned.

        Raises DriveError or OSError, after which the next call resumes the scan.
        """
        with trio.CancelScope() as self._running:
            await self._scan_directories()
            await self._follow_abandoned()

    async def _scan_directories(self) -> None:
        """Reconciles the files of the remaining shard directories, in throttled steps.

        Before each step, it handles the shards that `advance` has asked for.
        """
        while self._next_directory < FANOUT:
            files = list_directory(self._root, self._next_directory)
            while listed := await self._threads.run(partial(self._list_next, files)):
                begun = trio.current_time()
                asked = self._asked_ahead
                self._asked_ahead = set()
                ahead = [(*shard, shard_path(self._root, *shard)) for shard in asked]
                await self._reconcile(ahead)
                await self._reconcile(listed)
                await self._throttle.pause(Priority.CLEANUP, begun)
            await self._commits.committed(self._commits.newest)  # `is_ahead` relies on the rows
            await trio.lowlevel.checkpoint_if_cancelled()
            self._next_directory += 1
            if (
                self._next_directory == FANOUT
                or trio.current_time() > self._saved_at + _SAVE_SECONDS
            ):
                self._save()

    async def _follow_abandoned(self) -> None:
        """Reconciles each file that a dead gateway leaves, and reviews the kept files in between. It never returns."""
        while True:
            while not self.abandoned:
                with trio.move_on_after(_KEPT_SECONDS if self._kept else math.inf):
                    await self._has_abandoned.park()
                await self._review_kept()
            shard = next(iter(self.abandoned))
            await self._reconcile_file(shard, shard_path(self._root, *shard))
            self.abandoned.discard(shard)

    def _save(self) -> None:
        """Stores the directory at which a restart resumes the scan, early enough to find the kept files again."""
        self._saved_at = trio.current_time()
        first = min(
            [self._next_directory, *(shard_directory_of(data_id) for data_id, _ in self._kept)]
        )
        self._commits.batch.ctl[RECONCILED] = b"%d" % first
        self._commits.schedule()

    async def _review_kept(self) -> None:
        """Removes those of the kept incomplete files that no record can need any more."""
        for shard in list(self._kept):
            if not await self._may_be_needed(shard):
                self._kept.remove(shard)
                await self._reconcile_file(shard, shard_path(self._root, *shard))
                if not self._kept:
                    self._save()

    async def _may_be_needed(self, shard: ShardKey) -> bool:
        """Returns whether a record may need a shard that has no row.

        That is so if it is in the repair queue, or if the drive cannot tell yet which shards it should have.
        """
        if not self._knows_its_shards():
            return True
        # The query excludes its bound, so the bound is the data id without its last byte.
        prefix = DataId(shard[0][:-1])
        queued = await self._rows.read(lambda index: index.missing_shards_after(prefix, 1))
        return any(data_id.startswith(prefix) for data_id, _, _ in queued)

    def _list_next(self, files: Iterator[File]) -> list[File]:
        """Returns the next files of a directory. A bad sector ends it, and leaves the rest to repair. Blocking."""
        try:
            return _next_files(files)
        except OSError as error:
            if not is_bad_sector(error, self._root, self._files):
                raise
            return []

    async def _reconcile(self, files: Sequence[File]) -> None:
        """Reconciles those of the files that have no row, or are unfinished repairs."""
        if not files:
            return
        shards = [(data_id, position) for data_id, position, _ in files]
        known = await self._rows.scan(
            lambda index: {shard for shard in shards if index.shard(*shard) is not None}
        )
        for data_id, position, path in files:
            if path.name.endswith(REPAIR_SUFFIX) or (data_id, position) not in known:
                await self._reconcile_file((data_id, position), path)

    async def _reconcile_file(self, shard: ShardKey, path: Path) -> None:
        """Removes the file of an unfinished repair, and judges any other file that still has no row.

        A shard that is being written is skipped. No stage of the shard can begin meanwhile, because its file would be
        incomplete, too.
        """
        if shard in self._writing:
            return
        self._writing.add(shard)
        try:
            if path.name.endswith(REPAIR_SUFFIX):
                await self._threads.run(partial(self._files.unlink, path))
            elif await self._rows.find(*shard) is None:  # a stage may have ended since the scan
                await self._remove_or_restore(shard, path)
        finally:
            self._writing.discard(shard)

    async def _remove_or_restore(self, shard: ShardKey, path: Path) -> None:
        """Gives a complete file a row. An incomplete one is removed, or kept for now if a record may need it."""
        try:
            verified = await self._threads.run(
                lambda: verify_unknown_shard(self._root, self._cluster, path, self._files),
                may_take_long=True,
            )
            is_empty = verified is None and not (await self._threads.run(path.stat)).st_size
        except OSError:
            return  # the file is gone or unreadable, and leaving it is harmless
        if verified is None:
            if is_empty or not await self._may_be_needed(shard):
                await self._threads.run(lambda: self._files.unlink(path))
            elif len(self._kept) < _MAX_KEPT:
                self._kept.add(shard)
                self._save()
            return
        header = verified.header
        row = ShardRow(
            data_id=header.data_id,
            position=header.position,
            owner=header.owner,
            payload_bytes=verified.payload_bytes,
        )
        self._rows.restore(row, verified.corruption)


def _next_files(files: Iterator[File]) -> list[File]:
    return list(islice(files, _FILES_AT_A_TIME))
