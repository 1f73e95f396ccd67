"""An empty drive copies every row from a read quorum of the others before it votes."""

import attrs
import pytest
import trio
import xxhash

from cluster.base.clock import BALLOT_ZERO, Ballot, floor_at
from cluster.drives.drive import DriveState
from cluster.healing.anti_entropy.full_sync import SyncProgress, sync
from cluster.layout.encoding import encode_layout
from cluster.register.anti_entropy import Install, RaiseFloor
from cluster.register.messages import (
    Accept,
    Body,
    Failed,
    Fence,
    NotVoting,
    ReadBody,
    StaleBucket,
    Value,
)
from cluster.register.records import BodyId, BodyRef, KeyState, Register
from cluster.topology.changes.positions import Evidence, PositionRef, begin_replacement
from cluster.topology.changes.refusals import NotSyncedError
from tests.support.drives.benches import live, version
from tests.support.healing.world import BUCKET, world
from tests.support.topology.layouts import activate, drive_ref

PLACE = PositionRef(0, 3)
PAGES = 1000


async def replace_last(w, adopted=(0, 1, 2)):
    """Gives position 3 to an empty drive; the old one is gone. These drives adopt the layout."""
    layout = begin_replacement(w.layout, PLACE, drive_ref(4, 9))
    new = w.make(layout.partitions[0].positions[3].drive, 3)
    w.drives = [*w.drives[:3], new]
    await new.layout.keep(layout.epoch, encode_layout(layout))
    await w.adopt(layout, adopted)
    return new, SyncProgress(since=layout.epoch)


async def promote(w, progress):
    """Makes the new drive a voter."""
    evidence = Evidence(
        epochs={drive.drive_id: w.layout.epoch for drive in w.drives},
        synced={w.drives[3].drive_id: progress.synced},
    )
    await w.adopt(activate(w.layout, PLACE, evidence))


async def test_a_new_drive_has_every_row_and_may_vote(autojump_clock):
    async with world(rows=3) as w:
        for number in range(8):
            await w.put(b"%d" % number, inline=b"data %d" % number)
        await w.delete(b"0")
        await trio.sleep(1)
        new, progress = await replace_last(w)
        assert isinstance(await w.held(3), NotVoting)
        await sync(w.copier, new, w.drives[:3], progress, pages=PAGES)
        assert progress.synced == {drive.drive_id for drive in w.drives[:3]}
        await promote(w, progress)
        assert new.state is DriveState.ACTIVE
        for number in range(8):
            assert await w.held(3, b"%d" % number) == await w.held(0, b"%d" % number)


async def test_a_row_that_all_sources_hold_is_copied_once(autojump_clock):
    async with world(rows=3) as w:
        for number in range(8):
            await w.put(b"%d" % number)
        await trio.sleep(1)
        new, progress = await replace_last(w)
        installed, submit = [], new.submit

        def count(request, reply):
            if isinstance(request, Install):
                installed.append(request.row)
            submit(request, reply)

        new.submit = count
        await sync(w.copier, new, w.drives[:3], progress, pages=PAGES)
        assert len(progress.synced) == 3
        assert len(installed) == len(set(installed)) == 8


async def test_the_fences_of_many_buckets_share_commits(autojump_clock):
    async with world() as w:
        for number in range(100):
            await w.ask(0, Fence(bucket=b"%016d" % number, bucket_epoch=2))
        new, progress = await replace_last(w)
        before = new.watermark
        await sync(w.copier, new, w.drives[:3], progress, pages=PAGES)
        assert len(new.disk.index.control().fences) == 100
        assert new.watermark.durable - before.durable < 10


async def test_sync_takes_the_highest_ballot_even_if_it_is_not_known_to_be_chosen(autojump_clock):
    """A state may have been chosen by the lost drive, one other, and a third that is never asked."""
    async with world() as w:
        await w.put()
        await trio.sleep(1)
        ballot = w.clock.tick()
        state = live(ballot)
        accept = Accept(
            row=w.ref().row, ballot=ballot, epoch=1, bucket_epoch=1, base=BALLOT_ZERO, state=state
        )
        await w.ask(2, accept)
        new, progress = await replace_last(w)
        await sync(w.copier, new, w.drives[:3], progress, pages=PAGES)
        await promote(w, progress)
        # A state that the drive has only copied does not count as accepted (I11).
        held = Register(ballot=ballot, state=state, chosen=False, is_below_floor=True)
        assert await w.held(3) == Value(held)


async def test_a_source_of_an_older_layout_does_not_count(autojump_clock):
    async with world() as w:
        await w.put()
        new, progress = await replace_last(w, adopted=(0,))
        await sync(w.copier, new, w.drives[:3], progress, pages=PAGES)
        assert progress.synced == {w.drives[0].drive_id}
        evidence = Evidence(
            epochs={drive.drive_id: w.layout.epoch for drive in w.drives},
            synced={new.drive_id: progress.synced},
        )
        with pytest.raises(NotSyncedError):
            activate(w.layout, PLACE, evidence)
        # Neither does this node while it still uses the old layout.
        behind = SyncProgress(since=w.layout.epoch + 1)
        await sync(w.copier, new, w.drives[:1], behind, pages=PAGES)
        assert not behind.synced


async def test_a_sync_page_has_the_floor_and_the_fences(autojump_clock):
    async with world() as w:
        await w.put()
        floors = [Ballot(w.clock.tick().hlc + step, 0, 0) for step in (1, 3, 2)]
        for position, floor in enumerate(floors):
            await w.ask(position, RaiseFloor(floor=floor, epoch=1))
        await w.ask(1, Fence(bucket=BUCKET, bucket_epoch=5))
        new, progress = await replace_last(w)
        await sync(w.copier, new, w.drives[:3], progress, pages=PAGES)
        new.crash()
        await promote(w, progress)
        assert await w.held(3) == StaleBucket(5)
        # The sources' ceilings are a floor, too: one of them is above those of the collector.
        ceiling = max(drive.disk.index.control().ceiling_ms for drive in w.drives[:3])
        expected = max(*floors, floor_at(ceiling))
        assert new.disk.index.control().gc_floor == expected


