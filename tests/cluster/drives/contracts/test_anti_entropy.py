"""Every drive answers anti-entropy messages alike: purge, install, sync, missing rows and hints."""

import pytest
import trio
from msgspec.structs import replace

from cluster.base.clock import BALLOT_ZERO, Ballot, floor_at
from cluster.base.ids import BucketId, DataId, RowKey
from cluster.layout.encoding import encode_layout
from cluster.layout.partitions import Partition
from cluster.register.age_rule import OP_TTL_MS
from cluster.register.anti_entropy import (
    BucketFence,
    DropFences,
    DropHints,
    DropUnneeded,
    GetBallots,
    HeldBallots,
    Install,
    ListHints,
    ListMissing,
    ListRows,
    MissingRow,
    MissingRows,
    Purge,
    RaiseFloor,
    RowAt,
    RowChanged,
    RowKind,
    RowPage,
    Sync,
    SyncPage,
)
from cluster.register.eras import EVERY_BUCKET, pack_bucket_epoch
from cluster.register.keys import AFTER_SYSTEM, object_row, system_row
from cluster.register.messages import (
    CHOSEN,
    Accepted,
    Body,
    Done,
    Failed,
    Fence,
    Learn,
    Nack,
    NeedBodies,
    NotVoting,
    Promise,
    ReadBody,
    Scan,
    StaleBucket,
    StaleEpoch,
    Value,
)
from cluster.register.records import BOTTOM, EMPTY, BodyId, Register, decode_state
from tests.support.drives.benches import (
    BUCKET,
    ROW,
    Answers,
    accept,
    ask,
    at,
    expect,
    header,
    inline,
    learn,
    live,
    prepare,
    query,
    stage,
    stored,
    tombstone,
)
from tests.support.topology.layouts import make_layout

FIRST = RowKey(b"")
NO_DATA, ALL_DATA = DataId(bytes(16)), DataId(b"\xff" * 16)
BODY = BodyId(b"b" * 16)
OTHER = object_row(BUCKET, b"other")
DEAD = object_row(BucketId(b"z" * 16), b"key")


def have(*rows, epoch=1):
    return GetBallots(rows=[RowAt(row, ballot) for row, ballot in rows], epoch=epoch)


def purge(ballot, row=ROW, epoch=1):
    return Purge(rows=[RowAt(row, ballot)], epoch=epoch)


def install(ballot, state, version, row=ROW, *, chosen=True, bodies=None, epoch=1):
    return Install(
        row=row, ballot=ballot, epoch=epoch, version=version, state=state, chosen=chosen, bodies=bodies or {}
    )  # fmt: skip


async def give_position(drive, *, voting):
    """Gives the drive a layout in which it has one of three positions."""
    layout = make_layout(3, 1, 2, 1)
    first, *others = layout.partitions[0].positions
    mine = replace(first, drive=drive.drive_id, voting=voting)
    await drive.layout.keep(
        1, encode_layout(replace(layout, partitions=(Partition(0, (mine, *others)),)))
    )


def sync(start=AFTER_SYSTEM, stop=None, limit=100, max_bytes=1 << 20, epoch=1, fences=False):
    return Sync(
        start=start, stop=stop, limit=limit, max_bytes=max_bytes, epoch=epoch, fences=fences
    )


def chosen_rows(stop=None, limit=10, epoch=1):
    return ListRows(kind=RowKind.CHOSEN, start=FIRST, stop=stop, limit=limit, epoch=epoch)


async def version_of(drive):
    return (await expect(drive, ListMissing(limit=1, epoch=1), MissingRows)).version


async def wants_of(drive):
    return (await expect(drive, ListMissing(limit=10, epoch=1), MissingRows)).rows


async def bury(drive, ballot, row=ROW):
    """Writes a chosen tombstone."""
    await expect(drive, accept(ballot, tombstone(ballot), row), Accepted)
    await expect(drive, learn(ballot, row), Done)


# -- ballots


async def test_get_ballots_shows_the_accepted_ballot_of_each_row(bench):
    ballot = at(bench, 1)
    async with bench.open() as drive:
        await expect(drive, accept(ballot, live(ballot)), Accepted)
        held = await expect(drive, have((OTHER, BALLOT_ZERO), (ROW, BALLOT_ZERO)), HeldBallots)
        assert held.ballots == [BALLOT_ZERO, ballot]
        assert (await expect(drive, have(), HeldBallots)).ballots == []
        bench.crash()
    bench.rot_row(ROW)
    async with bench.open() as drive:
        held = await expect(drive, have((ROW, ballot), (OTHER, BALLOT_ZERO)), HeldBallots)
        assert held.ballots == [None, BALLOT_ZERO]


