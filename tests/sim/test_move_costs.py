"""Tests the load that listings and moves put on each drive, and the reported progress of moves."""

from collections import Counter
from functools import partial

import pytest
import trio
from msgspec.structs import replace

from cluster.admin.moves import describe_moves, read_move_progress
from cluster.drives.drive import DriveUsage
from cluster.erasure.profile import Profile
from cluster.layout.partitions import KeySpace
from cluster.register.anti_entropy import Sync, SyncPage
from cluster.register.messages import Scan
from cluster.topology.changes.positions import next_epoch
from tests.sim.quiet_moves import fill
from tests.support.sim.run import simulate
from tests.support.sim.scripted import Plan, scripted_scenario

pytestmark = pytest.mark.sim


def observe_replies(world, note):
    """Calls `note` with the drive, the request and the reply of every exchange."""

    def submit(drive, inner, request, reply):
        inner(request, lambda answer: (note(drive.drive_id, request, answer), reply(answer))[1])

    for drive in (drive for drives in world.bare for drive in drives):
        drive.submit = partial(submit, drive, drive.submit)


async def wait_until(is_reached):
    with trio.fail_after(60):
        while not is_reached():  # noqa: ASYNC110 - a simulator may poll
            await trio.sleep(0.1)


def test_a_page_of_a_listing_asks_each_of_24_drives_at_most_once():
    async def work(world):
        bucket, asked, keys = await fill(world, 60, 10), Counter(), []
        assert len(world.layout.partitions) >= 4
        observe_replies(
            world, lambda drive, request, _: asked.update([drive] * isinstance(request, Scan))
        )
        await trio.sleep(2)
        while len(keys) < 60:
            asked.clear()
            start = keys[-1] + b"\0" if keys else b""
            page = await world.processes[2].store.list(
                bucket, prefix=b"", delimiter=b"", start=start, limit=20
            )
            keys += [one.key for one in page.entries]
            assert set(asked.values()) == {1}
        assert keys == [b"%03d" % number for number in range(60)]

    simulate(scripted_scenario(Plan(first_drives=24), work, 1), seed=1)


def test_a_new_drive_scans_each_source_once_for_all_its_partitions():
    async def work(world):
        core, passes, moved = world.processes[1].core, Counter(), Counter()
        await core.background.change(partial(replace, is_paused=True))
        await fill(world, 60, 10)

        def note(drive, request, reply):
            if (
                isinstance(request, Sync)
                and isinstance(reply, SyncPage)
                and request.key_space == KeySpace.OBJECTS
            ):
                passes[drive] += reply.next is None
                moved[drive] = len(request.partitions)

        observe_replies(world, note)
        await wait_until(lambda: core.layout.has_moves)
        await core.background.change(partial(replace, is_paused=False))
        await wait_until(lambda: not core.layout.has_moves)
        assert max(moved.values()) > 1
        assert set(passes.values()) == {1}

    plan = Plan(nodes=1, first_drives=6, new_drives=1, grow_after_seconds=1)
    simulate(scripted_scenario(plan, work, 1), seed=1)


@pytest.mark.long
def test_every_node_reports_the_progress_and_the_end_of_a_move():
    async def work(world):
        core, seen = world.processes[3].core, []

        async def observe():
            return describe_moves(core, await read_move_progress(core))

        await core.background.change(partial(replace, is_paused=True))
        await fill(world, 40, 400_000)
        await wait_until(lambda: core.layout.has_moves)
        await trio.sleep(12)
        paused = await observe()
        assert (paused.moved_bytes, paused.seconds_left) == (0, None)
        assert paused.waits_because == "background work is paused"
        assert paused.left_bytes == pytest.approx(40 * 100_000 * 6 / 3, rel=0.15)
        await core.background.change(partial(replace, is_paused=False, mib_per_second=0.05))
        with trio.fail_after(150):
            while (moves := await observe()) is not None:
                seen.append((trio.current_time(), moves))
                await trio.sleep(5)
        done = [moves.moved_bytes for _, moves in seen]
        assert done == sorted(done)
        assert len(set(done)) > 5
        time, halfway = next(one for one in seen if one[1].moved_bytes > one[1].left_bytes)
        assert halfway.seconds_left == pytest.approx(trio.current_time() - time, rel=0.5)

    plan = Plan(first_drives=6, new_drives=3, grow_after_seconds=1)
    simulate(scripted_scenario(plan, work, 1), seed=1)


async def apply_the_layout(core):
    await core.rebalancer.list_drives()


async def move_all_nodes_to_one_machine(core):
    """Ends the reason to wait, because the small drive then no longer needs a shard of every object."""

    def change(layout):
        return next_epoch(layout, nodes=tuple(replace(node, machine="a") for node in layout.nodes))

    await core.agreement.propose(core.registers, change)


@pytest.mark.long
@pytest.mark.parametrize("release", [apply_the_layout, move_all_nodes_to_one_machine])
def test_a_drive_waits_for_an_operator_while_it_would_shrink_the_store(release):
    async def work(world):
        core, small = world.processes[1].core, world.bare[0][-1]
        status, usage = small.status, DriveUsage(total=1 << 30, free=1 << 29, available=1 << 29)

        async def report_little():
            return replace(await status(), usage=usage)

        small.status = report_little
        await trio.sleep(15)
        assert "layout apply" in (await read_move_progress(world.processes[2].core)).refusal
        assert small.drive_id not in core.layout.entries
        await release(core)
        await trio.sleep(7)
        assert small.drive_id in core.layout.entries
        assert not (await read_move_progress(core)).refusal

    plan = Plan(
        profile=Profile(1, 1), machines=("a", "a", "b"), first_drives=2,
        new_drives=1, grow_after_seconds=1,
    )  # fmt: skip
    simulate(scripted_scenario(plan, work, 1), seed=1)
