"""The safeguards of I44, each with the mutant that lacks it. snapshot_world.py has the random histories."""

from contextlib import nullcontext
from random import Random

import pytest
import trio

from cluster.base.errors import ClusterError
from cluster.erasure.profile import Profile
from cluster.metadata.register_client import RegisterClient
from cluster.objects.model import Snapshot
from cluster.objects.snapshot_names import readable_name
from cluster.objects.snapshots.taking import take_snapshot
from cluster.register.acceptor import Acceptor
from cluster.register.messages import Prepare, StaleBucket
from cluster.register.proposer import Proposer
from tests.sim.one_bucket import new_bucket, run
from tests.sim.one_key import NEW, OLD, Key
from tests.support.sim.content import put_request, tag_of
from tests.support.sim.mutants import edited
from tests.support.sim.scripted import Plan

pytestmark = pytest.mark.sim
THREE_DRIVES = Plan(profile=Profile(2, 1), nodes=3)
with_and_without = pytest.mark.parametrize("is_mutant", [False, True])


def observe(work, mutant):
    """Returns the result of a scenario."""
    results = []

    async def main(world):
        results.append(await work(world))

    with mutant or nullcontext():
        run(main, THREE_DRIVES)
    return results[0]


async def take(store):
    bucket = await store.get_bucket("sim")
    return readable_name(
        *await take_snapshot(store.context, bucket, Snapshot(0, "s", 0), may_rename=True)
    )


async def read_etag(store, name):
    return (await store.get(await store.get_bucket(name), b"key")).version.etag


@with_and_without
def test_a_write_that_only_an_absent_drive_has_does_not_appear_later(is_mutant):
    async def work(world):
        key = await Key.create(world)
        await key.write_to_last_drive_only(OLD, NEW, is_flagged=False)
        world.crash(world.nodes[-1])
        name = await take(key.store)
        shown = {await read_etag(key.store, name)}
        world.start(world.nodes[-1])
        await world.settle()
        for process in reversed(world.processes.values()):
            shown.add(await read_etag(process.store, name))
        return shown

    mutant = is_mutant and edited(Proposer._find_abandoned, "if is_chosen or", "if True or")
    assert observe(work, mutant) == {tag_of(OLD), tag_of(NEW if is_mutant else OLD)}


@with_and_without
def test_a_drive_that_has_missed_the_fence_accepts_no_old_write_once_it_has_shown_the_snapshot(
    is_mutant,
):
    async def work(world):
        key = await Key.create(world)
        await key.put(OLD)
        world.crash(world.nodes[-1])
        name = await take(key.store)
        await trio.sleep(10)
        world.crash(world.nodes[0])
        store = world.start(world.nodes[-1]).store
        await trio.sleep(10)
        await read_etag(store, name)
        registers = store.context.registers
        late = Prepare(
            row=key.row,
            ballot=registers.clock.tick(),
            epoch=registers.layout().epoch,
            bucket_epoch=store.context.key_ref(key.bucket, b"key").validated().bucket_epoch,
        )
        (reply,) = await registers.ask_each([(world.drives()[-1], late)])
        return isinstance(reply, StaleBucket)

    mutant = is_mutant and edited(Acceptor._follow_generation, ">= HAS_SNAPSHOTS", "< 0")
    assert observe(work, mutant) != is_mutant


@with_and_without
def test_a_snapshot_fails_no_write_that_has_begun(is_mutant):
    async def work(world):
        store, _, new_key = await new_bucket(world)
        failures = []

        async def write(writer):
            while True:
                bucket = await writer.get_bucket("sim")
                try:
                    await writer.put(bucket, new_key(), put_request((1, 70_000), Random(1)))
                except ClusterError as error:
                    failures.append(error)

        for drive in world.drives():
            drive.faults.commit_seconds = 0.05
        async with trio.open_nursery() as writers:
            for process in world.processes.values():
                writers.start_soon(write, process.store)
            for _ in range(5):
                await take(store)
            writers.cancel_scope.cancel()
        return failures

    mutant = is_mutant and edited(RegisterClient._renew, "self.outlast_fence is None", "True")
    assert bool(observe(work, mutant)) == is_mutant
