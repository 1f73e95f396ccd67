"""Decides at startup which directories to open as drives, which to format, and which to leave alone.

A directory is formatted only if none of the node's directories holds a drive yet, or if the other drives are marked
`forming`, which means that the first start was interrupted. Drives are recognized by id rather than by path. A drive
whose directory is empty is MISSING, because an unmounted disk looks exactly like an empty directory. A directory with
foreign files, another node's drive or a copy of a drive is WRONG. The node never writes to it and runs without it.
"""

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

import msgspec
from msgspec.structs import replace

from cluster.base.errors import ConfigError
from cluster.base.ids import ClusterId, DriveId, NodeId
from cluster.drives.drive import DriveState
from cluster.engine.local.file_system.directory_calls import call_for_directories
from cluster.engine.local.file_system.file_ops import FileOps
from cluster.engine.local.format import (
    DirectoryContent,
    Format,
    FoundDirectory,
    NodeDrive,
    describe_unreadable,
    inspect_directory,
    write_format,
)
from cluster.engine.local.shards.files import make_directories
from cluster.erasure.profile import choose_code
from cluster.state.durable_files import create_directory
from cluster.state.locations import DriveLocation, parse_location

type Owner = tuple[ClusterId, NodeId]
NO_ANSWER = "does not answer (its disk may hang)"
NOT_NAMED = "was not named: add it to --drives or, if this node is a copy, add a copy of it"
_HAS_LEFT = "holds a drive that has left this node"


class Slot(msgspec.Struct, frozen=True, kw_only=True):
    """One drive of the node and what to do with it at startup."""

    member: NodeDrive
    path: DriveLocation
    state: DriveState  # ACTIVE means that the drive is to be opened
    reason: str = ""
    format_it: bool = False


class Plan(msgspec.Struct, frozen=True, kw_only=True):
    """The node's drives. `forming` is true during the first start, including one that resumes after an interruption."""

    cluster: ClusterId
    node: NodeId
    code: str
    slots: tuple[Slot, ...]
    forming: bool
    # The configured directories. A missing drive may reappear in any of them.
    directories: tuple[DriveLocation, ...]
    left_out: tuple[FoundDirectory, ...] = ()  # directories without a drive of this node
    revision: int = 0  # revision of the drive list; see Format
    # Directories that hold a copy of a drive.
    copies: Mapping[DriveLocation, DriveId] = msgspec.field(default_factory=dict)
    # Directories that hold a drive which is no longer on the node's list.
    former: Mapping[DriveLocation, DriveId] = msgspec.field(default_factory=dict)
    ancestors: tuple[ClusterId, ...] = ()  # see Layout

    @property
    def origin(self) -> ClusterId:
        """The id in the headers of shards; see Layout."""
        return self.ancestors[0] if self.ancestors else self.cluster

    @property
    def is_new(self) -> bool:
        """Whether all drives are formatted at this start."""
        return all(slot.format_it for slot in self.slots)

    @property
    def unnamed(self) -> set[DriveLocation]:
        """The last known paths of the drives that were not named. On a copy of a node, these are the original's."""
        return {slot.path for slot in self.slots}.difference(self.directories)


class AssignedNames(msgspec.Struct, frozen=True, kw_only=True):
    """The ids that a cluster gives to a new node and its drives."""

    cluster: ClusterId
    node: NodeId
    code: str
    drives: tuple[DriveId, ...]  # in the order of the directories
    ancestors: tuple[ClusterId, ...] = ()  # see Layout


def inspect_directories(paths: Sequence[DriveLocation]) -> list[FoundDirectory]:
    """Inspects directories without modifying them. One that is unreadable or hangs is reported as DAMAGED."""

    def work(path: DriveLocation) -> FoundDirectory:
        try:
            return inspect_directory(path)
        except OSError as error:
            return describe_unreadable(path, error)

    answers = call_for_directories(work, paths)
    return [
        answers.get(path)
        or FoundDirectory(path=path, content=DirectoryContent.DAMAGED, detail=NO_ANSWER)
        for path in paths
    ]


