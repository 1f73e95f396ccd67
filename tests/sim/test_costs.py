"""Counts the round trips, RPCs and waits for durability that each operation needs.

A message takes DELAY, a commit about COMMIT, and everything else no time. The virtual duration of
an operation is therefore the sum of its round trips and its sequential commits.
"""

from collections import Counter
from random import Random

import pytest
import trio

from cluster.base.errors import NotFoundError
from cluster.metadata.commit import RegisterSettings
from cluster.metadata.rounds import TICK_SECONDS
from cluster.register.messages import Accepted
from cluster.rpc import messages as rpc
from cluster.rpc.drive_requests import Caller
from cluster.rpc.node import RemoteNode
from tests.sim.bucket_policies import LONG, send
from tests.support.sim.cluster import NODES
from tests.support.sim.content import put_request
from tests.support.sim.quiet import quiet_world
from tests.support.sim.run import simulate

DELAY, COMMIT, READ = 0.010, 0.003, 0.0
TRIP = 2 * DELAY
LARGE = 1_000_000  # several chunks of this world, sent while they are staged


async def costs_of(rng, trace, work):
    """Returns the virtual seconds of each operation that `work` measures, by name."""
    found = {}
    async with quiet_world(rng, trace, delay=DELAY, commit=COMMIT, read=READ) as (world, bucket):
        store = world.processes[NODES[0]].store

        async def measure(name, operation):
            await store.get_bucket("sim")
            begun = trio.current_time()
            result = await operation()
            found[name] = trio.current_time() - begun
            await trio.sleep(1.5)  # lets the asynchronous LEARN messages arrive
            return result

        await work(store, bucket, measure)
    return found


def costs(work, seed):
    found = {}

    async def main(rng, trace):
        found.update(await costs_of(rng, trace, work))

    simulate(main, seed=seed)
    return found


# The RPCs of client operations. All others are for healing, pings and heartbeats.
COUNTED = {
    "Prepare",
    "Accept",
    "Learn",
    "Query",
    "Scan",
    "ReadBody",
    "OpenStage",
    "ReadBlocks",
    "WriteShard",
}


def counting(monkeypatch):
    """Returns a live count of RPCs by request type. One RPC serves all drives of a node."""
    calls, encode = Counter(), RemoteNode.encode

    def counted(self, word, seconds):
        kinds = {type(word).__name__}
        if isinstance(word, rpc.Submit):
            kinds = {type(o.request).__name__ for o in word.operations}
        elif isinstance(word, rpc.TransferShards):
            kinds = {type(operation).__name__ for operation in word.operations}
        calls.update(kinds & COUNTED)
        return encode(self, word, seconds)

    monkeypatch.setattr(RemoteNode, "encode", counted)
    return calls


async def every_operation(store, bucket, measure):
    rng = Random(1)
    await measure("put 100 B", lambda: store.put(bucket, b"small", put_request((1, 100), rng)))
    await measure("overwrite", lambda: store.put(bucket, b"small", put_request((2, 100), rng)))
    await measure("put 1 MB", lambda: store.put(bucket, b"large", put_request((3, LARGE), rng)))
    await measure("get record", lambda: store.get(bucket, b"large"))
    found = await store.get(bucket, b"large")
    await measure("get 1 MB", lambda: found.open(0, LARGE))
    await measure(
        "list", lambda: store.list(bucket, prefix=b"", delimiter=b"", start=b"", limit=1000)
    )
    await measure("bucket", lambda: store.get_bucket("sim"))
    await measure("delete", lambda: store.delete(bucket, b"small"))


async def warmed_up(store, bucket, measure):
    """Runs each operation just after a write, so that no promise waits for a new ballot ceiling."""

    async def warm(name, operation):
        await store.put(bucket, b"warm", put_request((9, 100), Random(1)))
        return await measure(name, operation)

    await every_operation(store, bucket, warm)


# (round trips, waits for durability).
EXPECTED = {
    "put 100 B": (2, 1),
    "overwrite": (2, 1),
    "delete": (2, 1),
    "get record": (1, 0),
    "list": (1, 0),
    "bucket": (1, 0),
    "get 1 MB": (1, 0),
    # Drives first say that they have space for a streamed body. The promises come while the shards become durable.
    "put 1 MB": (3, 2),
}


@pytest.mark.sim
@pytest.mark.parametrize("seed", range(3))
def test_round_trips_and_waits_are_what_the_protocol_says(seed):
    found = costs(warmed_up, seed)
    for name, (trips, waits) in EXPECTED.items():
        least = trips * TRIP + waits * COMMIT
        # The duration of a commit varies randomly by up to 50 %.
        slack = waits * COMMIT / 2
        assert least - slack - 1e-6 <= found[name] <= least + slack + 1e-6, (name, found[name])


