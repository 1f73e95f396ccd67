"""A copy of a node is refused unless it is current and the original is gone (I30)."""

from contextlib import asynccontextmanager

import pytest
import trio

from cluster.drives.drive import DriveState
from cluster.engine.index.incarnations import Incarnations
from cluster.node.copies import guard
from cluster.node.copies.refusal import find_refusal
from tests.sim.clones import FATES, CloneWorld, commit_alone, scenario
from tests.sim.seeds import find_violation, sweep_until_covered
from tests.support.sim.checkers import ViolationError
from tests.support.sim.cluster import NODES
from tests.support.sim.mutants import edited
from tests.support.sim.network import LinkSettings
from tests.support.sim.run import simulate
from tests.support.sim.shapes import Shape

pytestmark = pytest.mark.sim

FIRST, SECOND, THIRD = NODES


@pytest.mark.long
def test_old_copies_have_no_effect_whatever_happens_to_the_original():
    sweep_until_covered(scenario, range(20), FATES, lambda world: world.fates, "clones")


class ThreeNodes(CloneWorld):
    shapes = (Shape(),)


@asynccontextmanager
async def quiet_world(rng, trace):
    async with trio.open_nursery() as nursery:
        world = ThreeNodes(rng, nursery, trace)
        world.network.use(LinkSettings())
        world.end_faults()
        await world.settle()
        await trio.sleep(3)
        yield world
        nursery.cancel_scope.cancel()


async def start_beside_the_original(rng, trace):
    """Starts a current copy, which only the original's reply can expose.

    The copy must stay refused after the original has stopped.
    """
    async with quiet_world(rng, trace) as world:
        copies = world.copy_drives(FIRST)
        clone = world.start_copy(FIRST, copies)
        await world.expect_no_effect(clone)
        assert "the original is running at n1" in find_refusal(clone.core, "")
        for process in world.processes.values():
            assert "was refused" in process.copy_guard.list_warnings()[0]
        world.processes[FIRST].die()
        await world.expect_no_effect(clone)
        assert find_refusal(clone.core, "")


async def start_after_running_alone(rng, trace):
    """The copy has higher commit numbers than the original, which is down, and its peers have restarted."""
    async with quiet_world(rng, trace) as world:
        copies = world.copy_drives(FIRST)
        await world.outdate(FIRST)
        await commit_alone(copies, 100)
        world.processes[FIRST].die()
        for peer in (SECOND, THIRD):
            await world.crash(peer, 0.1)
        clone = world.start_copy(FIRST, copies)
        await world.expect_no_effect(clone)
        assert "lack commits" in find_refusal(clone.core, "")


async def take_over(rng, trace):
    """Admits an old copy by an operator's takeover. Its drives must not vote."""
    async with quiet_world(rng, trace) as world:
        copies = world.copy_drives(FIRST)
        await world.outdate(FIRST)
        for drive in copies:  # as in a rehearsal among copies of the other nodes
            drive.incarnations.report()
        await commit_alone(copies, 100)
        world.processes[FIRST].die()
        for drive in copies:
            drive.crash()
        clone = world.start_copy(FIRST, copies)
        clone.copy_guard.takes_over_from = "n1"
        await trio.sleep(5)
        assert world.processes[SECOND].core.addresses.address_of(FIRST) == "n101"
        if any(drive.state is not DriveState.FAULTY for drive in copies):
            raise ViolationError("I30: an old copy votes")


MUTANTS = {
    "the original is not asked": (
        start_beside_the_original, guard.CopyGuard.admit, "is_running=answer is not None", "is_running=False",
    ),
    "a refusal is forgotten": (
        start_beside_the_original, guard.CopyGuard._check_newcomer, 'self._refused.get(process, "")', '""',
    ),
    "only commit numbers admit": (
        start_after_running_alone, guard.are_current,
        "dict(claim.drives[drive]).get(watermark.incarnation)", "claim.drives[drive][-1][1]",
    ),
    "only commit numbers condemn": (
        take_over, Incarnations.find_rollback, "elif watermark.incarnation and", "elif False and",
    ),
}  # fmt: skip


@pytest.mark.long
@pytest.mark.parametrize("name", MUTANTS)
def test_each_safeguard_is_needed(name):
    case, *edit = MUTANTS[name]
    simulate(case, seed=1)
    with edited(*edit):
        find_violation(case, [1], "I30")


def taking_all_drives_for_current():
    return edited(
        guard.are_current, "last_commit is None or last_commit < watermark.durable", "False"
    )


@pytest.mark.long
def test_the_random_worlds_notice_a_guard_that_takes_all_drives_for_current():
    with taking_all_drives_for_current():
        find_violation(scenario, range(20), "I30")


async def move(rng, trace):
    async with quiet_world(rng, trace) as world:
        world.processes[FIRST].die()
        copies = world.copy_drives(FIRST)
        for _ in range(100):  # starts that fail before the node meets a peer
            await commit_alone(copies, 1)
            for drive in copies:
                drive.crash()
        moved = world.start_copy(FIRST, copies)
        await trio.sleep(3)
        await moved.core.registers.write_document(b"moved", b"written at the new address")
        assert all(drive.state is DriveState.ACTIVE for drive in copies)

        world.start(FIRST)  # the drives that were left behind are the old copy now
        await trio.sleep(3)
        assert "running at n101" in find_refusal(world.processes[FIRST].core, "")
        assert all(drive.state is DriveState.ACTIVE for drive in copies)


def test_current_drives_take_the_place_of_a_node_that_is_down():
    simulate(move, seed=1)


def test_the_mutant_still_applies_to_the_code():
    with taking_all_drives_for_current():
        pass
