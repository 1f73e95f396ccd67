"""Messages about the layout, which assigns drives to erasure sets."""

from typing import Annotated

import msgspec

from cluster.admin.api.base import AdminRequest, AdminResponse, Name


class DriveLocation(AdminResponse, frozen=True):
    """A drive and its node."""

    drive: str
    node: int
    node_name: str


class PositionInfo(DriveLocation, frozen=True):
    """The drive at a position of an erasure set. See DriveInfo."""

    votes: bool
    is_complete: bool


class SetInfo(AdminResponse, frozen=True):
    """An erasure set."""

    set: int
    pool: str
    code: str  # such as "4+2"
    is_used: bool  # an unused set can be removed
    positions: list[PositionInfo]


class SpareDrives(AdminResponse, frozen=True):
    """The drives of a node that are in no set. `drives` is null if the node does not answer."""

    node: int
    node_name: str
    drives: list[str] | None


class LayoutInfo(AdminResponse, frozen=True):
    """The current layout."""

    cluster: str
    epoch: int
    code: str  # the default for new sets
    sets: list[SetInfo]
    system: list[DriveLocation]  # the drives that store the layout, buckets and users
    is_system_changing: bool
    auto_grow: bool  # always false since version 1.1
    free_drives: list[SpareDrives]


class GetLayout(AdminRequest[LayoutInfo], frozen=True):
    """Returns the current layout."""

    route = "GET /layout"
    works_without_quorum = True


class GrowthPlan(AdminResponse, frozen=True):
    """The erasure sets that the spare drives can form, or have formed."""

    epoch: int
    sets: int
    code: str
    is_default_code: bool
    waits_because: str  # why the sets are not formed automatically
    drives: list[SpareDrives]  # those of the new sets
    spare_drives: int  # the number of drives that are left over
    lacking: str  # what is needed for one more set
    silent_nodes: list[str]  # nodes that do not answer, and whose drives are not counted


class PlanLayout(AdminRequest[GrowthPlan], frozen=True):
    """Shows what ApplyLayout would do."""

    route = "GET /layout/plan"
    erasure: str = ""


class ApplyLayout(AdminRequest[GrowthPlan], frozen=True):
    """Forms as many erasure sets from the spare drives as possible. `erasure` is their code, such as "8+4"."""

    route = "POST /layout/apply"
    erasure: str = ""


class AutoGrowth(AdminResponse, frozen=True):
    """Whether spare drives form new sets automatically."""

    auto_grow: bool


class SetAutoGrowth(AdminRequest[AutoGrowth], frozen=True):
    """Keeps nodes of version 1.0 from forming sets automatically. Later versions never do, and refuse `true`."""

    route = "POST /layout/auto"
    auto_grow: bool


class RemovedSets(AdminResponse, frozen=True):
    """The sets that were removed, and the epoch of the first layout without them."""

    epoch: int
    removed: list[int]


class RemoveSets(AdminRequest[RemovedSets], frozen=True):
    """Removes unused sets, given by their numbers or the names of their pools."""

    route = "POST /layout/remove"
    names: Annotated[tuple[Name, ...], msgspec.Meta(min_length=1)]


class LayoutHistoryEntry(AdminResponse, frozen=True):
    """One change of the layout."""

    epoch: int
    at_ms: int
    change: str


class ListLayoutHistory(AdminRequest[list[LayoutHistoryEntry]], frozen=True):
    """Lists the last hundred changes of the layout."""

    route = "GET /layout/history"
