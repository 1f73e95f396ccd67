"""Composes the warnings of the cluster's status, each with the advice that fits its cause."""

from collections import Counter
from collections.abc import Iterator, Sequence

import trio

from cluster.access.keyring import ROOT_IGNORED
from cluster.admin.api.status import QueueReport, SetHealth
from cluster.admin.api.tiers import TierScrub
from cluster.admin.backlogs import list_queue_warnings
from cluster.admin.lost_ranges import warn_of_lost_ranges
from cluster.admin.moves import list_move_warnings
from cluster.admin.redundancy import (
    has_parity,
    warn_of_index_disks,
    warn_of_placement,
    warn_of_redundancy,
)
from cluster.admin.revocation import list_revocation_warnings
from cluster.admin.slow_drives import warn_of_slow_drives
from cluster.admin.space_warnings import list_space_warnings
from cluster.admin.state_disks import list_state_warnings
from cluster.drives.disk_errors import RECENT_DAYS
from cluster.drives.drive import ANSWERING, FULL, DriveState, DriveStatus
from cluster.healing.rebalance.progress import MoveProgress
from cluster.layout.document import Layout, describe_partition
from cluster.layout.members import EXCLUDED, REMOVED, NodeEntry
from cluster.layout.names import node_names
from cluster.node.core import Core
from cluster.node.join.outdated_authority import REPLACE_RESTORED
from cluster.node.recent_writes import WriteLag
from cluster.node.recovery_advice import list_recovery_warnings, list_stall_warnings
from cluster.node.restored_copy import find_journal_problem, has_unlisted_drive
from cluster.node.running import Node
from cluster.rpc.node import RemoteNode
from cluster.topology.changes.drive_list import is_retiring


def list_warnings(
    node: Node,
    drives: Sequence[DriveStatus],
    health: SetHealth,
    queues: QueueReport | None,
    tiers: Sequence[TierScrub],
    moves: MoveProgress,
    lag: WriteLag,
) -> list[str]:
    """Returns everything that needs an operator's attention, as seen by this node."""
    core = node.core
    layout = node.layout
    # A former member sees all other nodes as down, so any further advice would be wrong.
    if core.excluded.is_set():
        return [EXCLUDED]
    if node.is_removed:
        return [REMOVED]
    if node.copy_refusal:
        return [node.copy_refusal]
    suspicion = core.outbound.describe_suspicion() if node.waits is None else ""
    warnings = [
        suspicion,
        node.import_status,
        node.describe_outdated_secrets(),
        *(node.running_import.list_warnings() if node.running_import else ()),
        *core.clock_watch.problems().values(),
        *node.copy_guard.list_warnings(),
        *_warn_of_nodes(core),
        *_warn_of_drives(core, drives),
        *warn_of_slow_drives(layout, drives, lag.slow),
        *_merge_local_warnings(core, lag),
        *_warn_of_failing_disks(core, drives),
        *warn_of_lost_ranges(layout, drives),
        _warn_of_full_store(layout, health),
        warn_of_placement(layout),
        *list_move_warnings(layout, moves),
        _warn_of_fork(layout),
        *_warn_of_indexes(core, drives),
        *_warn_of_backups(node),
        *list_space_warnings(layout, drives),
        *_warn_of_queues(queues, drives),
        *(warning for tier in tiers for warning in tier.warnings),
        *_warn_of_background_work(node, drives),
        *(f"{unused.path}: {unused.detail}" for unused in node.plan.left_out),
        *_warn_of_secrets(node),
        *list_state_warnings(node, drives),
        "" if node.waits is None else node.waits.reason,
        *list_recovery_warnings(layout, core.describe_lost_quorum()),
        *list_stall_warnings(
            layout, core.layout_drives.find_down(), core.layout_drives.find_dropped()
        ),
        warn_of_redundancy(layout, drives),
        _warn_of_single_machine(layout),
    ]
    return [warning for warning in dict.fromkeys(warnings) if warning]


def _warn_of_full_store(layout: Layout, health: SetHealth) -> str:
    if not health.is_full:
        return ""
    name = describe_partition(layout, layout.partitions[0].id)
    return f"{name} is out of space, so a PUT gets 507: {health.refusal}"


def _warn_of_fork(layout: Layout) -> str:
    if not layout.turned_off:
        return ""
    return (
        f"this store is a fork of cluster {layout.ancestors[-1].hex()[:8]}, and this outbound work is off: "
        f"{', '.join(layout.turned_off)}. If it has taken the place of that cluster, run `storectl cluster promote`"
    )


def _warn_of_queues(queues: QueueReport | None, drives: Sequence[DriveStatus]) -> Iterator[str]:
    if queues is not None:
        is_space_short = any(drive.state in FULL for drive in drives)
        yield from list_queue_warnings(queues, is_space_short=is_space_short)


