"""Messages about what the store would be like with more or fewer drives, or with another erasure code."""

from cluster.admin.api.base import AdminRequest, AdminResponse


class ImaginedDrive(AdminResponse, frozen=True):
    """A drive that does not exist yet. An unknown `node` stands for a new machine."""

    node: str
    capacity: int  # bytes


class Outlook(AdminResponse, frozen=True):
    """The space of a store, and the failures that both reads and writes survive."""

    usable_bytes: int  # for objects, after parity
    tolerates_drives: int
    tolerates_machines: int
    # Drives on one file system or one device count as one disk, and each imagined drive as another.
    tolerates_disks: int | None = None
    tolerates_zones: int | None = None  # null unless the nodes name at least two zones


class PlannedDrive(AdminResponse, frozen=True):
    """What a drive holds afterwards."""

    drive: str | None  # null if it does not exist yet
    node_name: str
    capacity: int
    stored_bytes: int  # of the present objects
    full_bytes: int  # when the store is full


class Advice(AdminResponse, frozen=True):
    """The one drive that would add the most usable space."""

    capacity: int
    node_name: str | None  # null means a new machine
    zone: str | None  # null means a new zone
    gain_bytes: int


class LayoutPlan(AdminResponse, frozen=True):
    """The store as it is, and as it will be when all data has moved."""

    before: Outlook
    after: Outlook
    drives: list[PlannedDrive]
    moved_bytes: int
    buy_next: Advice | None  # null if little space is stranded, or no single drive helps


class PlanLayout(AdminRequest[LayoutPlan], frozen=True):
    """Forecasts the use of all present drives, with those of `add` and without those of `remove`. Changes nothing."""

    route = "POST /layout/plan"
    is_read_only = True
    add: tuple[ImaginedDrive, ...] = ()
    remove: tuple[str, ...] = ()


class CodePlan(AdminResponse, frozen=True, kw_only=True):
    """The store with its present erasure code, and with another."""

    code_before: str
    code: str
    before: Outlook
    # That of the rewritten data until it is spread over all drives. It differs from `after` only for a narrower code.
    on_the_way: Outlook
    after: Outlook
    rewritten_bytes: int  # the size of all objects, without parity
    new_drives: int  # that are not in use yet, and will be
    warnings: tuple[str, ...] = ()  # about absent drives, and state directories on drives


class PlanCode(AdminRequest[CodePlan], frozen=True):
    """Forecasts ChangeCode, and fails for the same reasons. It changes nothing."""

    route = "POST /layout/code/plan"
    is_read_only = True
    code: str
    force: bool = False


class ChangeCode(AdminRequest[CodePlan], frozen=True):
    """Begins to change the erasure code of the whole store to `code`, such as "4+2". It replaces a change in progress.

    It fails if the store lacks drives or space. It needs `force` if the store survives the loss of a drive, a machine
    or a zone now, and would not afterwards or on the way. GetClusterStatus shows the progress.
    """

    route = "POST /layout/code"
    code: str
    force: bool = False
