"""Derives gauges from the status of the cluster, so that Prometheus and `storectl cluster status` always agree.

Every node reports its own view of the cluster, but only its own drives.
"""

import platform
from collections.abc import Callable, Iterable, Iterator, Mapping

from cryptography import x509

from cluster.admin.api.drives import DriveInfo
from cluster.admin.api.nodes import NodeInfo
from cluster.admin.api.status import BackupAge, ClusterStatus, MoveInfo, SetHealth
from cluster.admin.api.tiers import TierScrub
from cluster.base.meters import CounterMeter, GaugeMeter, LabelValues, Meter
from cluster.base.version import __version__
from cluster.drives.disk_errors import DiskErrorKind
from cluster.drives.drive import ANSWERING, DriveState
from cluster.layout.outbound import OUTBOUND_WORK
from cluster.node.restored_copy import find_journal_problem
from cluster.node.running import Node

type Sample = tuple[Meter, LabelValues, float]
# A measure returns None if its value is unknown, and then has no sample.
type Measures[T] = Mapping[Meter, Callable[[T], float | None]]

_OUT_OF_SERVICE = {"lost", *(state.value for state in DriveState if state not in ANSWERING)}
_DRIVE = ("drive", "path")


def _seconds(milliseconds: int | None) -> float | None:
    return None if milliseconds is None else milliseconds / 1000


def _placed(status: ClusterStatus) -> list[DriveInfo]:
    return [drive for drive in status.drives if drive.set is not None]


def _are_errors_growing(drive: DriveInfo) -> bool | None:
    histories = [disk.disk_errors for disk in (drive, drive.index) if disk and disk.disk_errors]
    if not histories:
        return None
    return any(errors.is_growing for errors in histories)


def _peer_certificate_expiry(node: Node) -> float | None:
    if node.member is None:
        return None
    certificate = x509.load_pem_x509_certificate(node.member.transport.credentials.certificate)
    return certificate.not_valid_after_utc.timestamp()


def _count_exposed_secrets(node: Node) -> int | None:
    exposed = node.rotation.record.list_exposed(len(node.layout.revoked))
    return len(exposed) if node.rotation.has_read or not exposed else None


def _is_paused(node: Node) -> bool | None:
    settings = node.core.background.switch.settings
    return None if settings is None else settings.is_paused


