"""An empty node takes the place of the member with its name, and nothing else is taken for a replacement (I40)."""

from contextlib import suppress
from functools import partial

import pytest
import trio

from cluster.base.errors import ConfigError, UnavailableError
from cluster.drive_lifecycle import mount_depths
from cluster.erasure.profile import Profile
from cluster.healing.rebalance import absences, layout_changes
from cluster.healing.repair import completion, exposure
from cluster.node.join import member, member_queries, succession
from cluster.node.join.cluster_secret import ClusterSecret, MemberQuery
from cluster.node.stop_gate import StopGate
from cluster.topology.changes import members, positions
from cluster.topology.changes.revocation import revoke_nodes
from tests.sim.moving import STILL
from tests.sim.quiet_moves import refused
from tests.sim.replacing import UNMOUNTED, ReplacingWorld
from tests.sim.seeds import find_violation
from tests.support.sim.checkers import ViolationError
from tests.support.sim.cluster import CLUSTER
from tests.support.sim.content import put_request
from tests.support.sim.mutants import edited, replaced
from tests.support.sim.run import simulate
from tests.support.sim.shapes import Shape
from tests.support.sim.world import with_retries

pytestmark = pytest.mark.sim


class ThreePods(ReplacingWorld):
    profiles, shapes, shares = (Profile(2, 1),), (Shape(),), (0.0,)


class ThreePodsOfTwoDrives(ThreePods):
    """An object that is written without one pod needs both others. With a code of 2+1, each would have a copy."""

    profiles = (Profile(4, 2),)


async def in_quiet_world(story, rng, trace, make_world=ThreePods):
    async with trio.open_nursery() as nursery:
        world = make_world(rng, nursery, trace)
        world.links = "calm"
        await world.prepare_pods()
        await story(world)
        nursery.cancel_scope.cancel()


async def expect_members(world, *nodes):
    """The time is shorter than the delays for new drives and for absent ones together."""
    await trio.sleep(20)
    if world.newest_layout.members != list(nodes):
        raise ViolationError(f"I40: the members are {world.newest_layout.members}, and not {nodes}")
    await world.check_static_bucket(world.processes[nodes[-1]].store, STILL)


async def return_empty_after_maintenance(world):
    await expect_members(world, 2, 3, await world.replace_machine(1))


async def replace_in_turn(world):
    await expect_members(world, 3, await world.replace_machine(1), await world.replace_machine(2))


async def lose_the_successor_too(world):
    world.take_machine(1)
    world.take_machine(await world.start_empty("pod1", "n1"))
    await expect_members(world, 2, 3, await world.start_empty("pod1", "n1"))


async def lose_a_member_that_an_object_needs(world):
    """The object is written without node 2, and node 3 is lost before the missing shard has been rebuilt."""
    store, bucket = world.processes[1].store, world.still
    world.processes[2].die()
    await with_retries(lambda: store.put(bucket, b"late", put_request((99, 70_000), world.rng)))
    world.take_machine(3)
    world.start(2)
    await world.settle()
    with trio.move_on_after(15):
        await world.start_empty("pod3", "n3")
        raise ViolationError("I40: a member that an object needs was succeeded")
    await with_retries(partial(store.delete, bucket, b"late"))
    await expect_members(world, 1, 2, await world.start_empty("pod3", "n3"))


async def lose_a_member_while_the_queues_cannot_be_read(world):
    async def fail(*_):
        raise UnavailableError("a drive does not answer")

    world.take_machine(3)
    with replaced(exposure, "read_repair_queues", lambda _: fail), trio.move_on_after(15):
        await world.start_empty("pod3", "n3")
        raise ViolationError("I40: a member was succeeded without evidence")
    await expect_members(world, 1, 2, await world.start_empty("pod3", "n3"))


async def start_without_the_disk(world):
    world.processes[1].die()
    with suppress(ConfigError):
        await world.start_empty("pod1", "n1", mountinfo=UNMOUNTED)
    await expect_members(world, 1, 2, 3)


async def start_a_namesake_during_a_reboot(world):
    await world.evict(1)
    world.processes[1].die()
    with suppress(ConfigError):
        await world.start_empty("pod1", "elsewhere")
    await expect_members(world, 1, 2, 3)


async def start_a_namesake(world):
    try:
        namesake = await world.start_empty("pod2", "elsewhere")
    except ConfigError as error:
        raise ViolationError(f"I40: a running member counts as absent: {error}") from error
    world.processes[2].die()
    await expect_members(world, 1, 2, 3, namesake)


async def return_before_the_successor_is_ready(world):
    world.processes[2].die()
    successor = await world.start_empty("pod2", "n2", drives=0)
    world.start(2)
    await world.settle()
    world.add_drive(successor)
    await expect_members(world, 1, 2, 3, successor)


