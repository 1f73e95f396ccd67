"""Shard RPCs over real dedicated connections: when these are reused, when they end, and how many there may be."""

from contextlib import asynccontextmanager
from itertools import count
from random import Random

import attrs
import pytest
import trio

from cluster.base.clock import HybridClock
from cluster.base.ids import DriveId
from cluster.drives.drive import DriveError, DriveFullError, ShardMissingError
from cluster.rpc.drive import RemoteDrive
from cluster.rpc.node import CallerIdentity, RemoteNode
from cluster.rpc.server import DriveServer
from cluster.transport import acceptor, dialling
from cluster.transport.base import Traffic
from cluster.transport.dedicated import pool
from cluster.transport.dedicated.stream import DedicatedStream
from cluster.transport.peer_transport import PeerTransport
from tests.cluster.transport.relayed_nodes import over_relay
from tests.support.drives.benches import header
from tests.support.drives.memory.drive import MemoryDrive
from tests.support.transport.calls import in_time
from tests.support.transport.networks import CLUSTER, ONE, TWO, Cluster, RealRuntime, open_nodes
from tests.support.waiting import until

LONG = 1 << 30  # bytes of a stream that waits for a dedicated connection
BLOCKS = [Random(number).randbytes(65536) for number in range(16)] + [b"the rest"]
LENGTHS = [len(block) for block in BLOCKS]


@pytest.fixture(autouse=True)
def patient_dials(monkeypatch):
    """The machine may be busy."""
    monkeypatch.setattr(pool, "DIAL_PATIENCE_SECONDS", 60.0)
    monkeypatch.setattr(dialling, "DIAL_SECONDS", 60.0)


@attrs.frozen
class Served:
    """A drive of TWO as ONE sees it, the drive itself, and the connections that TWO has accepted."""

    drive: RemoteDrive
    bare: MemoryDrive
    server: DriveServer
    accepted: dict
    transport: PeerTransport

    async def write(self, number):
        stage = self.drive.open_stage(header(number), 5 << 20)
        await stage.write(BLOCKS[:8])
        await stage.close(bytes(16 * len(BLOCKS)), BLOCKS[8:])


@asynccontextmanager
async def open_served():
    runtime = RealRuntime()
    clock = HybridClock(runtime.wall_ms, 1)
    async with open_nodes(prefer="tcp") as nodes:
        bare = MemoryDrive(DriveId(bytes(16)), runtime, nodes.nursery, position=0)
        server = DriveServer(
            cluster=CLUSTER,
            node=TWO,
            epoch=lambda: 1,
            drives=lambda: {bare.drive_id: bare},
            clock=clock,
            runtime=runtime,
        )
        node = RemoteNode(
            nodes.one,
            TWO,
            me=CallerIdentity(cluster=CLUSTER, node=ONE, epoch=lambda: 1, start=1),
            clock=clock,
            runtime=runtime,
            numbers=count(),
        )
        nodes.nursery.start_soon(nodes.two.serve, server.handle)
        nodes.nursery.start_soon(node.run)
        await node.wait_up()
        drive = RemoteDrive(node, bare.drive_id)
        yield Served(drive, bare, server, nodes.two._pool.accepted, nodes.two)


@in_time
async def test_one_connection_carries_one_rpc_after_another():
    async with open_served() as served:
        await served.write(1)
        (first,) = served.accepted
        for number in range(2, 5):
            await served.drive.open_stage(header(number), 0).close(bytes(64), BLOCKS[:4])
            assert await served.drive.read_blocks(header(number), 0, LENGTHS[:4]) == BLOCKS[:4]
            assert await served.drive.read_blocks(header(1), 0, LENGTHS) == BLOCKS
            with pytest.raises(ShardMissingError):
                await served.drive.read_blocks(header(9), 0, LENGTHS)
        await served.write(5)
        assert list(served.accepted) == [first]


@in_time
async def test_streams_use_the_connections_that_were_dialled_ahead():
    async with open_nodes(prefer="tcp") as nodes:
        await nodes.one.dial_ahead(TWO, 2)
        dialled = set(nodes.one._pool._peers[TWO].idle)
        streams = {await nodes.one.open_stream(TWO, Traffic.SHARDS, LONG) for _ in range(2)}
        assert streams == dialled


@in_time
async def test_a_process_gives_up_its_connections_without_failing_an_rpc():
    async with open_served() as served:
        await served.write(1)
        streams = []
        served.transport.on_dedicated_rpc = streams.append
        served.transport.keeps_dedicated = False
        for number in range(2, 6):
            await served.write(number)
            assert await served.drive.read_blocks(header(number), 0, LENGTHS) == BLOCKS
        assert len(set(streams)) == len(streams) >= 4
        await until(lambda: not served.transport.serves_dedicated)


@in_time
async def test_a_stage_that_fails_or_is_aborted_closes_its_connection():
    """Otherwise the blocks that are still in flight would be taken for the next request."""
    async with open_served() as served:
        stage = served.drive.open_stage(header(1), 5 << 20)
        await stage.write(BLOCKS[:8])
        assert served.accepted
        stage.abort()
        await until(lambda: not served.accepted and not served.server._active_calls)

        def refuse(*_):
            raise DriveFullError("it is full")

        served.bare.open_stage = refuse
        with pytest.raises(DriveFullError):
            await served.write(2)
        await until(lambda: not served.accepted)
        del served.bare.open_stage
        await served.write(3)
        assert await served.bare.stat_shard(header(1).data_id, 0) is None


