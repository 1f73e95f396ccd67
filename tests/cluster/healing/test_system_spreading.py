"""Free drives form no sets, and get no position if they hold old rows."""

import contextlib
from random import Random

import trio

from cluster.healing.rebalance.system_spreading import SystemSetSpreader
from cluster.healing.settings import HealingSettings
from cluster.layout.encoding import encode_layout
from tests.cluster.healing.changing_world import ME, World
from tests.support.drives.memory.drive import MemoryDrive
from tests.support.sim.run import SimRuntime
from tests.support.topology.layouts import drive_ref


@contextlib.asynccontextmanager
async def growing():
    async with trio.open_nursery() as nursery:
        world = World(nursery)
        await world.registers.write_document(b"layout", encode_layout(world.layout))
        settings = HealingSettings(round_seconds=0.5)
        driver = SystemSetSpreader(
            ME, world.agreement, world.registers, world.layout_drives, ME.__eq__, settings
        )
        yield world, driver, nursery
        nursery.cancel_scope.cancel()


async def add_drives(world, nursery, *numbers):
    """Adds new drives that hold the layout in force."""
    runtime = SimRuntime(Random(2))
    for number in numbers:
        drive = MemoryDrive(drive_ref(1, number).drive, runtime, nursery)
        world.drives[drive.drive_id] = drive
        await drive.layout.keep(world.layout.epoch, world.agreement.encoded)


async def test_no_set_forms_by_itself(autojump_clock):
    async with growing() as (world, driver, nursery):
        assert world.layout.auto_grow  # the field is reserved, and has no effect
        await add_drives(world, nursery, 10, 11, 12)
        for _ in range(60):
            await driver.step()
            await trio.sleep(2)
        assert len(world.layout.partitions) == 1


async def test_a_drive_that_has_held_rows_is_left_alone(autojump_clock):
    async with growing() as (world, driver, nursery):
        await add_drives(world, nursery, 10, 11, 12)
        world.drives[drive_ref(1, 12).drive].disk.index = world.drives[
            world.layout.system[0].drive
        ].disk.index
        fresh = [await driver.is_fresh(drive_ref(1, number)) for number in (10, 11, 12)]
        assert fresh == [True, True, False]
