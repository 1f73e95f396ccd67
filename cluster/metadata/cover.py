"""Asks the drives of many partitions at once, so that each partition has a read quorum and no drive is asked twice."""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from functools import cached_property

import attrs
import trio
from msgspec.structs import replace

from cluster.base.ids import DriveId, PartitionId, RowKey
from cluster.drives.distance import order_by_distance, put_last
from cluster.drives.drive import Drive
from cluster.drives.slow_drives import DriveAccess, SlowDrives
from cluster.layout.position_set import NO_POSITIONS, PositionSet
from cluster.layout.quorum import Group
from cluster.metadata.members import Members
from cluster.metadata.queries import Refusals
from cluster.metadata.rounds import Round, RoundTimer
from cluster.register.counts import DriveCounts
from cluster.register.messages import Page, Reply, Request, Scan, ScanUploads
from cluster.register.partitions import partition_of

# Builds the request for a layout epoch, and for a drive that votes on the given fraction of the rows.
AskCover = Callable[[int, float], Request]


@attrs.frozen(slots=False)
class Cover:
    """The drives of some partitions of one key space, under one layout.

    Each drive appears once; bitmaps refer to `drives`.
    """

    mask: int  # the layout's mask, which maps the hash of a key to its partition
    partitions: Mapping[PartitionId, Members]

    @property
    def epoch(self) -> int:
        """The epoch of the layout."""
        return next(iter(self.partitions.values())).epoch

    @cached_property
    def drives(self) -> Sequence[Drive]:
        """The drives, in the order in which the partitions name them."""
        everyone = (drive for members in self.partitions.values() for drive in members.drives)
        return list({drive.drive_id: drive for drive in everyone}.values())

    @cached_property
    def _indexes(self) -> Mapping[DriveId, int]:
        """The index in `drives` of each drive."""
        return {drive.drive_id: index for index, drive in enumerate(self.drives)}

    def _translate(self, members: Members, group: Group) -> Group:
        """Returns a group of one partition's drives with a bitmap that refers to the drives of the cover."""
        in_group = PositionSet(group.members)
        drives = [drive for index, drive in enumerate(members.drives) if index in in_group]
        in_cover = PositionSet.of(self._indexes[drive.drive_id] for drive in drives)
        return Group(in_cover.bitmap, group.needed)

    @cached_property
    def reads(self) -> Mapping[PartitionId, Group]:
        """The read quorum of each partition."""
        return {
            partition: self._translate(members, members.electorate.read)
            for partition, members in self.partitions.items()
        }

    @cached_property
    def accepts(self) -> Sequence[Group]:
        """The conditions under which all partitions have an accept quorum."""
        groups = (
            self._translate(members, group)
            for members in self.partitions.values()
            for group in members.electorate.accept
        )
        return list(dict.fromkeys(groups))

    @cached_property
    def voted(self) -> Mapping[int, Sequence[PartitionId]]:
        """For the index of each drive that may be read, the partitions in which it votes."""
        voted: dict[int, list[PartitionId]] = {}
        for partition, members in self.partitions.items():
            for reader in members.readers:
                index = self._indexes[members.drives[reader].drive_id]
                voted.setdefault(index, []).append(partition)
        return voted

    def list_compared(self, avoided: Collection[DriveId]) -> Sequence[int]:
        """Returns the indexes of the drives that any partition compares. See Members.list_compared."""
        compared = {
            self._indexes[members.drives[index].drive_id]
            for members in self.partitions.values()
            for index in members.list_compared(avoided)
        }
        return sorted(compared)

    def locate(self, row: RowKey) -> PartitionId:
        """Returns the partition of a row."""
        return partition_of(self.mask, row)

    def restricted_to(self, drives: int) -> Cover:
        """Returns a cover in which only the drives of this bitmap may be read."""

        def may_be_read(drive: Drive) -> bool:
            return self._indexes[drive.drive_id] in PositionSet(drives)

        def restrict(members: Members) -> Members:
            readers = [index for index in members.readers if may_be_read(members.drives[index])]
            return attrs.evolve(members, readers=readers)

        partitions = {
            partition: restrict(members) for partition, members in self.partitions.items()
        }
        return Cover(self.mask, partitions)


