"""Builds an index from a journal, through SQL. All calls block."""

from contextlib import closing
from pathlib import Path

import apsw

from cluster.engine.index.schema import INDEX_SCHEMA, SCHEMA_VERSION
from cluster.engine.index.sqlite import CHECKSUM_VFS, PAGE_BYTES, RESERVED_BYTES, load_checksums
from cluster.engine.index.totals import create_total_triggers
from cluster.engine.index.whole_tables import select_after
from cluster.engine.index.writes import Change, create_triggers, write_many
from cluster.engine.local.file_system.file_ops import FileOps
from cluster.engine.local.index_damage.journal.entries import (
    DamagedJournalError,
    JournalCommit,
    JournalMark,
    JournalPhase,
    JournalReader,
    JournalRows,
    open_journal,
)
from cluster.engine.local.medium import is_medium_error

_CACHE_KIB = 64 << 10
_CHANGES_AT_A_TIME = 256


def build_index(root: Path, target: Path, files: FileOps, vfs: str = CHECKSUM_VFS) -> str:
    """Writes a durable index to the new file `target`, from the journal of the drive at `root`, which it only reads.

    It needs about 64 MiB of memory, whatever the size of the journal.

    Returns:
        Why the index lacks the later commits of the journal, or "" if it has all.

    Raises:
        DamagedJournalError: Not even the snapshot is intact.
        OSError, apsw.Error: There is no journal, or the index cannot be written.
    """
    load_checksums()
    with open_journal(root, files) as journal, closing(apsw.Connection(str(target), vfs=vfs)) as db:
        db.reserve_bytes("main", RESERVED_BYTES)
        db.execute(
            f"PRAGMA page_size={PAGE_BYTES}; PRAGMA journal_mode=OFF; PRAGMA cache_size=-{_CACHE_KIB}; "
            f"BEGIN; {INDEX_SCHEMA} PRAGMA user_version={SCHEMA_VERSION}; COMMIT"
        ).fetchall()
        create_triggers(db)
        create_total_triggers(db)
        db.execute("BEGIN")
        loss = _replay(journal, db)
        db.execute("COMMIT; PRAGMA journal_mode=WAL").fetchall()
    files.evict(target)
    return loss


def _replay(journal: JournalReader, db: apsw.Connection) -> str:
    """Applies all entries of a journal to `db`, and returns why it had to stop early, or "".

    The pieces of the snapshot alternate with the commits that were made while it was written. Raises
    DamagedJournalError if the journal ends before the mark that completes the snapshot.
    """
    changes: list[Change] = []
    has_snapshot = False
    loss = ""
    try:
        for entry, _ in journal.read_entries():
            if isinstance(entry, JournalCommit):
                changes += entry.changes
            elif isinstance(entry, JournalMark):
                has_snapshot |= entry.phase is JournalPhase.COMPLETE
            if isinstance(entry, JournalRows) or len(changes) >= _CHANGES_AT_A_TIME:
                write_many(db, changes)
                changes.clear()
            if isinstance(entry, JournalRows):
                _replace_rows(db, entry)
    except DamagedJournalError as error:
        loss = str(error)
    except OSError as error:
        if not is_medium_error(error):
            raise
        loss = f"it cannot be read ({error.strerror})"
    if not has_snapshot:
        raise DamagedJournalError(loss or "it ends within its snapshot")
    write_many(db, changes)
    return loss


def _replace_rows(db: apsw.Connection, piece: JournalRows) -> None:
    """Inserts a piece of the snapshot, after deleting all rows of its table from the piece's start on.

    Those rows were written by the commits that were replayed before it. This piece and the later ones include their
    effects.
    """
    db.execute(f"DELETE FROM {select_after(piece.table, piece.after)}", piece.after)  # noqa: S608 - our own names
    if piece.rows:
        marks = ",".join("?" * len(piece.rows[0]))
        db.executemany(f"INSERT INTO {piece.table} VALUES ({marks})", piece.rows)  # noqa: S608 - as above
