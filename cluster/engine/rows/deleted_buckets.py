"""Incremental removal of the rows and data of deleted buckets.

A bucket id is never reused, and the bucket's fence is kept until all its rows are gone.
"""

from collections.abc import Sequence
from contextlib import suppress
from functools import partial

import msgspec

from cluster.base.ids import BucketId, DataId, RowKey
from cluster.engine.index.group_commit import GroupCommit
from cluster.engine.index.group_read import GroupRead
from cluster.engine.index.rows import HeadRow, IndexReads, unpack_bodies
from cluster.engine.rows.register_rows import RegisterRows
from cluster.register.acceptor import Acceptor
from cluster.register.anti_entropy import DropFences
from cluster.register.keys import end_of_prefix
from cluster.register.records import BodyId, Part, decode_state, named_parts

ROWS_AT_A_TIME = 256
_PARTS_AT_A_TIME = 2048  # a sweep stops reading rows after this many parts


class DeletedBuckets:
    """Tracks which deleted buckets still have rows. After a restart, it checks the index again for each of them."""

    def __init__(
        self, acceptor: Acceptor, commits: GroupCommit, reads: GroupRead, rows: RegisterRows
    ) -> None:
        self._acceptor = acceptor
        self._commits = commits
        self._reads = reads
        self._rows = rows
        self._swept: set[BucketId] = set()
        # For each bucket that is being swept, the last batch that may hold a write to it.
        self._last_batches: dict[BucketId, int] = {}

    async def sweep(self) -> bool:
        """Deletes some rows of each deleted bucket, and returns whether more may remain.

        Raises DriveError if the index cannot be read.
        """
        dead = self._acceptor.control.dead
        unswept = dead - self._swept
        for bucket in sorted(unswept):
            last_batch = self._last_batches.setdefault(bucket, self._commits.newest)
            shows_all_rows = last_batch <= self._commits.durable
            heads = await self._reads.run_scan(partial(_read_next_rows, bucket))
            for head, parts, removed in heads:
                self._drop(head, parts, removed)
            # The fence may have been dropped during the read, which takes the bucket out of `dead`.
            if not heads and shows_all_rows and bucket in dead:
                self._swept.add(bucket)
                self._last_batches.pop(bucket, None)
        return bool(unswept - self._swept)

    def is_swept(self, bucket: BucketId) -> bool:
        """Returns whether the bucket is deleted and has no rows left."""
        return bucket in self._swept

    def drop_fences(self, request: DropFences) -> None:
        """Removes the fences of deleted buckets, to the extent that the acceptor allows."""
        for bucket in self._acceptor.unfence(request):
            self._swept.discard(bucket)
            self._last_batches.pop(bucket, None)
            self._commits.batch.fences[bucket] = None
            self._commits.schedule()

    def _drop(self, head: HeadRow, parts: Sequence[Part], removed: set[DataId]) -> None:
        """Deletes a row, and marks its `parts` and the data that its recent operations `removed` as garbage."""
        self._rows.reference_checks.on_dead(head.row, parts)
        self._rows.delete_stored(head)
        self._rows.superseded.discard(removed | {part.data_id for part in parts})


def _read_next_rows(
    bucket: BucketId, index: IndexReads
) -> list[tuple[HeadRow, list[Part], set[DataId]]]:
    """Reads some rows of a bucket, each with the parts that it references and the data that it recently removed."""
    stop = end_of_prefix(bucket)
    rows = []
    parts_left = _PARTS_AT_A_TIME
    for head in index.scan_heads(
        RowKey(bucket), None if stop is None else RowKey(stop), ROWS_AT_A_TIME
    ):
        parts = list[Part]()
        removed = set[DataId]()
        with suppress(msgspec.DecodeError):  # left to the scan for unreferenced shards
            state = decode_state(head.state)
            removed.update(*(applied.removed for applied in state.ring))
            parts = named_parts(state, partial(_read_body, index, head))
        rows.append((head, parts, removed))
        parts_left -= len(parts)
        if parts_left <= 0:
            break
    return rows


def _read_body(index: IndexReads, head: HeadRow, body: BodyId) -> bytes | None:
    """Returns one of a row's bodies, or None if it is missing or corrupt."""
    rowid = unpack_bodies(head.bodies).get(body)
    return None if rowid is None else index.body(rowid)
