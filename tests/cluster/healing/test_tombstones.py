"""Tombstones are purged once they are old and all drives hold them, and never come back."""

import pytest
import trio
from msgspec.structs import replace

from cluster.engine.index.rows import Batch
from cluster.healing.anti_entropy.pages import ScannedPage
from cluster.healing.anti_entropy.scan import compare_rows
from cluster.healing.anti_entropy.tombstones import purge
from cluster.healing.settings import HealingSettings, is_settled
from cluster.layout.partitions import SYSTEM
from cluster.metadata.scan import Scanner, Span
from cluster.register.order import DELETIONS_KEPT_MS, NoteDeletion
from cluster.register.records import BOTTOM
from tests.support.healing.world import world
from tests.support.topology.layouts import make_layout

OLD_SECONDS = 16 * 60
AGE_MS = HealingSettings().purge_after_ms


async def run(w, own=0):
    return (await purge(w.copier, w.layout, w.drives[own], after_ms=AGE_MS)).rows


async def test_an_old_tombstone_is_purged_on_all_drives(autojump_clock):
    async with world() as w:
        await w.put()
        await w.put(b"other")
        await w.delete()
        await trio.sleep(OLD_SECONDS)
        assert await run(w) == 1
        for position in range(4):
            assert (await w.held(position)).register == BOTTOM
            assert (await w.held(position, b"other")).register.state.live
        assert await run(w) == 0
        await w.put()
        assert (await w.registers.read(w.ref())).state.live


async def test_a_tombstone_stays_while_its_key_could_be_imported_again(autojump_clock):
    async with world() as w:
        await w.put()
        await w.delete()
        await trio.sleep(OLD_SECONDS)
        for stage, purged in ("keys", 0), ("data", 1):
            layout = replace(w.layout, import_stage=stage)
            assert (await purge(w.copier, layout, w.drives[0], after_ms=AGE_MS)).rows == purged


def list_outcomes(w):
    found = (event for event in w.runtime.events if type(event).__name__ == "LostWriteFound")
    return [(event.key, event.outcome) for event in found]


@pytest.mark.parametrize(("m", "position"), [(m, at) for m in (1, 2) for at in range(2 + m)])
async def test_a_lost_write_on_one_drive_brings_no_purged_key_back(autojump_clock, m, position):
    async with world(k=2, m=m) as w:
        drive, row = w.drives[position], w.ref().row
        await w.put()
        await w.collect()
        await trio.sleep(1)
        old = drive.disk.index.rows[row]
        await w.delete()
        await trio.sleep(OLD_SECONDS)
        assert await run(w) == 1
        drive.disk.index.apply(Batch(heads={row: old}))
        drive.drop_caches()
        assert (await w.held(position)).register.state.live
        span = Span(start=row, stop=None, bucket_epoch=w.ref().bucket_epoch)
        assert await Scanner(w.registers).scan(span, 10) == ([], None)
        assert not (await w.registers.read(w.ref())).state.live
        assert not (await w.registers.confirm(w.ref())).state.live
        await compare_rows(w.copier, drive)
        await trio.sleep(1)
        assert not (await w.held(position)).register.state.live
        assert list_outcomes(w) == [("key", "deleted")]


@pytest.mark.parametrize("evidence", ["floor", "hint"])
async def test_a_missed_write_and_a_lost_write_do_not_delete_the_last_copy(
    autojump_clock, evidence
):
    async with world(k=2, m=1, rows=2) as w:
        with w.hung(0):
            for key in b"kea", b"keb", b"key":
                await w.put(key, inline=b"data")
            await trio.sleep(5)
        await w.collect()
        if evidence == "hint":  # the purge of another key raises all floors
            await w.put(b"other")
            await w.delete(b"other")
        else:
            w.drives[2].disk.index.apply(Batch(hints={w.ref().row: 0}))
        await trio.sleep(OLD_SECONDS)
        assert await run(w) == (evidence == "hint")
        w.drives[1].disk.index.apply(Batch(heads={w.ref().row: None}))
        w.drives[1].drop_caches()
        await compare_rows(w.copier, w.drives[2], w.ref().row)
        with w.hung(2):
            assert [*(await w.registers.read(w.ref(), bodies=True)).bodies.values()] == [b"data"]
        assert list_outcomes(w) == [("key", "restored")]


@pytest.mark.parametrize("position", range(2))
async def test_a_lost_write_on_one_of_two_drives_is_repaired_from_the_other_copy(
    autojump_clock, position
):
    async with world(k=1, m=1) as w:
        await w.put()
        await w.collect()
        await trio.sleep(OLD_SECONDS)
        w.drives[position].disk.index.apply(Batch(heads={w.ref().row: None}))
        w.drives[position].drop_caches()
        assert (await compare_rows(w.copier, w.drives[1 - position])).rows == 1
        await trio.sleep(1)
        assert (await w.held(1 - position)).register.state.live
        assert (await w.held(position)).register.state.live


