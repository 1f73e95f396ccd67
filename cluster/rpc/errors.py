"""The errors of an RPC to a peer."""

from cluster.base.wire import WireError
from cluster.rpc.framing import FramingError
from cluster.transport.base import TransportError

CALL_ERRORS = (TransportError, FramingError, WireError)


class TooLargeError(WireError):
    """The request exceeds the maximum message size."""
