"""Fits the calls and connections of the gRPC listener to the memory limit of the node.

The library's Python API has no memory quota, so memory is bounded by counting what can hold it.
"""

import attrs

from cluster.base.capacity import working_memory_bytes
from cluster.base.errors import ConfigError

# What a client may send ahead on a stream. The library opens it further only for a message that is being read. A
# smaller one would not help, because this is HTTP/2's default, which holds until the client acknowledges another.
WINDOW_BYTES = 65_535
_LEAST_MEMORY_BYTES = 192 << 20
_CALL_BYTES = 5 << 20
_CALLS_SHARE = 1 / 4
_MAX_ANONYMOUS_CALLS = 64
# A stream keeps its window and its metadata even after a refusal, for as long as the client does not read the status.
_STREAM_BYTES = 80 << 10
_MAX_STREAMS = 16
_CONNECTION_BYTES = 256 << 10  # apart from its streams
_CONNECTIONS_SHARE = 1 / 4
_MAX_CONNECTIONS = 256


@attrs.frozen(kw_only=True)
class GrpcLimits:
    """How much the listener keeps open at a time.

    Attributes:
        calls: The calls with a token.
        anonymous_calls: The calls of the standard services, each of which can hold one message.
        connections: The connections of all clients.
        streams: The calls on one connection. A client holds further ones back. As many again may have ended, and
            still hold their memory.
    """

    calls: int
    anonymous_calls: int
    connections: int
    streams: int


def fit_grpc_limits(max_calls: int, memory_bytes: int) -> GrpcLimits:
    """Returns the limits for grpc.max_calls and the node's memory. Raises ConfigError if that is too little."""
    if memory_bytes < _LEAST_MEMORY_BYTES:
        raise ConfigError(
            f"grpc.listen needs a memory limit of at least {_LEAST_MEMORY_BYTES >> 20} MiB, and this node may use "
            f"{memory_bytes >> 20} MiB: give it more memory, or remove the setting"
        )
    working_bytes = working_memory_bytes(memory_bytes)
    fitting_calls = int(working_bytes * _CALLS_SHARE) // _CALL_BYTES
    calls = min(max_calls, fitting_calls)
    streams = min(calls, _MAX_STREAMS)
    connection_bytes = _CONNECTION_BYTES + 2 * streams * _STREAM_BYTES
    fitting_connections = int(working_bytes * _CONNECTIONS_SHARE) // connection_bytes
    return GrpcLimits(
        calls=calls,
        anonymous_calls=min(fitting_calls, _MAX_ANONYMOUS_CALLS),
        connections=min(fitting_connections, _MAX_CONNECTIONS),
        streams=streams,
    )
