"""Connections that live for weeks: their stream numbers run out, and they keep nothing of their predecessors."""

import socket
import weakref
from functools import partial

import msgspec
import pytest
import trio

from cluster.node.gateways.channel import SOCKETS_PER_GATEWAY, GatewayChannel
from cluster.transport import peer_transport
from cluster.transport.base import PeerDownError, Traffic
from tests.transport.networks import ONE, TWO, Cluster, open_nodes
from tests.transport.test_peer_transport import ask, both_ways, in_time, serving, wait_until


def leave_numbers(link, streams):
    """Makes a link as old as if it could open only so many more streams."""
    link._mux._next = (1 << 32) - 2 * streams + (link._mux._next & 1)


@both_ways
@pytest.mark.parametrize("opener", [ONE, TWO])
@in_time
async def test_a_nearly_spent_connection_is_replaced_and_its_streams_go_on(
    monkeypatch, prefer, opener
):
    monkeypatch.setattr(peer_transport, "_REDIAL_SECONDS", 0.02)
    async with open_nodes(prefer=prefer) as nodes:
        ours, theirs = await nodes.connect()
        transport, peer = (nodes.one, TWO) if opener == ONE else (nodes.two, ONE)
        find = partial(transport._links.find, (peer, Traffic.CALLS))
        leave_numbers(old := find(), 1000)
        await transport.open_stream(peer)
        with trio.fail_after(10):
            await wait_until(lambda: find() is not old)
        assert (await transport.open_stream(peer)).number <= 2
        await ours.send_all(b"x")
        assert await theirs.receive_some() == b"x"


@in_time
async def test_a_spent_connection_is_closed_and_dialled_again():
    cluster = Cluster()
    async with cluster.open(ONE) as one, cluster.open(TWO) as two, serving(two):
        await ask(one, TWO)
        leave_numbers(one._links.find((TWO, Traffic.CALLS)), 1)
        assert await ask(one, TWO) == b"hello"
        with trio.fail_after(10), pytest.raises(PeerDownError, match="stream numbers"):
            await ask(one, TWO)
        assert await ask(one, TWO) == b"hello"


async def test_a_spent_gateway_channel_ends_on_both_sides():
    """The gateway then exits, and the storage process replaces it."""
    ends = zip(*(socket.socketpair() for _ in range(SOCKETS_PER_GATEWAY)), strict=True)
    gateway, storage = (GatewayChannel(end, is_gateway=not i) for i, end in enumerate(ends))
    leave_numbers(gateway._for_traffic[Traffic.CALLS], 0)
    with trio.fail_after(10):
        async with trio.open_nursery() as nursery:
            for channel in (gateway, storage):
                nursery.start_soon(channel.run, msgspec.msgpack.Decoder(), pytest.fail, pytest.fail)
            with pytest.raises(PeerDownError, match="stream numbers"):
                await gateway.open_stream(Traffic.CALLS)


@in_time
async def test_a_connection_does_not_keep_the_attempt_that_made_it():
    """If both nodes dialled at once, the attempt refers to the other connection, which may be closed long since."""
    async with open_nodes() as nodes:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(nodes.connect)
            while not nodes.one._dials:
                await trio.lowlevel.checkpoint()
            attempt = weakref.ref(nodes.one._dials[TWO, Traffic.CALLS])
        assert attempt() is None
