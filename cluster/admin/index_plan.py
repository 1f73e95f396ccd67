"""Chooses the directories for the indexes of a node's drives, and judges the result (ADR 93). Pure."""

from collections.abc import Mapping, Sequence
from contextlib import suppress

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

# The directory in which the index of each drive is to be. None stands for the drive itself.
type Targets = Mapping[DriveId, IndexStatus | None]
DEPENDENCE = "the store would not survive the loss of one disk with indexes, although its shard files are on others"


def choose_targets(
    own_drives: Sequence[DriveStatus], chosen: Sequence[DriveId], directories: Sequence[IndexStatus]
) -> Targets:
    """Spreads the indexes of the `chosen` drives evenly over the disks of `directories`, moving as few as possible.

    `own_drives` are all drives of the node, because the indexes that stay count as well. Without `directories`, each
    index returns to its drive. The result is in the order of the moves, so planning again half-way has the same end.
    """
    if not directories:
        return dict.fromkeys(chosen)
    by_path = {directory.directory: directory for directory in directories}
    targets = {
        status.drive: by_path[status.index.directory]
        for status in own_drives
        if status.index and status.index.directory in by_path
    }

    def count_indexes(directory: IndexStatus) -> tuple[int, int]:
        """Returns the number of indexes on the disk, and in the directory."""
        on_disk = [target for target in targets.values() if target.disk == directory.disk]
        return len(on_disk), on_disk.count(directory)

    for drive in chosen:
        targets.setdefault(drive, min(directories, key=count_indexes))
    # Indexes move from the fullest disk to the emptiest one, until their numbers differ by at most one.
    while chosen:
        drive_on_fullest = max(chosen, key=lambda drive: count_indexes(targets[drive]))
        emptiest = min(directories, key=count_indexes)
        most, _ = count_indexes(targets[drive_on_fullest])
        fewest, _ = count_indexes(emptiest)
        if most <= fewest + 1:
            break
        del targets[drive_on_fullest]  # so that this move comes last in the result
        targets[drive_on_fullest] = emptiest
    return {drive: directory for drive, directory in targets.items() if drive in chosen}


def is_in_place(status: DriveStatus, target: IndexStatus | None) -> bool:
    """Returns whether a drive in service has its index where it is wanted."""
    present = status.index.directory if status.index else None
    wanted = target.directory if target else None
    return present == wanted


def label_disks(inventory: Inventory, me: NodeId, targets: Targets) -> dict[DriveId, int]:
    """Returns for each drive in `targets` the label of its index's disk, to be stored as `DriveEntry.index_disk`.

    Indexes on the same disk get the same label, and 0 means that the index is on its own drive. The id of a disk cannot
    serve as the label, because a reboot changes it.
    """
    label_of_disk: dict[int, int] = {}
    # A disk keeps its label if an index stays on it. Any other disk gets a new one.
    for entry in inventory.layout.drives:
        status = inventory.statuses.get(entry.drive)
        if status is None or status.index is None or not entry.index_disk:
            continue
        if is_in_place(status, targets.get(entry.drive, status.index)):
            label_of_disk.setdefault(status.index.disk, entry.index_disk)
    for target in filter(None, targets.values()):
        label_of_disk.setdefault(
            target.disk, 1 + crc32c.crc32c(f"{me} {target.directory}".encode())
        )
    return {drive: label_of_disk[target.disk] if target else 0 for drive, target in targets.items()}


def expect_index_disks(inventory: Inventory, targets: Targets) -> Mapping[DriveId, int]:
    """Returns for each drive the id of the disk with external indexes that it will need after these moves.

    A drive that is down cannot report its disk. It is matched with the others by its label in the layout.
    """
    statuses = [
        replace(status, index=targets.get(drive, status.index))
        for drive, status in inventory.statuses.items()
    ]
    disks = find_index_disks(statuses)
    labels = inventory.layout.index_disks
    disk_of_label = {labels[drive]: disk for drive, disk in disks.items() if drive in labels}
    return disks | {
        drive: disk_of_label.get(label, label)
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
