"""Messages about what is happening in the cluster: requests, admin operations, log events, and active clients.

The records of requests and of admin operations are also the lines of the audit log (docs/how-to/audit-log.md).
"""

from datetime import datetime
from typing import Annotated, Any, Literal, get_args

import msgspec

from cluster.admin.api.base import AdminRequest, AdminResponse
from cluster.base.deletion_effects import DeletionEffect

LogLevel = Literal["debug", "info", "warning", "error"]
LOG_LEVELS: tuple[LogLevel, ...] = get_args(LogLevel)  # in ascending order
# "admin" is a change, or an operation that was refused or has failed. "admin-read" is any other admin operation.
FeedKind = Literal["request", "admin", "admin-read", "log"]


class _Record(AdminResponse, frozen=True, kw_only=True, tag_field="kind"):
    """Base class of records. Text that a client has supplied is not escaped."""

    time: datetime  # when it ended, by the clock of its node
    node_name: str


class RequestWait(AdminResponse, frozen=True):
    """The time for which a request has waited for its client, for admission, or for one drive. Waits can overlap."""

    cause: Literal["client", "admission", "drive"]
    seconds: float
    drive: str | None = None
    node_name: str | None = None  # of that drive


class RequestRecord(_Record, frozen=True, kw_only=True, tag="request"):
    """An S3 request whose response has ended."""

    request_id: str
    remote: str  # the client's address
    account: str | None  # null if the request was not authenticated
    user: str | None  # null for an account's own key
    access_key: str | None
    claimed_key: str | None = (
        None  # of a refused signature; only its beginning if the key is unknown
    )
    method: str
    operation: str  # such as "GetObject"
    bucket: str | None
    key: str | None
    version_id: str | None
    copy_source: str | None  # the header x-amz-copy-source
    status: int
    code: str | None  # of an S3 error
    reason: str | None  # the cause of a denial, or of a status of 500 or above
    is_complete: bool  # the whole response was sent
    seconds: float
    first_byte_seconds: float
    waits: tuple[RequestWait, ...] = ()  # the longest, from 10 ms up
    received_bytes: int
    sent_bytes: int
    scheme: str
    host: str | None
    user_agent: str | None


class DeletionRecord(_Record, frozen=True, kw_only=True, tag="deletion"):
    """A deletion of a key that has succeeded. The caller is as in RequestRecord, and empty for a lifecycle rule."""

    request_id: str
    remote: str
    account: str | None
    user: str | None
    access_key: str | None
    operation: str  # "DeleteObject", "DeleteObjects", "Lifecycle" or "RewindBucket"
    bucket: str
    key: str
    version_id: str | None  # if one version was removed by its id
    effect: DeletionEffect = "deleted"


class LostRecord(_Record, frozen=True, kw_only=True, tag="lost"):
    """A note that a node has had to drop records before this time."""

    records: int | None  # null in the history after a crash, which may have lost none
    since: datetime | None = None  # no earlier record is missing; null if that is not known


class AdminRecord(_Record, frozen=True, kw_only=True, tag="admin"):
    """An admin operation that has ended, or was refused."""

    action: str  # such as "admin:AddUser"
    is_change: bool
    caller: str  # such as "local:uid=1000"
    access_key: str | None
    remote: str | None  # the client's address; null on the admin socket
    via: str | None  # the node that has forwarded the request
    request: str  # its fields in JSON, without secrets, and cut off after 1,024 characters
    status: int
    seconds: float


class LogRecord(_Record, frozen=True, kw_only=True, tag="log"):
    """An event of a node's log. docs/reference/log-events.md lists them."""

    level: LogLevel
    event: str
    fields: dict[str, Any]


type FeedRecord = RequestRecord | AdminRecord | LogRecord


class FeedPage(AdminResponse, frozen=True, kw_only=True):
    """The records that match a request, ordered by time."""

    records: list[FeedRecord]
    cursor: str  # to be passed in the next request
    skipped: int  # at least so many records since the cursor were dropped, because they were not read in time
    unreachable: list[str]  # the names of the nodes that did not answer


class GetFeed(AdminRequest[FeedPage], frozen=True):
    """Returns the newest `limit` records of all nodes since `cursor`. It does not wait for new ones.

    Poll it once or twice a second. Without a cursor, it returns the recent past. Each process always keeps its last
    1,000 records of each of these: log events, admin changes, admin refusals, denied requests, server errors, other
    failed requests, and those that took half a second or more. It keeps all others only for 15 seconds after a poll
    that has asked for them. A record must match all given filters; one that lacks the field of a filter does not match.
    The filters ignore the letter case.
    """

    route = "GET /feed"
    unlogged = frozenset({"cursor"})
    is_forwardable = True
    cursor: Annotated[str, msgspec.Meta(max_length=8192)] = ""
    kinds: tuple[FeedKind, ...] = ()  # by default, all but "admin-read"
    limit: Annotated[int, msgspec.Meta(ge=0, le=5000)] = 200
    node: str = ""
    bucket: str = ""
    prefix: str = ""  # of the key
    operation: str = ""  # an S3 operation, an admin action or a log event
    caller: str = (
        ""  # a user, an account, an access key, or a client's address; "root" is only the root key
    )
    errors: bool = False  # only statuses of 400 and above, broken responses, warnings and errors
    min_seconds: Annotated[float, msgspec.Meta(ge=0, le=86_400)] = 0
    level: LogLevel = "debug"  # the lowest level of log records
    text: str = ""  # occurs in the value of any field, or in BUCKET/KEY


class ActiveShare(AdminResponse, frozen=True, kw_only=True):
    """The recent S3 requests of one client, or to one bucket."""

    name: str  # a bucket; or a user, "root of ACCOUNT", "refused key KEY" or "anonymous". "(others)" is the rest.
    remote: str  # the client's address; empty for a bucket
    requests_per_second: float
    errors_per_second: float  # status 400 and above
    received_bytes_per_second: float
    sent_bytes_per_second: float


class Activity(AdminResponse, frozen=True, kw_only=True):
    """Who has sent S3 requests in the last ten seconds, and to which buckets. The busiest come first."""

    clients: list[ActiveShare]
    buckets: list[ActiveShare]
    unreachable: list[str]  # the names of the nodes that did not answer


class GetActivity(AdminRequest[Activity], frozen=True):
    """Returns the `limit` busiest clients and buckets of the cluster.

    Requests are counted only for 15 seconds after each call, so the first call returns nothing. Poll it.
    """

    route = "GET /activity"
    is_forwardable = True
    limit: Annotated[int, msgspec.Meta(ge=1, le=1000)] = 10
