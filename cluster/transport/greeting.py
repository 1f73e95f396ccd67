"""Exchanges the first messages of a connection: who calls which node for what, and whether the caller is welcome.

    hello     "STCL" ‖ version(1) ‖ traffic(1) ‖ cluster(16) ‖ caller(4) ‖ called(4) ‖ gateway(8)
    answer    wall clock in ms(8) ‖ length(1) ‖ why the caller is refused, UTF-8; empty: it is welcome

The answer also tells the caller that its certificate was accepted, which TLS 1.3 does not. Where the dates of a
certificate keep two nodes apart, the time in the answer shows whose clock is wrong.
"""

import struct
from typing import Final

import msgspec
from trio.abc import ReceiveStream, Stream

from cluster.base.ids import ClusterId, NodeId
from cluster.transport.base import PeerDownError, Traffic
from cluster.transport.tls.identity import PeerName

_VERSION: Final = 1
_HELLO = struct.Struct(">4sBB16sIIQ")
_ANSWER = struct.Struct(">qB")
_MAGIC = b"STCL"
_TRAFFIC = {Traffic.CALLS: 1, Traffic.SHARDS: 2}
_TRAFFICS = {number: traffic for traffic, number in _TRAFFIC.items()}
_MAX_REASON = 255


class GreetingError(Exception):
    """The caller cannot be served. The message says why."""


class Hello(msgspec.Struct, frozen=True):
    """The caller's first message."""

    caller: PeerName
    called: NodeId
    traffic: Traffic
    gateway: int = 0  # random for each start of a gateway; 0: the caller is a storage process

    def pack(self) -> bytes:
        """Encodes the Hello."""
        name = self.caller
        return _HELLO.pack(
            _MAGIC,
            _VERSION,
            _TRAFFIC[self.traffic],
            name.cluster,
            name.node,
            self.called,
            self.gateway,
        )


class HelloAnswer(msgspec.Struct, frozen=True):
    """The called node's first message."""

    wall_ms: int
    refusal: str = ""  # empty: the caller is welcome


def unpack_hello(data_untrusted: bytes) -> Hello:
    """Decodes a Hello. Raises GreetingError."""
    magic, version, traffic, cluster, caller, called, gateway = _HELLO.unpack(data_untrusted)
    if magic != _MAGIC:
        raise GreetingError("this is not storectl's protocol between nodes")
    if version != _VERSION:
        raise GreetingError(
            f"the caller speaks version {version} of the protocol between nodes, and who is called {_VERSION}: "
            "install the same version of storectl on both"
        )
    if traffic not in _TRAFFICS:
        raise GreetingError(f"traffic of an unknown kind {traffic}")
    return Hello(
        PeerName(ClusterId(cluster), NodeId(caller)), NodeId(called), _TRAFFICS[traffic], gateway
    )


async def say_hello(stream: Stream, hello: Hello) -> HelloAnswer:
    """Sends the Hello, and receives the answer."""
    await stream.send_all(hello.pack())
    wall_ms, length = _ANSWER.unpack(await receive_exactly(stream, _ANSWER.size))
    return HelloAnswer(wall_ms, (await receive_exactly(stream, length)).decode(errors="replace"))


async def hear_hello(stream: ReceiveStream) -> Hello:
    """Receives the caller's Hello. Raises GreetingError."""
    try:
        return unpack_hello(await receive_exactly(stream, _HELLO.size))
    except PeerDownError as error:
        raise GreetingError(str(error)) from error


async def answer(stream: Stream, wall_ms: int, refusal: str = "") -> None:
    """Accepts or refuses the caller."""
    reason = refusal.encode()[:_MAX_REASON]
    await stream.send_all(_ANSWER.pack(wall_ms, len(reason)) + reason)


async def receive_exactly(stream: ReceiveStream, size: int) -> bytes:
    """Receives exactly `count` bytes. Raises PeerDownError if the stream ends earlier."""
    data = b""
    while len(data) < size:
        piece = await stream.receive_some(size - len(data))
        if not piece:
            raise PeerDownError("the peer has closed the connection")
        data += piece
    return data
