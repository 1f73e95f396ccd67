"""The settings of background work apply to every node at once, and survive a restart of all nodes."""

import pytest
import trio
from msgspec.structs import replace

from cluster.access.editor import notify_no_peers
from cluster.base.errors import ConfigError, QuorumError
from cluster.drives.throttle import BACKGROUND_DOCUMENT, BackgroundSettings, BackgroundSwitch
from cluster.healing.background_settings import BackgroundControl
from tests.support.access.world import over_drives, refuse_drives, restore_drives


def pause(settings):
    return replace(settings, is_paused=True)


def slow_down(settings):
    return replace(settings, mib_per_second=5.0)


class Nodes:
    """Nodes that tell each other of changes, unless the message is lost."""

    def __init__(self, make, nursery, count=2, *, is_notified=True):
        self.is_notified = is_notified
        self.controls = [
            BackgroundControl(make().registers, BackgroundSwitch(), self.notify, 10.0)
            for _ in range(count)
        ]
        for control in self.controls:
            nursery.start_soon(control.run)

    async def notify(self, names):
        for control in self.controls if self.is_notified else ():
            control.invalidate(names)


@over_drives()
async def test_a_pause_takes_effect_on_the_other_node_at_once(world, make):
    async with trio.open_nursery() as nursery:
        one, other = Nodes(make, nursery).controls
        assert other.switch.is_paused  # nothing is known yet
        with trio.fail_after(8):  # less than the poll interval
            await other.switch.wait_running()
        await one.change(pause)
        await trio.sleep(0.5)
        assert one.switch.is_paused
        assert other.switch.is_paused
        with trio.move_on_after(60) as scope:
            await other.switch.wait_running()
        assert scope.cancelled_caught
        nursery.cancel_scope.cancel()


@over_drives()
async def test_a_node_that_missed_the_notification_learns_by_polling(world, make):
    async with trio.open_nursery() as nursery:
        one, other = Nodes(make, nursery, is_notified=False).controls
        await other.switch.wait_running()
        await one.change(slow_down)
        assert one.switch.speed == 5 << 20
        with trio.fail_after(15):
            await other.switch.wait_changed()
        assert other.switch.speed == 5 << 20
        nursery.cancel_scope.cancel()


@over_drives()
async def test_concurrent_changes_on_two_nodes_both_take_effect(world, make):
    async with trio.open_nursery() as nursery:
        one, other = Nodes(make, nursery).controls
        async with trio.open_nursery() as changes:
            changes.start_soon(one.change, pause)
            changes.start_soon(other.change, slow_down)
        await trio.sleep(1)
        wanted = BackgroundSettings(is_paused=True, mib_per_second=5.0)
        assert (one.switch.settings, other.switch.settings) == (wanted, wanted)
        nursery.cancel_scope.cancel()


@over_drives()
async def test_a_pause_survives_a_restart_of_all_nodes(world, make):
    await BackgroundControl(make().registers, BackgroundSwitch(), notify_no_peers, 10.0).change(
        pause
    )
    async with trio.open_nursery() as nursery:
        (later,) = Nodes(make, nursery, 1).controls
        with trio.fail_after(8):
            await later.switch.wait_changed()
        assert later.switch.settings == BackgroundSettings(is_paused=True)
        nursery.cancel_scope.cancel()


@over_drives()
async def test_without_a_quorum_nothing_changes(world, make):
    async with trio.open_nursery() as nursery:
        one, other = Nodes(make, nursery).controls
        await one.switch.wait_running()
        await other.switch.wait_running()
        await refuse_drives(world)
        with pytest.raises(QuorumError):
            await one.change(pause)
        restore_drives(world)
        await trio.sleep(30)
        assert not one.switch.is_paused
        assert not other.switch.is_paused
        nursery.cancel_scope.cancel()


@over_drives()
async def test_the_format_of_the_document_is_pinned(world, make):
    registers = make().registers
    control = BackgroundControl(registers, BackgroundSwitch(), notify_no_peers, 10.0)
    await control.change(lambda _: BackgroundSettings(True, mib_per_second=2.5, scrub_request=7))
    data, _ = await registers.read_document(BACKGROUND_DOCUMENT)
    fields = b"\xc3\xcb@\x04\x00\x00\x00\x00\x00\x00\x07"
    assert data == b"SCUP\x01\x94" + fields + b"\xc0"
    await registers.write_document(
        BACKGROUND_DOCUMENT, b"SCUP\x01\x93" + fields
    )  # from version 1.1
    assert await control.change(pause) == BackgroundSettings(True, 2.5, 7)
    for other in (data.replace(b"\x01", b"\x02"), data[:-1], data[5:], b"SCUP\x01\x91\xa1\xff"):
        await registers.write_document(BACKGROUND_DOCUMENT, other)
        with pytest.raises(ConfigError, match="does not know"):
            await control.change(pause)