def _warn_of_single_machine(layout: Layout) -> str:
    if has_parity(layout) and len(set(layout.machines.values())) == 1:
        return "all drives are on one node: the store is down whenever this machine is"
    return ""


def _merge_local_warnings(core: Core, lag: WriteLag) -> list[str]:
    """Returns each warning that nodes have reported once, with the names of those nodes."""
    names = node_names(core.layout.nodes)
    reporters = dict[str, list[str]]()
    for node, texts in lag.warnings.items():
        for text in texts:
            reporters.setdefault(text, []).append(names[node])
    return sorted(f"{', '.join(sorted(nodes))}: {text}" for text, nodes in reporters.items())


def _warn_of_background_work(node: Node, drives: Sequence[DriveStatus]) -> list[str]:
    warnings = []
    if node.core.background.switch.is_paused_by_operator:
        warnings.append(
            "repair, scrubbing and moves of data are paused: `storectl heal resume` resumes them"
        )
    if any(drive.scrub and drive.scrub.is_window_too_short for drive in drives):
        warnings.append(
            "the scrub window is too short to verify all data within healing.scrub_days: see `storectl scrub status`"
        )
    return warnings


def _warn_of_backups(node: Node) -> Iterator[str]:
    """Yields a warning if the store runs from a restored copy, or if a copy of its files would be no backup."""
    if node.restored_copy is not None:
        yield node.restored_copy.message
    if problem := find_journal_problem(node.slots):
        yield (
            "the drive has no current journal, so its index cannot be rebuilt, and a file copy of the running store "
            f"is no backup: {problem}"
        )
    if has_unlisted_drive(node.slots):
        yield "a second drive was added, so a file copy of the running store is no backup, despite its journal"


def _warn_of_secrets(node: Node) -> Iterator[str]:
    if node.keyring.is_given_ignored:
        yield ROOT_IGNORED
    if node.keyring.is_root_guessable:
        yield (
            "the root password is a well-known one, so anyone who reaches this node can read and delete everything: "
            "change MINIO_ROOT_PASSWORD if a single node has it from there, or else run `storectl key rotate --root` "
            "and update the variables that give it"
        )
    if node.waits is None and (problem := node.keyring.master_key.server_problem):
        yield f"the key server fails, so do not restart this node: {problem}"
    record = node.rotation.record if node.rotation.has_read else None
    yield from list_revocation_warnings(node.layout, record)
    if node.member is not None and node.member.is_secret_revoked:
        yield (
            "the cluster secret of this node admits no new node, because a revoked node may know it: join with "
            "`storectl node token`, and restart all nodes with a secret that you make after the revocation"
        )
    if node.rotation.record.rotation is not None:
        yield "a rotation of the cluster's secrets has not ended: `storectl cluster secrets` shows what it waits for"


def _warn_of_nodes(core: Core) -> Iterator[str]:
    """Yields a warning for each node that is down or in maintenance, and a single one for a machine that is down."""
    names = node_names(core.layout.nodes)
    notices = core.store.context.stop_notices
    members = [entry for entry in core.layout.nodes if entry.node not in core.layout.excluded]
    nodes_per_machine = Counter(entry.machine for entry in members if entry.machine)
    silent_per_machine = Counter(
        entry.machine
        for entry in members
        if not core.is_up(entry.node) and not _is_refusing(core.peers.node(entry.node))
    )
    for entry in members:
        member = entry.node
        name = names[entry.node]
        machine = entry.machine
        if core.is_up(member):
            if notices.is_in_maintenance(member, trio.current_time()):
                yield (
                    f"node {name} is in maintenance, so new objects are stored without its drives: restart it, or run "
                    f"`storectl node maintenance off --node {name}`"
                )
        elif (successor := core.layout.successors.get(member)) is not None:
            yield (
                f"node {name} has lost its drives, and node {names[successor]} takes its place. It is removed "
                "automatically when its data has been rebuilt"
            )
        elif _is_refusing(peer := core.peers.node(member)):
            yield peer.reason
        elif peer.has_wrong_certificate and _may_have_missed_rotation(core):
            yield (
                f"{peer.reason}. Unless node {name} is waiting to join, it was restored from before the last rotation "
                f"of the certificate authority. {REPLACE_RESTORED}"
            )
        elif silent_per_machine[machine] == nodes_per_machine[machine] > 1:
            yield (
                f"all {nodes_per_machine[machine]} nodes of machine {machine} are down. Check its power and its "
                "network; its drives then return to service automatically. Only if it is permanently lost, run "
                f"`storectl node retire {machine}`"
            )
        else:
            yield (
                f"{peer.reason}. Check that it is running and reachable; its drives then return to service "
                f"automatically. {_advise_on_new_disks(core, entry)}Only if it is permanently lost, run "
                f"`storectl node retire {name}`"
            )


