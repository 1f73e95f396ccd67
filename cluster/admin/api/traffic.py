"""Messages about metrics, the rate of S3 requests, and the growth of the stored data. ext.metrics answers them."""

from typing import Annotated

import msgspec

from cluster.admin.api.base import AdminRequest, AdminResponse

MAX_TRAFFIC_STEPS = 180
MAX_GROWTH_DAYS = 730


class GetMetrics(AdminRequest[str], frozen=True):
    """Returns the metrics of this node in Prometheus' text format. Prometheus itself reads them from /metrics."""

    route = "GET /metrics"
    works_without_quorum = True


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
    works_without_quorum = True
    seconds: Annotated[int, msgspec.Meta(ge=0, le=86_400)] = 300


class RequestCounts(AdminResponse, frozen=True, kw_only=True):
    """The share of one node in a TrafficReport.

    Each list of numbers holds the requests, the client errors, the server errors, the received and the sent bytes, and
    then the requests in each bucket of storectl_s3_time_to_first_byte_seconds.
    """

    operations: dict[str, list[float]]  # of the last ten seconds
    steps: list[list[float]]  # the newest first
    requests_in_flight: int
    connections: int
    cpu_cores: float
    memory_bytes: int


class GetRequestCounts(AdminRequest[RequestCounts], frozen=True):
    """Returns this node's counts for GetTraffic, in `steps` periods of which the last ended `age_ms` ago."""

    route = "GET /traffic/counts"
    is_forwardable = True
    step_seconds: Annotated[int, msgspec.Meta(ge=1, le=86_400)] = 2
    steps: Annotated[int, msgspec.Meta(ge=0, le=MAX_TRAFFIC_STEPS)] = 0
    age_ms: Annotated[int, msgspec.Meta(ge=0, le=86_400_000)] = 0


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
    days: Annotated[int, msgspec.Meta(ge=1, le=MAX_GROWTH_DAYS)] = 90
