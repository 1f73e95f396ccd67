"""The meters of the gRPC listener. The S3 operations that its calls run are also counted as S3 requests."""

from cluster.base.meters import CounterMeter, GaugeMeter

GRPC_CALLS = CounterMeter(
    "grpc_calls_total", "Calls to the gRPC listener that have ended.", "method", "code"
)
GRPC_CALLS_IN_FLIGHT = GaugeMeter(
    "grpc_calls_in_flight", "Authenticated gRPC calls that are open, which grpc.max_calls limits."
)
