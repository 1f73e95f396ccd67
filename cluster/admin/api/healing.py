"""Messages about background work: the repair of missing shards, and scrubbing."""

from collections.abc import Sequence
from typing import Annotated, Literal

import msgspec

from cluster.admin.api.base import AdminRequest, AdminResponse, Name
from cluster.admin.api.drives import ScrubProgress
from cluster.admin.api.tiers import LostCopyInfo, TierScrub
from cluster.register.version_ids import VERSION_PATTERN

type HeldUpWork = Literal["move", "code change"]


class BackgroundState(AdminResponse, frozen=True, kw_only=True):
    """The settings of background work in the whole cluster."""

    paused: bool | None  # null if the node has not read the settings yet
    mib_per_second: float | None  # the limit for each drive; null if there is none
    scrub_window: str | None = None  # see SetScrubWindow


class UnreadableObject(AdminResponse, frozen=True):
    """A version, or a part of an open upload, that has too few reachable shards or corrupt metadata."""

    bucket: str  # its id in hexadecimal, if the name cannot be read
    key: str
    shards: int
    needed: int
    # These four identify it in GiveUpObject.
    version_id: str = ""
    upload_id: str = ""
    part: int = 0
    metadata: bool = False
    holds_up: Sequence[HeldUpWork] = ()  # the work that cannot end because of it
    only_in_snapshots: bool = False  # the bucket itself no longer has this version

    @property
    def options(self) -> str:
        """The options of `storectl heal give-up` that identify it."""
        options = []
        if self.version_id:
            options.append(f"--version-id {self.version_id}")
        if self.upload_id:
            options.append(f"--upload-id {self.upload_id} --part {self.part}")
        if self.metadata:
            options.append("--metadata")
        return " ".join(options)


class DriveRepairs(AdminResponse, frozen=True):
    """The length of a drive's repair queue. It is null if the drive does not report it."""

    drive: str
    node: int
    node_name: str
    path: str
    missing_shards: int | None


class LostKeys(AdminResponse, frozen=True):
    """Keys whose metadata a drive may have lost with a page of its index.

    For `objects`, they are those of a bucket from `start` up to `stop`, which is excluded. An empty bound is open.
    `system` stands for the records of buckets, users and keys, and `other` for all that is in no known bucket's keys.
    """

    drive: str
    kind: Literal["objects", "system", "other"]
    bucket: str = ""
    start: str = ""
    stop: str = ""


class RepairReport(BackgroundState, frozen=True):
    """What has to be repaired, and what cannot be repaired now."""

    missing_shards: int | None
    drives: list[DriveRepairs]
    lost: list[UnreadableObject]  # at most 100
    are_all_lost_shown: bool
    lost_copies: Sequence[LostCopyInfo] = ()  # at most 100 for each tier
    lost_copy_count: int | None = 0  # with those that are not listed; null if it is unknown
    lost_keys: Sequence[LostKeys] = ()
    is_restoring_keys: bool = False  # whether other drives can supply some of these now


class GetRepairStatus(AdminRequest[RepairReport], frozen=True):
    """Returns the repair queues of all drives, and searches them for unreadable objects for up to ten seconds."""

    route = "GET /heal"


class GiveUpObject(AdminRequest[None], frozen=True):
    """Permanently deletes a version that is damaged beyond repair, even under a retention or a legal hold.

    The node first reads the data. It refuses with 400 if that can be read or repaired, and with 503 if a drive that may
    have it does not answer. `upload_id` and `part` name a part of an open upload instead of a version. `metadata` gives
    up all versions of the key, or that part, if every copy of the metadata is corrupt.
    """

    route = "POST /heal/give-up"
    bucket: Name
    key: Name
    version_id: Annotated[str, msgspec.Meta(pattern=f"^(|{VERSION_PATTERN})$")] = ""
    upload_id: Annotated[str, msgspec.Meta(pattern=r"^(|[0-9a-f]{32})$")] = ""
    part: Annotated[int, msgspec.Meta(ge=0, le=10_000)] = 0
    metadata: bool = False


class GiveUpKeys(AdminRequest[None], frozen=True):
    """Makes a drive forget the keys whose metadata it has lost, if too few other drives can supply that.

    Their objects are permanently deleted, even under object lock, unless another drive has their metadata. The request
    gets 503 while such a drive does not answer, and 400 for rows that protect other data.
    """

    route = "POST /heal/give-up-keys"
    is_forwardable = True
    drive: Name
    force: bool = False  # ignores drives that are out of service, as long as another one answers


class PauseBackgroundWork(AdminRequest[BackgroundState], frozen=True):
    """Pauses repair and scrubbing on all nodes. The pause lasts across restarts."""

    route = "POST /heal/pause"


class ResumeBackgroundWork(AdminRequest[BackgroundState], frozen=True):
    """Resumes repair and scrubbing on all nodes."""

    route = "POST /heal/resume"


class ThrottleBackgroundWork(AdminRequest[BackgroundState], frozen=True):
    """Limits the rate at which background work reads and writes each drive. Null removes the limit."""

    route = "POST /heal/speed"
    mib_per_second: Annotated[float, msgspec.Meta(gt=0, le=1e6)] | None


class ScrubSummary(AdminResponse, frozen=True):
    """The scrub of the whole cluster: the worst value of any drive, and the sum of corruptions. See ScrubProgress."""

    now_ms: int
    checked_ms: int | None
    progress: float | None
    end_ms: int | None
    corruptions: int


class DriveScrub(ScrubProgress, frozen=True):
    """A drive and the progress of its scrub."""

    drive: str
    node: int
    node_name: str
    path: str


class ScrubReport(ScrubSummary, frozen=True):
    """The scrubs of all drives, and the settings of background work. See BackgroundState."""

    paused: bool | None
    mib_per_second: float | None
    drives: list[DriveScrub]
    tiers: Sequence[TierScrub] | None = ()  # null if they cannot be read now
    scrub_window: str | None = None


class GetScrubStatus(AdminRequest[ScrubReport], frozen=True):
    """Returns the progress of scrubbing on all drives."""

    route = "GET /scrub"
    works_without_quorum = True


class StartScrub(AdminRequest[BackgroundState], frozen=True):
    """Verifies all data of `drive` now, or without it, the data of all drives, and scrubs the tiers."""

    route = "POST /scrub/start"
    is_forwardable = True
    drive: str = ""


class ScrubHours(AdminResponse, frozen=True):
    """The scrub window. It is null if drives are scrubbed at all times."""

    window: str | None


class GetScrubWindow(AdminRequest[ScrubHours], frozen=True):
    """Returns the hours in which drives are scrubbed."""

    route = "GET /scrub/window"


class SetScrubWindow(AdminRequest[ScrubHours], frozen=True):
    """Confines the scrub of all drives to hours in UTC, such as "22:00-06:00" or "Sat,Sun 00:00-24:00".

    Null removes the window. StartScrub does not wait for it.
    """

    route = "POST /scrub/window"
    window: Annotated[str, msgspec.Meta(max_length=100)] | None
