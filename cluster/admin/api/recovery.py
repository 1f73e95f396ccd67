"""Messages about a cluster without a write quorum: serving reads, and the forced recovery (ADR 21)."""

from typing import Annotated, Literal

import msgspec

from cluster.admin.api.base import AdminRequest, AdminResponse
from cluster.admin.api.layout import DriveLocation


class ServingNodes(AdminResponse, frozen=True):
    """The nodes by their names, and whether they serve reads."""

    serving: list[str]
    waiting: dict[str, str]  # with the reasons
    unreachable: list[str]


class ServeReads(AdminRequest[ServingNodes], frozen=True):
    """Lets the nodes that are up serve reads until they stop, although they have started without a write quorum."""

    route = "POST /recovery/serve-reads"
    is_forwardable = True


class AbandonedNode(AdminResponse, frozen=True):
    """A node that does not answer, and that the recovery excludes."""

    node: int
    name: str
    reason: str


class AffectedDrive(DriveLocation, frozen=True):
    """A drive that is lost, is damaged or has been rolled back."""

    path: str
    reason: str


class AffectedSet(AdminResponse, frozen=True):
    """The system set or the worst affected erasure set, and which acknowledged changes may be undone in it."""

    set: int | Literal["system"]
    drives: int
    surviving: int
    intact_voters: int
    read_quorum: int
    may_undo: str  # "none", "deletions", or "writes", which includes deletions


class RecoveryPlan(AdminResponse, frozen=True):
    """What a forced recovery would give up."""

    lost_nodes: list[AbandonedNode]
    lost_drives: list[AffectedDrive]
    rolled_back_drives: list[AffectedDrive]
    sets: list[AffectedSet]
    survivors: str  # a fingerprint; requests that quote it are refused once the survivors differ
    warning: str = ""  # a sign that an outdated backup, and not a failure, has cost the quorum
    damaged_drives: tuple[AffectedDrive, ...] = ()  # survivors that have lost some keys


class PlanRecovery(AdminRequest[RecoveryPlan | None], frozen=True):
    """Shows what ForceRecovery would do. Returns null if an unfinished recovery has restored the quorum already."""

    route = "GET /recovery"


class UndecodableVersion(AdminResponse, frozen=True):
    """An object version of which the surviving drives have too few shards."""

    bucket: str
    key: str
    version_id: str | None
    shards: int
    needed: int


class UndecodablePage(AdminResponse, frozen=True):
    """Some undecodable objects. `next` is the `start` of the next page, and null on the last one."""

    objects: list[UndecodableVersion]
    next: str | None


class ListUndecodableObjects(AdminRequest[UndecodablePage], frozen=True):
    """Lists the objects that the survivors cannot decode. A page takes up to five seconds."""

    route = "GET /recovery/undecodable"
    survivors: str
    start: Annotated[str, msgspec.Meta(pattern=r"^([0-9a-f]{2})*$")] = ""


class RecoverySteps(AdminResponse, frozen=True):
    """What the operator still has to do."""

    epoch: int
    next_steps: list[str]


class ForceRecovery(AdminRequest[RecoverySteps], frozen=True):
    """Gives up all nodes and drives that do not answer, and reduces the quorums. This cannot be undone."""

    route = "POST /recovery"
    survivors: str


class FinishRecovery(AdminRequest[RecoverySteps], frozen=True):
    """Completes a forced recovery that was interrupted."""

    route = "POST /recovery/finish"


class ResumeGarbageCollection(AdminRequest[RecoverySteps], frozen=True):
    """Resumes garbage collection, which a forced recovery has paused."""

    route = "POST /recovery/resume-gc"
