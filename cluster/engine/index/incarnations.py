"""The history of a drive's incarnations, which tells the drive from an old copy of itself (ADR 18).

Commit numbers alone cannot do that. A copy makes commits of its own whenever it is opened, and so reaches the numbers
of the original without having its rows. The history says which incarnation has made which commits.
"""

import struct
from collections.abc import Callable
from typing import NamedTuple

from cluster.drives.drive import CommitWatermark
from cluster.engine.index.group_commit import GroupCommit, describe_rollback

INCARNATIONS = "incarnations"  # control value: the history, oldest first
MAX_INCARNATIONS = 32
_SPAN = struct.Struct(">QQQ")
_RUNNING = (1 << 64) - 1  # the end of an incarnation until the next one has found its last commit


class _Span(NamedTuple):
    """The commits of one incarnation: those after `start`, up to and including `end`."""

    incarnation: int
    start: int
    end: int


class Incarnations:
    """The incarnations of one drive that peers may have seen, including the present one.

    An incarnation is recorded only when its node begins to serve. So the starts that fail or are refused earlier do
    not push the others out of the history.
    """

    def __init__(self, commits: GroupCommit, stored: bytes, layout: Callable[[], bytes]) -> None:
        """Call it before the first commit. `layout` returns the drive's copy of the layout."""
        self._commits = commits
        self._layout = layout
        self._opened_at = commits.durable
        self._recorded_in = 0  # the number of the batch that records the present incarnation
        self._past = [_Span(*fields) for fields in _SPAN.iter_unpack(stored)]
        if self._past and self._past[-1].end == _RUNNING:
            self._past[-1] = self._past[-1]._replace(end=self._opened_at)
            commits.batch.ctl[INCARNATIONS] = _pack(self._past)  # it goes with the first commit

    @property
    def history(self) -> tuple[CommitWatermark, ...]:
        """The last commit of each incarnation, oldest first."""
        past = (CommitWatermark(span.incarnation, span.end) for span in self._past)
        return (*past, self._commits.watermark)

    def record(self) -> None:
        """Adds the present incarnation to the stored history, unless it is there or the drive has no layout yet."""
        commits = self._commits
        if not self._recorded_in and not commits.failed and self._layout():
            present = _Span(commits.watermark.incarnation, self._opened_at, _RUNNING)
            commits.batch.ctl[INCARNATIONS] = _pack([*self._past, present][-MAX_INCARNATIONS:])
            self._recorded_in = commits.seq
            commits.schedule()

    def report(self) -> CommitWatermark:
        """Returns the watermark for a peer. It names the present incarnation only once its record is durable."""
        self.record()
        commits = self._commits
        is_recorded = 0 < self._recorded_in <= commits.durable
        if self._past and not is_recorded:
            return CommitWatermark(self._past[-1].incarnation, self._past[-1].end)
        return commits.watermark

    def find_rollback(self, watermark: CommitWatermark) -> str:
        """Describes the rollback that a watermark proves, or returns "". The incarnation 0 stands for any."""
        ends = dict(self.history)
        start = self._past[0].start if self._past else self._opened_at
        if watermark.incarnation in ends:  # it must have got as far as the peer has seen
            last_commit = ends[watermark.incarnation]
        elif watermark.incarnation and start < watermark.durable <= self._opened_at:
            # The history covers this commit number, but says that another incarnation has made the commit.
            return (
                "commits were lost that had been reported as durable: "
                "this is an old copy of the drive, which has made other commits since"
            )
        else:  # the incarnation is older than the history, or later than this copy of the drive
            last_commit = self._opened_at
        return describe_rollback(acknowledged=watermark.durable, found=last_commit)


def _pack(spans: list[_Span]) -> bytes:
    return b"".join(_SPAN.pack(*span) for span in spans)
