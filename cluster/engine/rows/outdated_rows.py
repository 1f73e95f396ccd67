"""Finds a drive's rows that refer to outdated bodies, whose erasure code is not the layout's (ADR 74).

The drive keeps no list of these rows. It stores only whether it has none, which a census of its index establishes, and
which ends when the code changes or a state with such a body arrives. So it scans its index only when there is work.
"""

from collections.abc import Iterator
from contextlib import suppress
from functools import partial

import attrs
import msgspec

from cluster.base.clock import Ballot
from cluster.base.ids import RowKey
from cluster.engine.index.group_commit import GroupCommit
from cluster.engine.index.group_read import GroupRead
from cluster.engine.index.rows import HeadRow, IndexReads, unpack_bodies
from cluster.register.acceptor import Acceptor
from cluster.register.holdings import DriveRole, Holding, Holdings
from cluster.register.keys import bucket_of
from cluster.register.records import Part, decode_parts, decode_state

_NAME = "recoded"
_PAGE_ROWS = 256


@attrs.frozen
class OutdatedRow:
    """A row with outdated bodies of `size` bytes, as a drive holds it, and the drive's place in its partition."""

    row: RowKey
    ballot: Ballot
    holding: Holding
    size: int


@attrs.frozen
class Census:
    """Identifies a scan of all rows, by what was true when it began."""

    epoch: int
    arrivals: int


class OutdatedRows:
    """What one drive knows of its outdated bodies.

    Attributes:
        stuck: In how many rows the last attempt to recode found a body that is unreadable or does not fit.
    """

    def __init__(self, acceptor: Acceptor, commits: GroupCommit, reads: GroupRead) -> None:
        self._acceptor = acceptor
        self._commits = commits
        self._reads = reads
        # The epoch in which the last census began that found nothing, or 0. It is None until it has been read.
        self._recoded_since: int | None = None
        self._arrivals = 0  # of states with outdated bodies
        self._census_epoch = 0  # the epoch in which the last census began
        self._left_bytes = 0
        self.stuck = 0

    @property
    def is_recoded(self) -> bool:
        """Whether it is certain that no state on the drive, durable or not, refers to an outdated body."""
        return self._has_current_code(self._recoded_since or 0)

    @property
    def left_bytes(self) -> int | None:
        """The bytes that the drive's node has yet to recode for it, or None if they were not counted for this code."""
        if self.is_recoded:
            return 0
        return self._left_bytes if self._has_current_code(self._census_epoch) else None

    def _has_current_code(self, epoch: int) -> bool:
        """Returns whether the present erasure code was in force in `epoch`, so that a census of then is valid."""
        layout = self._acceptor.holdings.layout
        return layout is not None and epoch >= layout.code_since

    def note_arrival(self) -> None:
        """Notes that the open batch stores a state with an outdated body, so that the drive is no longer recoded."""
        self._arrivals += 1
        if self._recoded_since != 0:
            self._store(0)

    def note_recoded(self, size: int) -> None:
        """Records that bodies of this many bytes have been recoded."""
        self._left_bytes = max(0, self._left_bytes - size)

    def _store(self, epoch: int) -> None:
        """Adds to the open batch the epoch since which the drive has no outdated body, or 0 if it may have one."""
        self._recoded_since = epoch
        self._commits.batch.ctl[_NAME] = b"%d" % epoch
        self._commits.schedule()

    async def begin_census(self) -> Census | None:
        """Begins a count of the outdated rows, or returns None if none is needed. Raises DriveError."""
        if self._recoded_since is None:
            stored = await self._reads.run(lambda index: index.value(_NAME))
            if self._recoded_since is None:  # `note_arrival` may have set it during the read
                self._recoded_since = int(stored or 0)
        if self.is_recoded or self._acceptor.holdings.record is None:
            return None
        census = Census(self._acceptor.control.epoch, self._arrivals)
        await self._commits.committed(self._commits.newest)  # the index must show all earlier rows
        return census

    def end_census(self, census: Census, *, own_bytes: int, has_found: bool) -> None:
        """Records the result of a scan of all pages.

        `has_found` says whether any row was outdated, and `own_bytes` is what the drive's node is to recode for it. The
        drive counts as recoded only if there was no such row, and none has arrived during the scan.
        """
        self._census_epoch = census.epoch
        self._left_bytes = own_bytes
        if not has_found:
            self.stuck = 0
            if census.arrivals == self._arrivals:
                self._store(census.epoch)

    async def read_page(
        self, start: RowKey, limit: int = _PAGE_ROWS
    ) -> tuple[list[OutdatedRow], RowKey | None]:
        """Returns the outdated ones of the next rows, and the start of the next page. Raises DriveError."""
        page, following = await self._reads.run_scan(
            partial(_find_outdated, self._acceptor.holdings, start, limit)
        )
        dead = self._acceptor.control.dead
        return [outdated for outdated in page if bucket_of(outdated.row) not in dead], following

    async def includes(self, row: RowKey) -> bool:
        """Returns whether a row is outdated. Raises DriveError."""
        page, _ = await self.read_page(row, 1)
        return any(outdated.row == row for outdated in page)


def _find_outdated(
    holdings: Holdings, start: RowKey, limit: int, index: IndexReads
) -> tuple[list[OutdatedRow], RowKey | None]:
    """Returns the outdated ones of the next `limit` rows, and the start of the next page, or None.

    A corrupt row is skipped, because its state cannot be read. If its repair brings an outdated body, `note_arrival`
    records that.
    """
    heads = index.checked_heads(start, None, limit)
    page = []
    for _, head in heads:
        if head is None:
            continue
        outdated = [part for part in _list_parts(head, index) if holdings.is_outdated(part)]
        holding = holdings.find(head.row) if outdated else None
        # The rows of a former drive are never updated, and are about to be deleted.
        if holding is not None and holding.role is not DriveRole.FORMER:
            size = sum(part.size for part in outdated)
            page.append(OutdatedRow(head.row, head.ballot, holding, size))
    return page, RowKey(heads[-1][0] + b"\0") if len(heads) == limit else None


def _list_parts(head: HeadRow, index: IndexReads) -> Iterator[Part]:
    """Yields the parts that a row lists, in its state and in its body rows. What cannot be decoded is skipped.

    This includes a part list that an undecided state has dropped, because that state may not be chosen.
    """
    with suppress(msgspec.DecodeError):
        versions = decode_state(head.state).held
        yield from (part for version in versions for part in version.parts)
        inline = {
            version.body.id
            for version in versions
            if version.body is not None and not version.body.count
        }
        for body, rowid in unpack_bodies(head.bodies).items():
            if body in inline:
                continue
            with suppress(msgspec.DecodeError):
                yield from decode_parts(index.body(rowid) or b"")
