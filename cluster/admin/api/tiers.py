"""Admin operations on tiers, which are storage classes whose data is kept on a remote."""

import msgspec

from cluster.admin.api.base import AdminRequest, AdminResponse, Name

MOST_TASKS_COUNTED = 1000


class TierLocation(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Where the data of a tier is kept: in a bucket of a remote, under keys that begin with `prefix`."""

    remote: Name
    bucket: Name
    prefix: str = ""


class TierScrub(AdminResponse, frozen=True, kw_only=True):
    """The current or last scrub of a tier, which checks that each copy exists, and verifies a share of them."""

    tier: str
    is_running: bool  # or requested
    checked_ms: int | None  # the start of the last scrub that has ended
    copies: int  # that it has come to
    verified_bytes: int
    unchecked: int  # copies that the tier would not return, although it answered other requests
    lost: int  # copies that scrubs or reads have found missing or corrupt
    problem: str | None  # why it cannot continue now
    warnings: list[str]


class LostCopyInfo(AdminResponse, frozen=True, kw_only=True):
    """A version whose copy on a tier is missing or corrupt."""

    tier: str
    bucket: str  # its id in hexadecimal, if the name cannot be read
    key: str
    version_id: str
    copy: str  # its name below the prefix of the tier
    reason: str


class TierInfo(AdminResponse, frozen=True):
    """A tier. `cleanups` counts its copies that may have to be deleted, up to 1000."""

    tier: str
    location: TierLocation
    is_being_removed: bool
    cleanups: int
    scrub: TierScrub | None = None


class TransitionProgress(AdminResponse, frozen=True, kw_only=True):
    """What a scan of a bucket has done so far. `problem` is the latest reason why a version could not be moved."""

    is_finished: bool = False
    versions: int = 0
    bytes: int = 0
    failed: int = 0
    problem: str | None = None


class RemovalProgress(AdminResponse, frozen=True):
    """Whether a tier is removed. Otherwise the node is still looking for versions that are stored on it."""

    is_finished: bool


class ListTiers(AdminRequest[list[TierInfo]], frozen=True):
    """Lists the tiers."""

    route = "GET /tiers"


class AddTier(AdminRequest[None], frozen=True):
    """Adds a tier, if a test object can be written to its location, read and deleted. Repeating it is harmless."""

    route = "POST /tier/add"
    tier: Name
    location: TierLocation


class RemoveTier(AdminRequest[RemovalProgress], frozen=True):
    """Removes a tier that no version and no lifecycle rule uses. It answers within 30 seconds.

    With `force`, copies that have yet to be deleted are left on the remote. With `join`, it waits for the removal that
    an earlier request has begun on this node, or else begins it again, and succeeds if the tier is gone.
    """

    route = "POST /tier/remove"
    tier: Name
    force: bool = False
    join: bool = False


class RunTransitions(AdminRequest[TransitionProgress], frozen=True):
    """Moves the versions of a bucket whose transitions are due, without waiting for the daily scan.

    It answers within 30 seconds. With `join`, it waits for the scan that an earlier request has begun on this node.
    """

    route = "POST /tier/run"
    bucket: Name
    join: bool = False
