"""A drive that missed or lost a row gets it from the other drives."""

from functools import partial

import pytest
import trio
from msgspec.structs import replace

from cluster.base.clock import BALLOT_ZERO
from cluster.base.errors import UnavailableError
from cluster.base.ids import RowKey
from cluster.engine.rows.queues.undecided_rows import UNDECIDED_SECONDS
from cluster.healing.anti_entropy.missing_rows import (
    FilledRows,
    deliver_hints,
    fill_missing_rows,
    find_missed_rows,
)
from cluster.healing.anti_entropy.pages import ScannedPage
from cluster.healing.anti_entropy.scan import compare_rows
from cluster.layout.partitions import KeySpace
from cluster.objects.stop_notices import SETTLE_SECONDS
from cluster.register.anti_entropy import (
    DropHints,
    GetBallots,
    ListHints,
    ListMissing,
    RowAt,
    RowPage,
)
from cluster.register.keys import system_row
from cluster.register.messages import Accepted, Done, Learn, NotVoting, Query, Value
from cluster.register.records import KeyState
from tests.support.drives.benches import accept, live, version
from tests.support.healing.world import world


async def test_a_drive_fetches_the_rows_that_it_knows_it_has_missed(autojump_clock):
    async with world() as w:
        await w.put(inline=b"old")
        with w.hung(3):
            done = await w.put(inline=b"new")
            await trio.sleep(1)
        assert (await w.held(3)).register.ballot < done.ballot
        await w.learn(3, done.ballot)
        assert await fill_missing_rows(w.copier, w.drives[3]) == FilledRows(brought=1)
        value = await w.held(3)
        assert (value.register.ballot, value.register.chosen) == (done.ballot, True)
        assert list(value.bodies.values()) == [b"new"]
        assert await fill_missing_rows(w.copier, w.drives[3]) == FilledRows()


async def test_a_request_for_ballots_makes_a_drive_record_its_missing_rows(autojump_clock):
    async with world() as w:
        with w.hung(0):
            done = await w.put()
            await trio.sleep(1)
        await w.ask(0, GetBallots(rows=[RowAt(w.ref().row, done.ballot)], epoch=1))
        assert (await fill_missing_rows(w.copier, w.drives[0])).brought == 1
        assert (await w.held(0)).register.ballot == done.ballot


async def test_a_corrupt_row_gets_its_state_and_bodies_back(autojump_clock):
    async with world() as w:
        done = await w.put(inline=b"data")
        await trio.sleep(1)
        w.drives[2].crash()
        w.drives[2].disk.index.corrupt.add(w.ref().row)
        assert isinstance(await w.held(2), NotVoting)
        await trio.sleep(2)
        assert await fill_missing_rows(w.copier, w.drives[2]) == FilledRows(brought=1)
        await trio.sleep(1)
        values = [await w.held(position) for position in range(4)]
        assert all(isinstance(value, Value) for value in values)
        assert {value.register.ballot for value in values} == {values[2].register.ballot}
        assert values[2].register.ballot > done.ballot
        assert values[2].register.chosen
        assert list(values[2].bodies.values()) == [b"data"]


async def test_a_row_that_no_quorum_can_confirm_is_left_unchanged(autojump_clock):
    async with world() as w:
        done = await w.put()
        await trio.sleep(1)
        await w.learn(3, replace(done.ballot, hlc=done.ballot.hlc + 1))
        with w.hung(0, 1, 2):
            assert await fill_missing_rows(w.copier, w.drives[3]) == FilledRows(left=1)


@pytest.mark.parametrize("kind", ["hung", "another layout"])
async def test_an_unresponsive_drive_is_skipped(autojump_clock, kind):
    async with world() as w:
        await w.learn(3, (await w.put()).ballot)
        w.drives[3].faults.hung = kind == "hung"
        if kind == "another layout":
            await w.drives[3].layout.keep(2, b"")
        assert await fill_missing_rows(w.copier, w.drives[3]) == FilledRows()


