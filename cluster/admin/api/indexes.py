"""Messages about moving the indexes of drives to other disks and back."""

from cluster.admin.api.base import AdminRequest, AdminResponse, Name


class IndexMove(AdminResponse, frozen=True):
    """An index that has yet to be moved."""

    drive: str
    path: str
    directory: str | None  # null if it returns to its drive
    size_bytes: int


class IndexMoves(AdminResponse, frozen=True, kw_only=True):
    """What is left to do. Nothing is if both `moves` and `activity` are empty."""

    node_name: str
    moves: list[IndexMove]  # also empty while an index is being copied
    moved_bytes: int = 0  # of the shards that first move between drives
    warnings: list[str]  # what `force` accepts
    activity: str = ""  # what is being done or waited for


class PlanIndexMoves(AdminRequest[IndexMoves], frozen=True):
    """Shows what MoveIndexes would do."""

    route = "GET /drive/move-index"
    is_forwardable = True
    drives: tuple[Name, ...] = ()
    node: str = ""
    to: str = ""
    back: bool = False
    force: bool = False


class MoveIndexes(AdminRequest[IndexMoves], frozen=True):
    """Begins to move the next index of `drives`, by default all of `node`. Repeat it until nothing is left to do.

    The indexes are spread over node.index_directories, or go to the one that `to` names, or `back` to their drives.
    `force` accepts that the store depends on one disk, or cannot do without a drive while its index is copied.
    """

    route = "POST /drive/move-index"
    is_forwardable = True
    drives: tuple[Name, ...] = ()
    node: str = ""
    to: str = ""
    back: bool = False
    force: bool = False
