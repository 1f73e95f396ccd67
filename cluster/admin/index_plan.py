"""Chooses the directories for the indexes of a node's drives, and judges the result (ADR 93). Pure."""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import TypeAlias

import crc32c
from msgspec.structs import replace

from cluster.base.errors import ConfigError
from cluster.base.ids import DriveId, NodeId
from cluster.drives.drive import DriveStatus, IndexStatus
from cluster.drives.shared_space import find_index_disks
from cluster.healing.rebalance.inventory import Inventory
from cluster.healing.rebalance.removal import FULL_FRACTION
from cluster.topology.changes.refusals import WrongStepError
from cluster.topology.index_disks import depends_on_one, set_index_disks
from cluster.topology.outcome import expect_layout, plan_final_assignment
from cluster.topology.planner import forecast
from cluster.topology.planning import disks_of, present_assignment, with_target_code

Targets: TypeAlias = Mapping[DriveId, IndexStatus | None]  # None stands for the drive itself
DEPENDENCE = "the store would not survive the loss of one disk with indexes, although its shard files are on others"


def choose_targets(
    own: Sequence[DriveStatus], chosen: Sequence[DriveId], places: Sequence[IndexStatus]
) -> Targets:
    """Spreads the indexes of the `chosen` drives evenly over the disks of `places`.

    As few as possible move. The result is in the order of the moves, so a plan that is made half-way has the same end.
    """
    if not places:
        return dict.fromkeys(chosen)
    by_path = {place.directory: place for place in places}
    targets = {
        status.drive: by_path[status.index.directory]
        for status in own
        if status.index and status.index.directory in by_path
    }

    def count_indexes(place: IndexStatus) -> tuple[int, int]:
        """Returns the number of indexes on the disk, and in the directory."""
        on_disk = [target for target in targets.values() if target.disk == place.disk]
        return len(on_disk), on_disk.count(place)

    for drive in chosen:
        targets.setdefault(drive, min(places, key=count_indexes))
    while chosen:
        fullest = max(chosen, key=lambda drive: count_indexes(targets[drive]))
        emptiest = min(places, key=count_indexes)
        if count_indexes(targets[fullest])[0] <= count_indexes(emptiest)[0] + 1:
            break
        del targets[fullest]
        targets[fullest] = emptiest
    return {drive: place for drive, place in targets.items() if drive in chosen}


def is_in_place(status: DriveStatus, target: IndexStatus | None) -> bool:
    """Returns whether a drive in service has its index where it is wanted."""
    return (status.index and status.index.directory) == (target and target.directory)


def label_disks(inventory: Inventory, me: NodeId, targets: Targets) -> dict[DriveId, int]:
    """Returns `DriveEntry.index_disk` for these drives. The id of a disk cannot serve, since a reboot changes it."""
    labels: dict[int, int] = {}
    for entry in inventory.layout.drives:
        status = inventory.statuses.get(entry.drive)
        if status is None or status.index is None or not entry.index_disk:
            continue
        if is_in_place(status, targets.get(entry.drive, status.index)):
            labels.setdefault(status.index.disk, entry.index_disk)
    for target in filter(None, targets.values()):
        labels.setdefault(target.disk, 1 + crc32c.crc32c(f"{me} {target.directory}".encode()))
    return {drive: labels[target.disk] if target else 0 for drive, target in targets.items()}


def expect_index_disks(inventory: Inventory, targets: Targets) -> Mapping[DriveId, int]:
    """Returns the result of `find_index_disks` after these moves. The layout speaks for the drives that are down."""
    statuses = [
        replace(status, index=targets.get(drive, status.index))
        for drive, status in inventory.statuses.items()
    ]
    disks = find_index_disks(statuses)
    labels = inventory.layout.index_disks
    known = {labels[drive]: disk for drive, disk in disks.items() if drive in labels}
    return disks | {
        drive: known.get(label, label)
        for drive, label in labels.items()
        if drive not in inventory.statuses
    }


def judge_targets(
    inventory: Inventory, targets: Targets, labels: Mapping[DriveId, int]
) -> tuple[bool, int]:
    """Returns whether the store will depend on one disk with indexes, and how many bytes of shards the planner moves.

    It takes seconds in a large store. Raises ConfigError if the data would not fit afterwards.
    """
    layout = inventory.with_new_drives()
    with suppress(WrongStepError):
        layout = set_index_disks(layout, labels)
    before = with_target_code(layout, present_assignment(layout))
    after = plan_final_assignment(layout)
    moved = round(forecast.moved_share(before, after) * inventory.user_bytes)
    needed = round(inventory.user_bytes / FULL_FRACTION)
    if moved and (lack := forecast.shortage(disks_of(layout), after, needed, None)):
        raise ConfigError(
            f"drives whose indexes share a disk may hold only a part of each object. {lack.describe()}"
        )
    expected = expect_layout(layout, after)
    return depends_on_one(expected, expect_index_disks(inventory, targets)), moved
