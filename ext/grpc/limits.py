"""The limits of the gRPC listener, of which the number of calls follows the memory limit of the node.

The library's Python API has no memory quota, so memory is bounded by counting what can hold it.
"""

import attrs

from cluster.base.capacity import working_memory_bytes

# What a client may send ahead on a stream. The library opens it further only for a message that is being read. A
# smaller one would not help, because this is HTTP/2's default, which holds until the client acknowledges another.
WINDOW_BYTES = 65_535
MAX_CONNECTIONS = 256
MAX_ANONYMOUS_CALLS = 64  # of the standard services, each of which can hold one message
_CALL_BYTES = 5 << 20
_CALLS_SHARE = 1 / 4
_MAX_STREAMS = 16
# The ended calls that a connection may have, as a multiple of its streams. They are freed late while threads are being
# started, and with a factor of 1 or 2, the library then refused calls of the first burst.
ENDED_STREAMS_FACTOR = 4


@attrs.frozen(kw_only=True)
class GrpcLimits:
    """How many calls the listener keeps open at a time.

    Attributes:
        calls: The calls with a token.
        streams: The calls on one connection. A client holds further ones back. ENDED_STREAMS_FACTOR times as many
            may have ended, and still hold their memory.
    """

    calls: int
    streams: int


def fit_grpc_limits(max_calls: int, memory_bytes: int) -> GrpcLimits:
    """Returns the limits for grpc.max_calls and the node's memory."""
    fitting_calls = int(working_memory_bytes(memory_bytes) * _CALLS_SHARE) // _CALL_BYTES
    calls = max(1, min(max_calls, fitting_calls))
    return GrpcLimits(calls=calls, streams=min(calls, _MAX_STREAMS))
