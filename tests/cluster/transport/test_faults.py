"""Real transports over a network with faults: bytes arrive whole, and a silent peer is known to be dead."""

import socket
from itertools import count
from random import Random

import pytest
import trio

from cluster.base.clock import HybridClock
from cluster.base.errors import ConfigError
from cluster.base.ids import DriveId
from cluster.register.messages import Value
from cluster.rpc.drive import RemoteDrive
from cluster.rpc.node import CallerIdentity, RemoteNode
from cluster.rpc.server import DriveServer
from cluster.transport import acceptor, dialling, peer_transport
from cluster.transport.base import Medium, Traffic
from cluster.transport.links import PEER_TIMEOUT_SECONDS
from cluster.transport.quic import link, path
from tests.cluster.transport.relay import open_relay
from tests.cluster.transport.relayed_nodes import over_relay
from tests.support.drives.memory.drive import MemoryDrive
from tests.support.transport import pair
from tests.support.transport.calls import ask, in_time, read_all, serving
from tests.support.transport.networks import CLUSTER, ONE, TWO, Cluster, RealRuntime
from tests.support.waiting import until

pytestmark = pytest.mark.slow  # these tests wait for real timers


async def start_client(nodes, nursery):
    """Returns the client of ONE for TWO, which has no drives, once that is up."""
    runtime = RealRuntime()
    clock = HybridClock(runtime.wall_ms, 1)
    server = DriveServer(
        cluster=CLUSTER, node=TWO, epoch=lambda: 1, drives=dict, clock=clock, runtime=runtime
    )
    me = CallerIdentity(cluster=CLUSTER, node=ONE, epoch=lambda: 1, start=1)
    peer = RemoteNode(nodes.one, TWO, me=me, clock=clock, runtime=runtime, numbers=count())
    nursery.start_soon(nodes.two.serve, server.handle)
    nursery.start_soon(peer.run)
    await peer.wait_up()
    return peer


@in_time
async def test_loss_reordering_and_duplication_do_not_affect_the_received_data():
    data = Random(1).randbytes(400_000)
    faults = {"loss": 0.02, "duplicate": 0.05, "late": 0.05, "largest": 1500}

    async def send(stream):
        await stream.send_all(data)
        await stream.send_eof()

    async with over_relay(prefer="quic", **faults) as (nodes, _):
        for traffic in Traffic:
            ours, theirs = await nodes.connect(traffic)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(send, ours)
                nursery.start_soon(send, theirs)
                assert await read_all(theirs) == data
                assert await read_all(ours) == data


@pytest.mark.parametrize("largest", [1200, 1472, 9000])
@in_time
async def test_datagrams_are_as_large_as_the_path_allows(largest):
    async with over_relay(prefer="quic", largest=largest) as (nodes, _):
        ours, theirs = await nodes.connect(Traffic.SHARDS)
        for stream in (ours, theirs):
            size = stream._carrier._pipe.core.configuration.max_datagram_size
            assert size == {1200: 1200, 1472: 1452, 9000: 8900}[largest]


@in_time
async def test_tcp_is_used_if_udp_is_blocked():
    async with over_relay(udp=False) as (nodes, _):
        await nodes.connect()
        await nodes.connect(Traffic.SHARDS)
        assert {status.medium for status in nodes.one.statuses()} == {Medium.TCP}


@in_time
async def test_register_operations_return_to_quic_without_a_pause_or_a_failure(monkeypatch):
    monkeypatch.setattr(peer_transport, "_RETURN_SECONDS", 0.2)
    monkeypatch.setattr(peer_transport, "SWEEP_SECONDS", 0.05)
    monkeypatch.setattr(path, "_ATTEMPT_SECONDS", (0.15,))
    async with over_relay(loss=1.0) as (nodes, relay), trio.open_nursery() as nursery:
        runtime = RealRuntime()
        clock = HybridClock(runtime.wall_ms, 1)
        drive = MemoryDrive(DriveId(bytes(16)), runtime, nursery)
        server = DriveServer(
            cluster=CLUSTER,
            node=TWO,
            epoch=lambda: 1,
            drives=lambda: {drive.drive_id: drive},
            clock=clock,
            runtime=runtime,
        )
        me = CallerIdentity(cluster=CLUSTER, node=ONE, epoch=lambda: 1, start=1)
        peer = RemoteNode(nodes.one, TWO, me=me, clock=clock, runtime=runtime, numbers=count())
        nursery.start_soon(nodes.two.serve, server.handle)
        nursery.start_soon(peer.run)
        await peer.wait_up()
        assert [status.medium for status in nodes.one.statuses()] == [Medium.TCP]
        relay.loss = 0.0
        while [status.medium for status in nodes.one.statuses()] != [Medium.QUIC]:
            assert isinstance(await pair.ask(RemoteDrive(peer, drive.drive_id, position=0)), Value)
        nursery.cancel_scope.cancel()


@in_time
async def test_acknowledgements_travel_with_requests_and_replies(monkeypatch):
    monkeypatch.setattr(link, "_ACK_DELAY_SECONDS", 5.0)  # the machine may be busy
    async with over_relay(prefer="quic") as (nodes, relay):
        ends = await nodes.connect()
        before = relay.datagrams
        for _ in range(20):
            for end in ends:  # the messages cross, so each arrives while another is unacknowledged
                await end.send_all(b"!")
            for end in ends:
                await end.receive_some()
            await trio.sleep(0.006)
        assert relay.datagrams - before < 60