async def test_get_ballots_shows_only_durable_rows(bench):
    ballot = at(bench, 1)
    order = []
    async with bench.open() as drive:
        await ask(drive, query())
        accepting, asking = Answers(), Answers()
        drive.submit(
            accept(ballot, live(ballot)), lambda m: (order.append("accepted"), accepting(m))
        )
        drive.submit(have((ROW, ballot)), lambda m: (order.append("held"), asking(m)))
        assert (await asking.first()).ballots == [ballot]
        await accepting.first()
        assert order == ["accepted", "held"]


# -- purge


async def test_only_a_tombstone_at_the_named_ballot_is_purged(bench):
    first, second = at(bench, 1), at(bench, 2)
    async with bench.open() as drive:
        await expect(drive, accept(first, tombstone(first)), Accepted)
        await expect(drive, purge(second), Done)
        assert (await expect(drive, query(), Value)).register.ballot == first
        await expect(drive, accept(second, live(second)), Accepted)
        await expect(drive, learn(second), Done)
        await expect(drive, purge(second), Done)  # no tombstone
        await expect(drive, purge(first), Done)
        assert (await expect(drive, query(), Value)).register.ballot == second
        await expect(drive, prepare(at(bench, 3)), Promise)  # and no floor went up


async def test_a_drive_purges_a_tombstone_whose_learn_it_missed(bench):
    ballot = at(bench, 1)
    async with bench.open() as drive:
        await expect(drive, accept(ballot, tombstone(ballot)), Accepted)
        await expect(drive, purge(ballot), Done)
        assert await ask(drive, query()) == Value(BOTTOM)


async def test_a_purged_row_is_bottom_and_the_floor_survives_a_crash(bench):
    ballot = at(bench, 1)
    floor = floor_at(ballot.hlc + OP_TTL_MS)
    async with bench.open() as drive:
        await bury(drive, ballot)
        await expect(drive, purge(ballot), Done)
        assert await ask(drive, query()) == Value(BOTTOM)
        bench.crash()
    async with bench.open() as drive:
        assert await ask(drive, query()) == Value(BOTTOM)
        assert (await expect(drive, sync(), SyncPage)).rows == []
        for row in (ROW, OTHER):
            assert await ask(drive, prepare(floor, row)) == Nack(floor)
            assert await ask(drive, accept(floor, live(floor), row)) == Nack(floor)
        above = Ballot(floor.hlc + 1, 0, 0)
        assert await ask(drive, prepare(above)) == Promise(BOTTOM)
        await expect(drive, accept(above, live(above)), Accepted)
        await expect(drive, purge(ballot), Done)
        assert (await expect(drive, query(), Value)).register.ballot == above


# -- install


async def test_install_takes_a_chosen_state_in_spite_of_promises_and_floors(bench):
    old, ballot = at(bench, 1), at(bench, 2)
    state = inline(ballot, BODY, b"data")
    async with bench.open() as drive:
        await expect(drive, accept(old, live(old)), Accepted)
        await expect(drive, prepare(at(bench, 4)), Promise)
        await expect(drive, RaiseFloor(floor=at(bench, 3), epoch=1), Done)
        version = await version_of(drive)
        assert await ask(drive, install(ballot, state, version)) == NeedBodies()
        await expect(drive, install(ballot, state, version, bodies={BODY: b"data"}), Done)
        held = Register(ballot=ballot, state=state, chosen=True)
        assert await ask(drive, query(bodies=True)) == Value(held, {BODY: b"data"})
        assert await ask(drive, prepare(at(bench, 4))) == Nack(at(bench, 4))
        bench.crash()
    async with bench.open() as drive:
        assert await ask(drive, query(bodies=True)) == Value(held, {BODY: b"data"})


async def test_install_never_replaces_a_newer_state(bench):
    low, ballot = at(bench, 1), at(bench, 2)
    async with bench.open() as drive:
        await expect(drive, accept(ballot, live(ballot)), Accepted)
        version = await version_of(drive)
        assert await ask(drive, install(low, live(low), version)) == Nack(ballot)
        assert not (await expect(drive, query(), Value)).register.chosen
        await expect(drive, install(ballot, live(ballot), version), Done)
        assert (await expect(drive, query(), Value)).register.chosen
        await expect(drive, install(ballot, live(ballot), version), Done)