def plan_drives(
    directories: Sequence[FoundDirectory],
    *,
    code: str | None,
    new_id: Callable[[], bytes],
    owner: Owner | None = None,
    last_paths: Mapping[DriveId, DriveLocation] | None = None,
    names: AssignedNames | None = None,
) -> Plan:
    """Decides what to do with each directory.

    Args:
        directories: The result of `inspect_directories` for the configured directories.
        code: The erasure code that the operator requested for a new store, if any.
        new_id: Returns 16 random bytes.
        owner: The cluster and node that the drives should belong to, according to the state directory.
        last_paths: The last known path of each drive, according to the state directory.
        names: The ids to give to new drives. If None, they are generated.

    Raises:
        ConfigError: The directories cannot be used. The message says what the operator can do.
    """
    if not any(directory.format for directory in directories):
        refuse_used_directories(directories)
        if names is None:
            names = _generate_ids(choose_code(code, len(directories)), len(directories), new_id)
        return _plan_first_start(directories, names)
    return plan_known_drives(directories, owner=owner, last_paths=last_paths)


def plan_known_drives(
    directories: Sequence[FoundDirectory],
    *,
    owner: Owner | None,
    last_paths: Mapping[DriveId, DriveLocation] | None,
) -> Plan:
    """Does the work of `plan_drives` when at least one directory already holds a drive."""
    owner = find_owner(directories, owner)
    directories = [_reject_foreign_drive(directory, owner) for directory in directories]
    formats = [directory.format for directory in directories if directory.format is not None]
    # A format that is no longer `forming` is newer than one that is.
    reference = max(formats, key=lambda form: (not form.forming, form.revision))
    members = reference.members
    known_paths = {member.drive: parse_location(member.path) for member in members}
    known_paths.update(last_paths or {})
    copies = _find_copies(directories, known_paths)
    directories = [_reject_copy(directory, copies) for directory in directories]
    former = {
        directory.path: directory.format.drive
        for directory in directories
        if directory.format and _reject_former_drive(directory, members).format is None
    }
    directories = [_reject_former_drive(directory, members) for directory in directories]
    forming = all(form.forming for form in formats)
    assigned = _assign_directories(members, directories, known_paths)
    slots = tuple(
        _make_slot(member, directory, directories, forming=forming)
        for member, directory in zip(members, assigned, strict=True)
    )
    in_use = {slot.path for slot in slots}
    left_out = tuple(
        _explain_unused(directory) for directory in directories if directory.path not in in_use
    )
    return Plan(
        cluster=reference.cluster,
        ancestors=reference.ancestors,
        node=reference.node,
        code=reference.code,
        slots=slots,
        forming=forming,
        directories=tuple(directory.path for directory in directories),
        left_out=left_out,
        revision=reference.revision,
        copies=copies,
        former=former,
    )


def _generate_ids(code: str, drives: int, new_id: Callable[[], bytes]) -> AssignedNames:
    """Returns random ids for a new store whose first node has this many `drives`."""
    return AssignedNames(
        code=code,
        drives=tuple(DriveId(new_id()) for _ in range(drives)),
        cluster=ClusterId(new_id()),
        node=NodeId(int.from_bytes(new_id()[:4], "big")),
    )


def find_owner(directories: Sequence[FoundDirectory], owner: Owner | None) -> Owner:
    """Returns `owner` if it has any of the drives or, if `owner` is None, the node that has the most.

    Raises ConfigError if `owner` has none of them, or if there is a tie.
    """
    formats = [directory.format for directory in directories if directory.format is not None]
    counts = Counter((form.cluster, form.node) for form in formats)
    if owner is not None and owner in counts:
        return owner
    (first, most), *others = counts.most_common()
    if owner is None and all(count < most for _, count in others):
        return first
    expected_cluster, _ = owner or first
    if all(form.cluster == expected_cluster for form in formats):
        raise ConfigError(_explain_other_nodes(directories, owner))
    listed = ", ".join(
        f"{directory.path} ({directory.format.cluster.hex()[:8]})"
        for directory in directories
        if directory.format
    )
    if owner is None:
        raise ConfigError(
            f"these directories belong to different clusters: {listed}. Use the directories of only one."
        )
    raise ConfigError(
        f"the state directory belongs to cluster {expected_cluster.hex()[:8]}, and these drives do not: "
        f"{listed}. Mount that cluster's drives, or pass the state directory of these drives with --state."
    )


