"""Long-lived connections wrap their stream numbers around, and hold no references to earlier connections."""

import socket
import weakref
from functools import partial

import msgspec
import pytest
import trio

from cluster.base.supervision import run_together
from cluster.node.gateways.channel import SOCKETS_PER_GATEWAY, GatewayChannel
from cluster.transport.base import Traffic
from cluster.transport.mux.frames import Kind, Mux, MuxError
from tests.support.transport.calls import in_time
from tests.support.transport.networks import TWO, open_nodes

HALF, END = 1 << 31, 1 << 32


def skip_to(mux, number):
    """Makes a multiplexer as old as if it had reached this even number, or the odd one after it."""
    mux._numbering.next = number + mux._parity


def deliver(sender, receiver):
    return [(frame.kind, frame.stream) for frame in receiver.receive(sender.take())]


@pytest.mark.parametrize(("dialled", "reused"), [(True, [1, 7]), (False, [2, 8])])
def test_numbers_wrap_around_and_skip_those_that_may_have_frames_in_flight(dialled, reused):
    ours, theirs = Mux(dialled=dialled), Mux(dialled=not dialled)
    brief, long, endless = ours.open(), ours.open(), ours.open()
    ours.close(brief)
    for number in (HALF, END - 2):
        skip_to(ours, number)
        ours.close(ours.open())
    deliver(ours, theirs)
    theirs.data(long, memoryview(b"late"))
    ours.close(long)
    assert [ours.open(), ours.open()] == reused
    theirs.end(endless)
    assert deliver(theirs, ours) == [(Kind.END, endless)]
    assert deliver(ours, theirs) == [(Kind.CLOSE, long), *((Kind.OPEN, one) for one in reused)]


def test_a_peer_cannot_wrap_around_to_a_stream_that_is_open():
    ours, theirs = Mux(dialled=True), Mux(dialled=False)
    for number in (0, END - 2, 0):
        skip_to(ours, number)
        ours.open()
    with pytest.raises(MuxError, match="stream 1 may not be opened"):
        deliver(ours, theirs)


@in_time
async def test_a_gateway_channel_outlives_its_stream_numbers():
    async def double(number):
        return 2 * number

    async def check(channel, number):
        assert await channel.ask(number, numbers) == 2 * number

    numbers = msgspec.msgpack.Decoder(int)
    ends = zip(*(socket.socketpair() for _ in range(SOCKETS_PER_GATEWAY)), strict=True)
    channels = [GatewayChannel(end, is_gateway=not i) for i, end in enumerate(ends)]
    async with trio.open_nursery() as nursery:
        for channel in channels:
            skip_to(channel._control._mux, END - 4)
            nursery.start_soon(channel.run, numbers, double, pytest.fail)
        for channel in channels:
            for _ in range(2):  # concurrent requests need new streams, and one is used again
                await run_together(*(partial(check, channel, number) for number in range(4)))
        nursery.cancel_scope.cancel()


@in_time
async def test_a_connection_holds_no_reference_to_its_dial_attempt():
    """If both nodes dialled at once, the attempt refers to the other connection, which may be closed long since."""
    async with open_nodes() as nodes:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(nodes.connect)
            while not nodes.one._dials:
                await trio.lowlevel.checkpoint()
            attempt = weakref.ref(nodes.one._dials[TWO, Traffic.CALLS])
        assert attempt() is None