def _may_have_missed_rotation(core: Core) -> bool:
    """Returns whether the authority was ever rotated, and a quorum shows that this node is not the outdated one."""
    return bool(core.layout.former_authorities) and not core.describe_lost_quorum()


def _advise_on_new_disks(core: Core, absent: NodeEntry) -> str:
    """Returns a sentence on how a member can be replaced at its own address, or "" if that is not possible."""
    is_address_taken = any(
        entry.address == absent.address and core.is_up(entry.node) for entry in core.layout.nodes
    )
    if not absent.mount_depths or is_address_taken:
        return ""
    return (
        "If all its disks are new, start it once with STORECTL_NODE_REPLACE_VOLUMES=mounted, and with another node "
        "among its seeds. "
    )


def _is_refusing(peer: RemoteNode) -> bool:
    """Returns whether a peer that counts as down is running, and has said why it refuses the connection.

    A reading of its clock does not prove that, because a dead peer keeps its last one until the next ping.
    """
    return peer.wall_clock is not None and bool(peer.refusal)


def _warn_of_drives(core: Core, drives: Sequence[DriveStatus]) -> Iterator[str]:
    """Yields a warning for each drive that is not active although its node is up."""
    names = node_names(core.layout.nodes)
    hosts = {ref.drive: ref.node for ref in core.layout.named_drives.values()}
    placed = {ref.drive for ref in core.layout.holders}
    may_have_failed = False
    for drive in drives:
        host = hosts.get(drive.drive, core.me)
        has_position = drive.drive in placed
        if not drive.reason or not core.is_up(host):
            continue
        if not has_position and _is_idle(core.layout, drive):
            continue
        line = drive.reason if drive.path in drive.reason else f"{drive.path}: {drive.reason}"
        if not has_position and _is_marked_failed(core.layout, drive):
            line += ". The other drives have taken its place: `storectl drive replace` or `storectl drive retire` it"
        if host != core.me and names[host] not in line:
            line = f"{names[host]}: {line}"
        yield line
        if has_position and drive.state in {DriveState.FAULTY, DriveState.MISSING}:
            may_have_failed = True
    if may_have_failed:
        yield "if a disk has failed permanently, mount an empty one at its path and run `storectl drive replace`"


def _is_idle(layout: Layout, drive: DriveStatus) -> bool:
    """Returns whether a drive without a position is new, or was replaced and is only kept in case it returns."""
    if drive.state is DriveState.REBUILDING:
        return True
    return is_retiring(layout, drive.drive) and drive.state not in ANSWERING


def _is_marked_failed(layout: Layout, drive: DriveStatus) -> bool:
    listed = layout.entries.get(drive.drive)
    return listed is not None and listed.state == "failed"


def _warn_of_failing_disks(core: Core, drives: Sequence[DriveStatus]) -> Iterator[str]:
    """Yields the advice to replace each disk whose errors are growing, unless it is being retired already."""
    layout = core.layout
    names = node_names(core.layout.nodes)
    for drive in drives:
        errors = drive.errors
        listed = layout.entries.get(drive.drive)
        if errors is None or not errors.is_growing or (listed and listed.state == "retiring"):
            continue
        ref = layout.named_drives.get(drive.drive)
        name = drive.drive.hex()[:8]
        where = ", ".join(filter(None, [drive.path, errors.device]))
        command = (
            f"add a new one with `storectl drive add DIR`, and run `storectl drive retire {name}`"
            if drive.state in ANSWERING
            else f"mount a new one, and run `storectl drive replace {name}`"
        )
        yield (
            f"the disk of drive {name} ({where}) of node {names[ref.node if ref else core.me]} has had "
            f"{errors.recent:,} errors in {RECENT_DAYS} days. Replace the disk: {command}. If you have removed "
            f"another cause, such as a bad cable, run `storectl drive clear-errors {name}`"
        )


def _warn_of_indexes(core: Core, drives: Sequence[DriveStatus]) -> Iterator[str]:
    if dependence := warn_of_index_disks(core.layout, drives):
        yield dependence
    for drive in drives:
        if (index := drive.index) and index.errors and index.errors.is_growing:
            where = ", ".join(filter(None, [index.directory, index.errors.device]))
            name = drive.drive.hex()[:8]
            yield (
                f"the disk with the index of drive {name} ({where}) has had {index.errors.recent:,} errors in "
                f"{RECENT_DAYS} days. Empty it with `storectl drive move-index --back`, and replace it"
            )