_OF_CLUSTER: Measures[ClusterStatus] = {
    GaugeMeter("node_ready", "Whether this node answers `/-/ready` with 200."): lambda status: (
        status.ready
    ),
    GaugeMeter(
        "cluster_has_quorum",
        "Whether all objects and the cluster's configuration have their write quorum. Without it, reads can fail, too.",
    ): lambda status: status.has_quorum,
    GaugeMeter(
        "cluster_has_parity",
        "Whether the erasure code has parity shards. Without them, the loss of any drive loses data.",
    ): lambda status: status.has_parity,
    GaugeMeter(
        "cluster_layout_epoch",
        "The version of the layout, which rises with each change of drives or nodes.",
    ): lambda status: status.epoch,
    GaugeMeter(
        "cluster_feature_level",
        "The feature level in force, which `storectl cluster upgrade` raises.",
    ): lambda status: status.feature_level,
    GaugeMeter(
        "cluster_supported_feature_level", "The highest feature level that all nodes support."
    ): lambda status: status.supported_level,
    GaugeMeter(
        "cluster_revoked_nodes", "How many nodes were revoked, and have not been removed yet."
    ): lambda status: sum(member.is_revoked for member in status.nodes),
    GaugeMeter(
        "cluster_tolerated_drive_failures",
        "How many more drives may fail. It is -1 if requests fail already, and absent while it is unknown.",
    ): lambda status: status.tolerates.drives,
    GaugeMeter(
        "cluster_tolerated_disk_failures",
        "How many more disks may fail, where drives on one file system or device count as one. It can be -1 or absent.",
    ): lambda status: status.tolerates.disks,
    GaugeMeter(
        "cluster_tolerated_node_failures",
        "How many more nodes may fail. It is -1 if requests fail already, and absent while it is unknown.",
    ): lambda status: status.tolerates.nodes,
    GaugeMeter(
        "cluster_tolerated_zone_failures",
        "How many more zones may fail. It can be -1, and is absent while it is unknown or fewer than two are named.",
    ): lambda status: status.tolerates.zones,
    GaugeMeter(
        "cluster_unreadable_objects", "Objects that are known to have too few reachable shards."
    ): lambda status: status.unreadable.objects,
    GaugeMeter(
        "cluster_blocking_objects",
        "Unreadable objects because of which a move or a change of the erasure code cannot end.",
    ): lambda status: status.unreadable.blocking,
    GaugeMeter(
        "cluster_warnings", "The number of warnings that `storectl cluster status` shows."
    ): lambda status: len(status.warnings),
    GaugeMeter(
        "cluster_raw_capacity_bytes",
        "The size of the file systems of all drives in use that answer.",
    ): lambda status: sum(drive.total_bytes or 0 for drive in _placed(status)),
    GaugeMeter(
        "cluster_raw_free_bytes", "The free space of all drives in use that answer."
    ): lambda status: sum(drive.free_bytes or 0 for drive in _placed(status)),
    GaugeMeter(
        "cluster_usable_free_bytes",
        "How much more object data fits, allowing for parity, the reserve and unequal drives.",
    ): lambda status: sum(health.free_bytes for health in status.sets),
    GaugeMeter(
        "feed_queue_bytes",
        "The estimated size of all queues of notifications and replication, counted once and not for each drive.",
    ): lambda status: None if status.queues is None else status.queues.bytes,
    GaugeMeter(
        "feed_queue_limit_ratio",
        "The fraction of their limit that the queues use.",
    ): lambda status: None if status.queues is None else status.queues.limit_ratio,
}
_OF_MOVES: Measures[MoveInfo] = {
    GaugeMeter(
        "move_done_bytes", "About how much the present moves between drives have copied or rebuilt."
    ): lambda moves: moves.moved_bytes,
    GaugeMeter(
        "move_left_bytes",
        "About how much has yet to move to other drives. It is 0 if nothing does.",
    ): lambda moves: moves.left_bytes,
    GaugeMeter(
        "move_left_seconds",
        "The time that the moves still need, at the rate of the last ten minutes.",
    ): lambda moves: moves.seconds_left,
    GaugeMeter("move_waiting", "Whether the moves are paused, or cannot go on."): lambda moves: (
        bool(moves.waits_because)
    ),
}
_OF_CODE_CHANGE: Measures[MoveInfo] = {
    GaugeMeter(
        "recoding_done_bytes", "How much the present change of the erasure code has rewritten."
    ): lambda progress: progress.moved_bytes,
    GaugeMeter(
        "recoding_left_bytes",
        "How much has yet to be rewritten with the new erasure code. It is 0 if the code is not changing.",
    ): lambda progress: progress.left_bytes,
    GaugeMeter(
        "recoding_left_seconds",
        "The time that the rewriting still needs, at the rate of the last ten minutes.",
    ): lambda progress: progress.seconds_left,
    GaugeMeter(
        "recoding_waiting", "Whether a change of the erasure code is paused, or cannot go on."
    ): lambda progress: bool(progress.waits_because),
}
_NO_MOVES = MoveInfo(moved_bytes=0, left_bytes=0, seconds_left=0, waits_because="")
_OF_SET: Measures[SetHealth] = {
    GaugeMeter(
        "set_voting_drives", "The drives that count toward the quorums.", "set"
    ): lambda health: health.voting,
    GaugeMeter("set_writable", "Whether the store accepts PUTs.", "set"): lambda health: (
        health.can_write
    ),
    GaugeMeter(
        "set_full", "Whether the store refuses PUTs for lack of space.", "set"
    ): lambda health: health.is_full,
    GaugeMeter(
        "set_tolerated_drive_failures", "How many more drives may fail.", "set"
    ): lambda health: health.tolerates.drives,
    GaugeMeter(
        "set_tolerated_disk_failures",
        "How many more disks may fail, where drives on one file system or device count as one.",
        "set",
    ): lambda health: health.tolerates.disks,
}
_OF_TIER: Measures[TierScrub] = {
    GaugeMeter(
        "tier_lost_copies", "The copies on a tier that are known to be missing or corrupt.", "tier"
    ): lambda tier: tier.lost,
    GaugeMeter(
        "tier_checked_timestamp_seconds", "When the last complete scrub of a tier began.", "tier"
    ): lambda tier: _seconds(tier.checked_ms),
}
_OF_BACKUP: Measures[BackupAge] = {
    GaugeMeter(
        "cluster_backup_age_seconds",
        "The time since the last complete run of a backup, or since its first run began. The role of this store is "
        "`source` or `backup`.",
        "role",
    ): lambda backup: backup.age_seconds,
}
_OF_DRIVE: Measures[DriveInfo] = {
    GaugeMeter("drive_up", "Whether a drive of this node is in service.", *_DRIVE): lambda drive: (
        drive.state not in _OUT_OF_SERVICE
    ),
    GaugeMeter(
        "drive_capacity_bytes", "The size of a drive's file system.", *_DRIVE
    ): lambda drive: drive.total_bytes,
    GaugeMeter(
        "drive_free_bytes", "The free space of a drive's file system.", *_DRIVE
    ): lambda drive: drive.free_bytes,
    GaugeMeter(
        "drive_reclaimable_bytes",
        "The free pages of a drive's index that have yet to be returned to the file system.",
        *_DRIVE,
    ): lambda drive: drive.reclaimable_bytes,
    GaugeMeter(
        "drive_garbage_bytes",
        "An estimate of the replaced, deleted or abandoned data on a drive.",
        *_DRIVE,
    ): lambda drive: drive.garbage_bytes,
    GaugeMeter(
        "drive_index_free_bytes",
        "The free space of the other file system that holds a drive's index.",
        *_DRIVE,
    ): lambda drive: drive.index.free_bytes if drive.index else None,
    GaugeMeter(
        "drive_lost_ranges",
        "The ranges of keys whose metadata a drive has lost and not yet got back, up to 16.",
        *_DRIVE,
    ): lambda drive: drive.lost_ranges,
    GaugeMeter(
        "drive_errors_growing",
        "Whether a drive has had so many errors lately that its disk, or that of its index, should be replaced.",
        *_DRIVE,
    ): _are_errors_growing,
    GaugeMeter(
        "drive_missing_shards", "The length of a drive's repair queue.", *_DRIVE
    ): lambda drive: drive.missing_shards,
    GaugeMeter(
        "drive_scrub_progress_ratio", "The progress of a drive's current or last scrub.", *_DRIVE
    ): lambda drive: drive.scrub.progress,
    GaugeMeter(
        "drive_scrub_corruptions",
        "The corrupt or missing shards, rows, pages and files that a drive's current or last scrub has found.",
        *_DRIVE,
    ): lambda drive: drive.scrub.corruptions,
    GaugeMeter(
        "drive_scrub_window_too_short",
        "Whether the scrub window is too short to verify a drive within the scrub period.",
        *_DRIVE,
    ): lambda drive: drive.scrub.is_window_too_short,
    GaugeMeter(
        "drive_verified_timestamp_seconds",
        "The time since which all data of a drive has been verified or written.",
        *_DRIVE,
    ): lambda drive: _seconds(drive.scrub.checked_ms),
}
_OF_PEER: Measures[NodeInfo] = {
    GaugeMeter("peer_up", "Whether another node answers this one.", "peer"): lambda peer: (
        peer.is_up
    ),
    GaugeMeter(
        "peer_in_maintenance", "Whether another node has announced that it stops.", "peer"
    ): lambda peer: peer.in_maintenance,
    GaugeMeter(
        "peer_clock_offset_seconds",
        "How far another node's wall clock is ahead of this one's.",
        "peer",
    ): lambda peer: _seconds(peer.clock_ahead_ms),
}
_OF_NODE: Measures[Node] = {
    GaugeMeter(
        "journal_missing",
        "Whether a store of one drive lacks a current journal, so that a file copy of it is no backup.",
    ): lambda node: bool(find_journal_problem(node.slots)),
    GaugeMeter(
        "state_directory_failing",
        "Whether a file of the state directory cannot be written or repaired.",
    ): lambda node: bool(node.state_disk.describe_fault()),
    GaugeMeter(
        "cluster_exposed_secrets",
        "How many of the master key and the certificate authority have not been rotated since a node was revoked.",
    ): _count_exposed_secrets,
    GaugeMeter(
        "node_clock_trusted",
        "Whether this node trusts its wall clock. Expiry is delayed while it does not.",
    ): lambda node: not node.core.clock_verdict().doubt,
    GaugeMeter(
        "node_may_be_copy",
        "Whether this node's drives were copied or moved, so that replication, notifications and changes on tiers wait "
        "for `storectl cluster promote`.",
    ): lambda node: bool(node.core.outbound.sign_of_copy),
    GaugeMeter(
        "declaration_refused",
        "Whether this node cannot apply `apply.file`, or what MinIO's variables declare.",
    ): lambda node: "refused" in node.declarations.values(),
    GaugeMeter(
        "cluster_replaced_nodes",
        "The members that have lost their drives, and whose data is being rebuilt on a successor.",
    ): lambda node: len(node.layout.successors),
    GaugeMeter(
        "peer_certificate_expiry_timestamp_seconds",
        "When the certificate for connections between nodes expires. The node renews it by itself.",
    ): _peer_certificate_expiry,
    GaugeMeter("background_work_paused", "Whether `storectl heal pause` is in effect."): _is_paused,
    GaugeMeter(
        "background_waiting_requests",
        "The average number of waiting requests that this node's repairs compete with. They yield above 0.1.",
    ): lambda node: round(node.core.background.switch.count_waiting(), 3),
    CounterMeter("repair_shards_total", "Shards that this node has rebuilt."): lambda node: (
        node.core.repair.count.shards
    ),
    CounterMeter(
        "repair_bytes_total", "Bytes of the shards that this node has rebuilt."
    ): lambda node: node.core.repair.count.bytes,
    CounterMeter(
        "recoded_bodies_total",
        "Objects and parts that this node has rewritten with the present erasure code.",
    ): lambda node: node.core.recoder.count.bodies,
    CounterMeter(
        "recoded_bytes_total", "The size of the objects and parts that this node has rewritten."
    ): lambda node: node.core.recoder.count.bytes,
}
_BUILD = GaugeMeter(
    "build_info",
    "Always 1. The labels give the versions and the id of the cluster.",
    "version",
    "python",
    "cluster_id",
)
_ZONE = GaugeMeter(
    "node_zone", "Always 1. The label gives this node's zone. It is absent without one.", "zone"
)
_NODES = GaugeMeter("cluster_nodes", "The members of the cluster that are `up` or `down`.", "state")
_DRIVES = GaugeMeter("cluster_drives", "The drives in use that are `up` or `down`.", "state")
_DRIVE_STATE = GaugeMeter(
    "drive_state",
    "Always 1. The labels give a drive's state. `set` is empty unless the drive is in use.",
    *_DRIVE,
    "state",
    "set",
)
_DRIVE_ERRORS = CounterMeter(
    "drive_errors_total",
    "The `read`, `write` and `checksum` errors of a drive's disk. A damaged place counts once. Restarts keep "
    "the counts.",
    *_DRIVE,
    "kind",
)
_TURNED_OFF = GaugeMeter(
    "fork_turned_off",
    "Whether `replication`, `tiers` or `notifications` wait for `storectl cluster promote`. Only a fork reports it.",
    "work",
)
_ROUND_TRIP = GaugeMeter(
    "peer_round_trip_seconds", "The average time in which another node answers a ping.", "peer"
)


