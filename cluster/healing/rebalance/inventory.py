"""Measures the drives of the cluster, for the planner and for the moves that it has planned."""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import cached_property
from statistics import median_low

import attrs
from msgspec.structs import replace

from cluster.base.ids import DriveId
from cluster.drives.drive import ANSWERING, Drive, DriveState, DriveStatus, DriveUsage
from cluster.drives.shared_space import divide_shared_space
from cluster.drives.statuses import collect_statuses
from cluster.layout.document import Layout
from cluster.layout.members import DriveEntry
from cluster.layout.partitions import DriveRef, Partition
from cluster.metadata.register_client import RegisterClient
from cluster.register.anti_entropy import HoldingsReport, ReadHoldings
from cluster.topology.changes.drive_list import list_drives, usable_drives
from cluster.topology.changes.positions import find_positions
from cluster.topology.changes.refusals import WrongStepError
from cluster.topology.layout_drives import LayoutDrives

_TRIES = 3  # drives refuse to report if the epoch has changed meanwhile
_DEFAULT_CAPACITY = 1 << 40  # if no drive reports a size, as those in a database do not
_VERSION_BYTES = 6 << 10  # for a row, and for inline data or the rounding of a shard file to blocks
_RESIZED = 0.05  # a smaller change of a drive's size is ignored


@attrs.frozen(slots=False)
class Inventory:
    """What the drives that respond have reported under one layout. Drives that share a file system get equal parts."""

    layout: Layout
    refs: Sequence[DriveRef]  # all that were asked
    statuses: Mapping[DriveId, DriveStatus]
    reports: Mapping[DriveId, HoldingsReport]

    @cached_property
    def usage(self) -> Mapping[DriveId, DriveUsage]:
        """The space of the drives that know it."""
        return {
            drive: status.usage
            for drive, status in self.statuses.items()
            if status.usage is not None
        }

    def state_of(self, drive: DriveId) -> DriveState:
        """Returns the state of a drive, which is MISSING if it has not responded."""
        return self.statuses[drive].state if drive in self.statuses else DriveState.MISSING

    def stored_bytes(self, drive: DriveId) -> int:
        """Returns about how much a drive stores.

        That is the used space of its file system, unless that exceeds what its objects could take even with one data
        shard. The file system then holds other data too, and the objects are assumed to have the full code.
        """
        usage = self.usage.get(drive)
        report = self.reports.get(drive)
        used = usage.total - usage.free if usage is not None and usage.total else None
        if report is None:
            return used or 0
        overhead = report.versions * _VERSION_BYTES
        if used is not None and used <= sum(report.sizes) + overhead:
            return used
        return overhead + sum(report.sizes) // self.layout.code.k

    def position_bytes(self, partition: Partition) -> int:
        """Returns about how much one position of a partition stores."""
        drives = [position.drive for position in partition.positions]
        reporting = [drive for drive in drives if drive in self.reports]  # these know best
        density = max(self._densities[drive] for drive in reporting or drives)
        return round(density * self._weight(partition))

    @cached_property
    def _densities(self) -> Mapping[DriveId, float]:
        """For each drive with positions, the bytes that it stores for each unit of their weights."""
        weights = defaultdict[DriveId, float](float)
        for drive in (ref.drive for ref in self.layout.holders):
            for target in find_positions(self.layout, drive):
                weights[drive] += self._weight(self.layout.partition(target.partition))
        return {drive: self.stored_bytes(drive) / weight for drive, weight in weights.items()}

    def _weight(self, partition: Partition) -> float:
        """Returns the bytes that one position of a partition would hold with evenly spread objects, but never 0."""
        size = self.object_bytes + 1
        return size / self.layout.code.k / (1 << partition.bits)

    @cached_property
    def object_bytes(self) -> int:
        """The size of all objects before erasure coding, estimated from the drives that have reported."""
        positions = sum(len(find_positions(self.layout, drive)) for drive in self.reports)
        if not positions:
            return 0
        # Each position has the records of all objects in its partition.
        reported = sum(sum(report.sizes) for report in self.reports.values())
        return round(reported / (positions / len(self.layout.partitions)))

    @property
    def user_bytes(self) -> int:
        """About how much the objects take on the drives, without their parity."""
        return sum(
            self.position_bytes(partition) * self.layout.code.k
            for partition in self.layout.partitions
        )

    def entries(self) -> list[DriveEntry]:
        """Returns the drives that are not listed yet, and the listed ones whose size has changed.

        A drive that is not listed yet, but is already giving up a position, is listed as retiring.
        """
        sizes = {drive: usage.total for drive, usage in self.usage.items() if usage.total}
        listed_sizes = [entry.capacity for entry in self.layout.drives]
        usual = median_low(list(sizes.values()) or listed_sizes or [_DEFAULT_CAPACITY])
        entries = []
        for ref in self.refs:
            listed = self.layout.entries.get(ref.drive)
            size = sizes.get(ref.drive)
            if listed is None:
                if (entry := self._make_entry(ref, size or usual)) is not None:
                    entries.append(entry)
            elif size and self._is_resized(listed, size):
                entries.append(replace(listed, capacity=size))
        return entries

    def _make_entry(self, ref: DriveRef, capacity: int) -> DriveEntry | None:
        """Returns the entry of an unlisted drive, or None if the drive has no position and has not responded."""
        held = self.layout.positions_of(ref.drive)
        positions = [partition.positions[number] for partition, number in held]
        if not positions and ref.drive not in self.reports:
            return None
        is_leaving = any(
            ref == position.previous or (ref == position.ref and position.learner)
            for position in positions
        )
        return DriveEntry(ref.drive, ref.node, capacity, "retiring" if is_leaving else "active")

    def _is_resized(self, listed: DriveEntry, size: int) -> bool:
        """Returns whether a drive's measured `size` can be trusted, and differs enough from its listed capacity."""
        if size > listed.capacity and listed.drive in self._unsure_shares:
            return False
        return abs(size - listed.capacity) > _RESIZED * listed.capacity

    @cached_property
    def _unsure_shares(self) -> Collection[DriveId]:
        """The drives that may have been given an absent drive's part of a shared file system.

        The file system of an absent drive is unknown. It may be any that is shared, or any other of its node.
        """
        nodes = {
            entry.node for entry in usable_drives(self.layout) if entry.drive not in self.usage
        }
        if not nodes:
            return ()
        known = {
            drive: usage.file_system for drive, usage in self.usage.items() if usage.file_system
        }
        sharers = Counter(known.values())
        return {
            ref.drive
            for ref in self.refs
            if ref.drive in known and (sharers[known[ref.drive]] > 1 or ref.node in nodes)
        }

    def with_new_drives(self) -> Layout:
        """Returns the layout with the result of `entries`, which the rebalancer lists only after a while."""
        with suppress(WrongStepError):
            return list_drives(self.layout, self.entries())
        return self.layout


