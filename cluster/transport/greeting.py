"""The greeting: the application-level handshake that follows the TLS handshake on every peer connection.

    hello     "STCL" ‖ version(1) ‖ traffic(1) ‖ cluster(16) ‖ caller(4) ‖ called(4) ‖ gateway(8)
    answer    wall clock in ms(8) ‖ length(1) ‖ reason for a refusal, UTF-8; empty if the client is accepted

The answer also confirms that the client's certificate was accepted, which TLS 1.3 does not. If two nodes cannot connect
because of a certificate's validity period, the time in the answer shows which clock is wrong.
"""

import struct
from typing import Final

import msgspec
from trio.abc import ReceiveStream, Stream

from cluster.base.ids import ClusterId, NodeId
from cluster.transport.base import NoAnswerError, PeerDownError, Traffic
from cluster.transport.tls.identity import PeerName

_VERSION: Final = 1
_HELLO = struct.Struct(">4sBB16sIIQ")
_ANSWER = struct.Struct(">qB")
_MAGIC = b"STCL"
_TRAFFIC_CODES = {(Traffic.CALLS, False): 1, (Traffic.SHARDS, False): 2, (Traffic.SHARDS, True): 3}
_TRAFFIC_BY_CODE = {number: traffic for traffic, number in _TRAFFIC_CODES.items()}
_QUESTION = 4  # in place of a traffic code; the challenge takes the place of the gateway
_MAX_REASON = 255
# For the TLS handshake and the greeting. A node that starts has a handshake with every process of the cluster at once,
# which can take seconds of CPU time. If they timed out and were repeated, none might ever finish.
GREETING_SECONDS = 10.0
MAX_GREETING_SECONDS = 80.0  # for a peer that is known to be alive


class GreetingError(Exception):
    """The client is refused. The message gives the reason."""


class Hello(msgspec.Struct, frozen=True):
    """The client's first message."""

    caller: PeerName
    called: NodeId
    traffic: Traffic
    gateway: int = 0  # chosen at random when a gateway starts; 0 for a storage process
    is_dedicated: bool = False  # the connection has no multiplexer
    question: int | None = None  # a challenge, if the client only asks about that; see claims.py

    def pack(self) -> bytes:
        """Encodes the Hello."""
        if self.question is None:
            code = _TRAFFIC_CODES[self.traffic, self.is_dedicated]
            last_field = self.gateway
        else:
            code = _QUESTION
            last_field = self.question
        caller = self.caller
        return _HELLO.pack(
            _MAGIC, _VERSION, code, caller.cluster, caller.node, self.called, last_field
        )


class HelloAnswer(msgspec.Struct, frozen=True):
    """The server's first message."""

    wall_ms: int
    refusal: str = ""  # empty if the client is accepted


def unpack_hello(data_untrusted: bytes) -> Hello:
    """Decodes a Hello. Raises GreetingError for another protocol, another version or an unknown kind of traffic."""
    magic, version, traffic, cluster, caller, called, gateway = _HELLO.unpack(data_untrusted)
    if magic != _MAGIC:
        raise GreetingError("this is not storectl's peer protocol")
    if version != _VERSION:
        raise GreetingError(
            f"the client uses version {version} of the peer protocol, but the server uses {_VERSION}: "
            "install the same version of storectl on both"
        )
    name = PeerName(ClusterId(cluster), NodeId(caller))
    if traffic == _QUESTION:
        return Hello(name, NodeId(called), Traffic.CALLS, question=gateway)
    if traffic not in _TRAFFIC_BY_CODE:
        raise GreetingError(f"unknown traffic class {traffic}")
    kind, is_dedicated = _TRAFFIC_BY_CODE[traffic]
    return Hello(name, NodeId(called), kind, gateway, is_dedicated)


async def send_hello(stream: Stream, hello: Hello) -> HelloAnswer:
    """Sends the Hello, and receives the answer."""
    await stream.send_all(hello.pack())
    return await receive_answer(stream)


async def receive_answer(stream: ReceiveStream) -> HelloAnswer:
    """Receives the server's answer."""
    wall_ms, length = _ANSWER.unpack(await receive_exactly(stream, _ANSWER.size))
    refusal = await receive_exactly(stream, length)
    return HelloAnswer(wall_ms, refusal.decode(errors="replace"))


async def read_hello(stream: ReceiveStream) -> Hello:
    """Receives the client's Hello. Raises GreetingError."""
    try:
        return unpack_hello(await receive_exactly(stream, _HELLO.size))
    except PeerDownError as error:
        raise GreetingError(str(error)) from error


async def answer(stream: Stream, wall_ms: int, refusal: str = "") -> None:
    """Sends the answer to a Hello. An empty `refusal` accepts the client."""
    reason = refusal.encode()[:_MAX_REASON]
    await stream.send_all(_ANSWER.pack(wall_ms, len(reason)) + reason)


async def receive_exactly(stream: ReceiveStream, size: int) -> bytes:
    """Receives exactly `size` bytes. Raises PeerDownError if the stream ends earlier."""
    data = b""
    while len(data) < size:
        piece = await stream.receive_some(size - len(data))
        if not piece:
            raise NoAnswerError("the peer has closed the connection")
        data += piece
    return data
