"""Messages about the health of the cluster, and of a single object."""

from collections.abc import Sequence
from typing import Literal

from cluster.admin.api.base import AdminRequest, AdminResponse, Name
from cluster.admin.api.drives import DriveInfo
from cluster.admin.api.forks import ForkState
from cluster.admin.api.healing import BackgroundState, ScrubSummary
from cluster.admin.api.nodes import NodeInfo
from cluster.admin.api.snapshots import SnapshotSummary
from cluster.admin.api.tiers import TierScrub


class FaultTolerance(AdminResponse, frozen=True):
    """How many more drives, disks, nodes or zones may fail.

    -1 means that requests fail already, and null that the number is unknown. Each directory is a drive of its own.
    Drives on one file system or one device fail together, and count as one disk. The numbers of zones are also null
    unless the nodes name at least two zones.
    """

    drives: int | None  # for both reads and writes
    nodes: int | None
    read_drives: int | None
    read_nodes: int | None
    write_drives: int
    write_nodes: int
    disks: int | None = None  # for both reads and writes
    read_disks: int | None = None
    write_disks: int | None = None
    zones: int | None = None  # for both reads and writes
    read_zones: int | None = None
    write_zones: int | None = None


class UnreadableCount(AdminResponse, frozen=True):
    """How many objects are known to have too few reachable shards."""

    objects: int
    may_be_more: bool
    blocking: int = 0  # those because of which a move or a change of the code cannot end


class SetHealth(AdminResponse, frozen=True):
    """The health of the erasure sets together, as the weakest of them determines it."""

    code: str
    drives: int
    voting: int
    can_write: bool
    is_full: bool
    largest_object_bytes: int  # the largest object that fits into its free space
    # The space for objects, after parity. Drives that share a file system count with equal parts of it.
    total_bytes: int | None  # until its first drive is full; null if no drive reports a size
    free_bytes: int  # what can be written now, allowing for the reserve and for drives that are out of service
    refusal: str  # why a PUT would be refused
    tolerates: FaultTolerance


class QueueInfo(AdminResponse, frozen=True, kw_only=True):
    """The changes that wait for one subscriber of the change feed, such as a target or a replication destination."""

    name: str
    changes: int
    bytes: int  # an estimate, counted once although several drives have a copy
    oldest_seconds: float
    # All that were ever lost at the limit. It is 0 unless some were lost within the last seven days.
    dropped: int
    advice: str  # the command that tells more


class QueueReport(AdminResponse, frozen=True, kw_only=True):
    """The space that the queues of the change feed take."""

    bytes: int  # see QueueInfo
    limit_ratio: float  # the fraction of their limit that they use
    # The queues that have 1 MiB, are a minute old or have lost changes: at most 20, the largest first.
    backlogs: list[QueueInfo]
    unlisted: int


class MoveInfo(AdminResponse, frozen=True, kw_only=True):
    """The progress of the data that is moving to other drives, or being rebuilt on them. The sizes are estimates."""

    moved_bytes: int | None  # with parity; null until the first measurement
    left_bytes: int | None
    seconds_left: float | None  # at the rate of the last ten minutes; null if there is none
    waits_because: str  # empty unless the moves stand still


class CodeChangeInfo(AdminResponse, frozen=True, kw_only=True):
    """A change of the erasure code that is in progress."""

    code: str  # the target
    former: list[str]  # the other codes that stored objects may still have
    # First the metadata gets more copies, then the objects are rewritten, and finally extra copies are dropped.
    step: Literal["widening", "recoding", "verifying", "narrowing"]
    progress: MoveInfo  # of the objects that are rewritten; these sizes do not include parity


class CodeAdvice(AdminResponse, frozen=True, kw_only=True):
    """An erasure code that suits the drives better than the present one."""

    code: str
    benefit: str  # continues "The store would ..."


class SpaceForecast(AdminResponse, frozen=True):
    """The growth of the used space on the drives, and when they will be full at that rate."""

    bytes_per_day: int
    measured_days: float  # up to 30
    days_until_full: float | None  # null if it does not grow