# ACCEPT and LEARN go to each of two other nodes. Two drives here and two of one other node are enough for PREPARE.
WRITE = {"Prepare": 1, "Accept": 2, "Learn": 2}
CALLS = {
    "put 100 B": WRITE,
    "overwrite": WRITE,
    "delete": WRITE,
    "get record": {"Query": 1},  # two of the three drives that are asked are here
    "list": {"Scan": 1},
    "bucket": {"Query": 1},
    "get 1 MB": {"ReadBlocks": 2},  # four shards, two of them from here
    # A stream for each shard.
    "put 1 MB": {"OpenStage": 4, **WRITE},
}


@pytest.mark.sim
def test_each_operation_takes_as_many_rpcs_as_the_protocol_specifies(monkeypatch):
    found, calls = {}, counting(monkeypatch)

    async def work(store, bucket, measure):
        async def count(name, operation):
            await measure("before", trio.lowlevel.checkpoint)
            calls.clear()
            result = await measure(name, operation)
            found[name] = dict(calls)
            return result

        await every_operation(store, bucket, count)

    costs(work, 0)
    bucket_read = {"Query": 1}  # of `measure`
    assert found == {
        name: dict(Counter(calls) + Counter(bucket_read)) for name, calls in CALLS.items()
    }


# Method, target, body and signature; then status, round trips, and Query RPCs. The bucket is cached.
REQUESTS = [
    ("PUT", "/sim/key", bytes(100), True, 200, 2, 0),
    (
        "PUT",
        "/sim/long",
        bytes(LONG),
        True,
        200,
        4,
        0,
    ),  # PREPARE, two for the streamed shards, ACCEPT
    ("GET", "/sim/key", b"", True, 200, 1, 1),
    ("HEAD", "/sim/key", b"", True, 200, 1, 1),
    ("GET", "/sim/missing", b"", True, 404, 1, 1),
    ("GET", "/sim/key", b"", False, 403, 1, 1),  # the object's ACL decides
    ("PUT", "/sim/key", bytes(100), False, 403, 1, 1),  # a denial reads the bucket
]


@pytest.mark.sim
def test_a_request_for_an_object_takes_no_round_for_its_bucket(monkeypatch):
    calls = counting(monkeypatch)

    async def work(store, bucket, measure):
        await store.get_bucket("sim")
        for method, target, body, signed, *expected in REQUESTS:
            await store.put(bucket, b"warm", put_request((9, 100), Random(1)))
            calls.clear()
            begun = trio.current_time()
            status, _ = await send(store, method, target, body, signed=signed)
            trips = (trio.current_time() - begun) // (TRIP - 1e-6)
            assert [status, trips, calls["Query"]] == expected, (method, target, signed)

    costs(work, 0)


@pytest.mark.sim
def test_a_write_that_is_given_up_before_its_accept_never_takes_effect():
    async def work(store, bucket, measure):
        for size in (100, LARGE):
            with trio.move_on_after(DELAY / 2) as scope:
                await store.put(bucket, b"gone", put_request((1, size), Random(1)))
            assert scope.cancelled_caught
            await trio.sleep(5)
            with pytest.raises(NotFoundError):
                await store.get(bucket, b"gone")

    costs(work, 1)


@pytest.mark.sim
@pytest.mark.parametrize("silent", NODES[1:])
def test_a_write_waits_for_a_silent_node_no_longer_than_a_read(silent):
    """PREPARE goes to the nearest drives first, and one of their nodes may just have died."""
    settings = RegisterSettings()

    async def main(rng, trace):
        async with quiet_world(rng, trace, delay=DELAY, commit=COMMIT, read=READ) as (
            world,
            bucket,
        ):
            store = world.processes[NODES[0]].store
            await store.get_bucket("sim")
            world.network.partition(NODES[0], silent)
            begun = trio.current_time()
            await store.put(bucket, b"small", put_request((1, 100), rng))
            took = trio.current_time() - begun
            assert took < 2 * TRIP + 2 * COMMIT + settings.hedge_seconds + 2 * TICK_SECONDS

    simulate(main, seed=1)


@pytest.mark.sim
def test_the_drives_of_a_node_answer_a_request_in_one_message(monkeypatch):
    sizes, answer = [], Caller.answer

    def counted(self, answers):
        sizes.append(sum(isinstance(one.reply, Accepted) for one in answers))
        return answer(self, answers)

    async def work(store, bucket, measure):
        await trio.sleep(1)
        monkeypatch.setattr(Caller, "answer", counted)
        await measure("put", lambda: store.put(bucket, b"small", put_request((1, 100), Random(1))))

    costs(work, 0)
    assert [size for size in sizes if size] == [2, 2]
