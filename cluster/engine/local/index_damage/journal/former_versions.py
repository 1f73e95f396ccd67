"""The notes that a journal keeps of replaced versions, to which a restored copy can fall back. All calls block.

A copy that takes the shards before the journal lacks the files of the versions that were written in between. The index
has forgotten the versions that these have replaced, so the commit of each such version notes its predecessor.
"""

from collections.abc import Iterator, Sequence
from pathlib import Path

import msgspec

from cluster.base.ids import RowKey
from cluster.base.path_sizes import ROW_SHARD_BYTES
from cluster.engine.index.rows import Batch, HeadRow, unpack_bodies
from cluster.engine.index.sqlite import Index
from cluster.engine.index.writes import NO_CHANGE, Change
from cluster.engine.local.file_system.file_ops import FileOps
from cluster.engine.local.index_damage.journal.entries import (
    DamagedJournalError,
    Entry,
    JournalCommit,
    open_journal,
)
from cluster.engine.local.medium import is_medium_error
from cluster.register.keys import is_object
from cluster.register.records import (
    KeyState,
    Part,
    Version,
    decode_state,
    encode_state,
    named_parts,
)
from cluster.register.shared import referrer_row

_READ_AHEAD_BYTES = 1 << 20
type _StoredRow = tuple[bytes, bytes, int, bytes]  # row key, packed ballot, flags and state


class FormerVersion(msgspec.Struct, frozen=True, array_like=True):
    """The version that was the current one of a key, until a version with files has succeeded it."""

    row: bytes
    successor: bytes  # its packed version ballot
    state: bytes  # a record with only the former version
    body: bytes  # its inline data or its part list, if it has one
    shared_rows: list[_StoredRow]  # each shared body that it refers to, and its referrer

    @property
    def version(self) -> Version:
        """The former version."""
        return decode_state(self.state).versions[0]

    @property
    def parts(self) -> list[Part]:
        """The parts that have its data, with those of the shared bodies in the place of references."""
        own = named_parts(decode_state(self.state), lambda _: self.body)
        shared = (decode_state(state).versions[0] for *_, state in self.shared_rows)
        parts = [part for part in own if part.shared is None]
        for version in shared:
            parts += version.parts
        return parts


_decoder = msgspec.msgpack.Decoder(FormerVersion)


def has_files(version: Version) -> bool:
    """Returns whether the data of a version is in shard files, in a store of one drive."""
    if version.body is not None:
        return version.body.count > 0
    return any(part.size > ROW_SHARD_BYTES or part.shared for part in version.parts)


def note_former_versions(index: Index, batch: Batch) -> list[Change]:
    """Returns the notes for a batch that `index` has yet to get. They change no row. Raises apsw.Error."""
    successors = {}
    for row, state in batch.replaced.items():
        version = state.live
        if version is not None and has_files(version) and is_object(row):
            successors[row] = version
    if not successors:
        return []
    formers = (
        _describe(index, head, successors[row])
        for row, head in index.heads(list(successors)).items()
        if head is not None
    )
    return [(NO_CHANGE, msgspec.msgpack.encode(former)) for former in formers if former]


def _describe(index: Index, head: HeadRow, successor: Version) -> FormerVersion | None:
    """Returns the note for the current version in `head`, which `successor` is about to replace.

    The result is None if the key has no current version, or if that could not be brought back.
    """
    version = decode_state(head.state).live
    if version is None or version.tiered or version.version_ballot >= successor.version_ballot:
        return None
    body = index.body(unpack_bodies(head.bodies).get(version.body.id, 0)) if version.body else b""
    if body is None:
        return None
    state = KeyState((version,))
    shared_rows: list[_StoredRow] = []
    for part in named_parts(state, lambda _: body):
        if part.shared is not None:
            rows = [part.shared.row, referrer_row(part.shared.row, part.data_id)]
            heads = _read_live_heads(index, rows)
            if len(heads) < len(rows):
                return None
            shared_rows += [
                (held.row, held.ballot.pack(), held.flags, held.state) for held in heads
            ]
    return FormerVersion(
        head.row, successor.version_ballot.pack(), encode_state(state), body, shared_rows
    )


def _read_live_heads(index: Index, rows: Sequence[RowKey]) -> list[HeadRow]:
    """Returns those of the rows that exist, are intact, and have a current version."""
    return [head for head in index.heads(rows).values() if head and decode_state(head.state).live]


def read_notes(
    root: Path, files: FileOps, start: int = 0
) -> Iterator[tuple[JournalCommit | None, int]]:
    """Reads the journal of the drive at `root` from an offset on, up to its end or to any damage. Raises OSError.

    Yields:
        For each entry, a commit with only its notes or None if it has none, and the offset after it.
    """
    try:
        with open_journal(root, files, read_ahead=_READ_AHEAD_BYTES) as journal:
            for entry, offset in journal.read_entries(start):
                yield _keep_only_notes(entry), offset
    except DamagedJournalError, FileNotFoundError:
        return
    except OSError as error:
        if not is_medium_error(error):
            raise


def _keep_only_notes(entry: Entry) -> JournalCommit | None:
    """Returns a commit without its changes but with its notes, or None if the entry has no notes."""
    if not isinstance(entry, JournalCommit):
        return None
    notes = [change for change in entry.changes if change[0] == NO_CHANGE]
    return JournalCommit(entry.commit, entry.time_ms, notes) if notes else None


def decode_note(note: Change) -> FormerVersion:
    """Decodes one of the changes that `note_former_versions` has returned."""
    return _decoder.decode(note[1])
