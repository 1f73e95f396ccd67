"""The background tasks of an idle cluster rest, and each kind of work ends their rest."""

from collections import Counter

import pytest
import trio

from cluster.base import activity
from cluster.base.activity import ActivitySignal
from cluster.healing.rebalance.rebalancer import Rebalancer
from cluster.healing.settings import HealingSettings
from cluster.register.keys import object_row
from cluster.rpc import messages as rpc
from cluster.rpc.node import RemoteNode
from tests.support.drives.memory.drive import MemoryDrive
from tests.support.sim.content import put_request
from tests.support.sim.mutants import replaced
from tests.support.sim.run import simulate
from tests.support.sim.scripted import Plan, scripted_scenario

pytestmark = pytest.mark.sim
PLAN = Plan(grow_after_seconds=10)
SETTLE_SECONDS = 130
MINUTES = 5
PACKAGES = ("/cluster/healing/", "/cluster/feed/", "/cluster/topology/")


class BackgroundSteps(trio.abc.Instrument):
    """Counts how often each background task of the `PACKAGES` is resumed."""

    def __init__(self):
        self.counts = Counter()

    def before_task_step(self, task):
        for frame, _ in task.iter_await_frames():
            if any(package in frame.f_code.co_filename for package in PACKAGES):
                self.counts[frame.f_code.co_qualname] += 1
                return


def count_rpcs(monkeypatch):
    """Returns a live count of the RPCs other than pings, by their kinds of operations."""
    counts = Counter()
    encode = RemoteNode.encode

    def counted(self, request, seconds):
        if isinstance(request, rpc.Submit):
            counts.update({type(operation.request).__name__ for operation in request.operations})
        elif not isinstance(request, rpc.Ping):
            counts[type(request).__name__] += 1
        return encode(self, request, seconds)

    monkeypatch.setattr(RemoteNode, "encode", counted)
    return counts


async def store_and_rest(world):
    """Stores an object, and returns its bucket once the work that follows is over."""
    store = world.processes[1].store
    bucket = await store.create_bucket("sim", "root", b"")
    await store.put(bucket, b"old", put_request((1, 300_000), world.rng))
    await trio.sleep(SETTLE_SECONDS)
    return bucket


@pytest.mark.long
def test_an_idle_cluster_makes_few_rpcs_and_rarely_wakes(monkeypatch):
    """Most of what remains is the anti-entropy scan, which takes a page of each drive every minute."""
    rpcs = count_rpcs(monkeypatch)
    steps = BackgroundSteps()

    async def work(world):
        await store_and_rest(world)
        rpcs.clear()
        trio.lowlevel.add_instrument(steps)
        await trio.sleep(60 * MINUTES)
        trio.lowlevel.remove_instrument(steps)

    simulate(scripted_scenario(PLAN, work, 1), seed=1)
    node_minutes = PLAN.nodes * MINUTES
    assert 0 < rpcs.total() / node_minutes < 15, rpcs
    assert 0 < steps.counts.total() / node_minutes < 60, steps.counts


@pytest.mark.long
def test_the_survivors_of_an_outage_come_to_rest_and_repair_when_it_ends(monkeypatch):
    rpcs = count_rpcs(monkeypatch)

    async def work(world):
        bucket = await store_and_rest(world)
        world.cut_off(3)
        await trio.sleep(10)
        for number in range(8):
            request = put_request((2 + number, 300_000), world.rng)
            await world.processes[1].store.put(bucket, b"%d" % number, request)
        await trio.sleep(240)
        rpcs.clear()
        await trio.sleep(120)
        assert 0 < rpcs.total() < 60, rpcs
        world.network.heal()
        await trio.sleep(15)
        row = object_row(bucket.bucket_id, b"0")
        assert all(row in drive.disk.index.rows for drive in world.drives_on(3))

    simulate(scripted_scenario(PLAN, work, 1), seed=1)


async def miss_a_write(world):
    """Lets the drives of a resting node miss a write without noticing it, and returns when they have repaired it."""
    bucket = await store_and_rest(world)
    drives = world.drives_on(3)

    def deaf(usual):
        return lambda drive, *arguments: None if drive in drives else usual(drive, *arguments)

    with replaced(MemoryDrive, "submit", deaf):
        await world.processes[1].store.put(bucket, b"new", put_request((2, 100), world.rng))
        await trio.sleep(0.1)
    row = object_row(bucket.bucket_id, b"new")
    assert not any(row in drive.disk.index.rows for drive in drives)
    while not all(row in drive.disk.index.rows for drive in drives):  # noqa: ASYNC110
        await trio.sleep(0.5)


async def lose_a_shard(world):
    """Lets a drive of a resting node find that a shard is lost, and returns when it has been rebuilt."""
    await store_and_rest(world)
    drive = world.drives_on(3)[0]
    key, shard = drive.disk.shards.popitem()
    drive.report_bad_shard(shard.row, "lost")
    while key not in drive.disk.shards:  # noqa: ASYNC110
        await trio.sleep(0.5)


@pytest.mark.parametrize("fault", [miss_a_write, lose_a_shard])
def test_a_resting_node_repairs_without_the_safety_net(monkeypatch, fault):
    monkeypatch.setattr(activity, "LONGEST_REST_SECONDS", 1e6)
    simulate(scripted_scenario(PLAN, fault, 1), seed=1, limit=SETTLE_SECONDS + 25)


@pytest.mark.long
@pytest.mark.parametrize("fault", [miss_a_write, lose_a_shard])
def test_the_safety_net_makes_up_for_missed_wakeups(monkeypatch, fault):
    monkeypatch.setattr(ActivitySignal, "note", lambda _: None)
    simulate(scripted_scenario(PLAN, fault, 1), seed=1, limit=SETTLE_SECONDS + 70)


@pytest.mark.long
def test_a_paused_first_node_plans_its_return_although_it_has_missed_its_absence():
    healing = HealingSettings(rebuild_node_seconds=10)
    plan = Plan(nodes=4, first_drives=8, healing=healing, grow_after_seconds=10)

    async def work(world):
        await store_and_rest(world)
        world.nursery.start_soon(world.run_cleanup)
        first, second = world.processes[1].core, world.processes[2].core
        resumed = trio.Event()

        def paused(usual):
            async def step(rebalancer, layout):
                if rebalancer is first.rebalancer:
                    await resumed.wait()
                    return True
                return await usual(rebalancer, layout)

            return step

        async def wait_until_first_has_positions(has_positions):
            with trio.fail_after(300):
                while True:
                    layout = second.layout
                    used = [layout.positions_of(drive.drive_id) for drive in world.drives_on(1)]
                    if any(used) == has_positions and not layout.has_moves:
                        return
                    await trio.sleep(1)

        with replaced(Rebalancer, "_step", paused):
            world.cut_off(1)
            await wait_until_first_has_positions(False)
            world.network.heal()
            await trio.sleep(30)
        resumed.set()
        await wait_until_first_has_positions(True)

    simulate(scripted_scenario(plan, work, 1), seed=1)
