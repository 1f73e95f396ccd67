"""Divides the rows of one message among the drives that hold them."""

from collections.abc import Sequence

from cluster.base.ids import DriveId
from cluster.drives.drive import Drive
from cluster.metadata.register_client import RegisterClient
from cluster.register.anti_entropy import RowAt


def group_by_drives(
    registers: RegisterClient, rows: Sequence[RowAt], *, only_voters: bool = False
) -> list[tuple[list[Drive], list[RowAt]]]:
    """Returns groups of drives, each with those of the rows that all of its drives hold. A drive is in one group.

    The drives of a group can share a message, which is then sent only once to each node.
    """
    drives: dict[DriveId, Drive] = {}
    held: dict[DriveId, list[int]] = {}
    for number, named in enumerate(rows):
        members = registers.directory.of_row(named.row)
        for index in members.readers if only_voters else range(len(members.drives)):
            drive = members.drives[index]
            drives[drive.drive_id] = drive
            held.setdefault(drive.drive_id, []).append(number)
    groups: dict[tuple[int, ...], list[Drive]] = {}
    for drive_id, numbers in held.items():
        groups.setdefault(tuple(numbers), []).append(drives[drive_id])
    return [(group, [rows[number] for number in numbers]) for numbers, group in groups.items()]
