"""Examines the closed index of a drive, and replaces it from the journal if it cannot be trusted. All calls block."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import apsw
import attrs

from cluster.base.ids import DriveId
from cluster.base.presence import exists, find_status, has_content
from cluster.drives.disk_errors import DiskErrorKind
from cluster.engine.index.group_commit import COMMIT_SEQ, describe_rollback
from cluster.engine.index.rows import Batch
from cluster.engine.index.sqlite import INDEX_FILE, Index
from cluster.engine.index.whole_tables import check_whole
from cluster.engine.local.external_index.location import NEXT_INDEX, switch_index
from cluster.engine.local.file_system.file_ops import FileOps
from cluster.engine.local.index_damage.copied_index import is_backdated, is_index_copied
from cluster.engine.local.index_damage.journal.choice import COPIED, FoundIndex, JournalEvidence
from cluster.engine.local.index_damage.journal.copied_shards import were_shards_copied_earlier
from cluster.engine.local.index_damage.journal.copy_kind import CopyKind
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
    DamagedIndexError,
    ErrorClass,
    classify_error,
    describe_damage,
    explain_index_error,
    is_unreadable_damage,
)
from cluster.engine.rows.layout_copy import read_layout

# Control value: the wall time in ms of the live copy that the drive was restored from, until its node has examined it.
RESTORED = "restored"
_ALWAYS_VERIFIED_BYTES = 32 << 20  # an index of this size is verified in about half a second
_UNSYNCED_MS = 5000  # by which the index can be ahead of the synced part of the journal
_FAILED = "the drive has left service with an error"
_TORN_COPY = (
    f"{COPIED}, and {{}}. Restore a snapshot of the file system, or a copy of the stopped node"
)
_EARLIER_SHARDS = (
    "the drive was copied while the store ran, and lacks shards that it had reported as durable"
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
        copy: What kind of copy it is. Only a drive with a journal is ever found to be a live one.
        end: The end of its journal, if it has one.
        is_current: Whether the journal and the index have the same commits.
        rebuilt_because: What was wrong with the former index, or "" if it was kept.
        is_damage: Whether that was the fault of the disk, and is not counted yet.
        rollback: Why the index lacks acknowledged commits, or "".
        journal_error: Why the first or last entry of its journal could not be read, if that was so.
    """

    copy: CopyKind
    end: JournalEnd | None = None
    is_current: bool = False
    rebuilt_because: str = ""
    is_damage: bool = False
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
        written_ms = _find_last_write(self._place)
        copy = CopyKind.ORIGINAL
        if not was_open and is_index_copied(self._root, self._place):
            copy = CopyKind.STOPPED
        end, journal_error = self._find_end()
        if end is not None and not is_alone and self._may_predate_growth(end, acknowledged, copy):
            end = None  # an index from this journal must not vote beside the other drives
        if end is None:
            return self._prepare_unjournaled(copy, written_ms, journal_error, is_alone=is_alone)
        index = self._inspect(was_open=was_open)
        if (
            copy is CopyKind.ORIGINAL
            and index.exists
            and not was_open
            and self._is_journal_restored()
        ):
            copy = CopyKind.STOPPED_JOURNAL
        if index.shows_running_store(end):
            copy = copy.as_live()
        evidence = JournalEvidence(
            index=index, end=end, acknowledged=acknowledged, unjournaled=unjournaled, copy=copy
        )
        prepared = self._keep_or_rebuild(evidence, has_failed=has_failed)
        if prepared.copy.is_stopped and self._has_earlier_shards(end.entry.time_ms):
            return attrs.evolve(prepared, copy=copy.as_live())
        return prepared

    def _prepare_unjournaled(
        self,
        copy: CopyKind,
        written_ms: int,
        journal_error: DiskErrorKind | None,
        *,
        is_alone: bool,
    ) -> PreparedIndex:
        """Does the work of `prepare` for a drive without a usable journal. Its index is from `written_ms`."""
        self._refuse_empty_index()
        self._refuse_torn_copy(copy)
        if copy is CopyKind.ORIGINAL:
            return PreparedIndex(copy=copy, journal_error=journal_error if is_alone else None)
        if not is_alone and written_ms > 0 and self._has_earlier_shards(written_ms):
            return PreparedIndex(copy=copy, rollback=_EARLIER_SHARDS)
        return PreparedIndex(copy=copy)

    def _is_journal_restored(self) -> bool:
        """Returns whether the journal's file looks as if it was restored."""
        return is_backdated(self._root / JOURNAL_FILE)

    def _has_earlier_shards(self, as_of_ms: int) -> bool:
        """Returns whether the shard files were copied before the index, whose state is that of about this time."""
        try:
            with self._open() as index:
                return were_shards_copied_earlier(self._root, index, as_of_ms)
        except apsw.Error as error:
            if classify_error(error) is not ErrorClass.BROKEN:
                raise
            return False

    def _may_predate_growth(self, end: JournalEnd, acknowledged: int, copy: CopyKind) -> bool:
        """Returns whether the journal of a node that knows of other drives may be from before these were used.

        Growth empties the journal. So one that was not restored, and has the last acknowledged commit, shows that the
        other drives are not in use yet.
        """
        if copy is not CopyKind.ORIGINAL or self._is_journal_restored():
            return True
        return not 0 < acknowledged <= end.entry.commit

    def _keep_or_rebuild(self, evidence: JournalEvidence, *, has_failed: bool) -> PreparedIndex:
        """Acts on the evidence. If a rebuild fails, the index stays in use as far as it can be trusted."""
        index = evidence.index
        reason = evidence.explain_rebuild()
        if not reason and evidence.is_outdated:
            return self._keep_without_journal(evidence)
        if not reason and not has_failed:
            return self._keep(evidence)
        try:
            return self._rebuild(evidence, reason or _FAILED, has_failed=has_failed)
        except DamagedJournalError as error:
            if not index.exists:
                raise DamagedIndexError(f"{reason}. Nor is its journal intact: {error}") from error
            return self._keep_without_journal(evidence)
        except apsw.FullError as error:
            is_suspect = index.damage or evidence.copy.is_live or evidence.lead
            if not is_suspect and self._is_intact():
                return self._keep(evidence)
            needed_mib = evidence.end.offset // 2**20 + 1
            raise apsw.FullError(f"its rebuild needs about {needed_mib} MiB") from error

    def _keep(self, evidence: JournalEvidence) -> PreparedIndex:
        """Keeps both, and gives the index the commit that a crash has left only in the journal."""
        if evidence.lead and isinstance(evidence.end.entry, JournalCommit):
            with self._open() as index:
                index.apply(Batch(changes=evidence.end.entry.changes))
        return PreparedIndex(copy=evidence.copy, end=evidence.end, is_current=True)

    def _keep_without_journal(self, evidence: JournalEvidence) -> PreparedIndex:
        """Keeps the index, because the journal cannot replace it. Raises DamagedIndexError if it is damaged."""
        index = evidence.index
        copy = evidence.copy
        try:
            self._refuse_torn_copy(copy)
            self._recover().close(checkpoint=False)
        except apsw.CorruptError as error:
            advice = _OUTDATED.format(_describe(error), self._root / INDEX_FILE)
            raise DamagedIndexError(advice, is_unreadable=is_unreadable_damage(error)) from error
        may_lag = copy.includes_index or copy.is_live
        # A crash explains a lag of one commit. A greater one means that the index was rolled back.
        is_behind = index.commit and not may_lag and evidence.lead < -1
        rollback = describe_rollback(acknowledged=evidence.end.entry.commit, found=index.commit)
        return PreparedIndex(
            copy=copy.as_stopped() if index.is_clean else copy,
            end=evidence.end,
            rollback=rollback if is_behind else "",
        )

    def _find_end(self) -> tuple[JournalEnd | None, DiskErrorKind | None]:
        """Returns the end of the journal, or else the kind of disk error that hides it.

        Both are None if the journal is missing or empty.
        """
        try:
            with open_journal(self._root, self._files) as journal:
                end = journal.find_end(self._drive)
                if end is None and journal.size:
                    return None, DiskErrorKind.CHECKSUM
                return end, None
        except FileNotFoundError:
            return None, None
        except OSError as error:
            if classify_error(error) is not ErrorClass.BROKEN:
                raise
            return None, DiskErrorKind.READ

    @contextmanager
    def _open(self) -> Iterator[Index]:
        """Opens the index for the block, and closes it without a checkpoint."""
        index = self._recover()
        try:
            yield index
        finally:
            index.close(checkpoint=False)

    def _refuse_empty_index(self) -> None:
        """Raises DamagedIndexError if the index is gone, and the journal exists but cannot be used.

        A new, empty index would otherwise supersede a journal whose fault may pass (I38).
        """
        if (
            has_content(self._root / JOURNAL_FILE)
            and not has_content(self._place / INDEX_FILE)
            and was_opened(self._root, self._drive)
        ):
            raise DamagedIndexError(_ONLY_JOURNAL)

    def _refuse_torn_copy(self, copy: CopyKind) -> None:
        """Raises DamagedIndexError if the index was copied while it was open, and its pages do not fit together."""
        if not copy.includes_index or not exists(self._place / INDEX_FILE):
            return
        with self._open() as index:
            try:
                if index.value("clean") != b"1":
                    check_whole(index)
            except apsw.Error as error:
                if classify_error(error) is not ErrorClass.BROKEN:
                    raise
                advice = _TORN_COPY.format(_describe(error))
                raise DamagedIndexError(
                    advice, is_unreadable=is_unreadable_damage(error)
                ) from error

    def _inspect(self, *, was_open: bool) -> FoundIndex:
        """Reads what the index says about its commits, and verifies it if it is small. Damage is part of the result."""
        path = self._place / INDEX_FILE
        damage = ""
        status = find_status(path)
        if status is None or not status.st_size:
            return FoundIndex(exists=False, damage="it is missing or empty")
        names = COMMIT_SEQ, JOURNALED, "clean", "layout"
        # If the index cannot be opened, the values of its last checkpoint are the best that is known.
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
            is_clean=clean == b"1",
            commit=int(commit or 0),
            journaled=journaled,
            synced=synced,
            mtime_ns=0 if was_open else status.st_mtime_ns,
            damage=damage,
        )

    def _rebuild(
        self, evidence: JournalEvidence, reason: str, *, has_failed: bool
    ) -> PreparedIndex:
        """Builds an index from the journal, and puts it in the place of the old one. `reason` is why that is needed.

        The old index stays if it only has commits that a power failure has cost the journal. If the journal is damaged,
        this raises DamagedJournalError, unless there is no old index. The result has a `rollback` if the new index may
        lack acknowledged commits.
        """
        rebuilt = self._place / NEXT_INDEX
        files = self._files
        index = evidence.index
        try:
            files.unlink(rebuilt)
            files.unlink(self._place / BALLAST_FILE)  # the opening creates it again
            loss = build_index(self._root, rebuilt, files, self._vfs)
            if loss and index.exists:
                raise DamagedJournalError(loss)
            if (
                evidence.may_follow_power_failure
                and self._is_intact(covering=rebuilt)
                # A copy may have taken the index after the journal, which has the notes for the fallbacks.
                and not self._has_earlier_shards(evidence.end.entry.time_ms + _UNSYNCED_MS)
            ):
                return PreparedIndex(copy=CopyKind.LIVE, end=evidence.end)
            for suffix in "log", "wal":
                files.unlink(self._place / f"{INDEX_FILE}-{suffix}")
            files.sync_directory(self._place)
            switch_index(self._place, files)
        finally:
            with suppress(OSError):
                files.unlink(Path(f"{rebuilt}-wal"))
                files.unlink(rebuilt)
        rollback = ""
        if loss or evidence.is_outdated:
            rollback = "its index was rebuilt from a journal that lacks the last commits"
        elif evidence.is_end_unconfirmed and evidence.end.is_torn:
            rollback = "its index was rebuilt from a journal whose end is damaged"
        elif evidence.is_end_unconfirmed and not has_failed:
            reason += (
                ". If the power has failed, the writes of the last second before that may be lost"
            )
        # A failure has been counted already.
        is_expected = evidence.copy.includes_index or has_failed
        return PreparedIndex(
            copy=evidence.copy,
            end=evidence.end,
            is_current=not rollback,
            rebuilt_because=reason,
            rollback=rollback,
            is_damage=index.exists and bool(index.damage) and not is_expected,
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


def _find_last_write(place: Path) -> int:
    """Returns the time in ms at which the index in `place` or its log was last written, or 0 if both are missing."""
    paths = place / INDEX_FILE, place / f"{INDEX_FILE}-wal"
    return max((int(path.stat().st_mtime * 1000) for path in paths if has_content(path)), default=0)


def _describe(error: Exception) -> str:
    """Returns the message for an error of the index, without the prefix that says that it is damaged."""
    return describe_damage(error) or explain_index_error(error, "read").reason
