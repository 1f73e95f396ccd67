"""Spares upkeep its periodic reads of a table that is known to be empty: each wakes a thread and the event loop."""

from collections.abc import Callable

from cluster.drives.index.group_commit import GroupCommit


class NoWork:
    """Whether the heal debt, the garbage or the reference checks of a drive are known to be none."""

    def __init__(self, commits: GroupCommit) -> None:
        self._commits = commits
        self._seen = -1  # the last batch that a read has seen which found the table empty

    @property
    def is_known(self) -> bool:
        """Whether a read would find nothing."""
        return self._seen >= self._commits.last_with_work and not self._commits.failed

    def begin_read(self) -> Callable[[bool], None]:
        """Call it before a read, and its result afterwards: with whether the table was empty."""
        durable = self._commits.durable

        def end(is_empty: bool) -> None:
            self._seen = durable if is_empty else -1

        return end
