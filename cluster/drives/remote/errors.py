"""The errors of an RPC to a peer."""

from cluster.base.wire import WireError
from cluster.transport.base import TransportError
from cluster.transport.rpc.framing import FramingError

CALL_ERRORS = (TransportError, FramingError, WireError)


class TooLargeError(WireError):
    """The request exceeds the maximum message size."""
