"""Derives from the layout which drives vote on a partition's registers, and their quorums.

While the system set changes from the old drives O to the new drives N, an accept quorum needs a majority of both (joint
consensus; Ongaro 2014, section 4.3). This lasts for two epochs. Reads use O in the first, while N is still copying
rows, and N in the second, so the read quorums of each epoch intersect the accept quorums of both. The handover
of a position is the same change, with an N that differs from O in one drive. So is a resize, in which one of
them is a prefix of the other.

After a forced recovery, a partition may have only c < n drives, of which f are refilling. An accept then needs min(c,
Qw) drives, so a chosen value is missing from fewer than Qr of the drives that are not refilling. A read needs min(c, Qr
+ f), which is either all drives or includes Qr that are not refilling. With c = n and f = 0, these are the usual
quorums (ADR 21).
"""

from collections.abc import Collection, Iterable, Sequence

import msgspec

from cluster.base.ids import DriveId, PartitionId
from cluster.layout.document import Layout
from cluster.layout.partitions import SYSTEM, DriveRef, Position
from cluster.layout.position_set import PositionSet
from cluster.layout.quorum import Electorate, Group, Quorum, all_vote


class Voters(msgspec.Struct, frozen=True):
    """The drives that hold the registers of a partition, and which of them vote."""

    refs: tuple[DriveRef, ...]  # in order of position, followed by those that are coming or going
    electorate: Electorate

    def bitmap(self, drives: Collection[DriveId]) -> int:
        """Returns these drives as a bitmap over `refs`, ignoring drives that are not in it."""
        indexes = (index for index, ref in enumerate(self.refs) if ref.drive in drives)
        return PositionSet.of(indexes).bitmap

    def members_of(self, group: Group) -> list[DriveRef]:
        """Returns the drives in one group of the electorate."""
        return [self.refs[index] for index in PositionSet(group.members)]


def voters_of(layout: Layout, partition: PartitionId) -> Voters:
    """Returns the voters of a partition, or of the system registers for SYSTEM. Raises KeyError if it is unknown."""
    if partition == SYSTEM:
        return _system_voters(layout)
    held = layout.partition(partition)
    positions = held.positions
    refs = tuple(position.ref for position in positions)
    if held.is_recovering:
        return Voters(refs, _reduced_electorate(positions))
    if (resize := held.resize) is not None:
        of_both = all_vote(resize.old).accept + all_vote(resize.new).accept
        return Voters(refs, Electorate(all_vote(held.readers).read, of_both))
    voters = PositionSet.of(number for number, position in enumerate(positions) if position.voting)
    quorum = Quorum(len(positions))
    accept: tuple[Group, ...] = (Group(voters.bitmap, quorum.accept),)
    for number, position in enumerate(positions):
        if (partner := position.partner) is not None:
            # The partner is appended to the drives, and takes the place of this position in a second majority.
            with_partner = (voters - PositionSet.of([number])) | PositionSet.of([len(refs)])
            accept += (Group(with_partner.bitmap, quorum.accept),)
            refs += (partner,)
    return Voters(refs, Electorate(Group(voters.bitmap, quorum.read), accept))


def _reduced_electorate(positions: Sequence[Position]) -> Electorate:
    """Returns the quorums of a partition after a forced recovery, by the formulas in this module's docstring."""
    members = PositionSet.of(
        number for number, position in enumerate(positions) if position.recovery != "lost"
    )
    refilling = sum(position.recovery == "refilling" for position in positions)
    count = max(1, len(members))  # no quorum is ever empty
    quorum = Quorum(len(positions))
    read = min(count, quorum.read + refilling)
    accept = min(count, quorum.accept)
    return Electorate(Group(members.bitmap, read), (Group(members.bitmap, accept),))


def _system_voters(layout: Layout) -> Voters:
    """Returns the voters of the system registers, which are either listed in the layout or those of one partition.

    While the system set changes, the drives that are coming or going are appended, and an accept also needs their
    majority.
    """
    if layout.system_set == SYSTEM:
        refs = layout.system
        electorate = all_vote(len(layout.system))
        if layout.system_forced:
            electorate = Electorate(Group(electorate.read.members, len(refs)), electorate.accept)
    else:
        present = voters_of(layout, layout.system_set)
        refs = present.refs
        electorate = present.electorate
    joint = [others for others in (layout.system_next, layout.system_previous) if others]
    everyone = tuple(dict.fromkeys((*refs, *(ref for others in joint for ref in others))))
    groups = (Group(_bitmap(everyone, others), Quorum(len(others)).accept) for others in joint)
    return Voters(everyone, Electorate(electorate.read, (*electorate.accept, *groups)))


def _bitmap(everyone: tuple[DriveRef, ...], members: Iterable[DriveRef]) -> int:
    """Returns the `members` as a bitmap over `everyone`."""
    return PositionSet.of(everyone.index(ref) for ref in members).bitmap
