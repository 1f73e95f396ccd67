"""Changes the list of a node's drives while the node runs. Every drive of the node stores the whole list.

The list has a revision, and the highest one counts at a start. A new drive gets the new list first: so a start after an
interruption knows either the old list or the new one, and the new drive is ready in both cases. All functions block.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from pathlib import Path
from types import MappingProxyType

from msgspec.structs import replace

from cluster.base.errors import ConfigError
from cluster.base.ids import DriveId
from cluster.drives.drive import DriveState
from cluster.drives.index.sqlite import INDEX_FILE
from cluster.drives.local.directory_calls import call_for_folders
from cluster.drives.local.directory_lock import DriveLock
from cluster.drives.local.file_ops import FileOps
from cluster.drives.local.format import (
    FolderContent,
    Format,
    FoundFolder,
    NodeDrive,
    inspect_folder,
    store_fault,
    write_format,
)
from cluster.drives.slots.start_plan import Plan, Slot, inspect_folders


def check_new_folder(plan: Plan, path: Path, damaged: Collection[DriveId] = ()) -> DriveId | None:
    """Raises ConfigError unless the folder can become another drive of the node.

    `damaged`: faulty drives of the node that are given up. Returns the one that the folder holds; None: it is empty.
    """
    for slot in plan.slots:
        inside, outside = path.is_relative_to(slot.path), slot.path.is_relative_to(path)
        if path != slot.path and (inside or outside):
            raise ConfigError(
                f"{path} and the drive {slot.path} lie in each other: name a folder apart"
            )
    (found,) = inspect_folders([path])
    form = found.format
    if (
        form is not None
        and form.drive in damaged
        and (form.cluster, form.node) == (plan.cluster, plan.node)
    ):
        return form.drive
    if found.content is not FolderContent.EMPTY:
        raise ConfigError(f"{path} {_describe_use(plan, found)}")
    return None


def _describe_use(plan: Plan, found: FoundFolder) -> str:
    """Why a folder cannot become a drive, and what to do."""
    form = found.format
    if form is None:
        if found.content is FolderContent.ABSENT:
            return "does not exist: mount the new disk there, or make the folder"
        return f"{found.detail}: only an empty folder becomes a drive. Empty it, or name another"
    if (form.cluster, form.node) != (plan.cluster, plan.node):
        whose = "another store" if form.cluster != plan.cluster else "another node"
        return f"holds a drive of {whose}: only an empty folder becomes a drive"
    if form.drive in {slot.member.drive for slot in plan.slots}:
        return f"holds drive {form.drive.hex()[:8]} of this node already"
    return "holds a drive that has left this node: empty the folder if nothing of it is needed"


def take_in_folder(
    plan: Plan,
    path: Path,
    drive: DriveId,
    others: Sequence[Path],
    files: FileOps,
    damaged: Mapping[DriveId, str] = MappingProxyType({}),
) -> Plan:
    """Formats a folder as another drive. Returns the node's plan with it as the last slot.

    `others`: the folders of the node's open drives. `damaged`: faulty drives that are given up, and why they are out:
    the new drive keeps the shards in such a folder, and gets an index of its own. Raises ConfigError.
    """
    former = check_new_folder(plan, path, damaged)
    member = NodeDrive(
        drive=drive, path=str(path), set_id=0, position=0
    )  # the layout will place it
    slot = Slot(member=member, path=path, state=DriveState.ACTIVE)
    changed = replace(
        plan,
        slots=(*plan.slots, slot),
        revision=plan.revision + 1,
        folders=tuple(dict.fromkeys((*plan.folders, path))),
        left_out=tuple(found for found in plan.left_out if found.path != path),
    )
    form = Format(
        cluster=plan.cluster, node=plan.node, drive=drive, code=plan.code, forming=False,
        members=_members(changed), revision=changed.revision,
    )  # fmt: skip
    try:
        if former is not None:
            _drop_index(path, former, damaged[former], files)
        write_format(path, form, files)
    except OSError as error:
        raise ConfigError(f"{path} cannot be formatted: {error}") from error
    _require_stored(changed, others, files)
    return changed


def _drop_index(path: Path, former: DriveId, reason: str, files: FileOps) -> None:
    """Removes the index of a drive that never comes back. Raises ConfigError, OSError.

    The folder itself says so before: with an empty index the drive would vote as if it had promised nothing.
    """
    lock = DriveLock(path)  # until the drive is closed
    try:
        if not store_fault([path], former, reason, files):
            raise ConfigError(f"{path} cannot be written: its disk is broken, or hangs")
        for file in path.glob(f"{INDEX_FILE}*"):
            files.unlink(file)
        files.sync_directory(path)
    finally:
        lock.release()


def drop_from_list(plan: Plan, drive: DriveId, others: Sequence[Path], files: FileOps) -> Plan:
    """Takes a drive out of the list for good: its folder is left alone, and never opened again. Raises ConfigError."""
    slots = tuple(slot for slot in plan.slots if slot.member.drive != drive)
    changed = replace(plan, slots=slots, revision=plan.revision + 1)
    _require_stored(changed, others, files)
    return changed


def _require_stored(plan: Plan, others: Sequence[Path], files: FileOps) -> None:
    if others and not store_list(plan, others, files):
        raise ConfigError(
            "none of the node's drives could store the new list of drives: `cluster status` shows their state"
        )


def store_list(plan: Plan, roots: Iterable[Path], files: FileOps) -> bool:
    """Writes the list of drives into those that have an older one. Returns whether any drive has it now."""
    members = {member.drive: member for member in _members(plan)}

    def work(root: Path) -> bool:
        try:
            form = inspect_folder(root).format
            if form is None:
                return False
            if form.revision < plan.revision:
                faults = {member.drive: member.faulty for member in form.members}
                listed = tuple(
                    replace(member, faulty=member.faulty or faults.get(drive, ""))
                    for drive, member in members.items()
                )
                changed = replace(form, members=listed, revision=plan.revision)
                write_format(root, changed, files)
        except OSError:
            return False  # the drive has an error of its own; another one may store the list
        return True

    return any(call_for_folders(work, roots).values())


def _members(plan: Plan) -> tuple[NodeDrive, ...]:
    return tuple(slot.member for slot in plan.slots)
