"""Decides whether a drive opens with its index, or with a new one from its journal (ADR 110, I39). Pure."""

import attrs

from cluster.engine.index.group_commit import COMMIT_SEQ
from cluster.engine.local.index_damage.journal.copy_kind import CopyKind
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
    is_clean: bool = False
    commit: int = 0
    journaled: int = 0
    synced: int = 0
    mtime_ns: int = 0
    damage: str = ""

    def shows_running_store(self, end: JournalEnd) -> bool:
        """Returns whether this index and a journal that ends like this cannot both be from one clean stop."""
        has_other_commits = self.commit not in {0, end.entry.commit}
        return end.phase is not JournalPhase.CLOSED or has_other_commits


@attrs.frozen(kw_only=True)
class JournalEvidence:
    """An index, the end of its journal, and the commits that the state directory knows of (see DriveDirectory)."""

    index: FoundIndex
    end: JournalEnd
    acknowledged: int
    unjournaled: int
    copy: CopyKind

    @property
    def lead(self) -> int:
        """The number of commits by which the index is ahead of the journal. It may be negative."""
        return self.index.commit - self.end.entry.commit

    @property
    def is_outdated(self) -> bool:
        """Whether the journal lacks commits that were acknowledged before the fault, or before the copy began."""
        index = self.index
        if self.end.phase is JournalPhase.OUTDATED or self.unjournaled > self.end.entry.commit:
            return True
        if index.commit > index.journaled:
            # Version 1.2 has used the drive since, or its backup was restored over a later store.
            is_old_backup = self.copy.includes_index and index.is_clean and not index.journaled
            if self.lead > 0 or is_old_backup:
                return True
        is_index_trusted = not (self.copy.includes_index or index.damage)
        if self.lead > 0 and is_index_trusted:
            return True
        # In a live copy, the index and the state directory may simply have been copied later than the journal.
        last_known_commit = max(index.commit, self.acknowledged)
        return not self.copy.is_live and last_known_commit > self.end.entry.commit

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
        return self.lead < 0 and not is_closed and not self.copy.is_live

    def explain_rebuild(self) -> str:
        """Returns why the index is to be replaced, or "" if it stays."""
        index = self.index
        last = self.end.entry
        if index.exists and self.is_outdated:
            return ""  # a rebuild would lose acknowledged commits
        if index.exists and self.copy.is_live:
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
