"""What the layout makes of one drive: the partitions that it holds, and those whose rows it must delete.

A drive has one index for all its partitions. The flags of each row carry a *tag*, which names the partition that the
row had when it was last written. The tag selects the totals to which the row is added.

A partition that has left the drive is *stale* until its rows are deleted. The drive serves nothing of a stale
partition, even if the layout has given it back: the other drives may have purged tombstones meanwhile (I31).
"""

import enum
from collections.abc import Collection, Iterator

import msgspec
from msgspec.structs import replace

from cluster.base.clock import BALLOT_ZERO, Ballot, floor_at
from cluster.base.ids import DriveId, PartitionId, RowKey
from cluster.layout.document import Layout
from cluster.layout.partitions import SYSTEM, Code, KeySpace, Partition, Position
from cluster.register.partitions import family_of, partition_of
from cluster.register.records import Part

TAG_SHIFT = 8  # the flags of a row are below its tag
TAG_BITS = -1 << TAG_SHIFT  # the mask that selects the tag from the stored flags


class DriveRole(enum.Enum):
    """What a drive does for a partition. In every role, it stores the states that are proposed to it."""

    REBUILDING = "rebuilding"  # copies rows, and has no vote
    LEARNER = "learner"  # copies rows in a handover or a resize, and votes only on ACCEPTs
    VOTER = "voter"
    # A source for its replacement. It votes on ACCEPTs until a joint quorum has ended.
    FORMER = "former"


class Holding(msgspec.Struct, frozen=True, gc=False):
    """A drive's place in one partition."""

    partition: PartitionId
    position: int
    role: DriveRole
    since: int = 0  # rows from before this epoch belong to an earlier stay

    @property
    def is_copying(self) -> bool:
        """Whether the drive has yet to copy the rows that the partition had before it came."""
        return self.role is DriveRole.REBUILDING or self.role is DriveRole.LEARNER


class HoldingsRecord(msgspec.Struct, frozen=True, array_like=True):
    """What a drive stores about its partitions, with each layout."""

    reserved: int  # always 0
    epoch: int
    masks: dict[int, int]  # see `mask`
    held: frozenset[PartitionId]  # the partitions in which it has a role
    stale: frozenset[PartitionId]
    tagged: dict[int, int]  # see `tagged_mask`
    is_mixed: bool = False  # reserved

    @property
    def mask(self) -> int:
        """The mask of the layout, which selects the bits of a row's hash that name its partition."""
        return self.masks.get(0, 0)

    @property
    def tagged_mask(self) -> int:
        """The mask under which all rows were last tagged. It lags behind `mask` for a while after a split."""
        return self.tagged.get(0, 0)


def _pack_mask(mask: int) -> dict[int, int]:
    """Returns a mask in the form in which a HoldingsRecord stores it: under the key 0, and not at all if it is 0."""
    return {0: mask} if mask else {}