def _explain_other_nodes(directories: Sequence[FoundDirectory], owner: Owner | None) -> str:
    """Returns advice for drives of the right cluster that belong to several nodes, or to a node other than `owner`."""
    paths: dict[NodeId, list[str]] = {}
    for directory in directories:
        if directory.format is not None:
            paths.setdefault(directory.format.node, []).append(str(directory.path))
    listed = "; ".join(f"node {node} has {', '.join(own)}" for node, own in paths.items())
    problem = (
        "these drives belong to several nodes of one cluster"
        if owner is None
        else f"the state directory belongs to node {owner[1]}, and these drives do not"
    )
    return (
        f"{problem}: {listed}. Start each node with its own drives, state directory and ports; they may run on one "
        "machine. A node that has joined again with new disks keeps the state directory of its old ones in the "
        "subdirectory `former`. "
        "`storectl cluster restore FILE --state DIR` makes a state directory from the backup, and --seed "
        "tells a node the new address of another. To copy the objects out instead, use `storectl salvage`."
    )


def _reject_foreign_drive(directory: FoundDirectory, owner: Owner) -> FoundDirectory:
    """Marks the directory as FOREIGN if it holds a drive of another node."""
    form = directory.format
    if form is None or (form.cluster, form.node) == owner:
        return directory
    whose = "another cluster" if form.cluster != owner[0] else "another node"
    return FoundDirectory(
        path=directory.path, content=DirectoryContent.FOREIGN, detail=f"holds a drive of {whose}"
    )


def _find_copies(
    directories: Sequence[FoundDirectory], known_paths: Mapping[DriveId, DriveLocation]
) -> dict[DriveLocation, DriveId]:
    """Finds directories that have the id of a drive that is still at its last known path.

    If the drive is no longer at that path, a copy cannot be distinguished from the original.
    """
    drives = {
        directory.path: directory.format.drive
        for directory in directories
        if directory.format is not None
    }
    at_known_paths = {drive for path, drive in drives.items() if known_paths.get(drive) == path}
    return {
        path: drive
        for path, drive in drives.items()
        if drive in at_known_paths and path != known_paths[drive]
    }


def _reject_copy(
    directory: FoundDirectory, copies: Mapping[DriveLocation, DriveId]
) -> FoundDirectory:
    """Marks the directory as FOREIGN if `copies` lists it with the drive that it holds."""
    if directory.format is None or copies.get(directory.path) != directory.format.drive:
        return directory
    return FoundDirectory(
        path=directory.path,
        content=DirectoryContent.FOREIGN,
        detail="holds a copy of another drive",
    )


def _reject_former_drive(directory: FoundDirectory, members: Sequence[NodeDrive]) -> FoundDirectory:
    """Marks the directory as FOREIGN if it holds a drive that was replaced or retired."""
    if directory.format is None or directory.format.drive in {member.drive for member in members}:
        return directory
    return FoundDirectory(
        path=directory.path,
        content=DirectoryContent.FOREIGN,
        detail=_HAS_LEFT,
    )


def _explain_unused(directory: FoundDirectory) -> FoundDirectory:
    """Adds advice for the operator to an empty directory that no drive of the node uses."""
    if directory.content is not DirectoryContent.EMPTY:
        return directory
    return replace(
        directory, detail="is empty and not a drive yet: add it with `storectl drive add`"
    )


def _assign_directories(
    members: Sequence[NodeDrive],
    directories: Sequence[FoundDirectory],
    known_paths: Mapping[DriveId, DriveLocation],
) -> list[FoundDirectory]:
    """Assigns each drive the directory with its id, or else the one at its last known path, or else any spare one."""
    assigned: dict[DriveId, FoundDirectory] = {}
    for directory in directories:
        if directory.format is not None:
            assigned.setdefault(directory.format.drive, directory)

    by_path = {directory.path: directory for directory in directories}
    taken = {directory.path for directory in assigned.values()}
    uses = Counter(known_paths[member.drive] for member in members)
    for member in members:
        path = known_paths[member.drive]
        if member.drive in assigned or path not in by_path:
            continue
        # A drive that is being replaced can share its last known path with its replacement.
        if path not in taken or uses[path] > 1:
            assigned[member.drive] = by_path[path]
            taken.add(path)

    spare = (directory for directory in directories if directory.path not in taken)
    return [
        assigned.get(member.drive) or next(spare, _describe_unnamed(known_paths[member.drive]))
        for member in members
    ]


