"""Derives the voters of a set's registers from the layout. Pure.

While the system set changes from drives O to drives N, an accept quorum needs a majority of both (Raft's joint
consensus, Ongaro 2014, section 4.3). This takes two epochs: reads ask O in the first, while N still learns, and N in
the second. So the reads of each epoch meet the accepts of both.
"""

from collections.abc import Collection, Iterable

import msgspec

from cluster.ids import DriveId
from cluster.layout.document import SYSTEM, DriveRef, Layout
from cluster.layout.quorum import Electorate, Group, Quorum, all_vote


class Voters(msgspec.Struct, frozen=True):
    """The drives that hold the registers of a set, and which of them vote."""

    refs: tuple[DriveRef, ...]  # in order of position
    electorate: Electorate

    def bitmap(self, drives: Collection[DriveId]) -> int:
        """The bitmap of these drives, as the groups of the electorate use it; unknown drives are left out."""
        return sum(1 << i for i, ref in enumerate(self.refs) if ref.drive in drives)


def voters_of(layout: Layout, set_id: int) -> Voters:
    """The voters of a set, or of the system registers (SYSTEM). Raises KeyError for an unknown set."""
    if set_id == SYSTEM:
        return _system_voters(layout)
    positions = layout.erasure_set(set_id).positions
    voters = sum(1 << i for i, position in enumerate(positions) if position.voting)
    quorum = Quorum(len(positions))
    electorate = Electorate(Group(voters, quorum.read), (Group(voters, quorum.accept),))
    return Voters(tuple(position.ref for position in positions), electorate)


def _system_voters(layout: Layout) -> Voters:
    if layout.system_set == SYSTEM:
        refs, electorate = layout.system, all_vote(len(layout.system))
    else:
        present = voters_of(layout, layout.system_set)
        refs, electorate = present.refs, present.electorate
    joint = [others for others in (layout.system_next, layout.system_previous) if others]
    everyone = tuple(dict.fromkeys((*refs, *(ref for others in joint for ref in others))))
    groups = (Group(_bitmap(everyone, others), Quorum(len(others)).accept) for others in joint)
    return Voters(everyone, Electorate(electorate.read, (*electorate.accept, *groups)))


def _bitmap(everyone: tuple[DriveRef, ...], some: Iterable[DriveRef]) -> int:
    return sum(1 << everyone.index(ref) for ref in some)