class CoverQuery:
    """A hedged read from the nearest drives that give each partition a read quorum, and from others if they fail.

    The hedge of a scan asks for a single row, so that slow drives do not get more work for being slow (ADR 86). If it
    wins, the pages are jointly complete only up to that row, and the next query avoids the drives that were late.

    In a partition of up to three voters, it asks all that are healthy, as QuorumQuery does.

    Attributes:
        pages: The replies to a scan, by index of the drive.
        counts: The same for ReadCounts.
    """

    def __init__(
        self, cover: Cover, ask: AskCover, timer: RoundTimer, slow_drives: SlowDrives
    ) -> None:
        """Prepares the query. `ask` builds its requests, and `slow_drives` says which drives to ask last."""
        self.cover = cover
        self.refusals = Refusals(cover.epoch)
        self.pages: dict[int, Page] = {}
        self.counts: dict[int, DriveCounts] = {}
        self._ask = ask
        # Equal requests to one node are sent only once.
        self._requests: dict[tuple[int, bool], Request] = {}
        nearest = order_by_distance(cover.drives, list(cover.voted))
        avoided = slow_drives.find(DriveAccess.SCAN)
        self._unasked = list(put_last(cover.drives, nearest, avoided) if avoided else nearest)
        self._slow_drives = slow_drives
        self._compared = cover.list_compared(avoided)
        self._late = NO_POSITIONS  # the drives that had not replied at the time of the hedge
        # How many more replies each partition needs. Those that have their quorum are removed.
        self._lacking_replies = {
            partition: group.needed for partition, group in cover.reads.items()
        }
        # How many more drives must be asked for each partition, if all that have been asked reply.
        self._lacking_requests = dict(self._lacking_replies)
        self._pending = 0  # the number of requests without a reply
        self._round = Round(cover.drives, self._on_reply, timer)

    async def run(
        self, *, hedge_seconds: float, round_seconds: float, grace_seconds: float
    ) -> None:
        """Collects replies, until each partition has its quorum, or too many drives have failed or timed out.

        The drives that are compared then get `grace_seconds`, or as much time again if that is longer.
        """
        begun = trio.current_time()
        self._ask_more()
        if not self._round.done and not self._is_enough():
            self._round.hedge_at = trio.current_time() + hedge_seconds
            self._round.on_hedge = self._hedge
            await self._round.wait(round_seconds, self._needs_slow_drives)
        # Later queries avoid the drives that the hedge has overtaken, unless the hedge was slow as well.
        if self._late and trio.current_time() < self._round.hedge_at + hedge_seconds:
            self._note_slow(self._late & PositionSet(self._round.expected))
        if self._compared and self.has_quorum and not self.refusals.is_final:
            grace_seconds = max(grace_seconds, trio.current_time() - begun)
            if late := await self._round.wait_for_rest(self._compared, grace_seconds):
                self._note_slow(late)
        self._round.close()
        if self._slow_drives.entries[DriveAccess.SCAN]:
            answered = [self.cover.drives[index].drive_id for index in (*self.pages, *self.counts)]
            self._slow_drives.note_timely(DriveAccess.SCAN, answered, trio.current_time())

    def _note_slow(self, indexes: Iterable[int]) -> None:
        """Makes later scans avoid the drives with these indexes."""
        drives = [self.cover.drives[index].drive_id for index in indexes]
        self._slow_drives.note_slow(DriveAccess.SCAN, drives, trio.current_time())

    @property
    def has_quorum(self) -> bool:
        """Whether a read quorum of every partition has replied."""
        return not self._lacking_replies

    def require_quorum(self) -> None:
        """Raises QuorumError unless a read quorum of every partition has replied."""
        for partition, lacking in self._lacking_replies.items():
            needed = self.cover.reads[partition].needed
            raise self.refusals.explain(needed, needed - lacking)

    def _is_enough(self) -> bool:
        """Returns whether the query is over: it has its quorums, must be repeated anyway, or awaits no more replies."""
        return self.refusals.is_final or self.has_quorum or not self._pending

    def _needs_slow_drives(self) -> bool:
        """Returns whether every partition can still get its quorum from drives in service that have yet to reply."""
        expected = PositionSet(self._round.expected)
        reads = self.cover.reads
        return all(
            len(PositionSet(reads[partition].members) & expected) >= lacking
            for partition, lacking in self._lacking_replies.items()
        )

    def _hedge(self) -> None:
        """Notes which drives are late, and asks all other drives of the partitions that still lack a quorum."""
        self._late = PositionSet(self._round.expected)
        self._ask_more(is_hedge=True)

    def _ask_more(self, *, is_hedge: bool = False) -> None:
        """Asks the nearest drives that some partition still needs. A hedge does not count on outstanding replies."""
        voted = self.cover.voted
        chosen = list[int]()
        unneeded = list[int]()
        for index in self._unasked:
            if is_hedge:
                is_needed = any(partition in self._lacking_replies for partition in voted[index])
            else:
                is_needed = any(self._lacking_requests[partition] > 0 for partition in voted[index])
            if not is_needed and index not in self._compared:
                unneeded.append(index)
                continue
            chosen.append(index)
            for partition in voted[index]:
                self._lacking_requests[partition] -= 1
        self._unasked = unneeded
        self._pending += len(chosen)  # before the first is asked, which may reply at once
        for index in chosen:
            self._round.ask(index, self._request_for(len(voted[index]), is_hedge=is_hedge))

    def _request_for(self, partitions: int, *, is_hedge: bool) -> Request:
        """Returns the request for a drive that votes in this number of partitions. Equal requests are reused."""
        if (partitions, is_hedge) not in self._requests:
            request = self._ask(self.cover.epoch, partitions / len(self.cover.partitions))
            if is_hedge and isinstance(request, Scan | ScanUploads):
                request = replace(request, limit=1)
            self._requests[partitions, is_hedge] = request
        return self._requests[partitions, is_hedge]

    def _on_reply(self, index: int, reply: Reply) -> bool:
        """Records the reply of drive `index`, asks others if it is a refusal, and returns whether to stop waiting."""
        if index in self.pages or index in self.counts:
            return self._is_enough()  # a duplicate
        self._pending -= 1
        if isinstance(reply, Page):
            self.pages[index] = reply
        elif isinstance(reply, DriveCounts):
            self.counts[index] = reply
        else:
            # The drive has refused, so each of its partitions needs another.
            self.refusals.add(reply)
            for partition in self.cover.voted[index]:
                self._lacking_requests[partition] += 1
            self._ask_more()
            return self._is_enough()
        for partition in self.cover.voted[index]:
            lacking = self._lacking_replies.pop(partition, 0)
            if lacking > 1:
                self._lacking_replies[partition] = lacking - 1
        return self._is_enough()
