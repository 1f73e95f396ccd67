"""Divides the rows of one message among the drives that hold them."""

from collections.abc import Sequence

from cluster.base.ids import DriveId
from cluster.drives.drive import Drive
from cluster.metadata.register_client import RegisterClient
from cluster.register.anti_entropy import RowAt


def group_by_drives(
    registers: RegisterClient, rows: Sequence[RowAt], *, only_voters: bool = False
) -> list[tuple[list[Drive], list[RowAt]]]:
    """Groups the drives that hold the same selection of `rows`, and returns each group with that selection.

    Every drive is in one group. The drives of a group can share a message, which is then sent only once to each node.
    With `only_voters`, drives that merely store a row without voting on it are left out.
    """
    drives: dict[DriveId, Drive] = {}
    row_numbers: dict[DriveId, list[int]] = {}
    for number, row_at in enumerate(rows):
        members = registers.directory.of_row(row_at.row)
        indexes = members.readers if only_voters else range(len(members.drives))
        for index in indexes:
            drive = members.drives[index]
            drives[drive.drive_id] = drive
            row_numbers.setdefault(drive.drive_id, []).append(number)
    groups: dict[tuple[int, ...], list[Drive]] = {}
    for drive_id, numbers in row_numbers.items():
        groups.setdefault(tuple(numbers), []).append(drives[drive_id])
    return [(group, [rows[number] for number in numbers]) for numbers, group in groups.items()]