async def test_peers_resend_hints_until_the_drive_has_the_rows(autojump_clock):
    async with world(rows=2) as w:
        with w.hung(3):
            for number in range(5):
                await w.put(b"%d" % number)
                await trio.sleep(1)
        peers, cursors = w.drives[:3], {}
        assert (await deliver_hints(w.copier, w.drives[0], peers, {})).lacked == 0
        lacked = []
        for _ in range(3):
            lacked.append((await deliver_hints(w.copier, w.drives[3], peers[:1], cursors)).lacked)
            await fill_missing_rows(w.copier, w.drives[3])
        assert lacked == [2, 2, 1]
        for number in range(5):
            assert (await w.held(3, b"%d" % number)) == await w.held(0, b"%d" % number)
        # The drive has the rows now, so each peer drops its hints.
        for _ in range(4):
            assert (await deliver_hints(w.copier, w.drives[3], peers, cursors)).lacked == 0
        await trio.sleep(1)
        assert [drive.disk.index.hints for drive in peers] == [{}, {}, {}]


async def test_hints_are_passed_for_each_key_space(autojump_clock):
    """A drive has different positions in its set and in the system set."""
    async with world() as w:
        with w.hung(3):
            await w.put()
            await trio.sleep(1)
        system = replace(w.copier, key_space=KeySpace.SYSTEM)
        for drive in (w.drives[3], w.drives[0]):
            assert (await deliver_hints(system, drive, w.drives[1:3], {})).lacked == 0
        await trio.sleep(1)
        hints = [drive.disk.index.hints for drive in w.drives[1:3]]
        assert [list(one) for one in hints] == [[w.ref().row]] * 2
        assert (await deliver_hints(w.copier, w.drives[3], w.drives[1:3], {})).lacked == 2


async def test_a_hint_about_a_newer_state_is_not_dropped(autojump_clock):
    async with world() as w:
        old = await w.put()
        await trio.sleep(1)
        with w.hung(3):
            new = await w.put()
            await trio.sleep(1)
        row = w.ref().row
        for ballot, is_left in ((old.ballot, True), (new.ballot, False)):
            drop = DropHints(position=3, places=4, rows=[RowAt(row, ballot)], epoch=1)
            assert await w.ask(0, drop) == Done()
            await trio.sleep(1)
            assert (row in w.drives[0].disk.index.hints) == is_left


async def test_hints_of_other_positions_stay(autojump_clock):
    async with world() as w:
        await w.ask(0, Learn(row=w.ref().row, ballot=(await w.put()).ballot, acceptors=0b0011))
        await trio.sleep(1)
        ballot = (await w.held(0)).register.ballot
        drop = DropHints(position=3, places=4, rows=[RowAt(w.ref().row, ballot)], epoch=1)
        await w.ask(0, drop)
        await trio.sleep(1)
        assert await w.ask(
            0, ListHints(position=3, after=RowKey(b""), stop=None, limit=9, epoch=1)
        ) == RowPage([], None)
        named = [RowAt(w.ref().row, ballot)]
        assert await w.ask(
            0, ListHints(position=2, after=RowKey(b""), stop=None, limit=9, epoch=1)
        ) == RowPage(named, None)


async def test_a_row_that_no_drive_has_does_not_stay_missing_forever(autojump_clock):
    """The list of missing rows is bounded."""
    async with world() as w:
        await w.learn(3, w.clock.tick())
        assert await fill_missing_rows(w.copier, w.drives[3]) == FilledRows(brought=1)
        assert await fill_missing_rows(w.copier, w.drives[3]) == FilledRows()


async def accepted_by(w, *positions, key=b"key"):
    """Lets these drives accept a state without a LEARN, and returns its ballot."""
    ballot = w.clock.tick()
    message = accept(ballot, live(ballot), w.ref(key).row)
    for position in positions:
        assert isinstance(await w.ask(position, message), Accepted)
    return ballot