def _describe_unnamed(path: DriveLocation) -> FoundDirectory:
    """Returns the stand-in for the last known path of a drive, if the start command does not name that path."""
    return FoundDirectory(path=path, content=DirectoryContent.UNNAMED, detail=NOT_NAMED)


def _select_holding(directories: Sequence[FoundDirectory], drive: DriveId) -> list[FoundDirectory]:
    """Returns the directories that hold a drive with this id. There are several only if the drive was copied."""
    return [
        directory
        for directory in directories
        if directory.format is not None and directory.format.drive == drive
    ]


def refuse_unusable_urls(directories: Sequence[FoundDirectory]) -> None:
    """Raises ConfigError if it is unknown what one of the URLs holds."""
    for directory in directories:
        if directory.content in {DirectoryContent.UNREACHABLE, DirectoryContent.REFUSED}:
            raise ConfigError(f"{directory.path} {directory.detail}")


def refuse_used_directories(directories: Sequence[FoundDirectory]) -> None:
    """Raises ConfigError if any of the directories must not be formatted."""
    refuse_unusable_urls(directories)
    for directory in directories:
        if directory.content is DirectoryContent.FOREIGN:
            raise ConfigError(
                f"{directory.path} {directory.detail}: storectl only formats empty directories. "
                "Empty it or choose another."
            )
        if directory.content is DirectoryContent.DAMAGED:
            raise ConfigError(
                f"{directory.path}: no copy of format.json is readable ({directory.detail}), and no other "
                "drive of its node was named. Name all drives of the node."
            )


def _plan_first_start(directories: Sequence[FoundDirectory], names: AssignedNames) -> Plan:
    """Returns the plan that formats all directories, with these ids. Raises ConfigError if the numbers differ."""
    if len(directories) != len(names.drives):
        raise ConfigError(
            f"this node's first start began with {len(names.drives)} drives, and {len(directories)} are named now: "
            "name the same ones. `storectl drive add` adds others later"
        )
    members = tuple(
        NodeDrive(drive=drive, path=str(directory.path), position=number)
        for number, (directory, drive) in enumerate(zip(directories, names.drives, strict=True))
    )
    return Plan(
        cluster=names.cluster,
        ancestors=names.ancestors,
        node=names.node,
        code=names.code,
        slots=tuple(
            Slot(member=member, path=directory.path, state=DriveState.ACTIVE, format_it=True)
            for member, directory in zip(members, directories, strict=True)
        ),
        forming=True,
        directories=tuple(directory.path for directory in directories),
    )


def _make_slot(
    member: NodeDrive,
    directory: FoundDirectory,
    directories: Sequence[FoundDirectory],
    *,
    forming: bool,
) -> Slot:
    """Decides the state of a drive whose assigned directory is `directory`, one of `directories`."""

    def unusable(state: DriveState, reason: str) -> Slot:
        return Slot(member=member, path=directory.path, state=state, reason=reason)

    holders = _select_holding(directories, member.drive)
    if len(holders) > 1:
        listed = " and ".join(str(holder.path) for holder in holders)
        return unusable(DriveState.WRONG, f"{listed} carry the same identity: remove the copy")
    if holders:
        return Slot(member=member, path=directory.path, state=DriveState.ACTIVE)
    is_vacant = directory.content in {DirectoryContent.EMPTY, DirectoryContent.ABSENT}
    if forming and is_vacant:
        return Slot(member=member, path=directory.path, state=DriveState.ACTIVE, format_it=True)
    state, reason = _explain_absence(directory)
    if is_vacant and isinstance(directory.path, Path) and str(directory.path) != member.path:
        reason += f", or correct its path, which was {member.path} at first"
    return unusable(state, reason)


