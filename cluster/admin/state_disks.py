"""Says what the loss of a disk costs that holds a state directory as well as a drive (ADR 11)."""

import shlex
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

import attrs

from cluster.base.errors import ConfigError
from cluster.base.ids import NodeId
from cluster.drives.drive import ANSWERING, DriveStatus
from cluster.layout.names import name_of
from cluster.layout.partitions import Code
from cluster.node.running import Node
from cluster.state.key_shares import choose_threshold


@attrs.frozen
class SharedStateDisk:
    """A disk with the state directory of a node, one drive on it, and the number of the node's drives elsewhere."""

    node_name: str
    drive: DriveStatus
    others: int  # the number of the node's drives on other disks
    has_peers: bool
    can_fetch_keys: bool  # from a peer, by the cluster secret
    has_key_server: bool
    # Only this disk records where the node's other drives are. That is not known of other nodes.
    is_only_trace: bool

    def describe(self) -> str:
        """Returns the fact as a clause."""
        return describe_sharing(self.drive.state_directory, self.node_name, self.drive.path)


def describe_sharing(state: object, node_name: str, drive: object) -> str:
    """Returns the clause that a state directory is on the disk of a drive."""
    return f"the state directory {state} of node {node_name} is on the same disk as {drive}"


def advise_move(state: object) -> str:
    """Returns the sentence, without its period, that gives the command for moving a state directory."""
    return (
        f"Stop the node, and run `storectl node move-state NEW --state {shlex.quote(str(state))}` there, where "
        "NEW is a directory on a disk without drives"
    )


def find_shared_state_disks(
    node: Node, drives: Iterable[tuple[NodeId, DriveStatus]]
) -> Iterator[SharedStateDisk]:
    """Yields the shared disk of each node that also has drives elsewhere. Any other node fails as a whole anyway."""
    layout = node.layout
    by_node = defaultdict[NodeId, list[DriveStatus]](list)
    for host, drive in drives:
        by_node[host].append(drive)
    for host, own in by_node.items():
        sharers = [status for status in own if status.state_directory]
        disks = {status.usage.disk for status in sharers if status.usage}
        others = sum(status.usage.disk not in disks for status in own if status.usage)
        if sharers and others:
            yield SharedStateDisk(
                name_of(layout, host),
                sharers[0],
                others,
                has_peers=len(layout.nodes) > 1,
                can_fetch_keys=_can_fetch_keys(node, host),
                has_key_server=bool(node.rotation.record.wrapped_keys),
                is_only_trace=host == node.core.me and node.state_disk.is_only_trace,
            )


def _can_fetch_keys(node: Node, host: NodeId) -> bool:
    """Returns whether a member and one of its peers are known to have a valid cluster secret (ADR 112)."""
    if node.member is None or node.member.is_secret_revoked:
        return False
    # Only a node with the secret records the depths of its drives.
    holders = [member for member in node.layout.members if node.layout.mount_depths_of(member)]
    return host in holders and len(holders) > 1


def list_state_warnings(node: Node, drives: Sequence[DriveStatus]) -> Iterator[str]:
    """Yields the warnings of the status. Only the node itself knows of the disk of a drive that has left it."""
    layout = node.layout
    me = node.core.me
    disk = node.state_disk
    hosts = {ref.drive: ref.node for ref in layout.named_drives.values()}
    hosted = ((hosts.get(status.drive, me), status) for status in drives)
    for shared in find_shared_state_disks(node, hosted):
        yield warn_of_state_disk(shared, layout.code)
    is_on_former_drive = (
        disk.sharers
        and not disk.is_system_disk
        and disk.sharers.isdisjoint(drive.root for drive in node.slots.drives)
    )
    if is_on_former_drive:
        former = f"its former drive {min(map(str, disk.sharers))}"
        yield warn_of_removal(disk.state.path, name_of(layout, me), former)
    if fault := warn_of_state_fault(node):
        yield fault
    if disk.spare_problem:
        yield (
            f"{disk.spare_problem}, so a start without the disk of the state directory might form a new store. "
            f"{advise_move(disk.state.path)}"
        )


def warn_of_state_fault(node: Node) -> str:
    """Returns the warning for a state directory that cannot be written or repaired, or an empty string."""
    fault = node.state_disk.describe_fault()
    if not fault:
        return ""
    move = advise_move(node.state_disk.state.path)
    return (
        f"{fault}. Free some space on its disk or, if that is failing, move to another one. {move}"
    )


