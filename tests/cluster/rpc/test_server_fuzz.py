"""A node answers or ends any well-formed RPC, and keeps running."""

import string
from random import Random

import msgspec
import pytest
import trio

from cluster.base.clock import HybridClock
from cluster.base.ids import DriveId, NodeId
from cluster.base.wire import Header
from cluster.rpc import messages as rpc
from cluster.rpc.calls import Call
from cluster.rpc.framing import FramingError
from cluster.rpc.server import DriveServer
from cluster.transport.base import TransportError
from tests.support.drives.benches import LocalBench
from tests.support.rpc.requests import requests
from tests.support.sim.network import LinkSettings, SimNetwork
from tests.support.waiting import until

CALLS = 300
CLUSTER = b"c" * 16


def numbers(rng):
    return rng.choice(
        [0, 1, 2, 5, 31, 32, 255, 65535, 65536, 1 << 32, (1 << 48) - 1, (1 << 63) - 1]
    )


def perturb(value, rng):
    """A value of the same type, often at a bound."""
    if isinstance(value, bool) or value is None:
        return value
    if isinstance(value, int):
        return numbers(rng)
    if isinstance(value, bytes):
        return rng.choice(
            [rng.randbytes(len(value)), b"", bytes(len(value)), value + b"\xff", value[:-1]]
        )
    if isinstance(value, str):
        return "".join(rng.choices(string.printable + "é✓", k=rng.choice([0, 3, 24])))
    if isinstance(value, list) and value:
        changed = list(value)
        index = rng.randrange(len(changed))
        changed[index] = perturb(changed[index], rng)
        return changed
    return value


async def call_at_random(network, drive, number, rng, reply_types):
    word = rng.choice(list(requests(drive, rng)))
    # These may wait for more input forever. The others end with their reply, however busy the machine is.
    seconds = 2 if isinstance(word, rpc.Submit | rpc.OpenStage | rpc.TransferShards) else 60
    header = Header(CLUSTER, 1, 1, 5, 0, 1, number, 60_000)
    whole = msgspec.msgpack.decode(rpc.REQUESTS.encode(rpc.RequestMessage(header, word)))
    tag = whole[1][0]
    for _ in range(rng.randint(0, 2)):
        whole[1] = [tag, *perturb(whole[1], rng)[1:]]
    call = Call(await network.transport(NodeId(1)).open_stream(NodeId(2)))
    try:
        await call.send(
            msgspec.msgpack.encode(whole), [bytes(10)] * isinstance(word, rpc.TransferShards)
        )
        if isinstance(word, rpc.OpenStage):
            for _ in range(rng.randint(0, 3)):
                body = rng.randbytes(rng.choice([0, 1, 70_000]))
                order = rpc.StageBlocks((len(body),), (rng.randbytes(4),))
                await call.send(rpc.STAGES.encode(order), [body])
            if rng.random() < 0.5:
                await call.send(rpc.STAGES.encode(rpc.StageClose(rng.randbytes(16))))
        with trio.move_on_after(seconds):
            while True:
                reply = rpc.REPLIES.decode(await call.receive_message()).reply
                if isinstance(reply, rpc.Transferred):
                    reply = reply.result
                if isinstance(reply, rpc.Blocks):
                    await call.receive_body([memoryview(bytearray(sum(reply.lengths)))])
                reply_types.add(type(reply))
    except TransportError, FramingError:
        pass
    finally:
        await call.abandon()


async def fuzz(bench, seed):
    rng, reply_types = Random(seed), set()
    async with bench.open() as drive, trio.open_nursery() as nursery:
        network = SimNetwork(rng, nursery, LinkSettings(delay=0, jitter=0.0001))
        server = DriveServer(
            cluster=CLUSTER, node=NodeId(2), epoch=lambda: 1, drives=lambda: {DriveId(drive.drive_id): drive},
            clock=HybridClock(bench.runtime.wall_ms, 2), runtime=bench.runtime,
        )  # fmt: skip
        nursery.start_soon(network.transport(NodeId(2)).serve, server.handle)
        await trio.testing.wait_all_tasks_blocked()
        async with trio.open_nursery() as calls:
            for number in range(CALLS):
                calls.start_soon(call_at_random, network, drive.drive_id, number, rng, reply_types)
                if number % 20 == 0:
                    await trio.sleep(0.01)
        await until(lambda: server._active_calls == 0)
        assert (await drive.status()).missing_shards >= 0
        # Some RPCs were valid enough to reach the drive.
        assert reply_types >= {rpc.Answers, rpc.Size, rpc.Status, rpc.Stored, rpc.DriveFailure}
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize(
    "seed", [0, pytest.param(1, marks=pytest.mark.long), pytest.param(2, marks=pytest.mark.long)]
)
async def test_no_rpc_crashes_a_node_with_a_real_drive(tmp_path, seed):
    await fuzz(LocalBench(tmp_path), seed)