@in_time
async def test_quic_is_used_if_tcp_is_blocked(monkeypatch):
    monkeypatch.setattr(dialling, "GREETING_SECONDS", 2.0)  # the relay accepts the connection
    async with over_relay(tcp=False) as (nodes, _):
        await nodes.connect()
        await nodes.connect(Traffic.SHARDS)
        assert {status.medium for status in nodes.one.statuses()} == {Medium.QUIC}


@pytest.mark.parametrize("prefer", ["auto", "quic", "tcp"])
@in_time
async def test_a_peer_that_falls_silent_is_dead_and_found_again(prefer):
    """It neither answers nor closes, as a machine without power. tests/cluster/rpc checks the time."""
    async with (
        over_relay(prefer=prefer, timeout_seconds=3600) as (nodes, relay),
        trio.open_nursery() as nursery,
    ):
        streams = [(await nodes.connect(traffic))[0] for traffic in Traffic]
        peer = await start_client(nodes, nursery)
        relay.is_silent = True
        for stream in streams:
            with pytest.raises(trio.BrokenResourceError, match="silent"):
                await stream.receive_some()
        assert not peer.is_up
        relay.is_silent = False
        await peer.wait_up()
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("prefer", ["auto", "quic", "tcp"])
@in_time
async def test_an_exited_peer_is_detected_sooner_than_a_silent_one(prefer, monkeypatch):
    """Its machine reports that the port is closed. No timeout could end the connections here."""
    monkeypatch.setattr("cluster.transport.quic.connection._IDLE_SECONDS", 3600)
    assert link._CONFIRM_SECONDS < PEER_TIMEOUT_SECONDS / 2
    cluster, options = Cluster(), {"prefer": prefer, "timeout_seconds": 3600}
    async with cluster.open(ONE, **options) as one, cluster.open(TWO, **options) as two:
        async with serving(two):
            async with open_relay(cluster.addresses[TWO]) as relay:
                cluster.addresses[TWO] = relay.address
                for traffic in Traffic:
                    assert await ask(one, TWO, traffic) == b"hello"
            while one.statuses():
                for entry in one._links:
                    entry.link.ping()  # as the next call would
                await trio.sleep(0.5)


@in_time
async def test_a_node_replies_from_the_address_that_received_the_request():
    """Its machine has several addresses."""
    cluster = Cluster()
    async with cluster.open(ONE, prefer="quic") as one:
        async with cluster.open(TWO, listen="0.0.0.0:0") as two, serving(two):
            assert two.address.startswith("0.0.0.0:")
            for host in ("127.0.0.1", "127.0.0.2"):
                cluster.addresses[TWO] = two.address.replace("0.0.0.0", host)
                assert await ask(one, TWO) == b"hello"
                for entry in one._links:
                    entry.link.close("to dial again")


@pytest.mark.skipif(not socket.has_ipv6, reason="needs IPv6")
@pytest.mark.parametrize("prefer", ["quic", "tcp"])
@in_time
async def test_ipv6_addresses_work(prefer):
    cluster = Cluster()
    listen = "[::1]:0"
    try:
        async with cluster.open(ONE, prefer=prefer, listen=listen) as one:
            async with cluster.open(TWO, prefer=prefer, listen=listen) as two, serving(two):
                assert await ask(one, TWO) == b"hello"
                assert [status.address for status in one.statuses()] == [two.address]
    except ConfigError as error:
        pytest.skip(str(error))


@pytest.mark.parametrize("prefer", ["quic", "tcp"])
@in_time
async def test_a_peer_that_does_not_read_is_not_declared_dead(prefer):
    async with over_relay(prefer=prefer) as (nodes, _):
        ours, theirs = await nodes.connect(Traffic.SHARDS)
        with trio.move_on_after(4):
            while True:
                await ours.send_all(bytes(1 << 20))
        await trio.sleep(1)
        assert nodes.one.statuses()
        got = await theirs.receive_some()
        assert got
        await until(lambda: len(nodes.two.statuses()) == 1)


@pytest.mark.parametrize("prefer", ["quic", "tcp"])
@in_time
async def test_a_peer_that_is_busy_with_handshakes_gets_more_time_than_a_silent_one(
    prefer, monkeypatch
):
    """Otherwise nodes that start together repeat their handshakes for ever."""
    read_hello = acceptor.read_hello

    async def read_late(stream):
        await trio.sleep(dialling.DIAL_SECONDS + 0.1)
        return await read_hello(stream)

    monkeypatch.setattr(acceptor, "read_hello", read_late)
    monkeypatch.setattr(dialling, "DIAL_SECONDS", 1.0)
    async with over_relay(prefer=prefer) as (nodes, _):
        await nodes.connect()


@in_time
async def test_a_slow_handshake_for_shards_is_repeated_and_leaves_the_peer_up(monkeypatch):
    read_hello = acceptor.read_hello

    async def read_late(stream):
        await trio.sleep(0.3)
        return await read_hello(stream)

    async with over_relay(prefer="tcp") as (nodes, _), trio.open_nursery() as nursery:
        peer = await start_client(nodes, nursery)
        monkeypatch.setattr(acceptor, "read_hello", read_late)
        monkeypatch.setattr(dialling, "GREETING_SECONDS", 0.2)
        await peer.open(Traffic.SHARDS)
        assert peer.monitor.detector.outages == 0
        nursery.cancel_scope.cancel()