@pytest.mark.parametrize("positions", [(0, 1, 2), (0, 1), (0,)], ids=str)
async def test_an_undecided_row_is_settled_after_a_while(autojump_clock, positions):
    """A coordinator that died before LEARN left no hints: the drives that accepted ask whether the state was chosen."""
    async with world() as w:
        await w.put()
        ballot = await accepted_by(w, *positions)
        drive = w.drives[0]
        await trio.sleep(UNDECIDED_SECONDS / 2)
        assert await fill_missing_rows(w.copier, drive) == FilledRows()
        await trio.sleep(UNDECIDED_SECONDS)
        assert await fill_missing_rows(w.copier, drive) == FilledRows(brought=1)
        await trio.sleep(1)
        held = [(await w.held(position)).register for position in range(4)]
        assert held[0].chosen
        if (
            len(positions) == 3
            # already chosen, so other holders settle it themselves, and anti-entropy covers the others
        ):
            assert held[0].ballot == ballot
        else:
            assert held[0].ballot > ballot
            assert held == [held[0]] * 4
        assert await fill_missing_rows(w.copier, drive) == FilledRows()


async def test_a_reopened_drive_finds_its_undecided_rows(autojump_clock):
    async with world() as w:
        ballot = await accepted_by(w, 0, 1, 2)
        w.drives[0].crash()
        await trio.sleep(2 * UNDECIDED_SECONDS)
        assert await fill_missing_rows(w.copier, w.drives[0]) == FilledRows()
        await w.drives[0].collect()
        await trio.sleep(2 * UNDECIDED_SECONDS)
        assert await fill_missing_rows(w.copier, w.drives[0]) == FilledRows(brought=1)
        register = (await w.held(0)).register
        assert (register.ballot, register.chosen) == (ballot, True)


async def test_a_hint_about_a_row_that_a_crash_left_undecided_is_soon_of_use_again(autojump_clock):
    """While a drive keeps hints, nobody knows whether the set lacks shards."""
    async with world() as w:
        with w.hung(3):
            await w.put()
            await trio.sleep(2)  # until the others keep hints
        ballot = await accepted_by(w, 0, 1, 2)
        w.drives[0].crash()
        assert (await deliver_hints(w.copier, w.drives[3], [w.drives[0]], {})).lacked == 0
        await trio.sleep(2 * UNDECIDED_SECONDS)
        assert await fill_missing_rows(w.copier, w.drives[0]) == FilledRows(brought=1)
        await deliver_hints(w.copier, w.drives[3], [w.drives[0]], {})
        await fill_missing_rows(w.copier, w.drives[3])
        assert (await w.held(3)).register.ballot >= ballot


async def accept_without_last_shard(w):
    """Lets all drives but the last accept a body that has left it out. The writer dies before it sends any LEARN."""
    ballot = w.clock.tick()
    part = replace(await w.stage(drives=range(3)), intro=ballot)
    state = KeyState(versions=(version(ballot, parts=(part,)),))
    for position in range(3):
        assert isinstance(await w.ask(position, accept(ballot, state, w.ref().row)), Accepted)
    return ballot


async def test_a_drive_that_a_write_left_out_has_hints_although_the_writer_dies(autojump_clock):
    async with world() as w:
        ballot = await accept_without_last_shard(w)
        await w.learn(
            0, ballot
        )  # the writer names the drives that have missed the write only later
        assert await find_missed_rows(w.copier, w.drives[3], w.drives[:1]) == [w.ref().row]
        assert not await find_missed_rows(w.copier, w.drives[2], w.drives[:1])