@pytest.mark.parametrize("crash", [False, True])
async def test_a_state_that_was_read_before_a_purge_does_not_come_back(bench, crash):
    """The row is absent at the pull, and absent again after its tombstone has been purged."""
    old, buried = at(bench, 1), at(bench, 2)
    async with bench.open() as drive:
        version = await version_of(drive)
        await bury(drive, buried)
        await expect(drive, purge(buried), Done)
        assert await ask(drive, install(old, live(old), version)) == RowChanged()
        bench.drive.drop_caches()
        assert await ask(drive, install(old, live(old), version)) == RowChanged()
        if crash:
            bench.crash()
    async with bench.open() as drive:
        assert await ask(drive, install(old, live(old), version)) == RowChanged()
        assert await ask(drive, query()) == Value(BOTTOM)
        fresh = await version_of(drive)
        await expect(drive, install(buried, tombstone(buried), fresh), Done)


async def test_install_is_refused_for_a_deleted_bucket_and_for_a_corrupt_row(bench):
    ballot, later = at(bench, 1), at(bench, 2)
    async with bench.open() as drive:
        await expect(drive, accept(ballot, live(ballot)), Accepted)
        bench.crash()
    bench.rot_row(ROW)
    async with bench.open() as drive:
        version = await version_of(drive)
        await expect(drive, install(later, live(later), version), NotVoting)
        await expect(drive, Fence(bucket=DEAD[:16], bucket_epoch=3, dead=True), Done)
        refused = await ask(drive, install(later, live(later), version, DEAD))
        assert refused == StaleBucket(3)


async def test_a_row_that_is_installed_as_corrupt_stays_so_and_replaces_no_intact_one(bench):
    ballot = at(bench, 1)
    async with bench.open() as drive:
        await expect(drive, accept(ballot, live(ballot), OTHER), Accepted)
        await give_position(bench.drive, voting=False)
        version = await version_of(drive)
        corrupt = replace(install(BALLOT_ZERO, EMPTY, version, chosen=False), is_corrupt=True)
        await expect(drive, corrupt, Done)
        await expect(drive, replace(corrupt, row=OTHER), Nack)
        await give_position(bench.drive, voting=True)
        bench.crash()
    async with bench.open() as drive:
        page = await expect(drive, sync(), SyncPage)
        assert {one.row: one.ballot for one in page.rows} == {ROW: None, OTHER: ballot.pack()}


async def test_only_a_rebuilding_drive_installs_states_not_known_to_be_chosen(bench):
    ballot = at(bench, 1)
    pulled = install(ballot, live(ballot), 0, chosen=False)
    async with bench.open() as drive:
        await expect(drive, pulled, Nack)
        await give_position(bench.drive, voting=False)
        await expect(drive, pulled, Done)
        await give_position(bench.drive, voting=True)
        held = Register(ballot=ballot, state=live(ballot), chosen=False)
        assert await ask(drive, query()) == Value(held)


async def test_an_installed_state_adds_missing_shards_and_discards_the_data_it_replaced(bench):
    first, second = at(bench, 1), at(bench, 2)
    old, new = header(1, first), header(2, second)
    blocks = [bytes(100)]
    async with bench.open() as drive:
        await stage(drive, old, blocks)
        await expect(drive, accept(first, stored(first, old)), Accepted)
        await expect(drive, learn(first), Done)
        # The staged bit of position 0 is set, but it refers to another drive, or this one lost the shard.
        pulled = install(second, stored(second, new, staged=1), await version_of(drive))
        await expect(drive, pulled, Done)
        assert (await drive.status()).missing_shards == 1
        with trio.fail_after(60):
            while await drive.stat_shard(old.data_id, 0) is not None:
                await trio.sleep(0.01)
                await drive.collect()
        await stage(drive, new, blocks)
        assert (await drive.status()).missing_shards == 0


# -- sync


