"""Says whether the files of a drive are copies, and of what (ADR 110). Pure."""

import enum


class CopyKind(enum.Enum):
    """What kind of copy a drive is. A copy counts as that of a stopped store until something shows that the store ran.

    The files of a live copy are from different times, so any of them may be ahead of the others. Only the journal is a
    copy if a restore has skipped meta.db, because no checkpoint had changed that.
    """

    ORIGINAL = enum.auto()
    STOPPED = enum.auto()
    LIVE = enum.auto()
    STOPPED_JOURNAL = enum.auto()
    LIVE_JOURNAL = enum.auto()

    @property
    def includes_index(self) -> bool:
        """Whether the index is among the files that were copied."""
        return self in {CopyKind.STOPPED, CopyKind.LIVE}

    @property
    def is_live(self) -> bool:
        """Whether the store ran while it was copied."""
        return self in {CopyKind.LIVE, CopyKind.LIVE_JOURNAL}

    @property
    def is_stopped(self) -> bool:
        """Whether this is a copy, and nothing has shown that the store ran."""
        return self in {CopyKind.STOPPED, CopyKind.STOPPED_JOURNAL}

    def as_live(self) -> CopyKind:
        """Returns the kind for the same files of a running store. The original stays the original."""
        if self is CopyKind.ORIGINAL:
            return self
        return CopyKind.LIVE if self.includes_index else CopyKind.LIVE_JOURNAL

    def as_stopped(self) -> CopyKind:
        """Returns the kind for the same files of a stopped store. The original stays the original."""
        if self is CopyKind.ORIGINAL:
            return self
        return CopyKind.STOPPED if self.includes_index else CopyKind.STOPPED_JOURNAL
