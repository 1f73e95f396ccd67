"""A gateway serves the dedicated connections of its node, and no other kind."""

import socket
from contextlib import asynccontextmanager, closing

import pytest
import trio

from cluster.transport import dialling
from cluster.transport.base import PeerRefusedError, Traffic
from cluster.transport.dedicated import pool
from cluster.transport.dedicated.handover import DEDICATED_SERVER_NAME, SocketHandover
from cluster.transport.tls.stream import TlsStream
from tests.support.transport.calls import in_time
from tests.support.transport.networks import TWO, Cluster, open_nodes
from tests.support.waiting import until


@asynccontextmanager
async def nodes_with_gateway():
    """Yields the nodes, and the transport of a gateway of TWO that greets each RPC."""
    cluster = Cluster()
    ours, theirs = map(SocketHandover, socket.socketpair())

    async def greet(_, stream):
        await stream.send_all(b"gateway")
        await trio.sleep_forever()

    async def list_links():
        return nodes.two.list_shard_links()

    with closing(ours), closing(theirs):
        async with (
            cluster.open(TWO, listen="", is_gateway=True) as gateway,
            open_nodes(cluster, prefer="tcp") as nodes,
        ):
            nodes.nursery.start_soon(gateway.serve_handed_over, theirs, greet, list_links)
            nodes.two.gateways.append(ours)
            yield nodes, gateway


@in_time
async def test_a_gateway_serves_a_dedicated_connection_until_the_multiplexed_one_ends(monkeypatch):
    monkeypatch.setattr(pool, "DIAL_PATIENCE_SECONDS", 60.0)
    monkeypatch.setattr(dialling, "DIAL_SECONDS", 60.0)
    async with nodes_with_gateway() as (nodes, gateway):
        stream = await nodes.one.open_stream(TWO, Traffic.SHARDS, 1 << 30)
        await stream.send_all(b"request")
        assert await stream.receive_some() == b"gateway"
        (accepted,) = gateway._pool.accepted
        assert not nodes.two._pool.accepted
        nodes.two.cut_off(is_cut_off=True)
        await until(lambda: accepted.broken)
        assert accepted.broken == "the connection for shards has ended"


@in_time
async def test_the_dedicated_server_name_does_not_let_other_connections_skip_the_copy_check(
    monkeypatch,
):
    def named(tcp, context, **_):
        return TlsStream(tcp, context, server_name=DEDICATED_SERVER_NAME)

    monkeypatch.setattr(dialling, "TlsStream", named)
    async with nodes_with_gateway() as (nodes, _):
        with pytest.raises(PeerRefusedError, match="asks for another kind"):
            await nodes.one.open_stream(TWO)