async def take_inventory(
    registers: RegisterClient, drives: LayoutDrives, refs: Collection[DriveRef]
) -> Inventory:
    """Asks these drives concurrently. It takes up to ten seconds, or longer if the layout changes."""
    answering = [drive for drive in map(drives.drive, refs) if drive.state in ANSWERING]
    statuses = list((await collect_statuses(answering)).values())
    layout = registers.layout()
    reports = await ask_holdings(registers, answering, layout.epoch, sizes=True)
    for _ in range(_TRIES - 1):
        if len(reports) == len(answering) or registers.layout() is layout:
            break
        layout = registers.layout()
        reports = await ask_holdings(registers, answering, layout.epoch, sizes=True)
    divided = {status.drive: status for status in divide_shared_space(statuses)}
    return Inventory(layout, list(refs), divided, reports)


async def probe_retired_drives(layout: Layout, drives: LayoutDrives) -> None:
    """Asks for the retired drives that hold nothing and are missing, which updates `LayoutDrives.find_dropped`.

    A peer reports that it has removed a drive only in reply to a request for it, and these drives get no others.
    """
    placed = set(layout.all_drives())
    idle = (
        entry.ref
        for entry in layout.drives
        if entry.state == "retiring" and entry.ref not in placed
    )
    missing = [drive for drive in map(drives.drive, idle) if drive.state is DriveState.MISSING]
    await collect_statuses(missing)


async def ask_holdings(
    registers: RegisterClient, drives: Iterable[Drive], epoch: int, *, sizes: bool = False
) -> dict[DriveId, HoldingsReport]:
    """Returns the reports of those drives that respond in this epoch."""
    asked = [drive for drive in drives if drive.state in ANSWERING]
    request = ReadHoldings(epoch=epoch, sizes=sizes)
    replies = await registers.ask_each([(drive, request) for drive in asked])
    return {
        drive.drive_id: reply
        for drive, reply in zip(asked, replies, strict=True)
        if isinstance(reply, HoldingsReport)
    }