def _explain_absence(directory: FoundDirectory) -> tuple[DriveState, str]:
    """Returns the state of a drive that is not at its location, and the reason."""
    if directory.detail == NO_ANSWER:
        return (
            DriveState.HUNG,
            f"{directory.path} {NO_ANSWER}: the drive returns when the disk responds",
        )
    if directory.content is DirectoryContent.UNREACHABLE:
        reason = f"{directory.path} {directory.detail}. The drive returns when the server does"
        return DriveState.MISSING, reason
    if directory.content is DirectoryContent.REFUSED:
        return DriveState.WRONG, f"{directory.path} {directory.detail}"
    if directory.has_io_error:
        return DriveState.MISSING, f"{directory.path} {directory.detail}: mount the disk again"
    if directory.detail == _HAS_LEFT:
        return DriveState.WRONG, (
            f"{directory.path} {_HAS_LEFT}: if that disk is mounted over its replacement, unmount it. "
            "If the replacement is lost, empty the directory, and run `storectl drive replace`"
        )
    if directory.content in {DirectoryContent.FOREIGN, DirectoryContent.DAMAGED}:
        reason = f"{directory.path} {directory.detail}: put the drive back"
        return DriveState.WRONG, reason
    if directory.format is not None:
        reason = (
            f"{directory.path} holds another drive of this node, and this drive was not found: put it back. "
            "To use both disks, mount one at another path, and restart the node with that path added to its others"
        )
        return DriveState.MISSING, reason
    if directory.content is DirectoryContent.UNNAMED:
        return DriveState.MISSING, f"{directory.path} {directory.detail}"
    what = "is empty" if directory.content is DirectoryContent.EMPTY else directory.detail
    remedy = "mount the drive" if isinstance(directory.path, Path) else "restore it from a backup"
    return DriveState.MISSING, f"{directory.path} {what}: {remedy}"


def find_drive(slot: Slot, plan: Plan) -> Slot:
    """Searches the node's directories for a drive and returns its updated slot. This blocks, and formats nothing."""
    owner = plan.cluster, plan.node
    directories = [
        _reject_foreign_drive(directory, owner)
        for directory in inspect_directories(plan.directories)
    ]
    copies = _find_copies(directories, {slot.member.drive: slot.path}) | dict(plan.copies)
    directories = [_reject_copy(directory, copies) for directory in directories]
    members = [slot.member, *(other.member for other in plan.slots)]
    directories = [_reject_former_drive(directory, members) for directory in directories]
    candidates = _select_holding(directories, slot.member.drive)
    if not candidates:
        # What its last path holds now explains why the drive is absent.
        candidates = [directory for directory in directories if directory.path == slot.path]
    if not candidates:
        return slot
    return _make_slot(slot.member, candidates[0], directories, forming=False)


def format_drives(plan: Plan, files: FileOps) -> None:
    """Formats the new drives. They stay marked `forming` until `mark_formed`, so an interrupted start can resume."""
    members = tuple(slot.member for slot in plan.slots)
    for slot in plan.slots:
        if not slot.format_it:
            continue
        if isinstance(slot.path, Path):
            create_directory(slot.path, sync=files.sync_directory)
        form = Format(
            cluster=plan.cluster,
            ancestors=plan.ancestors,
            node=plan.node,
            drive=slot.member.drive,
            code=plan.code,
            forming=True,
            members=members,
        )
        write_format(slot.path, form, files)
    for slot in plan.slots:
        if plan.forming and slot.state is DriveState.ACTIVE and isinstance(slot.path, Path):
            make_directories(slot.path, files)


def mark_formed(plan: Plan, files: FileOps) -> None:
    """Records on the drives that the first start has completed."""

    def work(path: DriveLocation) -> None:
        try:
            form = inspect_directory(path).format
        except OSError:
            return  # the drive has failed since the node started, and the others suffice
        if form is not None and form.forming:
            write_format(path, replace(form, forming=False), files)

    call_for_directories(
        work, [slot.path for slot in plan.slots if slot.state is DriveState.ACTIVE]
    )
