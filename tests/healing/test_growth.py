"""Free drives become sets, unless they hold old rows, and the system set spreads to them."""

import contextlib
from functools import partial
from random import Random

import pytest
import trio

from cluster.drives.drive import DriveState
from cluster.healing.rebalance.growth import ClusterGrowth
from cluster.healing.settings import HealingSettings
from cluster.layout.document import encode_layout
from cluster.topology.growth import set_auto_grow
from tests.drives.memory.drive import MemoryDrive
from tests.healing.test_layout_changes import ME, World
from tests.sim.run import SimRuntime
from tests.topology.layouts import drive_ref


@contextlib.asynccontextmanager
async def growing():
    async with trio.open_nursery() as nursery:
        world = World(nursery)
        await world.table.write_document(b"layout", encode_layout(world.layout))
        settings = HealingSettings(round_seconds=0.5)
        driver = ClusterGrowth(
            ME, world.agreement, world.table, world.layout_drives, ME.__eq__, settings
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


async def test_free_drives_become_a_pool_when_no_others_come(autojump_clock):
    async with growing() as (world, driver, nursery):
        nursery.start_soon(driver.run)
        await add_drives(world, nursery, 10, 11)
        await trio.sleep(60)
        assert len(world.layout.sets) == 1
        await add_drives(world, nursery, 12)
        await trio.sleep(5)
        assert len(world.layout.sets) == 1
        await trio.sleep(15)
        assert [len(pool.sets) for pool in world.layout.pools] == [1, 1]


async def test_a_drive_that_has_held_rows_is_left_alone(autojump_clock):
    async with growing() as (world, driver, nursery):
        await add_drives(world, nursery, 10, 11, 12)
        world.drives[drive_ref(1, 12).drive].disk.index = world.drives[
            world.layout.system[0].drive
        ].disk.index
        assert (await driver.plan()).sets == 0
        assert (await driver.apply()).spare == 3
        assert len(world.layout.sets) == 1


async def test_an_operator_does_not_have_to_wait(autojump_clock):
    async with growing() as (world, driver, nursery):
        await add_drives(world, nursery, 10, 11, 12)
        assert (await driver.apply()).sets == 1
        assert len(world.layout.sets) == 2
        assert (await driver.apply()).sets == 0


@pytest.mark.parametrize("obstacle", ["automatic growth is off", "out of service"])
async def test_free_drives_wait_until_an_obstacle_is_gone(autojump_clock, obstacle):
    async with growing() as (world, driver, nursery):
        drive = world.drives[world.layout.sets[0].positions[-1].drive]

        async def set_obstacle(*, is_there):
            if obstacle == "out of service":
                drive._state = DriveState.MISSING if is_there else DriveState.ACTIVE
            else:
                await world.agreement.propose(
                    world.table, partial(set_auto_grow, is_on=not is_there)
                )

        await set_obstacle(is_there=True)
        await add_drives(world, nursery, 10, 11, 12)
        nursery.start_soon(driver.run)
        await trio.sleep(60)
        assert (len(world.layout.sets), obstacle in driver.find_obstacle()) == (1, True)
        await set_obstacle(is_there=False)
        await trio.sleep(20)
        assert len(world.layout.sets) == 2
