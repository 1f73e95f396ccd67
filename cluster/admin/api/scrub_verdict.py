"""Messages about the result of the latest scrub, and of the repairs that have followed it."""

from collections.abc import Sequence
from typing import Literal

from cluster.admin.api.base import AdminRequest, AdminResponse
from cluster.admin.api.healing import LostKeys, UnreadableObject
from cluster.admin.api.tiers import LostCopyInfo

# A scrub compares each shard and row with its own checksum, and decodes no object.
# "incomplete" says that no loss is known, but that some data could not be verified.
type ScrubOutcome = Literal["scrubbing", "repairing", "intact", "lost", "incomplete"]


class RepairedKey(AdminResponse, frozen=True, order=True):
    """A key of which shards or metadata were restored. For deduplicated data, both names are empty."""

    bucket: str
    key: str


class ScrubVerdict(AdminResponse, frozen=True, kw_only=True):
    """What the current or last scrub of each drive has verified, and what has become of the damage."""

    outcome: ScrubOutcome
    begun_ms: int | None  # of the earliest of these scrubs
    verified_bytes: (
        int | None
    )  # on the drives, with parity and metadata; null if a drive does not report it
    verified_shards: int | None  # likewise, or if a node has restarted since its scrub began
    corruptions: int  # corrupt or missing shards, rows, pages and files
    repaired: list[RepairedKey]  # since `begun_ms`; at most 1,000
    are_all_repaired_shown: bool
    lost: list[UnreadableObject]  # as in RepairReport, like the next two
    lost_keys: Sequence[LostKeys]
    lost_copies: Sequence[LostCopyInfo]
    gaps: list[str]  # what could not be verified or searched
    # In the place of `lost` while drives are absent, because these may have what is missing.
    unreadable: Sequence[UnreadableObject] = ()


class GetScrubVerdict(AdminRequest[ScrubVerdict], frozen=True):
    """Returns the verdict for all drives and tiers, or for the drive with this id. Lost objects count on any drive."""

    route = "GET /scrub/verdict"
    denied_with = frozenset({"admin:GetRepairStatus"})
    drive: str = ""


class NodeRepairs(AdminResponse, frozen=True, kw_only=True):
    """The repairs of one node."""

    rows: list[bytes]  # that it has repaired
    is_complete: bool
    failed: (
        list[bytes] | None
    )  # the data ids of bodies that it cannot repair; null if they are too many


class GetNodeRepairs(AdminRequest[NodeRepairs], frozen=True):
    """Returns this node's share of GetScrubVerdict."""

    route = "GET /scrub/repairs"
    audience = "local"
    is_forwardable = True
    since_ms: int = 0