async def test_a_sync_page_has_whole_states_and_marks_corrupt_rows(bench):
    ballot = at(bench, 1)
    state = inline(ballot, BODY, b"data")
    async with bench.open() as drive:
        await expect(drive, accept(ballot, state, bodies={BODY: b"data"}), Accepted)
        await expect(drive, learn(ballot), Done)
        await expect(drive, accept(ballot, tombstone(ballot), OTHER), Accepted)
        await expect(drive, accept(ballot, live(ballot), DEAD), Accepted)
        await expect(drive, sync(), SyncPage)  # it makes the chosen flag durable
        bench.crash()
    bench.rot_row(OTHER)
    async with bench.open() as drive:
        page = await expect(drive, sync(), SyncPage)
        assert [row.row for row in page.rows] == [ROW, OTHER, DEAD]
        assert [row.ballot for row in page.rows] == [ballot.pack(), None, ballot.pack()]
        assert [bool(row.flags & CHOSEN) for row in page.rows] == [True, False, False]
        assert decode_state(page.rows[0].encoded) == state
        assert page.rows[0].bodies == {BODY: b"data"}
        assert page.next is None
        assert await wants_of(drive) == [MissingRow(OTHER, None)]
        part = await expect(drive, sync(start=OTHER, stop=DEAD), SyncPage)
        assert [row.row for row in part.rows] == [OTHER]


async def test_sync_pages_are_complete_and_limited_in_rows_and_bytes(bench):
    ballot = at(bench, 1)
    rows = [object_row(BUCKET, b"%03d" % number) for number in range(70)]
    async with bench.open() as drive:
        for number, row in enumerate(rows):
            body = BodyId(b"%016d" % number)
            state = inline(ballot, body, bytes(1000))
            await expect(drive, accept(ballot, state, row, bodies={body: bytes(1000)}), Accepted)
        for limit, max_bytes, at_most in ((1, 1 << 20, 1), (64, 1 << 20, 64), (200, 5000, 6)):
            found, cursor = [], AFTER_SYSTEM
            while cursor is not None:
                page = await expect(
                    drive, sync(start=cursor, limit=limit, max_bytes=max_bytes), SyncPage
                )
                assert len(page.rows) <= at_most
                found += [row.row for row in page.rows]
                cursor = page.next
            assert found == rows
        # A row that is larger than the page comes alone, with the bodies that fit; the others are read.
        page = await expect(drive, sync(max_bytes=1), SyncPage)
        (first,) = page.rows
        assert page.next == rows[1]
        body = BodyId(b"%016d" % 0)
        answer = Body(first.bodies.get(body))
        if answer.data is None:
            answer = await ask(drive, ReadBody(row=first.row, body=body, epoch=1))
        assert answer == Body(bytes(1000))


async def test_a_sync_page_has_the_floor_and_the_fences(bench):
    floor = at(bench, 1)
    async with bench.open() as drive:
        await expect(drive, RaiseFloor(floor=floor, epoch=1), Done)
        await expect(drive, RaiseFloor(floor=BALLOT_ZERO, epoch=1), Done)
        await expect(drive, Fence(bucket=BUCKET, bucket_epoch=2), Done)
        await expect(drive, Fence(bucket=DEAD[:16], bucket_epoch=3, dead=True), Done)
        bench.crash()
    async with bench.open() as drive:
        page = await expect(drive, sync(fences=True), SyncPage)
        assert page.gc_floor == floor
        assert sorted(page.fences) == [
            BucketFence(BUCKET, 2, False),
            BucketFence(BucketId(DEAD[:16]), 3, True),
        ]
        other = object_row(BucketId(b"y" * 16), b"key")
        assert (await expect(drive, prepare(floor, other), Nack)).low >= floor
        for step, request in (
            (3, prepare(at(bench, 3), other)),
            (5, accept(at(bench, 5), live(at(bench, 5)), other)),
        ):
            await ask(drive, request)
            later = await expect(drive, sync(start=ROW), SyncPage)
            assert later.ceiling_ms >= at(bench, step).hlc
        assert later.gc_floor == floor
        assert later.fences == []


