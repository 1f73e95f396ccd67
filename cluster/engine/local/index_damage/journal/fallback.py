"""Gives a key its former version back if a backup was made without the data of the current one (ADR 110, I39).

This runs while the drive is being opened, because the data of a former version is garbage, which the drive would
collect. It writes rows without a ballot, which only the one drive of a store can do. All calls block.
"""

import os
from collections import defaultdict
from collections.abc import Callable, Container, Iterator
from contextlib import suppress
from itertools import chain
from pathlib import Path

import attrs
import msgspec
from msgspec.structs import replace

from cluster.base.clock import Ballot
from cluster.base.ids import ClusterId, DataId, RowKey
from cluster.drives.throttle import BACKGROUND_DOCUMENT, BACKGROUND_HEADER, BackgroundSettings
from cluster.engine.index.rows import Batch, HeadRow, ShardRow, pack_bodies, unpack_bodies
from cluster.engine.index.sqlite import Index
from cluster.engine.local.file_system.file_ops import FileOps
from cluster.engine.local.index_damage.journal.copied_shards import CopiedShards
from cluster.engine.local.index_damage.journal.entries import wall_ms
from cluster.engine.local.index_damage.journal.former_versions import (
    FormerVersion,
    decode_note,
    has_files,
    read_notes,
)
from cluster.engine.local.shards.files import read_shard_identity, shard_path
from cluster.register.counts import count_register
from cluster.register.keys import spills_from, system_row
from cluster.register.records import KeyState, Version, decode_state, encode_state
from cluster.register.spill import has_moved

FALLBACKS_FILE = "fallbacks"  # has the Fallbacks that the node has yet to report, as lines of JSON
_KEYS_AT_A_TIME = 256
_SPILLS_AT_A_TIME = 64


class Fallback(msgspec.Struct, frozen=True):
    """A key whose current version is an older one, because the data of the latest was never copied."""

    row: bytes
    mtime_ms: int
    etag: str
    lost_mtime_ms: int
    lost: tuple[bytes, ...] = ()  # the packed ballots of the versions that have to give way


_decoder = msgspec.json.Decoder(Fallback)
_background_decoder = msgspec.msgpack.Decoder(BackgroundSettings)


