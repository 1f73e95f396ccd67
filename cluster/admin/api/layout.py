"""Messages about the layout, which assigns drives to erasure sets."""

from cluster.admin.api.base import AdminRequest, AdminResponse


class DriveLocation(AdminResponse, frozen=True):
    """A drive and its node."""

    drive: str
    node: int
    node_name: str


class PositionInfo(DriveLocation, frozen=True):
    """A drive that holds objects. See DriveInfo."""

    votes: bool
    is_complete: bool
    share: float  # the fraction of the objects of which it holds a shard


class SetInfo(AdminResponse, frozen=True):
    """The drives of all erasure sets together."""

    code: str  # such as "4+2"
    positions: list[PositionInfo]  # one for each drive
    moves: int  # the pieces of data that have yet to move to another drive, or to be rebuilt


class LayoutInfo(AdminResponse, frozen=True):
    """The current layout."""

    cluster: str
    epoch: int
    code: str
    sets: list[SetInfo]  # always one
    system: list[DriveLocation]  # the drives that store the layout, buckets and users
    is_system_changing: bool
    unused_drives: list[DriveLocation]  # they hold no objects yet, or no longer


class GetLayout(AdminRequest[LayoutInfo], frozen=True):
    """Returns the current layout."""

    route = "GET /layout"
    works_without_quorum = True


class ApplyLayout(AdminRequest[LayoutInfo], frozen=True):
    """Begins to move data to all new drives now. A store without parity uses new drives only after this."""

    route = "POST /layout/apply"


class LayoutHistoryEntry(AdminResponse, frozen=True):
    """One change of the layout."""

    epoch: int
    at_ms: int
    change: str


class ListLayoutHistory(AdminRequest[list[LayoutHistoryEntry]], frozen=True):
    """Lists the last hundred changes of the layout."""

    route = "GET /layout/history"
