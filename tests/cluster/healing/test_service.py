"""Periodic healing discovers changes of which this node was not notified."""

import contextlib

import trio
from msgspec.structs import replace

from cluster.base.clock import BALLOT_ZERO
from cluster.base.ids import UploadId
from cluster.drives.throttle import BackgroundSwitch
from cluster.healing.row_repair import for_each
from cluster.healing.scheduler import Healing
from cluster.healing.settings import HealingSettings
from cluster.layout.encoding import encode_layout
from cluster.metadata.register_client import RegisterRef
from cluster.register.keys import object_row
from cluster.register.mutations import AbortUpload, OpenUpload
from cluster.register.records import Upload
from cluster.topology.agreement import LAYOUT_DOCUMENT, LayoutAgreement
from cluster.topology.changes.positions import PositionRef, begin_replacement
from tests.cluster.healing.changing_world import ME, world
from tests.support.healing.world import BUCKET
from tests.support.topology.layouts import drive_ref

UPLOAD = UploadId(b"u" * 16)


@contextlib.asynccontextmanager
async def healing_world():
    """The world of the layout driver with healing running, and its events."""
    settings = HealingSettings(round_seconds=0.5, rows=16, layout_seconds=7)
    async with world() as w, trio.open_nursery() as nursery:
        events = []
        healing = Healing(
            ME, w.agreement, w.registers, w.layout_drives, ME.__eq__, lambda: w.drives, events.append,
            settings, BackgroundSwitch().throttle(),
        )  # fmt: skip
        nursery.start_soon(healing.run)
        yield w, events
        nursery.cancel_scope.cancel()


async def test_a_layout_takes_effect_although_its_coordinator_has_died(
    autojump_clock,
):
    async with healing_world() as (w, events):
        died = LayoutAgreement(w.layout, list)  # from a node that has no drives left
        chosen = await died.propose(
            w.registers,
            lambda layout: begin_replacement(layout, PositionRef(0, 3), drive_ref(1, 9)),
        )
        await trio.sleep(6)
        assert w.layout.epoch == chosen.epoch - 1
        await trio.sleep(2)
        assert w.layout.epoch >= chosen.epoch
        assert w.layout.partitions[0].positions[3].drive == drive_ref(1, 9).drive
        assert events == []


async def test_a_register_that_contradicts_the_drives_is_reported_and_not_followed(autojump_clock):
    async with healing_world() as (w, events):
        before = w.layout
        other = replace(before, chunk=2 * before.chunk)
        await w.registers.write_document(LAYOUT_DOCUMENT, encode_layout(other))
        await trio.sleep(8)
        assert w.layout == before
        assert "two layouts" in events[0].reason


async def test_the_purge_rate_grows_with_the_number_of_tombstones(autojump_clock):
    """Twelve pages of tombstones are purged within minutes, although a round begins once a minute."""
    async with healing_world() as (w, _):
        refs = [RegisterRef(object_row(BUCKET, b"%d" % number)) for number in range(12 * 16)]

        async def bury(ref):
            await w.registers.commit(ref, OpenUpload(upload=Upload(UPLOAD, BALLOT_ZERO, b"", 0)))
            await w.registers.commit(ref, AbortUpload(upload_id=UPLOAD))
            return True

        await for_each(refs, 64, bury)
        drive = w.drives[w.layout.partitions[0].positions[0].drive]
        rows = drive.disk.index.rows
        assert sum(ref.row in rows for ref in refs) == len(refs)
        await trio.sleep(HealingSettings().purge_after_ms / 1000 + 3 * 60)
        assert sum(ref.row in rows for ref in refs) == 0
