"""Two nodes over each kind of transport, for tests that all of them must pass."""

import math
from collections.abc import Callable
from contextlib import asynccontextmanager
from functools import partial
from random import Random

import attrs
import pytest
import trio
import trio.testing

from cluster.base.ids import ClusterId, NodeId
from cluster.base.supervision import TaskFailed
from cluster.transport.base import Transport
from cluster.transport.peer_transport import open_peer_transport
from cluster.transport.tls.identity import (
    Authority,
    PeerCredentials,
    PeerName,
    issue_certificate,
    make_authority,
    make_key,
    make_request,
)
from tests.support.sim.network import LinkSettings, SimNetwork
from tests.support.sim.run import simulate

CLUSTER = ClusterId(b"c" * 16)
ONE, TWO = NodeId(1), NodeId(2)
NOW_MS = 1_750_000_000_000


@attrs.define
class RealRuntime:
    """cluster.base.runtime.Runtime, with a wall clock that tests set."""

    rng: Random = attrs.field(factory=lambda: Random(1))
    now_ms: int = NOW_MS
    events: list = attrs.field(factory=list)

    def wall_ms(self):
        return self.now_ms

    steady_ms = wall_ms

    async def offload(self, work):
        return await trio.to_thread.run_sync(work)

    def emit(self, event):
        if isinstance(event, TaskFailed):
            raise event.error  # a node would go on; here it is a bug
        self.events.append(event)


def issue(authority: Authority, node: NodeId, *, cluster=CLUSTER, now_ms=NOW_MS) -> PeerCredentials:
    """Returns the credentials of a node of the cluster."""
    key = make_key()
    certificate = issue_certificate(authority, make_request(key), PeerName(cluster, node), now_ms)
    return PeerCredentials(certificate, key, (authority.certificate,))


@attrs.define
class Nodes:
    """Two nodes: transports, and what each has accepted."""

    one: Transport
    two: Transport
    nursery: trio.Nursery
    accepted: dict[NodeId, trio.MemoryReceiveChannel] = attrs.field(factory=dict)

    async def serve(self) -> None:
        """Collects incoming streams, and keeps each open until the test closes it."""
        for node, transport in ((ONE, self.one), (TWO, self.two)):
            send, self.accepted[node] = trio.open_memory_channel(math.inf)

            async def keep(peer, stream, send=send):
                send.send_nowait((peer, stream))
                await trio.sleep_forever()

            self.nursery.start_soon(transport.serve, keep)
        await trio.testing.wait_all_tasks_blocked(0.001)

    async def connect(self, *args):
        """Both ends of a new stream from ONE to TWO, after a first byte."""
        ours = await self.one.open_stream(TWO, *args)
        await ours.send_all(b"!")
        peer, theirs = await self.accepted[TWO].receive()
        assert peer == ONE
        assert await theirs.receive_some(1) == b"!"
        return ours, theirs


@attrs.define
class Cluster:
    """What the real transports of a test share: an authority, addresses, members."""

    authority: Authority = attrs.field(factory=lambda: make_authority(CLUSTER, NOW_MS))
    addresses: dict[NodeId, str] = attrs.field(factory=dict)
    pins: dict[NodeId, bytes] = attrs.field(factory=dict)
    strangers: set[NodeId] = attrs.field(factory=set)
    runtime: RealRuntime = attrs.field(factory=RealRuntime)

    def why_refused(self, node):
        return f"node {node} is not in the layout" if node in self.strangers else ""

    def pinned_key(self, node, authority):
        return self.pins.get(node, b"")

    def address_of(self, node):
        return self.addresses.get(node)

    def alternatives(self, node):
        return ()

    @asynccontextmanager
    async def open(self, node, *, credentials=None, listen="127.0.0.1:0", prefer="auto", **options):
        """The transport of a node."""
        credentials = credentials or issue(self.authority, node)
        async with open_peer_transport(
            credentials, self.runtime, listen, self, prefer, **options
        ) as transport:
            self.addresses[node] = transport.address
            yield transport


@asynccontextmanager
async def open_nodes(cluster=None, **settings):
    """Two nodes on loopback."""
    cluster = cluster or Cluster()
    async with cluster.open(ONE, **settings) as one, cluster.open(TWO, **settings) as two:
        async with trio.open_nursery() as nursery:
            nodes = Nodes(one, two, nursery)
            await nodes.serve()
            yield nodes
            nursery.cancel_scope.cancel()


def over_all_transports(test: Callable) -> Callable:
    """Runs a test over the simulated network, and over each real transport on loopback."""

    @pytest.mark.parametrize("kind", ["simulated", "auto", "quic", "tcp"])
    def run(kind):
        if kind == "simulated":
            simulate(partial(_simulated, test), seed=1, limit=1000)
        else:
            trio.run(_real, test, kind)

    run.__name__ = test.__name__
    run.__doc__ = test.__doc__
    return run


async def _simulated(test, rng, trace):
    async with trio.open_nursery() as nursery:
        network = SimNetwork(rng, nursery, LinkSettings(delay=0.0, jitter=0.0))
        nodes = Nodes(network.transport(ONE), network.transport(TWO), nursery)
        await nodes.serve()
        await test(nodes)
        nursery.cancel_scope.cancel()


async def _real(test, kind):
    with trio.fail_after(60):
        async with open_nodes(prefer=kind) as nodes:
            await test(nodes)
