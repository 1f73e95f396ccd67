"""Appends the commits of an index to its journal, and replaces the journal by a shorter one. All calls block.

The design is that of the append-only file of Redis. The journal keeps its name, and no entry of an acknowledged commit
is ever changed, so a program that opens it at any time, and reads it at any speed, gets one state of the index (I39).
"""

import os
import sys
import threading
from collections import deque
from collections.abc import Callable, Generator, Iterator
from contextlib import AbstractContextManager, ExitStack, closing, suppress
from pathlib import Path

from cluster.base.capacity import working_memory_bytes
from cluster.base.ids import DriveId
from cluster.engine.index.group_commit import COMMIT_SEQ
from cluster.engine.index.rows import Batch
from cluster.engine.index.sqlite import Index
from cluster.engine.index.whole_tables import read_pieces
from cluster.engine.index.writes import list_changes
from cluster.engine.local.file_system.file_ops import FileOps
from cluster.engine.local.index_damage.journal.entries import (
    JOURNAL_FILE,
    JOURNAL_SALT_BYTES,
    JOURNAL_VERSION,
    JournalCommit,
    JournalEnd,
    JournalMark,
    JournalPhase,
    JournalRows,
    JournalStart,
    encode_entry,
    pack_frame,
    wall_ms,
)
from cluster.engine.local.index_damage.journal.former_versions import (
    note_former_versions,
    read_notes,
)
from cluster.engine.local.index_damage.journal.retention import RETENTION_MS, find_deadline
from cluster.engine.os_errors import DamagedIndexError, ErrorClass, classify_error
from cluster.engine.rows.layout_copy import read_layout
from cluster.register.keys import AFTER_SYSTEM

NEXT_JOURNAL = f"{JOURNAL_FILE}.new"
# Control value: the last commit that was appended to the journal, and the last that was durable there at that time.
JOURNALED = "journaled"
# Control value: the last commit before the drive was closed, and the wall time in ms at which a rewrite is due.
JOURNAL_DUE = "journal_due"
_NEVER_MS = sys.maxsize
_STEP_BYTES = 1 << 20  # of the old journal, in one step of a rewrite
_MAX_BACKLOG = 16_384  # commits that wait for the next step of a rewrite
_BACKLOG_SHARE = 1 / 4  # of the working memory, for those commits
_SYNC_BYTES = 16 << 20  # more dirty pages of a rewrite would hold up the commits


class _Backlog:
    """The commits that a rewrite lacks, in order. One thread adds to them while another takes from them."""

    def __init__(self) -> None:
        self._entries = deque[tuple[int, bytes]]()
        self._added_bytes = 0
        self._taken_bytes = 0

    @property
    def is_too_long(self) -> bool:
        """Whether the rewrite must be given up, because the commits would take too much memory."""
        size = self._added_bytes - self._taken_bytes
        return len(self._entries) > _MAX_BACKLOG or size > working_memory_bytes() * _BACKLOG_SHARE

    def add(self, commit: int, entry: bytes) -> None:
        """Appends the encoded entry of a commit."""
        self._added_bytes += len(entry)
        self._entries.append((commit, entry))

    def take_until(self, commit: int) -> Iterator[bytes]:
        """Removes and yields the entries up to the commit with this number."""
        while self._entries and self._entries[0][0] <= commit:
            _, entry = self._entries.popleft()
            self._taken_bytes += len(entry)
            yield entry


class RewriteInterruptedError(Exception):
    """The rewrite of a journal cannot follow the commits, and has to begin again."""