async def test_the_fence_of_a_deleted_bucket_is_dropped_when_earlier_eras_are_refused(bench):
    ballot, later = at(bench, 1), at(bench, 2)
    row, bucket = object_row(BucketId(DEAD[:16]), b"key"), BucketId(DEAD[:16])
    unfence = DropFences(buckets=[bucket, BUCKET], era=1, epoch=1)

    async def fences(drive):
        return {f.bucket: f for f in (await expect(drive, sync(fences=True), SyncPage)).fences}

    async with bench.open() as drive:
        await expect(drive, accept(ballot, live(ballot), row), Accepted)
        version = await version_of(drive)
        await expect(drive, Fence(bucket=bucket, bucket_epoch=3, dead=True), Done)
        await expect(drive, Fence(bucket=BUCKET, bucket_epoch=2), Done)
        with trio.fail_after(60):
            while not (await fences(drive))[bucket].is_swept:
                await bench.drive.collect()
                await trio.sleep(0.01)
        await expect(drive, unfence, Done)
        # a request with the old bucket record would succeed
        assert (await fences(drive))[bucket].dead
        await expect(drive, Fence(bucket=EVERY_BUCKET, bucket_epoch=pack_bucket_epoch(1, 0)), Done)
        await expect(drive, unfence, Done)
        assert (await fences(drive)).keys() == {EVERY_BUCKET, BUCKET}
        await expect(drive, install(later, live(later), version, row), RowChanged)
        bench.crash()
    async with bench.open() as drive:
        assert (await fences(drive)).keys() == {EVERY_BUCKET, BUCKET}
        for epoch in (1, 3, pack_bucket_epoch(0, 99)):
            assert isinstance(
                await ask(drive, prepare(later, row, bucket_epoch=epoch)), StaleBucket
            )
        await expect(drive, prepare(later, ROW, bucket_epoch=pack_bucket_epoch(1, 1)), StaleBucket)
        await expect(drive, prepare(later, ROW, bucket_epoch=pack_bucket_epoch(0, 2)), StaleBucket)
        promised = replace(accept(later, live(later)), bucket_epoch=pack_bucket_epoch(0, 2))
        await expect(drive, promised, Accepted)  # as if its promises had come before the era
        later = at(bench, 3)
        await expect(drive, prepare(later, ROW, bucket_epoch=pack_bucket_epoch(1, 2)), Promise)
        await expect(drive, prepare(later, system_row(b"name"), bucket_epoch=0), Promise)


async def test_a_sync_page_under_a_new_layout_has_all_that_was_accepted_under_the_old_one(bench):
    """An accept may be acknowledged after the page was built, and its coordinator then relies on it."""
    ballot = at(bench, 1)
    async with bench.open():
        drive = bench.drive  # the layout changes between two messages, on its own node
        await ask(drive, query())
        accepting, syncing = Answers(), Answers()
        drive.submit(accept(ballot, live(ballot)), accepting)
        drive._acceptor.control.epoch = 2
        drive.submit(sync(epoch=2), syncing)
        page, verdict = await syncing.first(), await accepting.first()
        assert isinstance(verdict, Accepted) == bool(bench.cache_bytes)
        expected = [ballot.pack()] if isinstance(verdict, Accepted) else []
        assert [row.ballot for row in page.rows] == expected


# -- a drive without a vote


async def test_a_rebuilding_drive_accepts_states_and_gives_no_votes(bench):
    ballot = at(bench, 1)
    async with bench.open() as drive:
        await give_position(bench.drive, voting=False)
        everything = Scan(start=ROW, stop=None, limit=10, epoch=1, bucket_epoch=1)
        for request in (query(), prepare(ballot), have((ROW, ballot)), sync(), everything):
            await expect(drive, request, NotVoting)
        await expect(drive, purge(ballot), NotVoting)
        await expect(drive, accept(ballot, live(ballot)), NotVoting)
        bench.crash()
    async with bench.open() as drive:
        await give_position(bench.drive, voting=True)
        assert (await expect(drive, query(), Value)).register.ballot == ballot


# -- missing rows


async def test_a_row_is_missing_from_its_learn_until_it_is_installed(bench):
    first, second = at(bench, 1), at(bench, 2)
    async with bench.open() as drive:
        await expect(drive, learn(first), Done)
        await expect(drive, have((OTHER, second)), HeldBallots)
        assert await wants_of(drive) == [MissingRow(ROW, first), MissingRow(OTHER, second)]
        await expect(drive, accept(first, live(first)), Accepted)
        assert await wants_of(drive) == [MissingRow(OTHER, second)]
        pulled = install(second, tombstone(second), await version_of(drive), OTHER)
        await expect(drive, pulled, Done)
        assert await wants_of(drive) == []


async def test_a_corrupt_row_is_missing_until_a_higher_ballot_has_repaired_it(bench):
    ballot, later = at(bench, 1), at(bench, 2)
    async with bench.open() as drive:
        await expect(drive, accept(ballot, live(ballot)), Accepted)
        bench.crash()
    bench.rot_row(ROW)
    async with bench.open() as drive:
        await expect(drive, query(), NotVoting)
        assert await wants_of(drive) == [MissingRow(ROW, None)]
        await expect(drive, accept(later, live(ballot)), Accepted)
        assert await wants_of(drive) == []