async def return_in_the_place_of_the_successor(world, *, held_step):
    """The new drives have their positions, and `held_step` of their rebuild has not been taken.

    The old member returns at the address of its successor, which an operator retires and removes.
    """
    world.processes[2].die()
    with refused(*held_step):
        successor = await world.start_empty("pod2", "n2")
        await trio.sleep(15)
        assert successor in {ref.node for ref in world.newest_layout.holders}
        world.take_machine(successor)
    world.start(2)
    await world.describe(successor, state="draining")  # as `node retire` does
    async with trio.open_nursery() as nursery:
        nursery.start_soon(
            world.collect
        )  # the old drive deletes its rows before it copies them again
        await trio.sleep(40)
        await world.change("remove", partial(members.remove_node, node=successor))
        await expect_members(world, 1, 2, 3)
        nursery.cancel_scope.cancel()
    assert not world.unfinished()


async def start_a_copy_without_its_state(world):
    query = MemberQuery("pod2", CLUSTER, 2, wants_authority=True)
    if (await world.query(query)).authorities:
        raise ViolationError("I40: a copy was given the state of a running node")
    world.processes[2].die()
    assert (await world.query(query)).authorities


async def return_after_a_revocation(world):
    world.processes[3].die()
    core = world.processes[1].core
    await core.agreement.propose(core.registers, partial(revoke_nodes, nodes=[3], down=set()))
    if await world.query(MemberQuery("pod2")) is not None:
        raise ViolationError("I40: the secret of a revoked node is accepted")
    query, renewed = (
        MemberQuery("pod3", CLUSTER, 3, wants_authority=True),
        ClusterSecret("fedcba9876543210" * 2),
    )
    if (await world.query(query, renewed)).authorities:
        raise ViolationError("I40: a revoked node was given its state")


MUTANTS = {
    "maintenance spares a replaced node": (
        return_empty_after_maintenance, absences.find_overdue, "entry.node in replaced", "False",
    ),
    "the gate relies on readiness": (replace_in_turn, StopGate.find_shortfall, "if not shortfall:", "if True:"),
    "a successor inherits nothing": (lose_the_successor_too, members.add_successor, ", entry.successor}", "}"),
    "an unknown answer is consent": (
        lose_a_member_while_the_queues_cannot_be_read, StopGate.find_exposure, "reason = str(error)", "return None",
    ),
    "any mount point is a disk": (
        start_without_the_disk, mount_depths.find_depth, "below_point + root_depth", "below_point",
    ),
    "a name is enough": (
        start_a_namesake_during_a_reboot, succession.judge_succession, "node.address)", "predecessor.address)",
    ),
    "only a voting position falls back": (
        partial(return_in_the_place_of_the_successor, held_step=(layout_changes, "activated")),
        positions.find_fallback, "if position.handover", "if not position.voting or position.handover",
    ),
    "a running member is absent": (start_a_namesake, succession.find_predecessor, "node in running", "node in ()"),
    "a copy gets the state": (start_a_copy_without_its_state, succession.judge_identity, "in running", "in ()"),
    "a revoked secret is accepted": (
        return_after_a_revocation, member_queries.answer_member_query, "if is_revoked(layout):", "if False:",
    ),
    "a revoked node gets the state": (
        return_after_a_revocation, succession.judge_identity, "node not in layout.members", "False",
    ),
}  # fmt: skip


SLOW = {
    "a successor inherits nothing",
    "an unknown answer is consent",
    "a name is enough",
    "a running member is absent",
    "only a voting position falls back",
    "the gate relies on readiness",
}


@pytest.mark.long
@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=[pytest.mark.long] * (name in SLOW)) for name in MUTANTS]
)
def test_each_safeguard_is_needed(name):
    story, *edit = MUTANTS[name]
    simulate(partial(in_quiet_world, story), seed=1)
    with edited(*edit):
        find_violation(partial(in_quiet_world, story), [1], "I40")


@pytest.mark.long
def test_a_member_is_succeeded_only_when_no_object_needs_it():
    scenario = partial(
        in_quiet_world, lose_a_member_that_an_object_needs, make_world=ThreePodsOfTwoDrives
    )
    simulate(scenario, seed=1)
    with edited(member.require_dispensable, "if not await", "if False and await"):
        find_violation(scenario, [1], "I40")


@pytest.mark.long
def test_a_member_that_returns_in_time_keeps_its_place():
    simulate(partial(in_quiet_world, return_before_the_successor_is_ready), seed=1)


@pytest.mark.long
def test_a_member_that_has_returned_gets_its_positions_back_when_its_successor_is_retired():
    story = partial(return_in_the_place_of_the_successor, held_step=(completion, "completed"))
    simulate(partial(in_quiet_world, story), seed=1)
