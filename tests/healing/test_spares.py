"""Free drives take the places of drives that are certainly gone, and of those of retired nodes."""

import trio

from cluster.base.ids import NodeId
from cluster.drives.drive import DriveState
from cluster.healing.rebalance.spares import Absences, SpareAssigner, find_gone, without_outages
from cluster.healing.settings import HealingSettings
from cluster.topology.changes.members import set_node_state
from tests.healing.test_growth import add_drives, growing
from tests.topology.layouts import drive_ref, make_layout

AUTO = HealingSettings(auto_replace=True)


def test_a_drive_is_gone_after_a_minute_of_faults_or_an_hour_of_absence():
    layout = make_layout(6, 1, 4, 2)
    faulty, away, back = (p.drive for p in layout.sets[0].positions[:3])
    states = {faulty: DriveState.FAULTY, away: DriveState.MISSING, back: DriveState.MISSING}
    absences = Absences()
    assert not find_gone(layout, absences.update(states, 100), AUTO)
    absences.update(states | {back: DriveState.ACTIVE}, 130)
    assert find_gone(layout, absences.update(states, 160), AUTO) == {faulty}
    seconds = absences.update(states, 3700)
    assert find_gone(layout, seconds, AUTO) == {faulty, away}
    assert find_gone(layout, seconds, HealingSettings()) == set()
    retired = set_node_state(layout, NodeId(2), "draining")
    assert find_gone(retired, seconds, HealingSettings()) == {away}


async def test_a_spare_takes_the_place_of_a_drive_that_is_gone(autojump_clock):
    async with growing() as (world, growth, nursery):
        await add_drives(world, nursery, 10)
        layout = world.layout
        old = layout.sets[0].positions[3].ref
        settings = HealingSettings(auto_replace=True, round_seconds=0.5)
        spares = SpareAssigner(world.agreement, world.table, world.layout_drives, growth, settings)
        nursery.start_soon(spares.run)
        await trio.sleep(100)
        assert world.layout is layout
        world.drives[old.drive].fail("EIO")
        await trio.sleep(50)
        assert world.layout is layout
        await trio.sleep(20)
        assert world.layout.sets[0].positions[3].ref in {drive_ref(1, 9), drive_ref(1, 10)}


def test_time_without_a_quorum_does_not_count_against_a_drive():
    layout = make_layout(6, 1, 4, 2)
    drives = [p.drive for p in layout.sets[0].positions]
    absences = Absences()

    def gone(out, state, now):
        states = dict.fromkeys(drives, DriveState.ACTIVE) | dict.fromkeys(out, state)
        return find_gone(layout, absences.update(without_outages(layout, states, out), now), AUTO)

    for state, limit in ((DriveState.HUNG, 3600), (DriveState.FAULTY, 60)):
        assert not gone(drives, state, 0)
        assert not gone(drives[:3], state, 9000)
        assert not gone(drives[:2], state, 9002)
        assert not gone(drives[:1], state, 9001 + limit)
        assert gone(drives[:1], state, 9002 + limit) == {drives[0]}
