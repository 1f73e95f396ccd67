"""Changes of the layout complete by themselves, and no step is taken too early."""

import trio

from cluster.drives.drive import DriveState
from cluster.engine.rows.sync_checkpoints import SyncCheckpoint
from cluster.healing.rebalance.layout_changes import PAGES
from cluster.layout.encoding import encode_layout
from cluster.metadata.register_client import RegisterRef
from cluster.register.keys import object_row
from cluster.topology.agreement import LAYOUT_DOCUMENT
from cluster.topology.changes.positions import (
    PositionRef,
    begin_replacement,
)
from cluster.topology.changes.system_set import begin_system_change
from tests.cluster.healing.changing_world import world
from tests.support.healing.world import BUCKET
from tests.support.topology.layouts import drive_ref


async def test_a_replacement_drive_votes_only_after_it_has_copied_the_promises(
    autojump_clock,
):
    async with world() as w:
        place, old = PositionRef(0, 3), w.layout.partitions[0].positions[3].ref
        w.drives[old.drive].faults.hung = True
        await w.change(lambda layout: begin_replacement(layout, place, drive_ref(1, 9)))
        new = w.drives[drive_ref(1, 9).drive]
        assert new.state is DriveState.REBUILDING
        # The rows of two sources would suffice, but the ceilings of three are needed.
        missing = w.layout.partitions[0].positions[2].ref
        w.drives[missing.drive].faults.hung = True
        await w.layout_changer.step()
        assert not w.layout.partitions[0].positions[3].voting
        w.drives[missing.drive].faults.hung = False
        await w.layout_changer.step()
        assert w.layout.partitions[0].positions[3].voting
        assert new.state is DriveState.ACTIVE
        others = [w.control(p.ref).ceiling_ms for p in w.layout.partitions[0].positions[:3]]
        assert w.control(drive_ref(1, 9)).gc_floor.hlc >= min(others)


async def begin_rebuild(w, count):
    """Writes rows, and gives the last position to the spare. Returns the rows and that drive."""
    rows = [object_row(BUCKET, b"%02d" % number) for number in range(count)]
    for row in rows:
        await w.registers.write_value(RegisterRef(row, 1), b"value", size=5)
    await w.change(lambda layout: begin_replacement(layout, PositionRef(0, 3), drive_ref(1, 9)))
    return rows, w.drives[drive_ref(1, 9).drive]


async def test_a_rebuild_ends_although_its_node_restarts_after_every_step(autojump_clock):
    async with world() as w:
        rows, new = await begin_rebuild(w, PAGES + 1)
        for _ in range(6):  # four sources have ten pages each
            await w.make_changer(rows=1).step()
            await trio.sleep(1)
            new.crash()
        assert w.layout.partitions[0].positions[3].voting
        assert new.disk.index.rows.keys() >= set(rows)


async def test_a_rebuild_ignores_the_checkpoint_of_an_earlier_one(autojump_clock):
    async with world() as w:
        rows, new = await begin_rebuild(w, 1)
        earlier = w.layout.partitions[0].positions[3].since - 1
        new.sync_checkpoints.save(0, SyncCheckpoint(earlier, synced=tuple(w.drives)))
        await trio.sleep(1)
        await w.layout_changer.step()
        assert new.disk.index.rows.keys() >= set(rows)


async def test_a_system_set_grows_to_its_target_size_and_loses_no_promise(autojump_clock):
    async with world() as w:
        (old,) = w.layout.system
        await w.change(lambda layout: begin_system_change(layout, 3))
        promised = w.control(old).ceiling_ms
        for _ in range(2):
            await w.layout_changer.step()
        assert len(w.layout.system) == 3
        assert w.layout.system_previous == ()
        for one in w.layout.system:
            assert one == old or w.control(one).gc_floor.hlc >= promised
        assert (await w.registers.read_document(LAYOUT_DOCUMENT))[0] == encode_layout(w.layout)