async def test_an_old_row_is_not_ignored_because_a_drive_has_missed_it(autojump_clock):
    async with world() as w:
        with w.hung(0):
            await w.put()
            await trio.sleep(OLD_SECONDS)
        for silent in (), (2,), (2, 3):
            with w.hung(*silent):
                assert (await w.registers.read(w.ref())).state.live
                assert (await w.registers.confirm(w.ref())).state.live


async def test_a_young_tombstone_stays(autojump_clock):
    async with world() as w:
        await w.put()
        await w.delete()
        await trio.sleep(14 * 60)
        assert await run(w) == 0
        assert (await w.held(0)).register != BOTTOM


async def test_a_tombstone_that_remembers_a_replica_stays_for_a_week(autojump_clock):
    async with world() as w:
        await w.registers.commit(w.ref(), NoteDeletion(order=bytes(16)))
        await trio.sleep(OLD_SECONDS)
        assert await run(w) == 0
        w.runtime.offset_ms += DELETIONS_KEPT_MS
        assert await run(w) == 1


async def test_a_tombstone_is_not_purged_while_a_drive_is_silent_or_lacks_it(autojump_clock):
    async with world() as w:
        await w.put()
        with w.hung(3):
            done = await w.delete()
            await trio.sleep(OLD_SECONDS)
            assert await run(w) == 0
        assert (await w.held(3)).register.state.live
        assert await run(w) == 1  # it still has the object, which a purge would resurrect
        assert (await w.held(0)).register.ballot == done.ballot
        assert (await w.held(3)).register.ballot == done.ballot  # but now it has the tombstone
        assert await run(w) == 1
        assert [(await w.held(position)).register for position in range(4)] == [BOTTOM] * 4


async def test_a_drive_that_missed_the_end_of_a_purge_is_purged_later(autojump_clock):
    async with world() as w:
        await w.put()
        await w.delete()
        await trio.sleep(OLD_SECONDS)
        submit = w.drives[3].submit

        def deaf_to_purge(request, reply):
            if type(request).__name__ != "Purge":
                submit(request, reply)

        w.drives[3].submit = deaf_to_purge
        assert await run(w) == 0
        w.drives[3].submit = submit
        assert (await w.held(0)).register == BOTTOM
        assert (await w.held(3)).register != BOTTOM
        # The tombstone is copied to the others again, and then purged on all drives.
        assert await run(w, own=3) == 3
        assert await run(w, own=3) == 1
        assert [(await w.held(position)).register for position in range(4)] == [BOTTOM] * 4


async def test_nothing_is_purged_while_the_set_changes(autojump_clock):
    async with world() as w:
        await w.put()
        await w.delete()
        await trio.sleep(OLD_SECONDS)
        settled, positions = w.layout, w.layout.partitions[0].positions
        rebuilding = (replace(positions[0], voting=False), *positions[1:])
        w.layout = replace(
            settled, partitions=(replace(settled.partitions[0], positions=rebuilding),)
        )
        assert await run(w) == 0
        assert (
            await purge(w.copier, replace(settled, epoch=2), w.drives[0], after_ms=AGE_MS)
            == ScannedPage()
        )
        w.layout = settled
        assert await run(w) == 1


async def test_rounds_resume_where_they_stopped(autojump_clock):
    async with world(rows=2) as w:
        for number in range(5):
            await w.put(b"%d" % number)
            await w.delete(b"%d" % number)
        await trio.sleep(OLD_SECONDS)
        cursor, rounds, gone = None, 0, 0
        while rounds == 0 or cursor is not None:
            done = await purge(w.copier, w.layout, w.drives[0], cursor, after_ms=AGE_MS)
            cursor, rounds, gone = done.next, rounds + 1, gone + done.rows
        assert (rounds, gone) == (3, 5)


def test_a_set_is_settled_when_only_its_members_hold_its_rows():
    layout = make_layout(4, 1, 2, 2)
    assert is_settled(layout, 0)
    assert is_settled(layout, SYSTEM)
    positions = layout.partitions[0].positions
    rebuilding = (replace(positions[0], voting=False), *positions[1:])
    changing = replace(layout, partitions=(replace(layout.partitions[0], positions=rebuilding),))
    assert not is_settled(changing, 0)
    assert not is_settled(changing, SYSTEM)
    named = make_layout(4, 1, 2, 2, system=3)
    assert is_settled(named, SYSTEM)
    assert not is_settled(replace(named, system_next=named.system), SYSTEM)
