"""Examines the closed index of a drive, and replaces it from the journal if it cannot be trusted. All calls block."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import apsw
import attrs

from cluster.base.ids import DriveId
from cluster.drives.disk_errors import DiskErrorKind
from cluster.engine.index.group_commit import COMMIT_SEQ, describe_rollback
from cluster.engine.index.rows import Batch
from cluster.engine.index.sqlite import INDEX_FILE, Index
from cluster.engine.index.whole_tables import check_whole
from cluster.engine.local.external.location import NEXT_INDEX, switch_index
from cluster.engine.local.file_system.file_ops import FileOps
from cluster.engine.local.index_damage.copied_index import is_backdated, is_index_copied
from cluster.engine.local.index_damage.journal.choice import COPIED, FoundIndex, JournalEvidence
from cluster.engine.local.index_damage.journal.entries import (
    JOURNAL_FILE,
    DamagedJournalError,
    JournalCommit,
    JournalEnd,
    open_journal,
)
from cluster.engine.local.index_damage.journal.replay import build_index
from cluster.engine.local.index_damage.journal.writer import JOURNALED
from cluster.engine.local.index_damage.log_check import read_checkpointed_value
from cluster.engine.local.opened_mark import was_opened
from cluster.engine.local.space.ballast import BALLAST_FILE
from cluster.engine.os_errors import (
    INDEX_DAMAGED,
    DamagedIndexError,
    ErrorClass,
    classify_error,
    describe_index_error,
)
from cluster.engine.rows.layout_copy import read_layout

# Control value: the wall time in ms of the live copy that the drive was restored from, until its node has examined it.
RESTORED = "restored"
_ALWAYS_VERIFIED_BYTES = 32 << 20  # an index of this size is verified in about half a second
_FAILED = "the drive has left service with an error"
_TORN_COPY = (
    f"{COPIED}, and {{}}. Restore a snapshot of the file system, or a copy of the stopped node"
)
_OUTDATED = (
    "{}. Its journal lacks the last commits. To do without them, stop the node, move {} out of the drive, start the "
    "node, and run `storectl cluster recover`"
)
_ONLY_JOURNAL = (
    "it is missing or empty, and its journal is unreadable, or may be from before the store grew"
)
# Finds what the index from the journal has, and the other one lacks. Tombstones and parts go without a trace.
_FIND_LOSS = """
SELECT EXISTS (
    SELECT 1 FROM rebuilt.head AS old LEFT JOIN main.head AS new USING (row)
    WHERE new.ballot < old.ballot OR new.ballot IS NULL AND old.flags & 4 = 0 AND substr(row, 17, 1) <> x'70'
        AND substr(row, 1, 16) NOT IN (SELECT bucket FROM main.fence WHERE dead)
) OR EXISTS (
    SELECT 1 FROM rebuilt.shard AS old LEFT JOIN main.shard AS new USING (data_id, position)
    WHERE new.owner IS NULL AND data_id NOT IN (SELECT data_id FROM rebuilt.garbage)
        AND data_id NOT IN (SELECT data_id FROM main.heal)
)"""


@attrs.frozen(kw_only=True)
class PreparedIndex:
    """The state in which `IndexOpening.prepare` has left a drive.

    Attributes:
        end: The end of its journal, if it has one.
        is_current: Whether the journal and the index have the same commits.
        rebuilt_because: What was wrong with the former index, or "" if it was kept.
        is_damage: Whether that was the fault of the disk, and is not counted yet.
        is_live_copy: Whether the drive is a file copy of a running store of one drive.
        rollback: Why the index lacks acknowledged commits, or "".
        journal_error: Why the first or last entry of its journal could not be read, if that was so.
    """

    end: JournalEnd | None = None
    is_current: bool = False
    rebuilt_because: str = ""
    is_damage: bool = False
    is_live_copy: bool = False
    rollback: str = ""
    journal_error: DiskErrorKind | None = None


@attrs.frozen
class IndexOpening:
    """The locked drive at `root`, with its closed index in `place`. `recover` opens that index for writing."""

    _root: Path
    _place: Path
    _drive: DriveId
    _files: FileOps
    _vfs: str
    _recover: Callable[[], Index]

    def prepare(
        self,
        *,
        acknowledged: int,
        unjournaled: int,
        was_open: bool,
        has_failed: bool,
        is_alone: bool,
    ) -> PreparedIndex:
        """Leaves an index that is one state of the drive, as far as that can be known.

        Args:
            acknowledged: The last commit that the drive is known to have reported as durable.
            unjournaled: A commit that it has made under a version that keeps no journal.
            was_open: Whether this process has had the drive open, so that it is no copy.
            has_failed: Whether the drive has left service with an error.
            is_alone: Whether its node knows of no other drive. Otherwise, the journal may be from before it grew.

        Raises:
            DamagedIndexError: Neither the index nor the journal can be used. Both are left as they are.
            FeatureLevelError, IndexVersionError: A later version has used the drive.
            OSError, apsw.Error: The disk fails, or is full.
        """
        is_copied = not was_open and is_index_copied(self._root, self._place)
        end, journal_error = self._find_end()
        if end and not is_alone:
            # Growth empties the journal, so one that was not restored shows that the other drives are not in use yet.
            is_restored = is_copied or is_backdated(self._root / JOURNAL_FILE)
            end = end if 0 < acknowledged <= end.entry.commit and not is_restored else None
        if end is None:
            self._refuse_empty_index()
            self._refuse_torn_copy(is_copied=is_copied)
            return PreparedIndex(
                journal_error=journal_error if is_alone and not is_copied else None
            )
        index = self._inspect(is_copied=is_copied, was_open=was_open)
        found = JournalEvidence(
            index=index,
            end=end,
            acknowledged=acknowledged,
            unjournaled=unjournaled,
            is_journal_copied=index.exists
            and not was_open
            and is_backdated(self._root / JOURNAL_FILE),
        )
        reason = found.explain_rebuild()
        if not reason and found.is_outdated:
            return self._keep_without_journal(found)
        if not reason and not has_failed:
            return self._keep(found)
        try:
            return self._rebuild(found, reason or _FAILED, has_failed=has_failed)
        except DamagedJournalError as error:
            if not index.exists:
                raise DamagedIndexError(f"{reason}. Nor is its journal intact: {error}") from error
            return self._keep_without_journal(found)
        except apsw.FullError as error:
            if not (index.damage or found.is_live_copy or found.lead) and self._is_intact():
                return self._keep(found)
            raise apsw.FullError(
                f"its rebuild needs about {end.offset // 2**20 + 1} MiB"
            ) from error

    def _keep(self, found: JournalEvidence) -> PreparedIndex:
        if found.lead and isinstance(found.end.entry, JournalCommit):
            with self._open() as index:
                index.apply(Batch(changes=found.end.entry.changes))
        return PreparedIndex(end=found.end, is_current=True)

    def _keep_without_journal(self, found: JournalEvidence) -> PreparedIndex:
        index = found.index
        try:
            self._refuse_torn_copy(is_copied=index.is_copied)
            self._recover().close(checkpoint=False)
        except apsw.CorruptError as error:
            advice = _OUTDATED.format(_describe(error), self._root / INDEX_FILE)
            raise DamagedIndexError(advice) from error
        is_behind = index.commit and not (index.is_copied or found.is_live_copy) and found.lead < -1
        rollback = describe_rollback(acknowledged=found.end.entry.commit, found=index.commit)
        return PreparedIndex(
            end=found.end,
            is_live_copy=found.is_live_copy and not index.is_clean,
            rollback=rollback if is_behind else "",
        )

    def _find_end(self) -> tuple[JournalEnd | None, DiskErrorKind | None]:
        """Returns the end of the journal, or what hides it. A missing or empty journal has neither."""
        try:
            with open_journal(self._root, self._files) as journal:
                end = journal.find_end(self._drive)
                return end, DiskErrorKind.CHECKSUM if journal.size and end is None else None
        except FileNotFoundError:
            return None, None
        except OSError as error:
            if classify_error(error) is not ErrorClass.BROKEN:
                raise
            return None, DiskErrorKind.READ

    @contextmanager
    def _open(self) -> Iterator[Index]:
        index = self._recover()
        try:
            yield index
        finally:
            index.close(checkpoint=False)

    def _refuse_empty_index(self) -> None:
        """Keeps a new, empty index from superseding a journal whose fault may pass (I38)."""
        if (
            _has_content(self._root / JOURNAL_FILE)
            and not _has_content(self._place / INDEX_FILE)
            and was_opened(self._root, self._drive)
        ):
            raise DamagedIndexError(_ONLY_JOURNAL)

    def _refuse_torn_copy(self, *, is_copied: bool) -> None:
        if not is_copied or not (self._place / INDEX_FILE).exists():
            return
        with self._open() as index:
            try:
                if index.value("clean") != b"1":
                    check_whole(index)
            except apsw.Error as error:
                if classify_error(error) is not ErrorClass.BROKEN:
                    raise
                raise DamagedIndexError(_TORN_COPY.format(_describe(error))) from error

    def _inspect(self, *, is_copied: bool, was_open: bool) -> FoundIndex:
        path = self._place / INDEX_FILE
        damage = ""
        if not path.exists() or not (status := path.stat()).st_size:
            return FoundIndex(exists=False, is_copied=is_copied, damage="it is missing or empty")
        names = COMMIT_SEQ, JOURNALED, "clean", "layout"
        values = [read_checkpointed_value(path, self._vfs, name) for name in names]
        try:
            with self._open() as index:
                values = [index.value(name) for name in names]
                if status.st_size <= _ALWAYS_VERIFIED_BYTES:
                    check_whole(index)
        except (apsw.Error, OSError) as error:
            if classify_error(error) is not ErrorClass.BROKEN:
                raise
            damage = _describe(error)
        commit, numbers, clean, layout = values
        read_layout(layout or b"")  # it raises FeatureLevelError
        journaled, synced = map(int, (numbers or b"0 0").split())
        return FoundIndex(
            is_copied=is_copied,
            is_clean=clean == b"1",
            commit=int(commit or 0),
            journaled=journaled,
            synced=synced,
            mtime_ns=0 if was_open else status.st_mtime_ns,
            damage=damage,
        )

    def _rebuild(self, found: JournalEvidence, reason: str, *, has_failed: bool) -> PreparedIndex:
        """Replaces an existing index only by one that has all commits of the journal."""
        new = self._place / NEXT_INDEX
        files = self._files
        index = found.index
        try:
            files.unlink(new)
            files.unlink(self._place / BALLAST_FILE)  # the opening creates it again
            loss = build_index(self._root, new, files, self._vfs)
            if loss and index.exists:
                raise DamagedJournalError(loss)
            if found.may_follow_power_failure and self._is_intact(covering=new):
                return PreparedIndex(end=found.end, is_live_copy=True)
            for suffix in "log", "wal":
                files.unlink(self._place / f"{INDEX_FILE}-{suffix}")
            files.sync_directory(self._place)
            switch_index(self._place, files)
        finally:
            with suppress(OSError):
                files.unlink(Path(f"{new}-wal"))
                files.unlink(new)
        rollback = ""
        if loss or found.is_outdated:
            rollback = "its index was rebuilt from a journal that lacks the last commits"
        elif found.is_end_unconfirmed and found.end.is_torn:
            rollback = "its index was rebuilt from a journal whose end is damaged"
        elif found.is_end_unconfirmed and not has_failed:
            reason += (
                ". If the power has failed, the writes of the last second before that may be lost"
            )
        return PreparedIndex(
            end=found.end,
            is_current=not rollback,
            rebuilt_because=reason,
            rollback=rollback,
            is_live_copy=found.is_live_copy,
            is_damage=index.exists and bool(index.damage) and not (index.is_copied or has_failed),
        )

    def _is_intact(self, covering: Path | None = None) -> bool:
        """Verifies the index, and that it has all that the index `covering` has, in the same or a later state."""
        try:
            with self._open() as index:
                check_whole(index)
                if covering is None:
                    return True
                index.connection.execute("ATTACH ? AS rebuilt", (str(covering),))
                return not index.connection.execute(_FIND_LOSS).get
        except apsw.Error as error:
            if classify_error(error) is not ErrorClass.BROKEN:
                raise
            return False


def _has_content(path: Path) -> bool:
    return path.exists() and path.stat().st_size > 0


def _describe(error: Exception) -> str:
    return describe_index_error(error, "read").removeprefix(f"{INDEX_DAMAGED}: ")