class Holdings:
    """The partitions of one drive under one layout. It never changes, so any thread may use it.

    Attributes:
        layout: The layout, or None if the drive has none that it can read.
        record: The stored part, or None if the drive has never stored a layout.
        is_plain: Whether the drive votes on every row of an object that is in its index.
        roles: The drive's place in each partition that the layout gives it.
        held: The same without the stale partitions, so those that the drive serves.
        positions: The numbers of the positions whose shards may be on the drive, in any partition.
        votes: Whether the drive is in service, as opposed to rebuilding all its partitions.
    """

    def __init__(
        self,
        drive: DriveId,
        roles: Collection[Holding],
        layout: Layout | None = None,
        record: HoldingsRecord | None = None,
    ) -> None:
        self.drive = drive
        self.layout = layout
        self.record = record
        self.roles = {holding.partition: holding for holding in roles}
        self.mask = 0 if record is None else record.mask
        self.stale = frozenset() if record is None else record.stale
        self.held = {
            partition: holding
            for partition, holding in self.roles.items()
            if partition not in self.stale
        }
        of_objects = [holding for holding in roles if holding.partition != SYSTEM]
        votes_on_objects = all(holding.role is DriveRole.VOTER for holding in of_objects)
        self.is_plain = self.stale <= {SYSTEM} and votes_on_objects
        self._places = _find_places(layout, drive)
        self.positions = {holding.position for holding in of_objects}
        self.positions |= {number for _, number in self._places}
        # The code that bodies should have.
        self._code = layout.code if layout is not None and record is not None else None
        self.votes = _is_in_service(drive, roles, layout)

    @classmethod
    def formatted_for(cls, position: int) -> Holdings:
        """Returns the holdings of a drive that has no layout yet. It votes on all rows, at `position`."""
        roles = [
            Holding(partition, position, DriveRole.VOTER) for partition in (PartitionId(0), SYSTEM)
        ]
        return cls(DriveId(b""), roles)

    @classmethod
    def stored(
        cls, drive: DriveId, layout: Layout | None, record: HoldingsRecord | None
    ) -> Holdings:
        """Returns the holdings of a drive from what it has stored. `layout` is None if that is unreadable."""
        roles = [] if layout is None else list(_find_roles(layout, drive))
        return cls(drive, roles, layout, record)

    # -- rows

    def tag_of(self, partition: PartitionId) -> int:
        """Returns the tag of a partition's rows, shifted so that it can be combined with their flags."""
        return 0 if partition == SYSTEM else partition << TAG_SHIFT

    def locate(self, row: RowKey) -> PartitionId:
        """Returns the partition of a row."""
        return partition_of(self.mask, row)

    def find(self, row: RowKey) -> Holding | None:
        """Returns the drive's place in the partition of a row, or None if it has none or the partition is stale."""
        return self.held.get(self.locate(row))

    def votes_on(self, row: RowKey) -> bool:
        """Returns whether the drive promises and answers reads for a row."""
        holding = self.held.get(self.locate(row))
        return holding is not None and holding.role is DriveRole.VOTER

    def of_key_space(self, key_space: KeySpace) -> list[Holding]:
        """Returns the drive's places in the partitions of a key space."""
        return [
            holding for holding in self.held.values() if KeySpace.of(holding.partition) is key_space
        ]

    def position_of(self, drive: DriveId, row: RowKey) -> int | None:
        """Returns the position at which `drive`, which may be another one, votes on the row of an object.

        The result is None if it does not vote there, or if this drive has no layout.
        """
        partition = self.layout and self.layout.find_partition(self.locate(row))
        if not partition:
            return None
        for number, position in enumerate(partition.positions[: partition.readers]):
            if position.drive == drive and _is_voter(position):
                return number
        return None

    def count_positions(self, row: RowKey) -> int | None:
        """Returns how many positions the partition of an object's row has, or None if the layout does not tell."""
        partition = self.layout and self.layout.find_partition(self.locate(row))
        return len(partition.positions) if partition else None

    # -- shards

    def is_outdated(self, part: Part) -> bool:
        """Returns whether a body has another code than new ones get, so that it is to be recoded."""
        code = self._code
        if code is None or part.shared is not None:
            return False
        return part.k != code.k or part.m != code.m

    def admits(self, row: RowKey, part: Part) -> bool:
        """Returns whether the partition of a row still accepts bodies with the part's code. It needs a layout."""
        assert self.layout is not None
        partition = self.layout.partition(self.locate(row))
        return self.layout.admits(partition, Code(part.k, part.m))

    def keeps_shard(self, owner: RowKey, position: int) -> bool:
        """Returns whether this drive should keep shard number `position` of the bodies of the register `owner`.

        It should if the layout names it for that position of the owner's partition, even if only as a replacement.
        """
        if self.layout is None:
            return position in self.positions
        return (self.locate(owner), position) in self._places

    def has_given_up(self, partition: PartitionId) -> bool:
        """Returns whether the drive no longer keeps a partition's shards, because the layout does not name it there.

        The result is False while any stale partition has yet to be cleaned up, and if the drive has no layout.
        """
        if self.layout is None or self.record is None or self.stale:
            return False
        return all(assigned.id != partition for assigned, _ in self.layout.positions_of(self.drive))

    # -- changes

    def under(self, drive: DriveId, layout: Layout) -> Holdings:
        """Returns the holdings after the drive has stored a layout, which may be many epochs ahead of its last one.

        A partition becomes stale unless the drive has had a role in it without interruption since its last layout. One
        that was stale stays so, until `after_cleanup`.
        """
        roles = {holding.partition: holding for holding in _find_roles(layout, drive)}
        old = self.record or HoldingsRecord(
            reserved=0, epoch=0, masks={}, held=frozenset(), stale=frozenset(), tagged={}
        )
        masks = _pack_mask(layout.mask)
        stale = set[PartitionId]()
        for former_partition in old.held | old.stale:
            # It may have been split into several partitions since.
            for partition in family_of(former_partition, old.mask, layout.mask):
                has_stayed = partition in roles and roles[partition].since <= old.epoch
                if former_partition in old.stale or not has_stayed:
                    stale.add(partition)
        may_have_rows = bool(old.held or old.stale)
        record = HoldingsRecord(
            reserved=old.reserved,
            epoch=layout.epoch,
            masks=masks,
            held=frozenset(roles),
            stale=frozenset(stale),
            tagged=old.tagged if may_have_rows else masks,
        )
        return Holdings(drive, roles.values(), layout, record)

    @property
    def inherited_floor(self) -> Ballot:
        """The highest ballot that the drives whose votes this one has taken over may have promised.

        This drive does not know their promises, so it must refuse all ballots up to this one.
        """
        if self.layout is None:
            return BALLOT_ZERO
        positions = (
            partition.positions[number]
            for partition, number in self.layout.positions_of(self.drive)
        )
        floors = [position.floor_ms for position in positions if position.drive == self.drive]
        floor_ms = max([self.layout.floor_ms, *floors])
        return floor_at(floor_ms) if floor_ms else BALLOT_ZERO

    def after_cleanup(self, begun: Holdings, deleted: Collection[PartitionId]) -> Holdings:
        """Returns the holdings after a pass over all rows, which has renewed their tags and deleted stale partitions.

        `begun` are the holdings at the start of the pass, and `deleted` are partitions under its mask. They may have
        been split since.
        """
        assert self.record is not None
        cleaned = {
            partition
            for former_partition in deleted
            for partition in family_of(former_partition, begun.mask, self.mask)
        }
        record = replace(self.record, stale=self.stale - cleaned, tagged=_pack_mask(begun.mask))
        return Holdings(self.drive, self.roles.values(), self.layout, record)

    @property
    def tagged_mask(self) -> int:
        """The finest mask by which the drive's totals tell its partitions apart."""
        return 0 if self.record is None else self.record.tagged_mask

    @property
    def has_old_tags(self) -> bool:
        """Whether the partitions have been split since the rows were last tagged."""
        return self.record is not None and self.record.tagged != self.record.masks


