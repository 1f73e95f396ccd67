"""Measures one node of a large cluster: `python -m tests.bench.hundred [--nodes 100] [--transport tcp]`.

All nodes run in this process, with real connections on loopback and twelve drives in memory each. Only the first node
sends requests, and the others answer. Each figure is the CPU time of both sides together, without the work of disks.
"""

import argparse
import gc
import mmap
import time
from contextlib import AsyncExitStack, contextmanager
from functools import partial
from pathlib import Path
from random import Random

import msgspec
import trio

from cli.serve.runtime import SystemRuntime, tune_garbage_collector
from cluster.base.ids import DriveId, NodeId
from cluster.base.supervision import TaskFailed
from cluster.erasure.profile import Profile
from cluster.layout.encoding import encode_layout
from cluster.layout.levels import SUPPORTED_LEVEL
from cluster.layout.members import NodeEntry
from cluster.node.coordinator import CoreSettings
from cluster.node.core import Core
from cluster.node.join.server import BootstrapNode
from cluster.rpc import messages as rpc
from cluster.rpc.node import PeerSettings
from cluster.topology.changes.members import set_node_state
from cluster.topology.formation import first_layout
from cluster.topology.remaining import remaining_tolerance
from cluster.transport.tls.identity import make_authority
from storectl import __version__
from tests.support.drives.memory.drive import MemoryDrive
from tests.support.sim.content import put_request
from tests.support.transport.networks import CLUSTER, Cluster, issue

DRIVES, PER_RACK, CODE = 12, 10, Profile(8, 4)
OBJECTS = 20
HEARTBEAT_SECONDS = 1000  # so that the cost of heartbeats is not attributed to requests


@contextmanager
def timed(what, count=1):
    before = time.process_time()
    yield
    print(f"{what:<58}{(time.process_time() - before) * 1e3 / count:10.2f} ms of CPU", flush=True)


def _resident_kib():
    gc.collect()
    return int(Path("/proc/self/statm").read_text().split()[1]) * mmap.PAGESIZE // 1024


def _raise_failures(event):
    if isinstance(event, TaskFailed):
        raise event.error


def plan(count):
    rng = Random(1)
    nodes = [
        BootstrapNode(
            NodeEntry(
                NodeId(rng.getrandbits(32)),
                f"store{n}.example.com:4000",
                bytes(32),
                "active",
                f"rack{n // PER_RACK}" if count >= 3 * PER_RACK else "",
                f"store{n}",
                bytes(32),
                __version__,
                SUPPORTED_LEVEL,
            ),
            tuple(DriveId(rng.randbytes(16)) for _ in range(DRIVES)),
        )
        for n in range(count)
    ]
    with timed("planning the first layout"):
        layout = first_layout(CLUSTER, {node.entry: node.drives for node in nodes}, CODE)
    print(
        f"the layout has {len(layout.partitions)} partitions and {len(encode_layout(layout)):,} bytes"
    )
    return layout


async def open_cores(stack, nursery, layout, options):
    runtime = SystemRuntime(_raise_failures)
    now_ms = runtime.wall_ms()
    network = Cluster(authority=make_authority(CLUSTER, now_ms), runtime=runtime)
    drives = {entry.node: {} for entry in layout.nodes}
    for one in layout.partitions:
        for number, position in enumerate(one.positions):
            drives[position.node][position.drive] = MemoryDrive(
                position.drive, runtime, nursery, position=number
            )
    cores, settings = [], CoreSettings(peers=PeerSettings(ping_seconds=HEARTBEAT_SECONDS))
    for node, own in drives.items():
        credentials = issue(network.authority, node, now_ms=now_ms)
        opened = await stack.enter_async_context(
            network.open(
                node,
                credentials=credentials,
                prefer=options.transport,
                timeout_seconds=HEARTBEAT_SECONDS,
            )
        )
        core = Core(
            node,
            layout,
            own=lambda own=own: own,
            transport=opened,
            runtime=runtime,
            nursery=nursery,
            settings=settings,
        )
        if cores:
            nursery.start_soon(opened.serve, core.server.handle)
        cores.append(core)
    return cores


async def measure_membership(core, nursery):
    resident = _resident_kib()
    peers = [core.peers.node(node) for node in core.layout.members if node != core.me]
    with timed("a handshake and the first ping, both ends", len(peers)):
        pings = [rpc.Ping((await peer.ask(rpc.Ping({}))).watermarks) for peer in peers]
    print(f"memory for each peer, both ends: {(_resident_kib() - resident) // len(peers)} KiB")
    with timed("one ping, both ends", 3 * len(peers)):
        for _ in range(3):
            for peer, ping in zip(peers, pings, strict=True):
                pong = await peer.ask(ping)
    sizes = len(peer.encode(ping, 1.0)), len(msgspec.msgpack.encode(pong))
    print(f"a ping has {sizes[0]} bytes, and its reply {sizes[1]} without the header")
    await core.agreement.open()
    nursery.start_soon(core.registers.run)
    nursery.start_soon(core.peers.run, core.agreement.wait_changed)
    for peer in peers:
        await peer.wait_up()


async def measure_requests(core):
    store, rng = core.store, Random(1)
    with timed("creating a bucket"):
        bucket = await store.create_bucket("large", "me", b"")

    with timed("PUT of 100 bytes", OBJECTS):
        for number in range(OBJECTS):
            await store.put(bucket, b"%d" % number, put_request((1, 100), rng))
    with timed("LIST of a nearly empty bucket"):
        page = await store.list(bucket, prefix=b"", delimiter=b"", start=b"", limit=1000)
    assert len(page.entries) == OBJECTS
    with timed("the usage of a bucket"):
        await store.usage([bucket])
    with timed("changing a setting of a bucket"):
        await store.change_bucket(bucket, lambda _: b"changed")
    with timed("the status: asking all drives"):
        statuses = await core.drive_statuses()
    with timed("the status: computing the fault tolerance"):
        for objects_only in (True, False):
            remaining_tolerance(
                core.layout, statuses, can_read=True, can_write=True, objects_only=objects_only
            )


async def measure_layout_change(core):
    change = partial(set_node_state, node=core.me, state="draining")
    with timed("changing the layout, and storing it on the node's drives"):
        await core.agreement.propose(core.registers, change)
    with timed("receiving the same layout from every peer"):
        for _ in core.layout.members:
            await core.agreement.adopt(bytes(bytearray(core.agreement.encoded)))


async def main(options):
    layout = plan(options.nodes)
    async with trio.open_nursery() as drives, AsyncExitStack() as stack:
        first, *_ = await open_cores(stack, drives, layout, options)
        tune_garbage_collector()
        async with trio.open_nursery() as nursery:
            await measure_membership(first, nursery)
            await measure_requests(first)
            await measure_layout_change(first)
            drives.cancel_scope.cancel()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--nodes", type=int, default=100)
    parser.add_argument("--transport", choices=["auto", "tcp"], default="auto")
    trio.run(main, parser.parse_args())
