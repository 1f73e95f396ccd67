"""Messages about drives.

A request names a drive by its path, or by at least four digits of its id. A path that several nodes use means the drive
of the node that receives the request. Any node accepts these requests, and forwards them to the drive's node.
"""

from typing import Literal

from cluster.admin.api.base import AdminRequest, AdminResponse, Name


class ScrubProgress(AdminResponse, frozen=True, kw_only=True):
    """The progress of a drive's scrub. All fields are null if the drive does not report it."""

    checked_ms: int | None = None  # all data has been verified or written since then
    begun_ms: int | None = None  # the start of the current or last pass; null before the first
    progress: float | None = None  # of that pass, from 0 to 1
    end_ms: int | None = None  # its expected end
    corruptions: int | None = None  # corrupt or missing shards, rows, pages and files
    needed_seconds: int | None = None  # the estimated working time of a whole pass
    is_window_too_short: bool | None = None  # for a pass within `healing.scrub_days`
    verified_bytes: int | None = None  # in that pass
    verified_shards: int | None = None  # likewise; also null if the drive was reopened during it


class DiskErrorCounts(AdminResponse, frozen=True, kw_only=True):
    """The errors of a drive's disk since it was added, or since they were cleared. A damaged place counts once."""

    read: int
    write: int
    checksum: int
    recent: int  # of all kinds, in the last 30 days
    is_growing: bool  # the disk should be replaced
    last_ms: int | None
    last: str  # the place and the message of the last error


class ExternalIndexInfo(AdminResponse, frozen=True, kw_only=True):
    """The directory on another disk that holds a drive's index. Sizes are those of its file system."""

    directory: str
    total_bytes: int
    free_bytes: int
    disk_errors: DiskErrorCounts | None  # those that this drive has met there


class DriveInfo(AdminResponse, frozen=True):
    """A drive. Sizes are those of its file system, and null if they are unknown."""

    drive: str
    node: int
    node_name: str
    machine: str
    path: str  # if its node does not answer, a placeholder without a "/"
    set: int | None  # 0 if the drive is in any erasure set, otherwise null
    position: int | None  # also null if it differs from object to object
    state: str  # a value of DriveState
    reason: str  # why the drive is not active, and what to do about it
    votes: bool  # it has copied the object metadata of its partitions, and counts for quorums
    is_complete: bool  # it has received all shards of its position
    is_retiring: bool  # its data is moving to the other drives
    total_bytes: int | None
    used_bytes: int | None
    free_bytes: int | None
    missing_shards: int | None  # the length of its repair queue; null if it is unknown
    scrub: ScrubProgress
    # The part of `used_bytes` that is free pages of its index. They return to the file system in the background.
    reclaimable_bytes: int | None = None
    # Why its disk must stay in the machine even without the drive; empty if no reason is known.
    removal_warning: str = ""
    device: str = ""  # the block device of its file system; empty if it is unknown
    disk_errors: DiskErrorCounts | None = None  # null if its node does not report them
    # The ranges of keys whose metadata it has lost and not yet got back, up to 16. GetRepairStatus lists them.
    lost_ranges: int = 0
    index: ExternalIndexInfo | None = None  # null if it is on the drive, or that is out of service
    # An estimate of the part of `used_bytes` that is replaced, deleted or abandoned data, which waits for its removal.
    garbage_bytes: int | None = None
    # If its node does not answer, the path that it has last reported to the node that was asked; otherwise empty.
    last_path: str = ""


class ListDrives(AdminRequest[list[DriveInfo]], frozen=True):
    """Lists the drives of all nodes, in the order of their positions."""

    route = "GET /drives"
    works_without_quorum = True


class GetDrive(AdminRequest[DriveInfo], frozen=True):
    """Describes one drive."""

    route = "GET /drive"
    works_without_quorum = True
    drive: Name


class ClearDriveErrors(AdminRequest[DriveInfo], frozen=True):
    """Sets the error counts of a drive to zero, as is useful after its cable was replaced. It needs no quorum."""

    route = "POST /drive/clear-errors"
    is_forwardable = True
    drive: Name


class RepairProgress(AdminResponse, frozen=True, kw_only=True):
    """How far the repair of a drive has come since it was first asked about."""

    progress: float  # from 0 to 1; it falls if more missing shards are found
    # At the rate of the last minute; null while the queue does not shrink.
    seconds_left: float | None


class DriveVitals(AdminResponse, frozen=True, kw_only=True):
    """The latency of a drive's reads, writes and commits, and the progress of its repair.

    The figures cover up to a minute if the operation is polled, and otherwise the time since the last request. The
    first request covers the time since the node started, and has no rate. Latency is null if there was no call.
    """

    drive: str
    mean_seconds: float | None
    p99_seconds: float | None
    calls_per_second: float | None
    repair: RepairProgress | None  # null if its repair queue is empty or unknown


class VitalsReport(AdminResponse, frozen=True, kw_only=True):
    """The vitals of the drives of all nodes that answer."""

    drives: list[DriveVitals]
    unreachable: list[str]  # the names of the other nodes


