"""Compares the index of a live copy with its shard files, which were copied earlier or later. All calls block."""

from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path

import attrs

from cluster.base.ids import ClusterId, DataId, RowKey, data_id_hlc
from cluster.engine.index.rows import HeadRow, ShardRow, unpack_bodies
from cluster.engine.index.sqlite import Index
from cluster.engine.local.file_system.file_ops import FileOps
from cluster.engine.local.shards.files import (
    FANOUT,
    is_incomplete,
    list_directory,
    set_aside,
    shard_path,
)
from cluster.erasure.shard_format import shard_file_bytes
from cluster.register.age_rule import MAX_PUT_MS
from cluster.register.records import KeyState, Part, Version, decode_state, named_parts

_ROWS_AT_A_TIME = 1024
_MTIME_LAG_MS = 50  # the kernel dates files by a coarse clock
_SAME_MOMENT_MS = 1000  # rsync does not set the time of a directory if the second is right
_IS_AWAITED = "SELECT count(*) FROM heal WHERE data_id=?"  # a record names it (I17)
# The file of garbage goes before its row, and that of a queued shard may have been damaged before the copy.
_IS_EXCUSED = """
SELECT EXISTS (SELECT 1 FROM garbage WHERE data_id=?1) OR EXISTS (SELECT 1 FROM heal WHERE data_id=?1)"""


@attrs.frozen
class CopiedShards:
    """The shards of a store of one drive, which serves no clients meanwhile. Methods raise OSError or apsw.Error."""

    _root: Path
    _cluster: ClusterId
    _files: FileOps
    _index: Index

    def find_without_data(
        self, start: RowKey
    ) -> tuple[list[tuple[HeadRow, Version, list[ShardRow]]], RowKey | None]:
        """Returns the versions in the next rows that lack data, with those shards, and the start of any next page."""
        heads = self._index.checked_heads(start, None, _ROWS_AT_A_TIME)
        lacking = []
        for _, head in heads:
            if head is None:
                continue
            for version in decode_state(head.state).held:
                parts = self.list_parts(head, version)
                if any(map(self.lacks, parts)):
                    lacking.append((head, version, list(self.list_lacking(parts))))
        following = RowKey(heads[-1][0] + b"\0") if len(heads) == _ROWS_AT_A_TIME else None
        return lacking, following

    def list_parts(self, head: HeadRow, version: Version) -> list[Part]:
        """Returns the parts of one of a row's versions that the drive should have."""
        if version.tiered is not None:
            return []
        return named_parts(
            KeyState((version,)),
            lambda body: self._index.body(unpack_bodies(head.bodies).get(body, 0)),
        )

    def lacks(self, part: Part) -> bool:
        """Returns whether the copy lacks the data of a part, or that of the shared body to which it refers."""
        if part.shared is not None:
            head = self._index.heads([part.shared.row]).get(part.shared.row)
            body = decode_state(head.state).live if head else None
            return body is None or any(map(self.lacks, body.parts))
        row = self._index.shard(part.data_id, 0)
        is_in_index = row is not None and row.body is not None
        if part.k + part.m != 1 or not part.size or is_in_index:
            return False  # only a whole, non-empty part outside the index needs a file
        path = shard_path(self._root, part.data_id, 0)
        if row is not None:
            # A file of the right size is not read, and stays if it is corrupt.
            expected_bytes = shard_file_bytes(row.payload_bytes, part.block, row.owner)
            with suppress(FileNotFoundError):
                if path.stat().st_size >= expected_bytes:
                    return False
        return is_incomplete(path, self._cluster, self._files)

    def list_lacking(self, parts: Iterable[Part]) -> Iterator[ShardRow]:
        """Yields the rows of the shards that the copy lacks of these parts, or of their shared bodies."""
        for part in filter(self.lacks, parts):
            if part.shared is None:
                yield from self._index.shards_of(part.data_id)
            elif head := self._index.heads([part.shared.row]).get(part.shared.row):
                for body in decode_state(head.state).versions:
                    yield from self.list_lacking(body.parts)

    def was_never_copied(self, version: Version, parts: Iterable[Part], as_of_ms: int) -> bool:
        """Returns whether the mtimes show that one of a version's parts is not in the backup, and so cannot arrive."""
        return any(
            _was_copied_earlier(self._root, row, as_of_ms, version.version_ballot.hlc)
            for row in self.list_lacking(parts)
        )

    def set_aside_newer(self, as_of_ms: int) -> int:
        """Moves the files that may be of objects written after the index to `damaged`, and returns their number.

        `as_of_ms` is the time of the state that the index has. The files would otherwise be collected as garbage.
        """
        count = 0
        for number in range(FANOUT):
            newer = [
                (data_id, position)
                for data_id, position, path in list_directory(self._root, number)
                if self._may_be_newer(data_id, position, path, as_of_ms)
            ]
            set_aside(self._root, newer, self._files)
            count += len(newer)
        return count

    def _may_be_newer(self, data_id: DataId, position: int, path: Path, as_of_ms: int) -> bool:
        """Returns whether a file is complete, unknown to the index, and young enough for a later record to use it."""
        if data_id_hlc(data_id) <= as_of_ms - MAX_PUT_MS:
            return False
        if self._index.shard(data_id, position) is not None:
            return False
        if is_incomplete(path, self._cluster, self._files):
            return False
        return not self._index.connection.execute(_IS_AWAITED, (data_id,)).get


def were_shards_copied_earlier(root: Path, index: Index, as_of_ms: int) -> bool:
    """Returns whether the mtimes show that a shard was copied before it was complete. Raises OSError or apsw.Error.

    `as_of_ms` is the time of the state that the index has, and the shards of the day before that are examined.
    """
    after = DataId(max(0, as_of_ms - MAX_PUT_MS).to_bytes(6))
    while rows := index.shards_after(after, _ROWS_AT_A_TIME):
        earlier = (row for row in rows if data_id_hlc(row.data_id) <= as_of_ms)
        if any(
            _was_copied_earlier(root, row, as_of_ms, data_id_hlc(row.data_id))
            and not index.connection.execute(_IS_EXCUSED, (row.data_id,)).get
            for row in earlier
        ):
            return True
        after = rows[-1].data_id
    return False


def _was_copied_earlier(root: Path, row: ShardRow, as_of_ms: int, commit_ms: int) -> bool:
    """Returns whether the file of a row was copied while it was written, or its directory before that.

    A missing file alone proves nothing, because a restore may be unfinished. `commit_ms` is the time of its record.
    """
    if row.body is not None:
        return False
    path = shard_path(root, row.data_id, row.position)
    with suppress(FileNotFoundError):
        status = path.stat()
        return status.st_size < row.payload_bytes and status.st_mtime * 1000 < as_of_ms
    with suppress(FileNotFoundError):
        changed_ms = path.parent.stat().st_mtime * 1000
        if changed_ms < min(data_id_hlc(row.data_id), as_of_ms) - _MTIME_LAG_MS:
            return True
        # A change at the moment of the upload may be that of this file, unless another file explains it.
        return changed_ms < commit_ms + _SAME_MOMENT_MS and any(
            other.stat().st_mtime * 1000 > changed_ms - _SAME_MOMENT_MS
            for other in path.parent.iterdir()
        )
    return False