@pytest.mark.parametrize("is_reopened", [False, True])
async def test_no_drive_is_called_complete_while_a_write_that_left_it_out_is_undecided(
    autojump_clock, is_reopened
):
    async with world() as w:
        await accept_without_last_shard(w)
        find_missed = partial(find_missed_rows, w.copier, w.drives[3], w.drives[:1])
        if is_reopened:
            w.drives[0].crash()
        else:
            assert not await find_missed()  # a write that is under way holds up no check
            await trio.sleep(SETTLE_SECONDS)
        with pytest.raises(UnavailableError):
            await find_missed()
        await trio.sleep(UNDECIDED_SECONDS)
        assert await fill_missing_rows(w.copier, w.drives[0]) == FilledRows(brought=1)
        assert await find_missed() == [w.ref().row]


async def test_a_row_that_was_settled_meanwhile_is_not_queried_forever(autojump_clock):
    async with world() as w:
        slow = w.drives[0]
        await accepted_by(w, 0, 1, 2)
        slow.faults.commit_seconds = 3.0  # the next write is not durable when the scan reaches it
        await w.put()
        await slow.collect()
        await trio.sleep(2 * UNDECIDED_SECONDS)
        assert await fill_missing_rows(w.copier, slow) == FilledRows()


async def test_an_unavailable_row_does_not_block_queries_for_others(autojump_clock):
    async with world(rows=2) as w:
        ballot = await accepted_by(w, 0, 1, 2)
        for number in range(4):
            await w.learn(0, w.clock.tick(), b"missed %d" % number)
        await trio.sleep(2 * UNDECIDED_SECONDS)
        wants = await w.ask(0, ListMissing(limit=2, epoch=1))
        assert [want.chosen for want in wants.rows] == [False, True]
        assert wants.rows[0].ballot == ballot


async def test_listing_missing_rows_with_limit_zero_returns_and_postpones_nothing(autojump_clock):
    async with world() as w:
        await accepted_by(w, 0, 1, 2)
        await trio.sleep(2 * UNDECIDED_SECONDS)
        assert (await w.ask(0, ListMissing(limit=0, epoch=1))).rows == []
        assert len((await w.ask(0, ListMissing(limit=10, epoch=1))).rows) == 1


async def test_rows_of_another_set_are_not_asked_for_in_this_one(autojump_clock):
    """A drive of the system set has rows of two sets. States of a wrong set's quorum must not be written back."""
    async with world() as w:
        row = system_row(b"layout")
        old, new = w.clock.tick(), w.clock.tick()
        for position in range(3):  # from when these drives were the system set
            await w.ask(position, accept(old, live(old), row))
        await w.ask(3, Learn(row=row, ballot=new))  # which is that drive alone now
        assert await fill_missing_rows(w.copier, w.drives[3]) == FilledRows()
        await trio.sleep(1)
        query = Query(row=row, epoch=1, bucket_epoch=1)
        assert [(await w.ask(p, query)).register.ballot for p in range(4)] == [old] * 3 + [
            BALLOT_ZERO
        ]


async def test_a_missed_row_without_a_hint_is_found_by_comparison(autojump_clock):
    """The coordinator died after LEARN, before the hints."""
    async with world(rows=2) as w:
        ballots = []
        for number in range(5):
            key = b"%d" % number
            ballots.append(await accepted_by(w, 0, 1, 2, key=key))
            for position in range(3):
                await w.learn(position, ballots[-1], key)
        await w.put(b"later")  # with whose commit LEARN became durable
        await trio.sleep(1)
        lacked, after, rounds = 0, None, 0
        while rounds == 0 or after is not None:
            done = await compare_rows(w.copier, w.drives[0], after)
            lacked, after, rounds = lacked + done.rows, done.next, rounds + 1
        assert (lacked, rounds) == (5, 4)
        while (await fill_missing_rows(w.copier, w.drives[3])).brought:
            pass
        for number, ballot in enumerate(ballots):
            assert (await w.held(3, b"%d" % number)).register.ballot >= ballot


OLD = RowKey(b"a")


async def test_a_scan_resumes_where_a_drive_failed_to_answer(autojump_clock):
    async with world() as w:
        await w.put()
        with w.hung(0):
            assert await compare_rows(w.copier, w.drives[0], OLD) == ScannedPage(next=OLD)