async def check_new_drive(node: Node, directory: Path, *, force: bool) -> str:
    """Returns a warning if, with a new drive in `directory`, some but not all drives share the state's disk, or "".

    Without `force`, raises ConfigError if the node's start command would not find the drive after the loss of the disk
    with the state directory.
    """
    disk = node.state_disk
    name = name_of(node.layout, node.core.me)
    is_on_state_disk = await disk.holds(directory)
    roots = node.slots.find_open_roots()
    sharers = [root for root in roots if root in disk.sharers]
    if is_on_state_disk:
        sharers.append(directory)
    drives_elsewhere = len(roots) + 1 - len(sharers)  # the new drive counts, too
    if not sharers or not drives_elsewhere:
        return ""
    fact = describe_sharing(disk.state.path, name, sharers[0])
    advice = advise_move(disk.state.path)
    if disk.is_only_trace and not (is_on_state_disk or force):
        raise ConfigError(
            f"{fact}, and nothing else would record the new drive. If that disk failed, the node's start command would "
            f"form a new, empty store. {advice}. To accept the risk instead, repeat the request with --force."
        )
    return f"{fact}, and would be lost with it. {advice}"


def warn_of_state_disk(shared: SharedStateDisk, code: Code) -> str:
    """Returns a warning that says what the loss of the shared disk would cost a store with this code."""
    state = shared.drive.state_directory
    if shared.drive.state not in ANSWERING:
        return (
            f"the state directory {state} of node {shared.node_name} lies beside the drive {shared.drive.path}, which "
            f"is out of service. Move it before you take that disk out, or mount another there. {advise_move(state)}"
        )
    recovery = (
        "the node must be restarted with a new disk or another state directory, and fetches its keys from a peer"
        if shared.can_fetch_keys
        else "the node must be restarted with its other drives, from which it recovers its keys"
    )
    loss = _describe_loss(shared, code) or recovery
    return f"{shared.describe()}. If that disk fails, {loss}. {advise_move(state)}"


def check_code(shared: SharedStateDisk, target: Code) -> None:
    """Raises ConfigError if the code promises to survive the loss of the disk, and its node would not."""
    loss = _describe_loss(shared, target)
    could_data_survive = target.m and (shared.has_peers or shared.others >= target.k)
    if loss and could_data_survive:
        raise ConfigError(
            f"the code {target} would not protect the whole store, because {shared.describe()}. If that disk fails, "
            f"{loss}. {advise_move(shared.drive.state_directory)}. To accept the risk instead, repeat the request with "
            "--force."
        )


def check_disk_is_freed(drive: DriveStatus, node_name: str, staying: Sequence[DriveStatus]) -> None:
    """Raises ConfigError if a working drive is the last one on the disk of a state directory.

    Such a drive is usually retired so that the disk can go. `staying` are the other drives that are not being retired.
    """
    state = drive.state_directory
    disks = {status.usage.disk for status in staying if status.usage}
    if state and drive.state in ANSWERING and drive.usage and drive.usage.disk not in disks:
        raise ConfigError(
            f"{describe_sharing(state, node_name, drive.path)}, so the node would still need that disk for its keys. "
            f"{advise_move(state)}. If the disk is to stay in the machine, repeat the request with --force instead."
        )


def warn_of_removal(state: object, node_name: str, drive: object) -> str:
    """Returns the warning for a drive that leaves the store, and whose disk holds this state directory."""
    return (
        f"{describe_sharing(state, node_name, drive)}. It holds the node's keys, so do not remove or erase that disk "
        f"before you have moved it. {advise_move(state)}"
    )


def _describe_loss(shared: SharedStateDisk, code: Code) -> str:
    """Returns what the loss of the disk costs, or an empty string if the node recovers at its next start."""
    if shared.can_fetch_keys:
        return ""
    if shared.has_peers:
        return "the node cannot start with its other drives until you have run `storectl cluster restore`"
    if shared.others < choose_threshold(code.k) and not shared.has_key_server:
        return "the master key is lost, and with it all access keys and encrypted objects, unless you have a backup"
    if shared.is_only_trace:
        return (
            "the node's start command does not find the other drives, and forms a new, empty store"
        )
    return ""