def _find_places(layout: Layout | None, drive: DriveId) -> set[tuple[PartitionId, int]]:
    """Returns the partitions and numbers of a drive's positions, even those for which it has only been designated."""
    if layout is None:
        return set()
    return {(partition.id, number) for partition, number in layout.positions_of(drive)}


def _is_in_service(drive: DriveId, roles: Collection[Holding], layout: Layout | None) -> bool:
    """Returns whether a drive takes part in the cluster's work, which it does not while it rebuilds all partitions."""
    if roles:
        return any(holding.role is not DriveRole.REBUILDING for holding in roles)
    # A listed drive without a role is in service, so that a handover can count on it from its first epoch.
    return layout is not None and drive in layout.entries


def _is_voter(position: Position) -> bool:
    """Returns whether the drive at a position votes. After a forced recovery, it does so even while refilling."""
    return position.voting or position.recovery == "refilling"


def _find_roles(layout: Layout, drive: DriveId) -> Iterator[Holding]:
    """Yields the drive's places in the partitions of objects, and then its place among the system drives.

    The system registers are either on the drives of the partition `layout.system_set`, whose role then applies to them
    as well, or on drives that the layout lists separately.
    """
    of_system = None
    for partition, number in layout.positions_of(drive):
        role_and_since = _find_role(layout, partition, number, drive)
        if role_and_since is None:
            continue
        role, since = role_and_since
        yield Holding(partition.id, number, role, since)
        if partition.id == layout.system_set:
            of_system = Holding(SYSTEM, number, role, since)
    if of_system is not None:
        yield of_system
    elif any(ref.drive == drive for ref in (*layout.system, *layout.system_previous)):
        yield Holding(SYSTEM, 0, DriveRole.VOTER)
    elif any(ref.drive == drive for ref in layout.system_next):
        yield Holding(SYSTEM, 0, DriveRole.VOTER, layout.system_since)


def _find_role(
    layout: Layout, partition: Partition, number: int, drive: DriveId
) -> tuple[DriveRole, int] | None:
    """Returns a drive's role at position `number` of a partition, and the epoch since which it has stored its rows.

    The position names the drive as its holder, its previous holder, or the replacement in a handover. The result is
    None for a replacement that has not begun to copy.
    """
    position = partition.positions[number]
    resize = partition.resize
    if position.drive == drive and resize is not None and number >= partition.readers:
        # The position is one that the resize adds or, once it has switched, removes.
        role = DriveRole.FORMER if resize.switched_since else DriveRole.LEARNER
        return role, position.since
    if position.drive == drive:
        role = DriveRole.VOTER if _is_voter(position) else DriveRole.REBUILDING
        # A forced recovery makes a drive copy again, but needs the rows that it has.
        was_kept = layout.recovery is not None and position.since == layout.recovery.epoch
        since = 0 if was_kept else position.since
        return role, since
    if position.previous is not None and position.previous.drive == drive:
        return DriveRole.FORMER, 0
    if position.handover == "copying":
        return DriveRole.LEARNER, position.handover_since
    return None