def measure[T](measures: Measures[T], subject: T, *labels: str) -> Iterator[Sample]:
    """Yields a sample for each measure whose value is known."""
    for meter, read in measures.items():
        if (value := read(subject)) is not None:
            yield meter, labels, float(value)


def sample_status(node: Node, status: ClusterStatus) -> Iterator[Sample]:
    """Yields the gauges of the cluster, the other nodes, and this node's drives."""
    yield _BUILD, (__version__, platform.python_version(), status.cluster), 1
    yield from _sample_cluster(status)
    yield from measure(_OF_NODE, node)
    yield from _sample_members(node, status)
    for drive in status.drives:
        if drive.node == node.core.me:
            yield from _sample_drive(drive)


def _sample_cluster(status: ClusterStatus) -> Iterator[Sample]:
    """Yields the gauges on which all nodes agree while they can reach each other."""
    yield from measure(_OF_CLUSTER, status)
    yield from measure(_OF_MOVES, status.moves or _NO_MOVES)
    change = status.code_change
    yield from measure(_OF_CODE_CHANGE, _NO_MOVES if change is None else change.progress)
    if status.fork is not None:
        for work in OUTBOUND_WORK:
            yield _TURNED_OFF, (work,), float(work in status.fork.turned_off)
    yield from _count_up(_DRIVES, (drive.state not in _OUT_OF_SERVICE for drive in _placed(status)))
    for health in status.sets:
        yield from measure(_OF_SET, health, "0")  # the label `set` has no other value
    for tier in status.tiers or ():
        yield from measure(_OF_TIER, tier, tier.tier)
    for backup in status.backups or ():
        yield from measure(_OF_BACKUP, backup, backup.role)


def _sample_members(node: Node, status: ClusterStatus) -> Iterator[Sample]:
    """Yields the gauges of the members as this node sees them."""
    members = [member for member in status.nodes if not member.is_excluded]
    yield from _count_up(_NODES, (member.is_up for member in members))
    for member in members:
        if not member.is_asked:
            yield from measure(_OF_PEER, member, member.name)
        elif member.zone:
            yield _ZONE, (member.zone,), 1
    for peer in node.core.peers.known():
        if peer.is_up:
            yield _ROUND_TRIP, (peer.name,), peer.cost


def _sample_drive(drive: DriveInfo) -> Iterator[Sample]:
    labels = drive.drive[:8], drive.path
    yield from measure(_OF_DRIVE, drive, *labels)
    set_label = "" if drive.set is None else str(drive.set)
    yield _DRIVE_STATE, (*labels, drive.state, set_label), 1
    if drive.disk_errors:
        for kind in DiskErrorKind:
            yield _DRIVE_ERRORS, (*labels, kind.value), getattr(drive.disk_errors, kind.value)


def _count_up(meter: Meter, are_up: Iterable[bool]) -> Iterator[Sample]:
    states = list(are_up)
    yield meter, ("up",), states.count(True)
    yield meter, ("down",), states.count(False)