@attrs.define
class VersionFallback:
    """The fallbacks of one restored drive. Methods raise OSError or apsw.Error.

    Attributes:
        last_body: The highest rowid that a body has had.
    """

    _root: Path
    _cluster: ClusterId
    _files: FileOps
    _index: Index
    _grace_ms: int
    last_body: int

    @property
    def _shards(self) -> CopiedShards:
        return CopiedShards(self._root, self._cluster, self._files, self._index)

    def run(self, as_of_ms: int, apply: Callable[[Batch], None]) -> None:
        """Commits the fallbacks for a copy with the state of that time, and records them. It can be repeated.

        It reads the whole journal, and keeps a note in memory for each version that the copy lacks.
        """
        formers = list(self._find_formers(as_of_ms))
        for start in range(0, len(formers), _KEYS_AT_A_TIME):
            batch = Batch()
            fallbacks = []
            for head, former, successors in formers[start : start + _KEYS_AT_A_TIME]:
                lost = decode_state(head.state).versions[0]
                version = former.version
                if self._is_held(head, version) or self._put_back(head, former, successors, batch):
                    fallbacks.append(
                        Fallback(
                            head.row, version.mtime_ms, version.etag, lost.mtime_ms, successors
                        )
                    )
            self._record(fallbacks)
            apply(batch)

    def _find_formers(
        self, as_of_ms: int
    ) -> Iterator[tuple[HeadRow, FormerVersion, tuple[bytes, ...]]]:
        """Yields each key whose current version was never copied, the last predecessor with data, and its successors.

        A version that was written after a deletion has no predecessor, so nothing from before a deletion is found.
        """
        # For each such key, the best predecessor so far by the packed ballot of a version.
        best: dict[RowKey, dict[bytes, FormerVersion]] = defaultdict(dict)
        # During a pause no data is collected, so the versions that the copy lacks were written after it began.
        since_ms = 0 if self._was_paused() else as_of_ms - self._grace_ms
        for time_ms, former in self._read_formers():
            row = RowKey(former.row)
            version = former.version
            if row not in best and not self._read_if_uncopied(row, as_of_ms):
                continue
            # A file in the copy shows that its version is recent. The index has no such evidence.
            is_recent = has_files(version) or time_ms > since_ms
            by_successor = best[row]
            ballot = version.version_ballot.pack()
            if is_recent and not any(map(self._shards.lacks, former.parts)):
                by_successor[former.successor] = former
            elif ballot in by_successor and self._is_gone(former, as_of_ms):
                # This version cannot be brought back, so its successor inherits its own best predecessor.
                by_successor[former.successor] = by_successor[ballot]
            if version.version_id is None:  # it has been replaced, and cannot become current again
                by_successor.pop(ballot, None)
        for row, by_successor in best.items():
            head = self._read_if_uncopied(row, as_of_ms)
            if head is None:
                continue
            current = decode_state(head.state).versions[0]
            fallback = by_successor.get(current.version_ballot.pack())
            if fallback is not None:
                successors = (ballot for ballot, one in by_successor.items() if one is fallback)
                yield head, fallback, tuple(successors)

    def _is_gone(self, former: FormerVersion, as_of_ms: int) -> bool:
        """Returns whether a version without data was never copied, or had been collected by the time of the copy."""
        if not any(self._shards.list_lacking(former.parts)):
            return True
        return self._shards.was_never_copied(former.version, former.parts, as_of_ms)

    def _was_paused(self) -> bool:
        """Returns whether background work is paused in the state that the copy has."""
        row = system_row(BACKGROUND_DOCUMENT)
        head = self._index.heads([row]).get(row)
        version = decode_state(head.state).live if head else None
        if head is None or version is None or version.body is None:
            return False
        document = self._index.body(unpack_bodies(head.bodies).get(version.body.id, 0)) or b""
        try:
            return _background_decoder.decode(document.removeprefix(BACKGROUND_HEADER)).is_paused
        except msgspec.DecodeError:
            return False

    def _read_formers(self) -> Iterator[tuple[int, FormerVersion]]:
        """Yields the journal's notes of replaced versions, oldest first, each with the time of its commit in ms."""
        for commit, _ in read_notes(self._root, self._files):
            if commit is not None:
                yield from ((commit.time_ms, decode_note(note)) for note in commit.changes)

    def _read_if_uncopied(self, row: RowKey, as_of_ms: int) -> HeadRow | None:
        """Returns the row of a key if a client has written its current version, whose data was never copied."""
        head = self._index.heads([row]).get(row)
        version = decode_state(head.state).live if head else None
        if head is None or version is None or version.is_imported_in_place:
            return None
        parts = self._shards.list_parts(head, version)
        return head if self._shards.was_never_copied(version, parts, as_of_ms) else None

    def _is_held(self, head: HeadRow, version: Version) -> bool:
        """Returns whether a key still has a version, which becomes current when its successors are deleted."""
        return any(
            held.version_ballot == version.version_ballot
            for register in chain([head], self._read_spills(head.row))
            for held in decode_state(register.state).versions
        )

    def _is_kept_in_spill(self, row: RowKey, version: Version) -> bool:
        """Returns whether a spill register of a key keeps a deleted version for a snapshot."""
        return any(
            kept.version_ballot == version.version_ballot
            for spill in self._read_spills(row)
            for kept in decode_state(spill.state).kept
        )

    def _read_spills(self, row: RowKey) -> Iterator[HeadRow]:
        """Yields the intact spill registers of a key, which hold the versions that its own record has no room for."""
        start, stop = spills_from(row)
        while spills := self._index.checked_heads(start, stop, _SPILLS_AT_A_TIME):
            yield from (spill for _, spill in spills if spill)
            start = RowKey(spills[-1][0] + b"\0")

    def _put_back(
        self, head: HeadRow, former: FormerVersion, successors: Container[bytes], batch: Batch
    ) -> bool:
        """Adds the former version to the row in `batch`, and returns whether that was possible.

        It takes the place of the version with the same id, which is usually the null version. If that one is not among
        the `successors` without data, nothing is changed.
        """
        state = decode_state(head.state)
        version = former.version
        if state.overflow is not None or self._is_kept_in_spill(head.row, version):
            return False  # another register may keep the version, and two must not own its data
        kept = tuple(held for held in state.kept if held.version_ballot != version.version_ballot)
        state = replace(state, kept=kept)
        if has_moved(version, state):  # the record may not hold its id any more
            version = replace(version, version_id=None, null_order=version.order)
        replaced = [held for held in state.versions if held.version_id == version.version_id]
        if not all(held.version_ballot.pack() in successors for held in replaced):
            return False
        for held in replaced:
            for part in self._shards.list_parts(head, held):
                batch.garbage[part.data_id] = wall_ms() + self._grace_ms
        versions = [version, *(held for held in state.versions if held not in replaced)]
        versions.sort(key=lambda held: held.order, reverse=True)
        data = {part.data_id for part in former.parts}
        state = _forget_removal(replace(state, versions=tuple(versions)), data)
        self._write_row(head, state, former.body, batch)
        for spill in self._read_spills(head.row):
            stored = decode_state(spill.state)
            changed = _forget_removal(stored, data)
            if changed != stored:
                batch.states[spill.row] = replace(spill, state=encode_state(changed))
        self._keep_data(former, batch)
        return True

    def _write_row(self, head: HeadRow, state: KeyState, new_body: bytes, batch: Batch) -> None:
        """Adds a row with a new state to `batch`. `new_body` is the body row that this state adds, if any."""
        rowids = unpack_bodies(head.bodies)
        needed = state.body_ids()
        batch.drop_bodies.update(rowids.pop(body) for body in rowids.keys() - needed)
        for body in needed - rowids.keys():
            self.last_body += 1
            rowids[body] = self.last_body
            batch.bodies[self.last_body] = new_body
        batch.heads[head.row] = replace(
            head,
            state=encode_state(state),
            bodies=pack_bodies(rowids.items()),
            counts=count_register(head.row, state),
        )

    def _keep_data(self, former: FormerVersion, batch: Batch) -> None:
        """Undoes what garbage collection had done to the rows of the data by the time of the copy."""
        for key, ballot, flags, state in former.shared_rows:
            row = RowKey(key)
            counts = count_register(row, decode_state(state))
            batch.heads[row] = HeadRow(row, Ballot.unpack(ballot), flags, state, b"", counts)
        for part in former.parts:
            batch.drop_garbage.append(part.data_id)
            if part.size and self._index.shard(part.data_id, 0) is None:
                path = shard_path(self._root, part.data_id, 0)
                header, size = read_shard_identity(path, self._cluster, self._files)
                batch.shards.append(
                    ShardRow(
                        data_id=part.data_id, position=0, owner=header.owner, payload_bytes=size
                    )
                )

    def _record(self, fallbacks: list[Fallback]) -> None:
        """Durably appends fallbacks to FALLBACKS_FILE, from which the node reports them."""
        with (self._root / FALLBACKS_FILE).open("ab") as file:
            # A crash may have left half a line.
            file.write(b"\n" + msgspec.json.Encoder().encode_lines(fallbacks))
            file.flush()
            os.fsync(file.fileno())
        self._files.sync_directory(self._root)


def _forget_removal(state: KeyState, data: Container[DataId]) -> KeyState:
    """Takes data out of the op ring, from which the drive would make it garbage again."""
    ring = tuple(
        replace(applied, removed=tuple(other for other in applied.removed if other not in data))
        for applied in state.ring
    )
    return replace(state, ring=ring)


def read_fallbacks(root: Path) -> list[Fallback]:
    """Returns the fallbacks that the drive at `root` has recorded, one for each key. Raises OSError."""
    fallbacks = {}
    with suppress(FileNotFoundError), (root / FALLBACKS_FILE).open("rb") as file:
        for line in file:
            with suppress(msgspec.DecodeError):
                fallback = _decoder.decode(line)
                fallbacks[fallback.row] = fallback
    return list(fallbacks.values())
