"""The version workload of `storectl chaos` in the simulator: S3 requests through the real operations, under faults.

Requests are also paused at random between their register accesses, so that whole moves of versions pass meanwhile.
`python -m tests.sim.replay SEED requests` (or `requests-cluster`) replays one seed.
"""

from contextlib import contextmanager, nullcontext
from functools import partial

import trio

from cli.chaos.messages import HttpReply
from cli.chaos.versions.client import CREATE_BUCKET
from cli.chaos.versions.workload import Workload
from cluster.base.errors import ClusterError
from cluster.metadata.register_client import RegisterClient
from cluster.metadata.scan import Scanner
from cluster.register import spill
from s3.errors import S3Error
from tests.sim.versions import short_records
from tests.support.s3.client import Client
from tests.support.sim.checkers import ViolationError
from tests.support.sim.cluster import LINKS, NODES, ClusterWorld
from tests.support.sim.mutants import replaced
from tests.support.sim.network import LinkSettings
from tests.support.sim.single_node import SingleNode

CLIENTS = 4
PATIENCE = (0.01, *[30] * 30)  # seconds until a client gives up on a request


async def send(store, request):
    """Answers a request as the gateway of a node does."""
    method, path, query, body, headers = request
    try:
        answer = await Client(store)(method, path, query, body=body, headers=headers)
    except S3Error as error:
        reported = {name.decode().lower(): value.decode() for name, value in error.headers}
        return HttpReply(error.status, f"{error.code}: {error.message}".encode(), reported)
    except ClusterError:
        return HttpReply()  # the body was truncated
    length = len(answer.body) if answer.length is None else answer.length
    return HttpReply(answer.status, answer.body, {"content-length": str(length), **answer.headers})


async def send_until_answered(store, request):
    for _ in range(100):
        if not (reply := await send(store, request)).is_server_error:
            return reply
        await trio.sleep(0.05)
    raise ViolationError(f"the store did not recover: {reply}")


class RequestClients:
    """An adapter that lets a world use the workload as its clients."""

    def __init__(self, rng, trace, client_profile):
        self.rng, self.trace, self.client_profile = rng, trace, client_profile
        self.workload = Workload(rng, depth=max(8, 2 * spill.MOST_VERSIONS))

    async def run_step(self, store, name):
        async def impatient(request):
            reply = HttpReply()
            with trio.move_on_after(self.rng.choice(PATIENCE)):
                reply = await send(store, request)
            self.trace.log(name, request.method, request.query, reply.status)
            return reply

        await self.workload.step(impatient)

    async def check(self, store):
        for wrong in await self.workload.verify(partial(send_until_answered, store)):
            key = next(key for key in self.workload.keys if key.name == wrong.key)
            lines = "\n".join(f"  {operation}" for operation in key.operations)
            raise ViolationError(f"{wrong.key}: {wrong.found}:\n{lines}")


class RequestNode(SingleNode):
    make_clients = RequestClients


class RequestCluster(ClusterWorld):
    make_clients = RequestClients


@contextmanager
def pauses(rng):
    """Some register accesses wait before they begin, as in a process that is starved of CPU time.

    Each seed chooses how often each kind of access waits: if all did so often, none would be overtaken.
    """

    def paused(access):
        share = rng.choice([0.01, 0.3] if access is Scanner.scan else [0.01, 0.01, 0.1])

        async def late(*arguments, **options):
            if rng.random() < share:
                await trio.sleep(rng.choice([0.05, 0.5, 2.0]))
            return await access(*arguments, **options)

        return late

    with (
        replaced(Scanner, "scan", paused),
        replaced(RegisterClient, "read", paused),
        replaced(RegisterClient, "commit", paused),
    ):
        yield


def records(rng):
    """Returns a context that shortens records in most seeds, so that versions spill often."""
    return short_records(rng) if rng.random() < 0.8 else nullcontext()


async def run_clients(world, any_store, step_count):
    """Runs all clients to completion under faults and pauses, and then ends the faults."""
    world.clients.client_profile.step_count = step_count
    with pauses(world.rng):
        async with trio.open_nursery() as faults:
            faults.start_soon(world.chaos)
            faults.start_soon(world.collect)
            async with trio.open_nursery() as clients:
                for number in range(CLIENTS):
                    clients.start_soon(world.client, any_store(), f"client-{number}")
            faults.cancel_scope.cancel()
    world.end_faults()


async def scenario(rng, trace, *, step_count=30):
    """Runs the workload on one node with several coordinators."""
    with records(rng):
        async with trio.open_nursery() as nursery:
            world = RequestNode(rng, nursery, trace)
            stores = [world.coordinator(nursery) for _ in range(rng.randint(1, 3))]
            await send_until_answered(stores[0], CREATE_BUCKET)
            await run_clients(world, lambda: rng.choice(stores), step_count)
            await trio.sleep(2)
            await world.clients.check(stores[0])
            world.check_storage()
            nursery.cancel_scope.cancel()
    return world


async def cluster_scenario(rng, trace, *, step_count=30):
    """Runs the workload on a cluster."""
    with records(rng):
        async with trio.open_nursery() as nursery:
            world = RequestCluster(rng, nursery, trace)

            def any_store():
                return world.processes[rng.choice(NODES)].store

            await world.settle()
            # Some seeds give a write less time than two round trips of their links take.
            world.network.use(LinkSettings())
            await send_until_answered(any_store(), CREATE_BUCKET)
            world.network.use(LINKS[world.links])
            await run_clients(world, any_store, step_count)
            await world.settle()
            world.calendar.advance_wall_clock(
                100
            )  # makes unreferenced data old enough to be collected
            with trio.move_on_after(12):
                await world.collect()
            await world.clients.check(any_store())
            world.check_storage()
            nursery.cancel_scope.cancel()
    return world