class GetDriveVitals(AdminRequest[VitalsReport], frozen=True):
    """Returns the latency of all drives, and the progress and expected end of their repairs. Poll it."""

    route = "GET /drives/vitals"
    is_forwardable = True
    works_without_quorum = True


class ReplacementPlan(AdminResponse, frozen=True):
    """A replacement that is possible now. Either `new` or `directory` is set."""

    old: DriveInfo
    new: DriveInfo | None  # the unused drive that takes over
    directory: str | None  # the directory that is formatted as the new drive
    node: int  # of the new drive
    node_name: str
    renews_index: bool  # the directory is that of the old drive, and keeps its shard files
    tolerates_drives: int  # further losses until the rebuild ends; -1 if some writes fail
    tolerates_drives_then: int  # further losses after it
    warning: str = ""  # what the new drive does not get


class ReplacementRefusal(AdminResponse, frozen=True):
    """Why a failed drive cannot be replaced."""

    drive: str
    reason: str


class ReplacementPlans(AdminResponse, frozen=True):
    """The replacements that are possible, and those that are not."""

    planned: list[ReplacementPlan]
    refused: list[ReplacementRefusal]


class ReplacedDrive(AdminResponse, frozen=True):
    """A replacement that has begun. `drive` is the new drive."""

    old: str
    drive: str
    node: int
    set: int | None  # 0, or null if the data of the old drive has been rebuilt on the others
    position: int | None
    epoch: int


class PlanDriveReplacement(AdminRequest[ReplacementPlans], frozen=True):
    """Shows what ReplaceDrive would do. Without `old`, it plans the replacement of all failed drives."""

    route = "GET /drive/replace"
    is_forwardable = True
    old: str = ""
    new: str = ""
    node: str = ""
    force: bool = False
    accept_data_loss: bool = False
    reserved: tuple[str, ...] = ()  # the full ids of unused drives that the plan must not use


class ReplaceDrive(AdminRequest[ReplacedDrive], frozen=True):
    """Gives the position of a failed drive to an empty one, which is then rebuilt in the background.

    `new` is an unused drive, or the absolute path of an empty directory on `node`, by default the old drive's node.
    Without it, an empty disk at the old drive's path is used.

    `force` accepts a drive that still works, a directory that is not a mount point, and a machine that has too many
    shards of an object. `accept_data_loss` accepts the loss of more drives than the erasure code tolerates.
    """

    route = "POST /drive/replace"
    is_forwardable = True
    old: Name
    new: str = ""
    node: str = ""
    force: bool = False
    accept_data_loss: bool = False


class NewDrive(AdminResponse, frozen=True):
    """A directory that can become a drive, or has become one."""

    node: int
    node_name: str
    directory: str
    total_bytes: int
    drive: str | None  # null in a plan
    warning: str = ""  # about the disk of the node's state directory


class PlanDriveAddition(AdminRequest[NewDrive], frozen=True):
    """Checks that AddDrive would accept a directory."""

    route = "GET /drive/add"
    is_forwardable = True
    directory: str
    node: str = ""
    force: bool = False


class AddDrive(AdminRequest[NewDrive], frozen=True):
    """Formats an empty directory as a drive of `node`, by default the node that receives the request.

    The path must be absolute. `force` accepts a directory that is not a mount point, and a drive that only a
    state directory on the disk of another drive would know of.
    """

    route = "POST /drive/add"
    is_forwardable = True
    directory: str
    node: str = ""
    force: bool = False


class DriveRetirement(AdminResponse, frozen=True):
    """The retirement of a drive."""

    old: DriveInfo
    moves: int  # the pieces of its data that have yet to move to other drives
    has_begun: bool  # through an earlier request


class PlanDriveRetirement(AdminRequest[DriveRetirement], frozen=True):
    """Shows what RetireDrive would do."""

    route = "GET /drive/retire"
    drive: Name
    force: bool = False


class RetireDrive(AdminRequest[DriveRetirement], frozen=True):
    """Moves the data of a drive to the other drives. It serves its data until that is done."""

    route = "POST /drive/retire"
    is_forwardable = True
    drive: Name
    # Accept that the store survives fewer failures afterwards, or still needs the disk for a state directory.
    force: bool = False


class CancelDriveRetirement(AdminRequest[DriveInfo], frozen=True):
    """Cancels the retirement of a drive, which gets back what it has handed over."""

    route = "POST /drive/keep"
    drive: Name


class ReadmittedDrive(AdminResponse, frozen=True):
    """The result of verifying a drive. "pending" means that its node is still verifying it, or waits for its disk."""

    drive: str
    path: str
    outcome: Literal["readmitted", "healthy", "pending", "refused"]
    reason: str


class ReadmitDrives(AdminRequest[list[ReadmittedDrive]], frozen=True):
    """Verifies drives that are out of service, and returns the intact ones to service. It needs no quorum.

    Without `drives`, it verifies all drives of `node`, by default the node that receives the request.
    """

    route = "POST /drive/readmit"
    is_forwardable = True
    drives: tuple[Name, ...] = ()
    node: str = ""