class _JournalFile:
    """A journal that is open for appending. One thread may sync it while another appends."""

    def __init__(self, fd: int, salt: bytes, size: int, files: FileOps) -> None:
        self.fd = fd
        self.salt = salt
        self.size = size
        self._files = files
        self.synced_bytes = 0
        self._lock = threading.Lock()
        self.inode = os.fstat(fd).st_ino
        self._error = list[OSError]()

    def append(self, entry: bytes) -> None:
        frame = pack_frame(self.salt, self.size, entry)
        self.size += self._files.append(self.fd, self.size, [frame])

    def truncate(self, size: int) -> None:
        with self._lock:
            os.ftruncate(self.fd, size)
            self.size = size
            self.synced_bytes = 0

    def sync(self) -> None:
        """Makes the entries durable. A failure is final (I14)."""
        with self._lock:
            if self._error:
                raise self._error[0]
            size = self.size  # another thread may append meanwhile
            if self.fd >= 0 and size != self.synced_bytes:
                try:
                    self._files.sync_file(self.fd)
                except OSError as error:
                    self._error.append(error)
                    raise
                self.synced_bytes = size

    def close(self) -> None:
        with self._lock, suppress(OSError):
            fd = self.fd
            self.fd = -1
            self._files.close(fd)


class Journal:
    """The journal of an open drive. A fault of the journal fails no commit, but ends the journal until its rewrite.

    Attributes:
        is_wanted: Whether the drive is the only one of its store.
        is_suspect: Whether a part of the file may be damaged, so that it should be rewritten.
        errors: Those that have ended the journal, and have yet to be reported.
        rewritten_bytes: The size of the unfinished rewrite.
        carried_bytes: The size of the notes that the last rewrite has taken over.
    """

    def __init__(
        self,
        root: Path,
        drive: DriveId,
        files: FileOps,
        committing: AbstractContextManager[object],
        make_space: Callable[[], None],
    ) -> None:
        """`committing` must be held during each `commit`. `make_space` is called if the file system is full."""
        self._root = root
        self._drive = drive
        self._files = files
        self._committing = committing
        self._make_space = make_space
        self._file: _JournalFile | None = None
        self._rewrite: Generator[bool] | None = None
        self._backlog: _Backlog | None = None
        self._commit = 0  # the last commit of the index
        self._synced = 0  # the last commit that is durable in the file
        self.rewritten_bytes = 0
        self._outdated_bytes = 0  # the size of a file that is not continued
        self.carried_bytes = 0
        self._index: Index | None = None
        self._due_ms = 0  # see `is_due`
        self._next_due_ms = _NEVER_MS  # the same for the file that is being rewritten
        self._noted_ms = wall_ms()  # no note of a former version is later
        self.is_wanted = False
        self.is_suspect = False
        self.errors: deque[OSError] = deque(maxlen=8)

    def open(self, index: Index, end: JournalEnd | None, *, is_current: bool) -> None:
        """Continues the stored journal if it has the commits of the index, or else marks it as outdated.

        `end` and `is_current` are the results of the examination; see PreparedIndex. Whatever follows `end` is cut off.
        """
        self._index = index
        self._commit = int(index.value(COMMIT_SEQ) or 0)
        self._follow_layout(index.value("layout") or b"")
        self._outdated_bytes = self._measure_file()
        if end is None or not self.is_wanted:
            return
        try:
            fd = self._files.open_update(self._root / JOURNAL_FILE)
            file = _JournalFile(fd, end.salt, end.offset, self._files)
            self._file = file
            file.truncate(end.offset)
            if not is_current:
                mark = JournalMark(end.entry.commit, end.entry.time_ms, JournalPhase.OUTDATED)
                file.append(encode_entry(mark))
            file.sync()
        except OSError as error:
            self._discard(error)
        self._synced = end.entry.commit
        self.is_suspect = end.phase is not JournalPhase.CLOSED  # a power failure can leave holes
        # The stored deadline of a rewrite holds only if no commit has followed it. Otherwise one is due at once.
        closed_after, due_ms = map(int, (index.value(JOURNAL_DUE) or b"0 0").split())
        if closed_after == self._commit and not self.is_suspect:
            self._due_ms = due_ms
        if not is_current:
            self._close_file()

    @property
    def is_current(self) -> bool:
        """Whether the journal has every commit of the index."""
        return self._file is not None

    @property
    def is_due(self) -> bool:
        """Whether the file has kept deleted data or old secrets for as long as it may. See `find_deadline`."""
        if self._due_ms == _NEVER_MS:
            return False
        return not 0 < self._due_ms - wall_ms() <= RETENTION_MS  # the clock may have been set back

    @property
    def stored_bytes(self) -> int:
        """The size of the file, whether or not it is current."""
        file = self._file
        return file.size if file else self._outdated_bytes

    @property
    def extent(self) -> tuple[bytes, int]:
        """The salt of the current journal and its size in bytes, which is 0 if there is none."""
        file = self._file
        return (file.salt, file.size) if file else (b"", 0)

    # -- commits

    def commit(self, batch: Batch, apply: Callable[[Batch], None]) -> None:
        """Appends a batch, and then has it applied to the index. Raises what `apply` raises, or OSError."""
        if "layout" in batch.ctl:
            self._follow_layout(batch.ctl["layout"])
        file = self._file
        size = file.size if file else 0
        number = int(batch.ctl.get(COMMIT_SEQ, self._commit))
        if file is not None or self._backlog is not None:
            self._append(batch, number)
        try:
            apply(batch)
        except Exception:
            # The entry is taken back from the file, and a rewrite that has queued it is abandoned.
            self._backlog = None
            if file is not None and file is self._file:
                with suppress(OSError):  # a commit that has failed may also be durable
                    file.truncate(size)
            raise
        finally:
            batch.changes = None
        self._commit = number

    def _append(self, batch: Batch, number: int) -> None:
        """Appends a batch as commit `number` to the current file, and queues it for a running rewrite.

        It adds the journal's control values to the batch first. If the file cannot be written, the journal ends.
        """
        assert self._index is not None
        now_ms = wall_ms()
        due_ms = find_deadline(batch, now_ms)
        if due_ms is not None:
            self._due_ms = min(self._due_ms, due_ms)
            self._next_due_ms = min(self._next_due_ms, due_ms)
        file = self._file
        if file is not None:
            batch.ctl[JOURNALED] = b"%d %d" % (number, self._synced)
            if "clean" in batch.ctl:
                batch.ctl[JOURNAL_DUE] = b"%d %d" % (number, self._due_ms)
        notes = note_former_versions(self._index, batch)
        if notes:
            self._noted_ms = now_ms
        batch.changes = list(list_changes(batch))
        entry = encode_entry(JournalCommit(number, now_ms, batch.changes + notes))
        backlog = self._backlog
        if backlog is not None:
            backlog.add(number, entry)
            # `recheck_garbage` reads two tables, of which the snapshot may have only one.
            if batch.recheck_garbage or backlog.is_too_long:
                self._backlog = None
        if file is None:
            return
        try:
            try:
                file.append(entry)
            except OSError as error:
                if classify_error(error) is not ErrorClass.FULL:
                    raise
                self._make_space()
                file.append(entry)
            if batch.heads and min(batch.heads) < AFTER_SYSTEM:  # it writes a system register
                file.sync()  # not even a power failure may bring a revoked key back
        except OSError as error:
            self._discard(error)

    def _follow_layout(self, data: bytes) -> None:
        """Sets `is_wanted` by an encoded layout, and discards the journal if the store has any other drive."""
        layout = read_layout(data)
        self.is_wanted = (
            layout is not None
            and len(layout.members) == 1
            and layout.named_drives.keys() == {self._drive}
        )
        if not self.is_wanted:  # an index from this journal must never vote beside other drives
            self._backlog = None
            self._discard()

    def _discard(self, error: OSError | None = None) -> None:
        """Ends the journal, because of `error` if that is given, and replaces its file by an empty one.

        The empty file also overwrites the journal in a backup from which nothing is ever deleted.
        """
        self._close_file()
        if error is not None:
            self.errors.append(error)
        self._outdated_bytes = 0
        if self._measure_file():
            self._files.unlink(self._root / JOURNAL_FILE)
            with suppress(OSError):
                self._files.close(self._files.create(self._root / JOURNAL_FILE))
            self._files.sync_directory(self._root)

    def empty(self) -> None:
        """Frees the space of the journal, which ends until its rewrite. Raises OSError.

        The file is unlinked and never truncated, because a program that is copying it must get all of it.
        """
        with ExitStack() as stack, self._committing:
            if self._file is not None:  # freeing its blocks takes too long for this lock
                stack.callback(self._file.close)
            self._file = None
            self._discard()

    def _measure_file(self) -> int:
        """Returns the size of the journal's file in bytes, or 0 if there is none."""
        try:
            return (self._root / JOURNAL_FILE).stat().st_size
        except FileNotFoundError:
            return 0

    def sync(self) -> None:
        """Makes the commits so far durable, and notices if the file was deleted or replaced. Raises OSError."""
        commit = self._commit
        file = self._file
        if file is None:
            return
        try:
            file.sync()
            self._synced = commit
            size = file.size
            status = (self._root / JOURNAL_FILE).stat()
            is_other_file = status.st_ino != file.inode or status.st_size < size
            if is_other_file and file is self._file:
                self.is_suspect = True
        except FileNotFoundError:
            self.is_suspect = True
        except OSError as error:
            with self._committing:
                if file is self._file:
                    self._discard(error)

    # -- rewriting

    def rewrite_some(
        self, open_index: Callable[[], Index], is_whole: Callable[[], bool], keep_ms: int
    ) -> bool:
        """Writes the next piece of a new journal while commits go on, and returns whether more pieces follow.

        A rewrite keeps the arguments of its first call. `is_whole` says that no repair has changed the index since.
        The notes of the versions that were replaced within the last `keep_ms` are taken over.
        Raises OSError, apsw.Error or RewriteInterruptedError, after which the next call begins again.
        """
        steps = self._rewrite or self._write_anew(open_index, is_whole, keep_ms)
        self._rewrite = None
        if next(steps, False):
            self._rewrite = steps
        return self._rewrite is not None

    def cancel_rewrite(self) -> None:
        """Removes an unfinished rewrite. No thread may be in `rewrite_some`."""
        steps = self._rewrite
        self._rewrite = None
        if steps is not None:
            steps.close()

    def _write_anew(
        self, open_index: Callable[[], Index], is_whole: Callable[[], bool], keep_ms: int
    ) -> Generator[bool]:
        """Writes a new journal and puts it in the place of the old one, yielding True after each step.

        The new file gets the recent notes of the old one, and then a snapshot of the index in pieces. The commits that
        are made meanwhile wait in `backlog`, and each is appended before the first piece that includes it. Commits are
        held back only for the last of them and for the rename.
        """
        path = self._root / NEXT_JOURNAL
        backlog = _Backlog()

        def catch_up(commit: int) -> None:
            """Appends the waiting commits up to this number, or raises RewriteInterruptedError."""
            if self._backlog is not backlog or not self.is_wanted:
                raise RewriteInterruptedError("the commits have overtaken its rewrite")
            if not is_whole():
                raise RewriteInterruptedError("a page of the index is being repaired")
            for entry in backlog.take_until(commit):
                new.append(entry)

        with ExitStack() as stack, ExitStack() as on_error:
            stack.callback(self._end_rewrite)
            self._files.unlink(path)
            salt = os.urandom(JOURNAL_SALT_BYTES)  # noqa: TID251 - no client may guess it
            new = _JournalFile(self._files.create(path), salt, 0, self._files)
            on_error.callback(new.close)
            new.append(encode_entry(JournalStart(JOURNAL_VERSION, self._drive)))
            yield from self._carry_notes(new, backlog, wall_ms() - keep_ms)
            index = stack.enter_context(closing(open_index()))
            for piece in read_pieces(index):
                if piece.has_placeholder:
                    raise DamagedIndexError("the metadata of an object is lost")
                catch_up(piece.commit)
                new.append(encode_entry(JournalRows(piece.table, piece.after, piece.rows)))
                self._end_step(new)
                yield True
            new.sync()
            with self._committing:
                catch_up(self._commit)
                self._mark(new, JournalPhase.COMPLETE)
                self._files.replace(path, self._root / JOURNAL_FILE)
                on_error.pop_all()
                if self._file is not None:  # freeing its blocks takes too long for this lock
                    stack.callback(self._file.close)
                self._file = new
                self._synced = self._commit
                self.is_suspect = False
                self._backlog = None
                self._due_ms = self._next_due_ms
                self._sync_name()

    def _carry_notes(self, new: _JournalFile, backlog: _Backlog, since_ms: int) -> Generator[bool]:
        """Appends the recent notes of the old file to `new`, and has the commits after them go to `backlog`.

        Most of the file is read before the backlog begins, because that would overflow meanwhile.
        """
        empty_size = new.size
        offset = yield from self._copy_notes(new, since_ms, 0, sys.maxsize)
        with self._committing:
            self._backlog = backlog
            self._next_due_ms = _NEVER_MS
            last_commit = self._commit
        yield from self._copy_notes(new, since_ms, offset, last_commit)
        self.carried_bytes = new.size - empty_size
        if self.carried_bytes:
            with self._committing:
                self._next_due_ms = min(self._next_due_ms, wall_ms() + RETENTION_MS)

    def _copy_notes(
        self, new: _JournalFile, since_ms: int, start: int, last_commit: int
    ) -> Generator[bool, None, int]:
        """Appends the notes of the old file from the offset `start` on to `new`, yielding True after each step.

        It copies those that are later than `since_ms`, up to the commit `last_commit`, and returns the offset up to
        which it has read.
        """
        if self._noted_ms <= since_ms:
            return start
        offset = start
        step_start = start
        for notes, offset in read_notes(self._root, self._files, start):
            if notes and notes.time_ms > since_ms and notes.commit <= last_commit:
                new.append(encode_entry(notes))
            if offset > step_start + _STEP_BYTES:
                step_start = offset
                self._end_step(new)
                yield True
        return offset

    def _end_step(self, new: _JournalFile) -> None:
        """Records the progress of a rewrite, and syncs its file if much of it is dirty."""
        if new.size > new.synced_bytes + _SYNC_BYTES:
            new.sync()
        self.rewritten_bytes = new.size

    def _sync_name(self) -> None:
        """Makes the rename of a new journal durable, or else discards the journal and raises OSError."""
        try:
            os.utime(self._root / JOURNAL_FILE)  # or the rename would make it look like a copy
            self._files.sync_directory(self._root)
        except OSError:
            self._discard()
            raise

    def _end_rewrite(self) -> None:
        """Cleans up after a rewrite, whether or not it has succeeded."""
        self._backlog = None
        self.rewritten_bytes = 0
        with suppress(OSError):
            self._files.unlink(self._root / NEXT_JOURNAL)

    def _mark(self, file: _JournalFile, phase: JournalPhase, index_mtime_ns: int = 0) -> None:
        """Durably appends a mark that the journal has entered this phase."""
        file.append(encode_entry(JournalMark(self._commit, wall_ms(), phase, index_mtime_ns)))
        file.sync()

    # -- closing

    def close(self, checkpointed: Path | None = None) -> None:
        """Closes the journal, which no thread may be using. `checkpointed` is the index, if it is closing cleanly."""
        self.cancel_rewrite()
        if self._file is not None and checkpointed is not None:
            with suppress(OSError):  # the next opening then proceeds as after a crash
                self._mark(self._file, JournalPhase.CLOSED, checkpointed.stat().st_mtime_ns)
        self._close_file()

    def _close_file(self) -> None:
        file = self._file
        self._file = None
        if file is not None:
            file.close()