async def test_a_corrupt_row_is_repaired_above_its_own_bound_and_not_above_all_other_rows(
    bench,
):
    """Promises to other rows keep raising the ceiling, but the initial ceiling bounds the ballots of the lost row."""
    ballot = at(bench, 5)
    async with bench.open() as drive:
        # There is no earlier promise, so the ceiling must also cover accepted ballots.
        await expect(drive, accept(ballot, live(ballot)), Accepted)
        bench.crash()
    bench.rot_row(ROW)
    async with bench.open() as drive:
        await expect(drive, query(), NotVoting)
        await expect(drive, accept(at(bench, 4), live(ballot)), NotVoting)
        await expect(drive, prepare(at(bench, 9), OTHER), Promise)
        await expect(drive, accept(at(bench, 7), live(at(bench, 7))), Accepted)


# -- hints


async def test_hints_are_durable_and_name_chosen_rows(bench):
    first, second = at(bench, 1), at(bench, 2)
    hints = ListHints(position=2, after=FIRST, stop=None, limit=10, epoch=1)
    async with bench.open() as drive:
        for _ in range(2):  # the drive knows then that there are none
            assert (await expect(drive, hints, RowPage)).rows == []
        for row in (ROW, OTHER):
            await expect(drive, accept(first, live(first), row), Accepted)
            await expect(drive, Learn(row=row, ballot=first, acceptors=0b011), Done)
        await expect(drive, accept(second, live(second), DEAD), Accepted)
        assert len((await expect(drive, hints, RowPage)).rows) == 2
        bench.crash()
    async with bench.open() as drive:
        page = await expect(drive, hints, RowPage)
        assert page == RowPage([RowAt(ROW, first), RowAt(OTHER, first)], None)
        assert (await expect(drive, replace(hints, position=0), RowPage)).rows == []
        part = await expect(drive, replace(hints, limit=1), RowPage)
        assert part == RowPage([RowAt(ROW, first)], ROW)
        rest = await expect(drive, replace(hints, after=ROW), RowPage)
        assert rest.rows == [RowAt(OTHER, first)]
        span = await expect(drive, replace(hints, stop=OTHER), RowPage)
        assert span == RowPage([RowAt(ROW, first)], None)
        drop = DropHints(position=2, places=3, rows=[RowAt(ROW, first)], epoch=1)
        await expect(drive, drop, Done)
        later = at(bench, 4)
        await expect(drive, accept(later, live(later), DEAD), Accepted)  # a later commit
        assert (await expect(drive, hints, RowPage)).rows == [RowAt(OTHER, first)]
        bench.crash()
    async with bench.open() as drive:
        assert (await expect(drive, hints, RowPage)).rows == [RowAt(OTHER, first)]


async def test_a_hint_without_its_row_is_dropped(bench):
    """A hint may arrive after its row was deleted. If it stayed, the status could never report full redundancy."""
    hints = ListHints(position=2, after=FIRST, stop=None, limit=10, epoch=1)
    async with bench.open() as drive:
        await expect(drive, Learn(row=ROW, ballot=at(bench, 1), acceptors=0b011), Done)
        for _ in range(2):  # each waits for the commits before it
            assert (await expect(drive, hints, RowPage)).rows == []
        assert not (await drive.status()).holds_hints


async def test_a_hint_on_a_system_register_puts_no_shard_in_doubt(bench):
    """It may stay for ever: the drive that missed the row may have left the system set."""
    first, hints = at(bench, 1), ListHints(position=2, after=FIRST, stop=None, limit=10, epoch=1)
    async with bench.open() as drive:
        for row in (system_row(b"layout"), ROW):
            await expect(drive, accept(first, live(first), row), Accepted)
            await expect(drive, Learn(row=row, ballot=first, acceptors=0b011), Done)
            assert RowAt(row, first) in (await expect(drive, hints, RowPage)).rows
            assert (await drive.status()).holds_hints == (row == ROW)


