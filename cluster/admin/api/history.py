"""Messages about the history of deletions and changes that each node keeps (docs/how-to/audit-log.md)."""

from collections.abc import Iterable
from datetime import datetime
from typing import Annotated, Literal, get_args

import msgspec

from cluster.admin.api.base import AdminRequest, AdminResponse
from cluster.admin.api.feed import AdminRecord, DeletionRecord, LostRecord, RequestRecord

# "buckets" also has the changes that users may make without an admin permission, such as to their own keys. The
# deletion of a bucket is in both "deletions" and "buckets".
HistoryPart = Literal["deletions", "buckets", "admin"]
HISTORY_PARTS: Iterable[HistoryPart] = get_args(HistoryPart)
type HistoryRecord = DeletionRecord | RequestRecord | AdminRecord | LostRecord
_Time = Annotated[datetime, msgspec.Meta(tz=True)]


class HistoryReach(AdminResponse, frozen=True, kw_only=True):
    """How far back a part of one node's history reaches."""

    node_name: str
    part: HistoryPart
    since: datetime | None  # null if it is unknown


class HistoryPage(AdminResponse, frozen=True, kw_only=True):
    """The newest records that match a request, ordered by time."""

    records: list[HistoryRecord]
    next_until: datetime | None  # the `until` for older records; null if there are none
    reach: list[HistoryReach]
    unreachable: list[str]  # the names of the nodes that did not answer
    problems: list[str]  # why nodes cannot write or read their history


class GetHistory(AdminRequest[HistoryPage], frozen=True):
    """Searches the deletions, the changes of buckets and the admin changes that the nodes have recorded on disk.

    It returns up to 500 records. The filters are those of GetFeed, and both times are inclusive. A record of the kind
    "lost" stands for records that a node could not keep, and matches any filter if its gap overlaps the times. It is
    ordered by the beginning of that gap.
    """

    route = "GET /history"
    is_forwardable = True
    denied_with = frozenset({"admin:GetFeed"})
    parts: tuple[HistoryPart, ...] = ()  # by default, all
    node: str = ""
    bucket: str = ""
    prefix: str = ""
    operation: str = ""
    caller: str = ""
    text: str = ""
    since: _Time | None = None
    until: _Time | None = None
