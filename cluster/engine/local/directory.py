"""Opens a drive's directory: takes its lock, opens its index, and loads the control values.

Everything in this module blocks and must run in a thread.
"""

import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial
from pathlib import Path

import apsw

from cluster.base.ids import ClusterId, DriveId, RowKey
from cluster.base.presence import exists
from cluster.engine.index.check import IndexCheck
from cluster.engine.index.group_commit import COMMIT_SEQ, ROLLBACK
from cluster.engine.index.incarnations import INCARNATIONS
from cluster.engine.index.rows import Batch
from cluster.engine.index.sibling_commits import SIBLINGS, SiblingCommits
from cluster.engine.index.sqlite import INDEX_FILE, Index
from cluster.engine.index.wal_link import renew_log_file
from cluster.engine.index.whole_tables import check_totals
from cluster.engine.local.directory_lock import DirectoryGuard, DriveLock
from cluster.engine.local.external_index.attachment import ExternalIndex
from cluster.engine.local.external_index.location import NEXT_INDEX, find_index
from cluster.engine.local.external_index.move import remove_unused
from cluster.engine.local.file_system.file_ops import FileOps, make_private
from cluster.engine.local.format import SYSTEM_ENTRIES
from cluster.engine.local.index_damage.copied_index import record_origin
from cluster.engine.local.index_damage.journal.fallback import VersionFallback
from cluster.engine.local.index_damage.journal.opening import RESTORED, IndexOpening
from cluster.engine.local.index_damage.journal.writer import JOURNALED, NEXT_JOURNAL, Journal
from cluster.engine.local.index_damage.log_check import are_frames_intact, recover_index
from cluster.engine.local.index_damage.pages.page_access import PageAccess
from cluster.engine.local.index_damage.pages.raw_pages import check_roots
from cluster.engine.local.index_damage.pages.repair import IndexRepair, RepairingIndex
from cluster.engine.local.index_damage.verification import reloaded_from_disk, verify_pages
from cluster.engine.local.kinds.storage import SCRUB, resume_commits
from cluster.engine.local.opened_mark import was_opened
from cluster.engine.local.ownership import DriveClaim
from cluster.engine.local.scrub.direct_file import DirectFile
from cluster.engine.local.scrub.small_files import SmallFiles
from cluster.engine.local.shards.files import make_directories, skip_empty_directories
from cluster.engine.local.space.ballast import Ballast
from cluster.engine.local.space.free_pages import FreePages
from cluster.engine.local.space.free_space import NO_JOURNAL, JournalUsage
from cluster.engine.os_errors import DamagedIndexError, ErrorClass, classify_error

RECONCILED = "reconciled"  # control value: the next shard directory to reconcile
# The log is limited to about this fraction of the file system. A checkpoint grows the database by less than the size
# of the log, so the reserve of a full drive is enough for both.
_MAX_LOG_SHARE = 1 / 64
# A log that grows faster is checkpointed within seconds, and so from the page cache. Verifying it would slow writes.
_VERIFIED_FRAMES_PER_SECOND = 256
_RESTORED_AT_OPENING = 64  # steps of IndexRepair.restore; the others follow in service
# A lost write can hide the last bodies. If their rowids were used again, a row would name the data of another object.
_ROWIDS_PER_COMMIT = 4096


class _OwnerLock:
    """A lock for writers, which raises OSError instead of admitting one after another process has taken the drive."""

    def __init__(self, ownership: DriveClaim) -> None:
        self._ownership = ownership
        self.unchecked = threading.Lock()

    def __enter__(self) -> None:
        self.unchecked.acquire()
        try:
            self._ownership.check()
        except BaseException:
            self.unchecked.release()
            raise

    def __exit__(self, *_: object) -> None:
        self.unchecked.release()


