"""Adds drives to and removes drives from a running node's drive list, which is stored on each of its drives.

The list has a revision number, and the highest revision wins at startup. A new drive receives the new list first, so
after an interruption the node sees either the old list or the new one with a fully formatted drive. All functions
block.
"""

from collections.abc import Collection, Iterable, Sequence
from pathlib import Path

from msgspec.structs import replace

from cluster.base.errors import ConfigError
from cluster.base.ids import DriveId
from cluster.base.presence import is_dir, is_visible
from cluster.drive_lifecycle.start_plan import NOT_NAMED, Plan, Slot, inspect_directories
from cluster.drives.drive import DriveState
from cluster.engine.local.directory_lock import DriveLock
from cluster.engine.local.file_system.directory_calls import call_for_directories
from cluster.engine.local.file_system.file_ops import FileOps
from cluster.engine.local.format import (
    DirectoryContent,
    Format,
    FoundDirectory,
    NodeDrive,
    inspect_directory,
    write_format,
)
from cluster.engine.local.index_damage.former_indexes import retire_index
from cluster.engine.local.opened_mark import mark_opened
from cluster.standing.drive_notes import forget_watermarks
from cluster.state.directory import find_volume
from cluster.state.durable_files import create_directory
from cluster.state.locations import DriveLocation, only_directories


def check_new_directory(
    plan: Plan, path: Path, damaged: Collection[DriveId] = ()
) -> DriveId | None:
    """Checks that a directory can become a new drive of the node, and raises ConfigError if it cannot.

    The directory must be empty or hold one of the `damaged` drives, which are being replaced. Returns the id of that
    drive, or None if the directory is empty.
    """
    for other in only_directories(slot.path for slot in plan.slots):
        overlaps = path.is_relative_to(other) or other.is_relative_to(path)
        if overlaps and path != other:
            raise ConfigError(
                f"{path} and the drive {other} are nested: choose a separate directory"
            )
    (directory,) = inspect_directories([path])
    form = directory.format
    if form is not None:
        is_own = (form.cluster, form.node) == (plan.cluster, plan.node)
        if is_own and form.drive in damaged:
            if path in plan.unnamed:
                raise ConfigError(f"{path} {NOT_NAMED}")
            return form.drive
    if not is_empty_volume(directory):
        raise ConfigError(f"{path} {_describe_use(plan, directory)}")
    return None


def is_empty_volume(directory: FoundDirectory) -> bool:
    """Returns whether a directory is empty, or has yet to be created in a volume of `node start DIR...`."""
    if directory.content is DirectoryContent.ABSENT and isinstance(directory.path, Path):
        volume = find_volume(directory.path)
        return is_visible(volume) and is_dir(volume)
    return directory.content is DirectoryContent.EMPTY


def _describe_use(plan: Plan, directory: FoundDirectory) -> str:
    """Returns a message that says why a directory cannot become a drive, and what to do about it."""
    form = directory.format
    if form is None:
        if directory.content is DirectoryContent.ABSENT:
            return "does not exist: mount the new disk there, or create the directory"
        return f"{directory.detail}: only an empty directory can become a drive. Empty it, or choose another"
    if (form.cluster, form.node) != (plan.cluster, plan.node):
        whose = "another store" if form.cluster != plan.cluster else "another node"
        return f"holds a drive of {whose}: only an empty directory can become a drive"
    if form.drive in {slot.member.drive for slot in plan.slots}:
        return f"holds drive {form.drive.hex()[:8]} of this node already"
    return (
        "holds a drive that has left this node: empty the directory if its data is no longer needed"
    )


def format_added_drive(
    plan: Plan,
    path: Path,
    drive: DriveId,
    others: Sequence[DriveLocation],
    files: FileOps,
    damaged: Collection[DriveId] = (),
) -> Plan:
    """Formats a directory as a new drive, and returns the node's plan with that drive as the last slot.

    `others` are the directories of the node's open drives, which receive the new list. If the directory holds one
    of the `damaged` drives, which are being replaced, the new drive keeps its shard files and starts with an empty
    index.

    Raises:
        ConfigError: The directory is unsuitable, or the format or the list could not be written.
    """
    former = check_new_directory(plan, path, damaged)
    # The layout assigns the real position later.
    member = NodeDrive(drive=drive, path=str(path), position=0)
    slot = Slot(member=member, path=path, state=DriveState.ACTIVE)
    changed = replace(
        plan,
        slots=(*plan.slots, slot),
        revision=plan.revision + 1,
        directories=tuple(dict.fromkeys((*plan.directories, path))),
        left_out=tuple(directory for directory in plan.left_out if directory.path != path),
    )
    form = Format(
        cluster=plan.cluster,
        node=plan.node,
        drive=drive,
        code=plan.code,
        forming=False,
        members=_members(changed),
        revision=changed.revision,
        ancestors=plan.ancestors,
    )
    try:
        if former is not None:
            _drop_index(path, former, files)
        create_directory(path, sync=files.sync_directory)
        write_format(path, form, files)
    except OSError as error:
        raise ConfigError(f"{path} cannot be formatted: {error}") from error
    _require_stored(changed, others, files)
    return changed


def _drop_index(path: Path, former: DriveId, files: FileOps) -> None:
    """Takes away the index of a drive that is permanently retired. Raises ConfigError or OSError.

    The drive is first marked as opened. Otherwise a crash could let it reopen with an empty index
    and vote as if it had made no promises.
    """
    lock = DriveLock(path)  # fails if the drive is still open
    try:
        mark_opened(path, former)  # a damaged file would count for the new drive, too
        forget_watermarks(path)  # the new drive is no witness of the old one's time
        retire_index(path, former, files)
    finally:
        lock.release()


def drop_from_list(
    plan: Plan, drive: DriveId, others: Sequence[DriveLocation], files: FileOps
) -> Plan:
    """Removes a drive from the list permanently, leaving its directory untouched. Raises ConfigError."""
    slots = tuple(slot for slot in plan.slots if slot.member.drive != drive)
    changed = replace(plan, slots=slots, revision=plan.revision + 1)
    _require_stored(changed, others, files)
    return changed


def _require_stored(plan: Plan, others: Sequence[DriveLocation], files: FileOps) -> None:
    """Writes the new drive list to the `others`. Raises ConfigError if there are some, and none has stored it."""
    if others and not store_list(plan, others, files):
        raise ConfigError(
            "none of the node's drives could store the new list of drives: `cluster status` shows their state"
        )


def store_list(plan: Plan, roots: Iterable[DriveLocation], files: FileOps) -> bool:
    """Writes the drive list to the drives that have an older revision. Returns whether any drive now has it."""

    def work(root: DriveLocation) -> bool:
        try:
            form = inspect_directory(root).format
            if form is None:
                return False
            if form.revision < plan.revision:
                changed = replace(form, members=_members(plan), revision=plan.revision)
                write_format(root, changed, files)
        except OSError:
            return False  # this drive is failing, but another may store the list
        return True

    return any(call_for_directories(work, roots).values())


def _members(plan: Plan) -> tuple[NodeDrive, ...]:
    return tuple(slot.member for slot in plan.slots)