class BackupAge(AdminResponse, frozen=True, kw_only=True):
    """How recent a backup is, which was made of this store if `role` is "source", and otherwise in it."""

    role: Literal["source", "backup"]
    complete_ms: int | None  # when the last complete run ended
    age_seconds: float  # since then, or since the first run began if none was complete


class ClusterStatus(AdminResponse, frozen=True):
    """The health of the cluster, as seen by the node that answers."""

    cluster: str
    epoch: int
    code: str
    codec: str
    feature_level: int
    supported_level: int  # the highest feature level that all nodes support
    ready: bool
    reason: str  # why the node is not ready
    has_quorum: bool  # for writes; without it, reads can fail whatever `tolerates` says
    tolerates: FaultTolerance
    unreadable: UnreadableCount
    nodes: list[NodeInfo]
    sets: list[SetHealth]  # always one
    drives: list[DriveInfo]  # those in erasure sets, and the other drives of this node
    missing_shards: int | None  # the total length of all repair queues; null if it is unknown
    # About how many recent writes have all their shards, but metadata that is still on its way to a busy drive. That is
    # normal under load, and reduces no tolerance.
    catching_up: int
    scrub: ScrubSummary
    background: BackgroundState
    warnings: list[str]
    fork: ForkState | None = None  # null unless the store began as a copy of another one
    # Why this node may belong to a copy, so that its outbound work is off; null if nothing suggests that.
    sign_of_copy: str | None = None
    queues: QueueReport | None = None  # null if they cannot be measured now
    tiers: Sequence[TierScrub] | None = ()  # null if they cannot be read now
    moves: MoveInfo | None = None  # null if there are none
    code_change: CodeChangeInfo | None = None
    code_advice: CodeAdvice | None = None
    has_parity: bool = True  # false if the loss of one drive loses data even while all drives work
    uploads_waiting: int = 0  # on all nodes, because these are at their capacity
    slow_drives: int = 0  # that writes leave out; the warnings name them
    # The drives that are absent or lack data, with what they have yet to do. It explains a null in `tolerates` or in
    # `missing_shards`.
    waits_for: str = ""
    forecast: SpaceForecast | None = (
        None  # null in the first day, and while a drive does not answer
    )
    snapshots: SnapshotSummary | None = None  # null if they cannot be read now
    backups: list[BackupAge] | None = None  # likewise


class GetClusterStatus(AdminRequest[ClusterStatus], frozen=True):
    """Returns the health of the cluster. It needs no quorum."""

    route = "GET /cluster/status"
    works_without_quorum = True


class BucketIdentity(AdminResponse, frozen=True):
    """The bucket of an object."""

    name: str
    id: str
    epoch: int


class VersionInfo(AdminResponse, frozen=True):
    """The current version of an object."""

    size: int
    etag: str
    ballot: tuple[int, ...]  # of the write that created it
    mtime_ms: int
    inline: bool  # its data is stored with its metadata
    tier: str | None = None  # the tier that has a copy of its data
    copy: str | None = None  # the name of that copy below the prefix of the tier
    # "present", or "lost: " or "unreachable: " and the reason. The content is not verified for this.
    copy_state: str | None = None
    external: bool = False  # its data is only in the files of MinIO


class ShardInfo(AdminResponse, frozen=True):
    """A shard, and the drive that should hold it."""

    position: int
    drive: str
    staged_at_commit: bool
    state: str  # "present", "missing", or "unreachable: " and the reason
    parity: bool | None = None


class PartPlacement(AdminResponse, frozen=True):
    """An erasure-coded part of an object."""

    number: int
    size: int
    data_id: str
    code: str
    codec: str
    shards: list[ShardInfo]
    shared: bool = False  # other objects may use the same shards


class ObjectPlacement(AdminResponse, frozen=True):
    """The metadata of an object, and the location of its data."""

    bucket: BucketIdentity
    key: str
    row: str  # the key of its row in the drives' indexes, in hexadecimal
    ballot: tuple[int, ...]  # of the last change of its metadata
    version: VersionInfo
    parts: list[PartPlacement]


class InspectObject(AdminRequest[ObjectPlacement], frozen=True):
    """Returns the metadata of an object's current version, and the state of each of its shards."""

    route = "GET /object"
    bucket: Name
    key: Name