async def test_a_row_that_is_corrupt_at_a_source_is_repaired_and_not_left_out(autojump_clock):
    async with world() as w:
        await w.put(inline=b"data")
        await w.put(b"other")
        await trio.sleep(1)
        w.drives[1].crash()
        w.drives[1].disk.index.corrupt.add(w.ref().row)
        await trio.sleep(2)
        new, progress = await replace_last(w)
        await sync(w.copier, new, w.drives[:3], progress, pages=PAGES)
        assert len(progress.synced) == 3
        await promote(w, progress)
        assert isinstance(await w.held(1), Value)
        assert list((await w.held(3)).bodies.values()) == [b"data"]


async def test_an_unrepairable_corrupt_row_blocks_the_sync_from_its_source(autojump_clock):
    async with world() as w:
        await w.put()
        await trio.sleep(1)
        w.drives[1].crash()
        w.drives[1].disk.index.corrupt.add(w.ref().row)
        new, progress = await replace_last(w)
        with w.hung(2):  # no accept quorum is left
            await sync(w.copier, new, w.drives[:2], progress, pages=PAGES)
        assert progress.synced == {w.drives[0].drive_id}


async def test_a_sync_resumes_where_it_stopped(autojump_clock):
    async with world(rows=2) as w:
        for number in range(7):
            await w.put(b"%d" % number)
        new, progress = await replace_last(w)
        rounds = 0
        while len(progress.synced) < 2:
            await sync(w.copier, new, w.drives[:2], progress, pages=1)
            rounds += 1
            if rounds == 3:  # the process restarts from its stored progress
                progress = attrs.evolve(progress)
                new.crash()
        assert rounds == 8
        await sync(w.copier, new, w.drives[:2], progress, pages=0)
        assert len(new.disk.index.rows) == 7


async def test_a_drive_that_admits_one_row_at_a_time_receives_all_rows(autojump_clock):
    """A busy drive refuses some rows, and always the same ones if each try is the same."""
    async with world() as w:
        for number in range(8):
            await w.put(b"%d" % number)
        await trio.sleep(1)
        new, progress = await replace_last(w)
        submit, open_now = new.submit, 0

        def refuse_some(request, reply):
            nonlocal open_now
            if not isinstance(request, Install):
                submit(request, reply)
            elif open_now:
                reply(Failed("the drive is overloaded"))
            else:
                open_now += 1
                submit(request, done_with(reply))

        def done_with(reply):
            def done(message):
                nonlocal open_now
                open_now -= 1
                reply(message)

            return done

        new.submit = refuse_some
        await sync(w.copier, new, w.drives[:3], progress, pages=3)
        assert progress.synced == {drive.drive_id for drive in w.drives[:3]}


async def test_bodies_that_do_not_fit_a_page_are_fetched_one_by_one(autojump_clock):
    async with world(page_bytes=1) as w:
        ballot = w.clock.tick()
        bodies = {BodyId(bytes([i]) * 16): b"data %d" % i for i in (1, 2, 3)}
        refs = [
            BodyRef(id=body, size=len(data), digest=xxhash.xxh3_128_digest(data))
            for body, data in bodies.items()
        ]
        state = KeyState(versions=tuple(version(ballot, body=ref) for ref in refs))
        for position in range(4):
            accept = Accept(
                row=w.ref().row, ballot=ballot, epoch=1, bucket_epoch=1, base=BALLOT_ZERO,
                state=state, bodies=bodies,
            )  # fmt: skip
            await w.ask(position, accept)
            await w.learn(position, ballot)
        new, progress = await replace_last(w)
        await sync(w.copier, new, w.drives[:3], progress, pages=PAGES)
        assert len(progress.synced) == 3
        await promote(w, progress)
        for body, data in bodies.items():
            assert await w.ask(
                3, ReadBody(row=w.ref().row, body=body, epoch=w.layout.epoch)
            ) == Body(data)


async def test_sync_does_not_overwrite_a_state_that_the_drive_accepted_itself(autojump_clock):
    async with world() as w:
        await w.put()
        await trio.sleep(1)
        new, progress = await replace_last(w)
        done = await w.put()
        await trio.sleep(1)
        await sync(w.copier, new, w.drives[:3], progress, pages=PAGES)
        await promote(w, progress)
        assert (await w.held(3)).register.ballot == done.ballot


async def test_a_voting_drive_that_was_absent_receives_only_chosen_states(autojump_clock):
    async with world() as w:
        for number in range(3):
            await w.put(b"%d" % number)
        with w.hung(3):
            done = await w.put(b"1", inline=b"new")
            await trio.sleep(1)
        ballot = w.clock.tick()
        accept = Accept(
            row=w.ref(b"2").row, ballot=ballot, epoch=1, bucket_epoch=1, base=BALLOT_ZERO, state=live(ballot)
        )  # fmt: skip
        await w.ask(0, accept)
        progress = SyncProgress(since=1)
        await sync(w.copier, w.drives[3], w.drives[:2], progress, pages=PAGES)
        assert len(progress.synced) == 2
        assert (await w.held(3, b"1")).register.ballot == done.ballot
        # The installed state is chosen, whether or not the undecided write was completed.
        assert (await w.held(3, b"2")).register.chosen
        assert (await w.registers.read(w.ref(b"2"))).ballot == (
            await w.held(3, b"2")
        ).register.ballot
