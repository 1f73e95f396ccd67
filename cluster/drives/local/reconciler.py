"""Finds shard files that a crash left without a row in the index: a few at a time, beside the drive's other work.

An incomplete file is removed: no object can refer to it. A complete file gets its row back, because the missing row
does not prove that no object refers to the shard. The scrubber then has that checked, as for all shards.
"""

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import islice
from pathlib import Path
from typing import TypeAlias

import trio

from cluster.base.ids import ClusterId, DataId
from cluster.drives.index.group_commit import GroupCommit
from cluster.drives.index.rows import ShardRow
from cluster.drives.local.directory import RECONCILED
from cluster.drives.local.file_ops import FileOps
from cluster.drives.local.file_threads import FileThreads
from cluster.drives.local.shards.files import (
    FANOUT,
    REPAIR_SUFFIX,
    list_folder,
    verify_unknown_shard,
)
from cluster.drives.rows.shards import ShardKey, ShardRows
from cluster.drives.throttle import Priority, Throttle

_FILES_AT_A_TIME = 256
_SAVE_SECONDS = 10.0  # between two commits of the progress

File: TypeAlias = tuple[DataId, int, Path]


class Reconciler:
    """Call `run` after each opening.

    After a crash it walks over all folders; a restart continues an unfinished walk.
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
        find_stages: Callable[[], set[ShardKey]],
        throttle: Throttle,
    ) -> None:
        """`begin_at`: the first folder's number; `find_stages`: the shards that this process still writes or removes."""
        self._root, self._cluster = root, cluster
        self._rows, self._commits, self._threads, self._files = rows, commits, threads, files
        self._find_stages = find_stages
        self._folder, self._saved_at = begin_at, trio.current_time()
        self._throttle = throttle

    async def run(self) -> None:
        """Reconcile the remaining folders, and return never. Raises DriveError, OSError; the next call continues."""
        while self._folder < FANOUT:
            files = list_folder(self._root, self._folder)
            while some := await self._threads.run(partial(_next_files, files)):
                begun = trio.current_time()
                await self._reconcile(some)
                await self._throttle.pause(Priority.CLEANUP, begun)
            self._folder += 1
            if self._folder == FANOUT or trio.current_time() > self._saved_at + _SAVE_SECONDS:
                self._saved_at = trio.current_time()
                self._commits.batch.ctl[RECONCILED] = b"%d" % self._folder
                self._commits.schedule()
        await trio.sleep_forever()

    async def _reconcile(self, files: Sequence[File]) -> None:
        # Stages first: one that ends after this has its row, or has lost its file, before the index is read.
        stages = self._find_stages()
        files = [file for file in files if file[:2] not in stages]
        known = await self._rows.read(
            lambda index: {(d, p) for d, p, _ in files if index.shard(d, p) is not None}
        )
        for data_id, position, path in files:
            if path.name.endswith(REPAIR_SUFFIX):
                await self._threads.run(partial(self._files.unlink, path))
            elif (data_id, position) not in known:
                await self._remove_or_restore(path)

    async def _remove_or_restore(self, path: Path) -> None:
        try:
            found = await self._threads.run(
                lambda: verify_unknown_shard(self._root, self._cluster, path, self._files),
                may_take_long=True,
            )
        except OSError:
            return  # the file was collected meanwhile, or cannot be read: it stays, and does no harm
        if found is None:
            await self._threads.run(lambda: self._files.unlink(path))
            return
        header = found.header
        row = ShardRow(
            data_id=header.data_id, position=header.position, owner=header.owner,
            payload_bytes=found.payload_bytes, home=header.home,
        )  # fmt: skip
        self._rows.restore(row, found.flaw)


def _next_files(files: Iterator[File]) -> list[File]:
    return list(islice(files, _FILES_AT_A_TIME))