class DriveDirectory:
    """The DriveStorage in a directory. Opening it recovers the index, which may read the whole write-ahead log.

    The log is always read from the disk rather than from the page cache. After a failed fsync, the cache holds a commit
    that the disk lacks, and a power failure would lose every commit appended after that gap.

    Args:
        acknowledged: The last commit that the drive is known to have reported as durable. An index with a lower commit
            number was rolled back.
        unjournaled: A commit that it has made under a version that keeps no journal.
        knows_last_commit: Whether the drive has certainly acknowledged no later commit.
        check_index: Whether to also read the whole index from the disk and verify it.
        is_alone: Whether the node knows of no other drive, so that a restored journal may be used, too.
        index_directories: Where an external index is looked for.
        siblings: The commits of the node's drives.

    Raises:
        IndexUnavailableError: The index is external, and cannot be used.
        ConfigError: Another process has locked the drive.
        FeatureLevelError: The drive has been used at a feature level that this version does not support.
        IndexVersionError: The index has an unsupported schema version.
        OSError, apsw.Error: The directory or the index cannot be read or written.
    """

    def __init__(
        self,
        root: Path,
        drive: DriveId,
        files: FileOps,
        vfs: str,
        *,
        ballast_bytes: int,
        acknowledged: int = 0,
        unjournaled: int = 0,
        knows_last_commit: bool = False,
        check_index: bool = False,
        is_alone: bool = True,
        index_directories: Sequence[Path] = (),
        siblings: SiblingCommits | None = None,
    ) -> None:
        self.root = root
        self._drive = drive
        self._siblings = siblings or SiblingCommits()
        self._vfs = vfs
        self._files = files
        self.is_out_of_space = False  # the last batch did not fit, even without the ballast
        self.may_retry = False  # the last batch failed for a reason outside the drive
        self._log_checked_at = time.monotonic()  # noqa: TID251 - threads have no Trio clock
        self._snapshot_bytes = 0  # at the last `measure_snapshot`
        self._checkpointing = threading.Lock()
        self._lock = DriveLock(root)
        with ExitStack() as on_error, ExitStack() as verifying:
            on_error.callback(self._lock.release)
            self.ownership = self._lock.claim()
            # It is never held while waiting for `_checkpointing`.
            self._committing = _OwnerLock(self.ownership)
            _tidy(root)
            self._locate_index(drive, index_directories, on_error)
            place = self.index_root
            if self.external_index:
                acknowledged = max(acknowledged, self.external_index.acknowledged)

            # The closed index is examined first, because it may have to be rebuilt from the journal.
            _evict_log(place, files)
            if self.ownership.may_have_rival:  # it may be paused in the middle of a commit
                renew_log_file(place / INDEX_FILE, place / NEXT_INDEX)
            last_commit = acknowledged if knows_last_commit else None
            recover = partial(recover_index, place, vfs, files, last_commit=last_commit)
            self.prepared = IndexOpening(root, place, drive, files, vfs, recover).prepare(
                acknowledged=acknowledged,
                was_open=knows_last_commit,
                has_failed=check_index,
                unjournaled=unjournaled,
                is_alone=is_alone,
            )

            if check_index:
                verifying.enter_context(reloaded_from_disk(place / INDEX_FILE, files))
            self._open_index(recover, on_error)
            self._ballast = Ballast(place, files, ballast_bytes)
            files.sync_directory(place)
            self._prepare_recovery(drive, on_error)
            self._check_pages(all_pages=check_index)
            if self.restored_ms and is_alone:
                acknowledged = 0  # the state directory of a live copy may be ahead of its journal
            self._load_values(drive, acknowledged)
            if check_index:  # a place that cannot be written must fail now, and not in service
                self.checkpoint(0, 0)
            self._mark_as_open(drive)
            self._remove_old_copies(drive, index_directories)
            on_error.pop_all()

    def _locate_index(
        self, drive: DriveId, directories: Sequence[Path], on_error: ExitStack
    ) -> None:
        """Finds the directory of the index, and locks it if it is external."""
        self.index_root = find_index(self.root, directories)
        self.external_index: ExternalIndex | None = None
        if self.index_root != self.root:
            self.external_index = ExternalIndex(self.root, self.index_root, drive, self._files)
            on_error.callback(self.external_index.release)

    def _open_index(self, recover: Callable[[], Index], on_error: ExitStack) -> None:
        """Opens the connections for commits and for checkpoints, and the descriptors of the index's files."""
        place = self.index_root
        files = self._files
        self.writer = recover()
        on_error.callback(self.writer.close, checkpoint=False)
        total_bytes, _ = files.free_bytes(place)
        self.writer.limit_log(int(total_bytes * _MAX_LOG_SHARE))
        self.checkpointer = Index(place, vfs=self._vfs)
        on_error.callback(self.checkpointer.close, checkpoint=False)
        self.free_pages = FreePages(place / INDEX_FILE, files)
        on_error.callback(self.free_pages.close)
        # Closing any descriptor of the file would drop SQLite's POSIX lock, so this one stays open (ADR 87).
        self.index_file = DirectFile(place / INDEX_FILE, files)
        on_error.callback(self.index_file.close)
        self._log = files.open_read(place / f"{INDEX_FILE}-wal")
        on_error.callback(files.close, self._log)

    def _prepare_recovery(self, drive: DriveId, on_error: ExitStack) -> None:
        """Sets up the journal and the repair of pages, through both of which every commit goes."""
        self.journal = Journal(
            self.root, drive, self._files, self._committing, self._ballast.release
        )
        on_error.callback(self.journal.close)
        self.repair = IndexRepair(
            self.writer,
            drive,
            self._vfs,
            self.index_file,
            self.frozen_log,
            lambda: self.journal.is_current,
        )
        self._open_journal()

    def _mark_as_open(self, drive: DriveId) -> None:
        """Writes the marks by which a later opening recognizes a crash, a deleted index or a copy."""
        self.apply(Batch(ctl={"clean": b"0", RECONCILED: b"%d" % self.reconciled}))
        self.small_files = SmallFiles(self.root, drive, self._files)
        self.small_files.repair_at_opening()
        record_origin(self.root, self.index_root)
        self.guard = DirectoryGuard(self.root, drive)
        self._ballast.restore()
        self._note_index()  # this also shows that the drive's own disk works

    def _load_values(self, drive: DriveId, acknowledged: int) -> None:
        """Reads the attributes of DriveStorage from the index, and records a rollback if it lacks `acknowledged`."""
        root = self.root
        self.control = self.repair.read(self.writer, Index.control)
        self.was_clean = self.writer.value("clean") == b"1"
        self.last_body = self.repair.read(self.writer, Index.last_body)
        self.has_changes = self.repair.read(self.writer, Index.has_changes)
        if was_opened(root, drive) and not acknowledged and self.writer.value("clean") is None:
            raise apsw.CorruptError("it is missing or empty")
        self.durable, self.rollback = resume_commits(self.writer, self.apply, drive, acknowledged)
        self.last_body = max(self.last_body, self.durable * _ROWIDS_PER_COMMIT)
        self.sibling_commits = self.writer.value(SIBLINGS) or b""
        self._siblings.note(drive, self.durable)
        self.scrub = self.writer.value(SCRUB)
        self.incarnations = self.writer.value(INCARNATIONS)
        make_directories(root, self._files)  # fsck may have removed some
        # After a crash, any shard directory may contain files that have no row.
        reconciled = self.writer.value(RECONCILED) if self.was_clean else None
        self.reconciled = skip_empty_directories(root, int(reconciled or 0))

    def _open_journal(self) -> None:
        """Opens the journal, and records in the index whether the examination has found a rollback or a live copy."""
        prepared = self.prepared
        self.repair.read(self.writer, Index.control)  # this names a damaged page
        self.journal.open(self.writer, prepared.end, is_current=prepared.is_current)
        if prepared.rollback:
            self.apply(Batch(ctl={ROLLBACK: prepared.rollback.encode()}))
        if prepared.copy.is_live and prepared.end:
            self.apply(Batch(ctl={RESTORED: b"%d" % prepared.end.entry.time_ms, "clean": b"0"}))
        self.restored_ms = int(self.writer.value(RESTORED) or 0)
        if self.external_index:
            self.external_index.adopt_index(is_restored=bool(self.restored_ms))

    def fall_back(self, cluster: ClusterId, grace_ms: int) -> None:
        """In a copy of a running store, replaces the versions whose files are missing by their predecessors.

        Call it before the drive serves. It raises as `apply` does, and then leaves the directory closed and unlocked.
        """
        if not (self.restored_ms and self.journal.is_wanted):
            return
        with ExitStack() as on_error:
            on_error.callback(self.release)
            on_error.callback(self.close, checkpoint=False)
            fallback = VersionFallback(
                self.root, cluster, self._files, self.writer, grace_ms, self.last_body
            )
            fallback.run(self.restored_ms, self.apply)
            self.last_body = fallback.last_body
            on_error.pop_all()

    def _remove_old_copies(self, drive: DriveId, directories: Sequence[Path]) -> None:
        """Deletes what interrupted moves of the index have left. After a rollback, that may be the newer index."""
        if not self.rollback:
            remove_unused(self.root, drive, directories, self.index_root)

    def _note_index(self) -> None:
        """Notes the last commit and the layout on the drive if its index is external, in case that is lost or stale."""
        if self.external_index:
            self.external_index.note(
                int(self.writer.value(COMMIT_SEQ) or 0), self.writer.value("layout") or b""
            )

    def _check_pages(self, *, all_pages: bool) -> None:
        """Verifies the root pages, and resumes an unfinished repair of pages. With `all_pages`, verifies every page."""
        check_roots(self.writer, self.index_file)
        with suppress(apsw.FullError):
            for _ in range(_RESTORED_AT_OPENING):
                if not self.repair.restore():
                    break
        if all_pages:
            with closing(self.open_check()) as index:
                verify_pages(index, self.repair)

    def drop_cache(self) -> None:
        """Frees the page cache of the writer's connection."""
        with self._committing.unchecked:
            self.writer.drop_cache()

    def open_reader(self) -> Index:
        """Opens another connection to the index, for the reader thread."""
        return self.open_check()

    def open_check(self) -> IndexCheck:
        """Opens another connection to the index, for integrity checks."""
        return RepairingIndex(self.index_root, self._vfs, self.repair)

    def apply(self, batch: Batch) -> None:
        """Commits a batch.

        If the file system is full, the ballast is removed and the log is emptied, so that the commit can reuse the
        space of the log. If that is not enough, the journal gives way.

        Raises:
            apsw.FullError: The batch does not fit even then.
            apsw.Error, OSError: The disk has failed.
        """
        try:
            self._commit(batch)
        except apsw.FullError:
            with self._checkpointing, suppress(apsw.FullError, apsw.BusyError):
                self._ballast.release()
                self._check_log()
                self.checkpointer.checkpoint(truncate=True)
            self._commit_again(batch)
        except Exception as error:
            self.may_retry = classify_error(error) is ErrorClass.TRANSIENT
            raise

    def _commit_again(self, batch: Batch) -> None:
        """Repeats a commit that did not fit. If it still does not, empties the journal and tries a last time."""
        try:
            self._commit(batch)  # the failed transaction was rolled back as a whole
        except apsw.FullError:
            if self.external_index or not self.journal.stored_bytes:
                self.is_out_of_space = True
                raise
            self.journal.empty()
            batch.ctl.pop(JOURNALED, None)
            self._commit_again(batch)

    def _commit(self, batch: Batch) -> None:
        """Commits a batch to the journal and the index. If it meets a damaged page, cuts that out and tries again."""

        def work() -> None:
            with self._committing:
                self.journal.commit(batch, self.repair.commit)

        def probe(access: PageAccess) -> None:
            """Writes the batch and rolls it back, so that the repair sees which page it fails on."""
            with self.frozen_log():
                access.rehearse(batch)

        self._siblings.stamp(batch)
        self.repair.attempt(work, probe)
        self.ownership.check()  # a successor that claims the drive after this will find the commit
        if COMMIT_SEQ in batch.ctl:
            self._siblings.note(self._drive, int(batch.ctl[COMMIT_SEQ]))

    def measure_snapshot(self) -> int:
        """Returns about how many bytes a new journal would have. Raises as `apply`."""
        with self._checkpointing:
            self._snapshot_bytes = self.checkpointer.used_bytes() + self.journal.carried_bytes
        return self._snapshot_bytes

    @property
    def journal_usage(self) -> JournalUsage:
        """The space of the journal, which includes that for its next rewrite or for a rebuild of the index."""
        journal = self.journal
        snapshot = self._snapshot_bytes
        if not journal.is_wanted:
            return NO_JOURNAL
        stored = journal.stored_bytes
        rewritten = journal.rewritten_bytes
        # A rewrite, or a rebuild of the index, needs space for one more snapshot, of which `rewritten` exists already.
        if stored:
            return JournalUsage(stored + rewritten, max(0, snapshot - rewritten))
        if rewritten:
            return JournalUsage(rewritten, max(0, 2 * snapshot - rewritten))
        return JournalUsage(0, snapshot * 5 // 2)  # it must be able to grow for a while

    def rewrite_journal(self, keep_ms: int = 0) -> bool:
        """Writes the next piece of a new journal, and returns whether more remains. See Journal.rewrite_some.

        The new journal is valid only if the index is whole, and loses no page meanwhile.
        """
        self.ownership.check()
        repair = self.repair
        cuts = repair.cuts
        return self.journal.rewrite_some(
            partial(Index, self.index_root, vfs=self._vfs),
            lambda: repair.is_whole and repair.cuts == cuts,
            keep_ms,
        )

    def check_totals(self) -> None:
        """Raises apsw.Error if a lost write has cost the index rows that its journal has. It reads all registers."""
        if self.journal.is_current:
            # A checkpoint would block commits while it waits for this read.
            with self._checkpointing:
                check_totals(self.checkpointer)

    def reclaim(self, slack: int) -> bool:
        """Returns some free pages of the index to the file system, and returns whether more remain.

        Up to `slack` bytes may stay. A damaged free list is repaired if possible. Raises apsw.Error or OSError.
        """
        with self.frozen_index() as free_list:
            try:
                return self.free_pages.step(free_list, slack)
            except (OSError, apsw.CorruptError) as caught:
                error = caught
        if not self.repair.check_free_list():
            raise error
        return False

    @contextmanager
    def frozen_index(self) -> Iterator[int]:
        """Checkpoints the log, and keeps all others from changing the database file. See Index.frozen_file."""
        with self._checkpointing:
            self._check_log()
            with self.checkpointer.frozen_file(self._committing) as free_list:
                yield free_list

    @contextmanager
    def frozen_log(self) -> Iterator[None]:
        """Holds back commits and checkpoints."""
        with self._checkpointing, self._committing:
            yield

    def recount(self, start: RowKey, stop: RowKey, cuts: int) -> None:
        """Counts the totals of the rows in [start, stop) again, between two commits. See IndexRepair.recount."""

        def work() -> None:
            with self._committing:
                self.repair.recount(start, stop, cuts)

        self.repair.attempt(work, lambda index: (index.sizes_by_tag(), index.scan(start, stop, -1)))

    def replace_log(self) -> None:
        """Checkpoints the log from the page cache, and durably frees its blocks. Raises apsw.Error or OSError."""
        with self.frozen_log():
            self._verify_log()
            self.checkpointer.checkpoint(truncate=True)
            self._files.evict(self.index_root / f"{INDEX_FILE}-wal")

    def replace_ballast(self) -> None:
        """Deletes the ballast, and creates a new one if there is space. Raises OSError."""
        with self._checkpointing:
            self._ballast.release()
            self._ballast.restore()

    def checkpoint(self, limit: int, file_limit: int) -> bool:
        """Checkpoints the log if more than `limit` bytes are in use, and returns whether it did. Raises apsw.Error.

        A log file larger than `file_limit` bytes is always checkpointed and is also truncated.
        """
        with self._checkpointing:
            is_too_large = self.checkpointer.log_file_bytes > file_limit
            if self.checkpointer.log_bytes <= limit and not is_too_large:
                return False
            self.journal.sync()  # see JournalEvidence.may_follow_power_failure
            self._check_log()
            try:
                self.checkpointer.checkpoint(truncate=is_too_large)
            except apsw.FullError:
                self._ballast.release()
                return False
            except apsw.BusyError:
                return False  # a reader still uses the log; try again next time
            if self._ballast.is_released:
                self._ballast.restore()
            return True

    def _check_log(self) -> None:
        """Calls `_verify_log` while commits go on, unless the log is too busy. The caller holds `_checkpointing`."""
        self.ownership.check()
        now = time.monotonic()  # noqa: TID251 - threads have no Trio clock
        allowed = max(now - self._log_checked_at, 1) * _VERIFIED_FRAMES_PER_SECOND
        if len(self.checkpointer.list_frames()) <= allowed:
            try:
                self._verify_log()
            except DamagedIndexError:
                with self._committing:  # a commit may have restarted the log; see Index.limit_log
                    self._verify_log()
        self._log_checked_at = now

    def _verify_log(self) -> None:
        """Raises DamagedIndexError or OSError unless the frames that a checkpoint would copy are intact."""
        frames = self.checkpointer.list_frames()
        if frames and not are_frames_intact(self._log, frames, self._files):
            raise DamagedIndexError("a commit in its log fails its checksum")

    def close(self, *, checkpoint: bool = True) -> None:
        """Closes the index, which no thread may be using. After an I/O error, `checkpoint` must be false."""
        if checkpoint:
            with suppress(apsw.Error, OSError):  # the next opening judges a log that is left
                self.replace_log()
                self._note_index()
                self.journal.close(self.writer.path)
        self.journal.close()
        self.checkpointer.close(checkpoint=False)
        self.writer.close(checkpoint=False)
        self._files.close(self._log)
        self.free_pages.close()
        self.index_file.close()

    def release(self) -> None:
        """Unlocks the directory without blocking."""
        if self.external_index:
            self.external_index.release()
        self._lock.release()


def _tidy(root: Path) -> None:
    """Removes the temporary files of a drive's directory, and makes its other entries private."""
    for path in root.iterdir():
        if path.name in {NEXT_INDEX, NEXT_JOURNAL}:
            path.unlink()  # of an interrupted move or rewrite
        elif path.name not in SYSTEM_ENTRIES:
            make_private(path)  # a restore or Kubernetes may have widened the mode


def _evict_log(root: Path, files: FileOps) -> None:
    """Drops the log from the page cache, which after a failed fsync may hold commits that the disk lacks."""
    for log in (root / f"{INDEX_FILE}-wal", root / f"{INDEX_FILE}-log"):
        if exists(log):
            files.evict(log)