@in_time
async def test_a_read_that_is_no_longer_wanted_ends_on_the_peer():
    async with open_served() as served:
        await served.write(1)
        served.bare.faults.hung = True
        async with trio.open_nursery() as nursery:
            nursery.start_soon(served.drive.read_blocks, header(1), 0, LENGTHS)
            await until(lambda: any(stream.is_in_use for stream in served.accepted))
            nursery.cancel_scope.cancel()
        await until(lambda: not served.accepted and not served.server._active_calls)


@in_time
async def test_an_idle_connection_that_the_peer_has_closed_fails_no_rpc():
    async with open_served() as served:
        await served.write(1)
        next(iter(served.accepted)).disconnect("for the test")
        await until(lambda: not served.accepted)
        assert await served.drive.read_blocks(header(1), 0, LENGTHS) == BLOCKS


@in_time
async def test_a_connection_that_breaks_during_a_stage_fails_it():
    async with open_served() as served:
        stage = served.drive.open_stage(header(1), 5 << 20)
        await stage.write(BLOCKS[:8])
        next(iter(served.accepted)).disconnect("for the test")
        with pytest.raises(DriveError):
            await stage.close(bytes(16 * len(BLOCKS)), BLOCKS[8:])


@in_time
async def test_idle_connections_are_closed(monkeypatch):
    monkeypatch.setattr(pool, "IDLE_SECONDS", 0.0)
    async with open_served() as served:
        await served.write(1)
        await until(lambda: not served.accepted)


@pytest.mark.parametrize("limit", [(pool, "MAX_PER_PEER"), (acceptor, "MAX_ACCEPTED")])
@in_time
async def test_beyond_the_limits_streams_are_multiplexed(monkeypatch, limit):
    monkeypatch.setattr(*limit, 2)
    async with open_nodes() as nodes:
        ends = [await nodes.connect(Traffic.SHARDS, LONG) for _ in range(4)]
        assert [isinstance(ours, DedicatedStream) for ours, _ in ends] == [True, True, False, False]


@in_time
async def test_a_burst_of_shards_stays_off_the_connection_that_carries_queries():
    streams = []

    async def open_stream():
        streams.append(await nodes.one.open_stream(TWO, Traffic.SHARDS, 64 << 10))

    async with open_nodes() as nodes, trio.open_nursery() as nursery:
        for _ in range(3 * pool.MAX_DIALS):
            nursery.start_soon(open_stream)
    assert {type(stream) for stream in streams} == {DedicatedStream}


async def test_dials_that_hang_are_awaited_only_once(autojump_clock):
    connections = pool.DedicatedPool(is_gateway=False)
    for _ in range(2):
        assert connections.begin_dial(TWO)
        assert not await connections.wait_for_dial(TWO)
        assert trio.current_time() == pool.DIAL_PATIENCE_SECONDS


@in_time
async def test_a_node_that_is_restricted_to_quic_dials_no_tcp():
    async with open_nodes(prefer="quic") as nodes:
        ours, _ = await nodes.connect(Traffic.SHARDS, LONG)
        assert not isinstance(ours, DedicatedStream)


@pytest.mark.parametrize("end", ["removed", "silent", "cut off"])
@in_time
async def test_dedicated_connections_end_with_the_multiplexed_one(end):
    cluster = Cluster()
    async with open_nodes(cluster) as nodes:
        ends = await nodes.connect(Traffic.SHARDS, LONG)
        assert all(isinstance(stream, DedicatedStream) for stream in ends)
        if end == "removed":
            cluster.strangers = {ONE}
        elif end == "silent":
            nodes.one.disconnect_silent(TWO, trio.current_time())
        else:
            nodes.two.cut_off(is_cut_off=True)
        for stream in ends:
            with pytest.raises(trio.BrokenResourceError):
                await stream.receive_some()


@in_time
async def test_a_body_that_trickles_in_is_received_to_its_last_byte():
    """The receiver asks the kernel to collect many bytes before a wake-up, but never more than will come."""
    data = Random(1).randbytes(700_001)
    async with over_relay() as (nodes, _):
        ours, theirs = await nodes.connect(Traffic.SHARDS, LONG)

        async def send():
            for at in range(0, len(data), 50_000):
                await ours.send_all(data[at : at + 50_000])
                await trio.sleep(0.001)

        nodes.nursery.start_soon(send)
        buffer = memoryview(bytearray(len(data)))
        await theirs.fill([buffer], lambda _: None)
        assert buffer == data


@in_time
async def test_shards_leave_streams_for_register_operations():
    async with open_nodes(prefer="tcp") as nodes:
        await nodes.one.open_stream(TWO, Traffic.SHARDS, 1)
        nodes.one._links.find((TWO, Traffic.SHARDS))._mux._max_streams = 10
        for _ in range(10):
            nodes.nursery.start_soon(nodes.one.open_stream, TWO, Traffic.SHARDS, 1)
        await trio.testing.wait_all_tasks_blocked()
        await nodes.one.open_stream(TWO, Traffic.SHARDS)
