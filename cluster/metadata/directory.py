"""Looks up the drives that hold a register, a partition or a key space."""

from collections.abc import Callable
from typing import Protocol

import attrs

from cluster.base.errors import UnavailableError
from cluster.base.ids import PartitionId, RowKey
from cluster.layout.document import Layout
from cluster.layout.partitions import SYSTEM, KeySpace
from cluster.layout.votes import voters_of
from cluster.metadata.cover import Cover
from cluster.metadata.members import DrivesOf, Members
from cluster.register.partitions import key_space_of, partition_of


class MemberDirectory(Protocol):
    """Tells a RegisterClient which drives to ask. Lookups do no I/O, and each answer is for one layout epoch."""

    def of_row(self, row: RowKey) -> Members:
        """Returns the drives of the partition that holds a row."""
        ...

    def of_key_space(self, key_space: KeySpace, owner: RowKey | None = None) -> Cover:
        """Returns the drives of all partitions of a key space, or only of the one that holds the rows of `owner`."""
        ...


class CurrentMembers:
    """The MemberDirectory of the current layout. It caches its answers until that, or the node's drives, change."""

    def __init__(self, layout: Callable[[], Layout], drives_of: DrivesOf) -> None:
        """`layout` returns the current layout, and `drives_of` the drives that it names for a partition."""
        self._layout = layout
        self._drives_of = drives_of
        self._cached_for: Layout | None = None
        self._members: dict[PartitionId, Members] = {}
        self._covers: dict[tuple[PartitionId, bool], Cover] = {}

    def of_partition(self, partition: PartitionId) -> Members:
        """Returns the drives of a partition, or of the system registers."""
        layout = self._layout()
        drives = self._drives_of(partition)
        if layout is not self._cached_for:
            self._members.clear()
            self._covers.clear()
            self._cached_for = layout
        members = self._members.get(partition)
        if members is None:
            positions = () if partition == SYSTEM else layout.partition(partition).positions
            handover = next(
                (number for number, position in enumerate(positions) if position.handover), None
            )
            members = Members(
                layout.epoch, drives, voters_of(layout, partition).electorate, handover=handover
            )
        elif members.drives is not drives:  # the node has new objects for the same drives
            members = attrs.evolve(members, drives=drives)
        self._members[partition] = members
        return members

    def of_row(self, row: RowKey) -> Members:
        """Returns the drives that hold a row under the current layout."""
        return self.of_partition(partition_of(self._layout().mask, row))

    def of_key_space(self, key_space: KeySpace, owner: RowKey | None = None) -> Cover:
        """Returns the current drives of a key space, or only those of the partition that holds the rows of `owner`."""
        layout = self._layout()
        spans_partitions = owner is None and key_space is KeySpace.OBJECTS and layout.mask != 0
        first = PartitionId(key_space.value) if owner is None else partition_of(layout.mask, owner)
        # The members of one partition show whether the cached cover is still valid.
        members = self.of_partition(first)
        cover = self._covers.get((first, spans_partitions))
        if cover is None or cover.partitions[first] is not members:
            ids = [partition.id for partition in layout.partitions] if spans_partitions else [first]
            cover = Cover(
                layout.mask, {partition: self.of_partition(partition) for partition in ids}
            )
            self._covers[first, spans_partitions] = cover
        return cover


@attrs.frozen
class FixedMembers:
    """A MemberDirectory that always answers from one cover of the objects, whatever the layout becomes."""

    _cover: Cover

    def of_row(self, row: RowKey) -> Members:
        """Returns the drives that the cover has for a row. Raises UnavailableError for a system register."""
        cover = self.of_key_space(key_space_of(row))
        return cover.partitions[cover.locate(row)]

    def of_key_space(self, key_space: KeySpace, owner: RowKey | None = None) -> Cover:
        """Returns the whole cover, even for one owner. Raises UnavailableError for the system key space."""
        del owner
        if key_space is not KeySpace.OBJECTS:
            raise UnavailableError("the drives of this part of the store were not fenced")
        return self._cover