async def test_a_late_hint_does_not_replace_that_of_a_newer_state(
    bench,
):
    first, second = at(bench, 1), at(bench, 2)
    hints = ListHints(position=2, after=FIRST, stop=None, limit=10, epoch=1)
    async with bench.open() as drive:
        await expect(drive, accept(first, live(first)), Accepted)
        await expect(drive, accept(second, live(second), base=first), Accepted)
        await expect(drive, Learn(row=ROW, ballot=second, acceptors=0b011), Done)
        await expect(drive, Learn(row=ROW, ballot=first, acceptors=0b101), Done)
        await expect(drive, accept(at(bench, 3), live(first), OTHER), Accepted)  # a later commit
        assert (await expect(drive, hints, RowPage)).rows == [RowAt(ROW, second)]


async def test_a_hint_that_arrives_while_an_older_one_is_dropped_stays(bench):
    first, second = at(bench, 1), at(bench, 2)
    async with bench.open() as drive:
        await expect(drive, accept(first, live(first)), Accepted)
        await expect(drive, Learn(row=ROW, ballot=first, acceptors=0b011), Done)
        await expect(drive, accept(first, live(first), OTHER), Accepted)  # a later commit
        dropping, accepting, learning = Answers(), Answers(), Answers()
        drive.submit(DropHints(position=2, places=3, rows=[RowAt(ROW, first)], epoch=1), dropping)
        drive.submit(accept(second, live(second), base=first), accepting)
        drive.submit(Learn(row=ROW, ballot=second, acceptors=0b101), learning)
        for answers in (dropping, accepting, learning):
            await answers.first()
        await expect(drive, accept(at(bench, 3), live(second), OTHER), Accepted)
        page = await ask(drive, ListHints(position=1, after=FIRST, stop=None, limit=10, epoch=1))
        assert page == RowPage([RowAt(ROW, second)], None)


async def test_rows_of_a_deleted_bucket_are_not_missing(bench):
    """No drive has them any more, and the list of missing rows is bounded."""
    async with bench.open() as drive:
        await expect(drive, learn(at(bench, 1), DEAD), Done)
        await expect(drive, learn(at(bench, 1)), Done)
        assert [want.row for want in await wants_of(drive)] == sorted([ROW, DEAD])[::-1]
        await expect(drive, Fence(bucket=DEAD[:16], bucket_epoch=3, dead=True), Done)
        assert [want.row for want in await wants_of(drive)] == [ROW]


async def test_rows_known_to_be_chosen_are_listed(bench):
    first, second = at(bench, 1), at(bench, 2)
    async with bench.open() as drive:
        for row in (ROW, OTHER):
            await expect(drive, accept(first, live(first), row), Accepted)
        page = await ask(drive, chosen_rows())
        assert page == RowPage([], None)
        await expect(drive, learn(first), Done)
        await expect(drive, accept(second, live(second), OTHER), Accepted)
        await expect(drive, accept(at(bench, 3), live(second), DEAD), Accepted)
        page = await ask(drive, chosen_rows())
        assert page == RowPage([RowAt(ROW, first)], None)
        page = await ask(drive, chosen_rows(limit=1))
        assert page.next is not None
        page = await ask(drive, chosen_rows(stop=ROW))
        assert page == RowPage([], None)


async def test_a_drive_that_fails_while_reading_a_page_does_not_return_it(bench):
    ballot = at(bench, 1)
    hints = ListHints(position=2, after=FIRST, stop=None, limit=1, epoch=1)
    async with bench.open() as drive:
        await expect(drive, accept(ballot, live(ballot)), Accepted)
        asked = [sync(), hints]
        answers = [Answers() for _ in asked]
        for request, answer in zip(asked, answers, strict=True):
            drive.submit(request, answer)
        bench.wear_out()
        for answer in answers:
            assert isinstance(await answer.first(), Failed)


# -- the layout


async def test_another_layout_is_refused(bench):
    ballot = at(bench, 1)
    async with bench.open() as drive:
        for request in (
            have(epoch=2),
            purge(ballot, epoch=2),
            install(ballot, live(ballot), 0, epoch=2),
            sync(epoch=2),
            ListMissing(limit=1, epoch=2),
            RaiseFloor(floor=ballot, epoch=2),
            ListHints(position=0, after=FIRST, stop=None, limit=1, epoch=2),
            DropHints(position=0, places=1, rows=[], epoch=2),
            chosen_rows(epoch=2),
            DropUnneeded(rows=[], epoch=2),
        ):
            assert await ask(drive, request) == StaleEpoch(1)
        assert await ask(drive, query()) == Value(BOTTOM)
