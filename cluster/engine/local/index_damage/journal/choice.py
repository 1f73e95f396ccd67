"""Decides whether a drive opens with its index, or with a new one from its journal (ADR 110, I39). Pure."""

import attrs

from cluster.engine.index.group_commit import COMMIT_SEQ
from cluster.engine.local.index_damage.journal.entries import (
    JournalCommit,
    JournalEnd,
    JournalMark,
    JournalPhase,
)

COPIED = "it was copied while it was in use"


@attrs.frozen(kw_only=True)
class FoundIndex:
    """What a closed index says about itself, as far as it can be read.

    Attributes:
        commit: Its last commit, or 0 if that is unknown.
        journaled: The last commit that it has also appended to the journal.
        synced: The last commit that it knew to be durable in the journal.
        mtime_ns: That of its file, or 0 if this process has written it last.
        damage: Why it cannot be used, or "".
    """

    exists: bool = True
    is_copied: bool = False
    is_clean: bool = False
    commit: int = 0
    journaled: int = 0
    synced: int = 0
    mtime_ns: int = 0
    damage: str = ""


@attrs.frozen(kw_only=True)
class JournalEvidence:
    """An index, the end of its journal, and the commits that the state directory knows of (see DriveDirectory).

    Only the journal is copied if a restore has skipped meta.db, because no checkpoint had changed that.
    """

    index: FoundIndex
    end: JournalEnd
    acknowledged: int
    unjournaled: int
    is_journal_copied: bool

    @property
    def lead(self) -> int:
        """The number of commits by which the index is ahead of the journal. It may be negative."""
        return self.index.commit - self.end.entry.commit

    @property
    def is_copy(self) -> bool:
        """Whether the index or the journal was copied, from a running or a stopped store."""
        return self.index.is_copied or self.is_journal_copied

    @property
    def is_live_copy(self) -> bool:
        """Whether the files are copies from different times, so that any of them may be ahead of the others."""
        has_other_commits = self.index.commit != 0 and self.lead != 0
        was_stopped = self.end.phase is JournalPhase.CLOSED and not has_other_commits
        return self.is_copy and not was_stopped

    @property
    def is_outdated(self) -> bool:
        """Whether the journal lacks commits that were acknowledged before the fault, or before the copy began."""
        index = self.index
        if self.end.phase is JournalPhase.OUTDATED or self.unjournaled > self.end.entry.commit:
            return True
        if index.commit > index.journaled:
            # Version 1.2 has used the drive since, or its backup was restored over a later store.
            is_old_backup = index.is_copied and index.is_clean and not index.journaled
            if self.lead > 0 or is_old_backup:
                return True
        is_index_trusted = not (index.is_copied or index.damage)
        if self.lead > 0 and is_index_trusted:
            return True
        # In a live copy, the index and the state directory may simply have been copied later than the journal.
        last_known_commit = max(index.commit, self.acknowledged)
        return not self.is_live_copy and last_known_commit > self.end.entry.commit

    @property
    def may_follow_power_failure(self) -> bool:
        """Whether only commits are missing from the journal that were not yet durable there."""
        index = self.index
        return self.lead > 0 and index.synced <= self.end.entry.commit and not index.damage

    @property
    def is_end_unconfirmed(self) -> bool:
        """Whether neither a clean stop nor the index shows that no commit has followed the journal's last one.

        That does not matter in a live copy, whose restore reports the time of that commit.
        """
        is_closed = self.end.phase is JournalPhase.CLOSED and not self.end.is_torn
        return self.lead < 0 and not is_closed and not self.is_live_copy

    def explain_rebuild(self) -> str:
        """Returns why the index is to be replaced, or "" if it stays."""
        index = self.index
        last = self.end.entry
        if index.exists and self.is_outdated:
            return ""  # a rebuild would lose acknowledged commits
        if index.exists and self.is_live_copy:
            return COPIED
        if index.damage:
            return index.damage
        # A commit is written first to the journal and then to the index, so a crash may leave the index one behind.
        is_numbered = isinstance(last, JournalCommit) and any(
            COMMIT_SEQ in change for change in last.changes
        )
        tolerated_lag = 1 if is_numbered else 0
        if -self.lead > tolerated_lag:
            return f"it has lost its last {-self.lead} commits"
        # At a clean stop, the journal has recorded the mtime of the index.
        closed_ns = last.index_mtime_ns if isinstance(last, JournalMark) else 0
        is_changed = closed_ns and index.mtime_ns not in {0, closed_ns}
        return "another program has written it" if is_changed else ""
