"""Which pods the eviction guard considers dispensable. tests/kubernetes shows what Kubernetes makes of that."""

from functools import partial
from random import Random

import pytest
import trio

from cluster.topology.changes.members import change_node
from ext.kubernetes.pods import Pod
from ext.kubernetes.verdicts import Verdicts
from tests.sim.reading import read
from tests.sim.timed_puts import THREE, run
from tests.support.sim.content import put_request

pytestmark = pytest.mark.sim
SIZE = 20_000


async def name_nodes(world):
    """Returns the verdicts of the first node, and the names of all."""
    core, names = world.processes[world.nodes[0]].core, ["pod-0", "pod-1", "pod-2"]
    for node, name in zip(world.nodes, names, strict=True):
        await core.agreement.propose(core.registers, partial(change_node, node=node, name=name))
    return Verdicts(core), names


def test_a_node_that_is_down_can_be_spared_only_while_the_others_suffice():
    async def work(world):
        verdicts, names = await name_nodes(world)
        pods = [Pod(name=name, is_ready=True) for name in names]
        assert not await verdicts.explain_refusal(pods, names)
        assert "not a member" in await verdicts.explain_refusal(
            [Pod(name="new", is_ready=True)], []
        )

        world.crash(world.nodes[2])
        await trio.sleep(15)
        assert "too few drives" in await verdicts.explain_refusal(pods, names)
        assert await verdicts.find_spare(verdicts.group(names)) == (names[2],)
        assert verdicts.list_names()[0] == names[2]

        world.crash(world.nodes[1])
        await trio.sleep(15)
        assert await verdicts.find_spare(verdicts.group(names)) is None

    run(work, THREE)


def test_a_node_is_needed_until_another_has_the_shards_that_it_missed():
    async def work(world):
        verdicts, names = await name_nodes(world)
        store = world.processes[world.nodes[0]].store
        bucket = await store.create_bucket("sim", "me", b"")
        world.crash(world.nodes[2])
        await trio.sleep(5)
        keys = [b"%d" % number for number in range(5)]
        for key in keys:
            await store.put(bucket, key, put_request((1, SIZE), Random(1)))
        world.start(world.nodes[2])
        with trio.fail_after(120):
            while await verdicts.explain_need(verdicts.group(names), names):  # noqa: ASYNC110
                await trio.sleep(0.01)
        world.crash(world.nodes[1])
        for key in keys:
            await read(store, bucket, key, SIZE)

    run(work, THREE)
