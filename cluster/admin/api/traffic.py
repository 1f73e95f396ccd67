"""Messages about the rate of S3 requests and the growth of the stored data. The extension `metrics` answers them."""

from typing import Annotated

import msgspec

from cluster.admin.api.base import AdminRequest, AdminResponse


class TrafficRates(AdminResponse, frozen=True, kw_only=True):
    """The S3 requests that ended in some period, without health checks.

    Latency is the time until the response began, estimated from a histogram. It is null if there was no request.
    """

    requests_per_second: float
    client_errors_per_second: float  # status 4xx
    server_errors_per_second: float  # status 5xx
    received_bytes_per_second: float
    sent_bytes_per_second: float
    p50_seconds: float | None
    p99_seconds: float | None


class TrafficPoint(TrafficRates, frozen=True, kw_only=True):
    """The traffic of the whole cluster in the step that ends at `time_ms`."""

    time_ms: int


class NodeTraffic(TrafficRates, frozen=True, kw_only=True):
    """The current traffic of one node, and the load of its processes."""

    node_name: str
    requests_in_flight: int
    connections: int
    cpu_cores: float  # CPU seconds per second
    memory_bytes: int  # resident


class OperationTraffic(TrafficRates, frozen=True, kw_only=True):
    """The current traffic of one S3 operation in the whole cluster."""

    operation: str  # such as "GetObject"


class TrafficReport(AdminResponse, frozen=True, kw_only=True):
    """The traffic of the cluster. "Current" means the last ten seconds."""

    now_ms: int
    current: TrafficRates
    nodes: list[NodeTraffic]
    operations: list[OperationTraffic]  # those with current traffic, the most frequent first
    step_seconds: int
    history: list[TrafficPoint]  # the oldest first; it begins when the oldest running node started
    unreachable: list[str]  # the names of the nodes whose traffic is missing from all figures


class GetTraffic(AdminRequest[TrafficReport], frozen=True):
    """Returns the current rates, latency and errors of S3 requests, and their history over the last `seconds`.

    The history has at most 180 points. Each node keeps its own in memory, so a restart loses that node's share. The
    operation needs no quorum.
    """

    route = "GET /traffic"
    seconds: Annotated[int, msgspec.Meta(ge=0, le=86_400)] = 300


class GrowthPoint(AdminResponse, frozen=True, kw_only=True):
    """The last measurement of one day (UTC)."""

    time_ms: int
    objects: int
    bytes: int  # the size of all versions, before erasure coding
    used_bytes: int | None = None  # on all drives; null for a bucket
    capacity_bytes: int | None = None  # likewise


class GetGrowth(AdminRequest[list[GrowthPoint]], frozen=True):
    """Returns the size of the store, or of one bucket, on each of the last `days` days, the oldest first.

    The history is stored in the cluster. Days on which the cluster did not run are missing.
    """

    route = "GET /growth"
    bucket: str = ""
    days: Annotated[int, msgspec.Meta(ge=1, le=730)] = 90
