"""Every drive keeps reference checks durably, and its own checks as long as the body."""

import msgspec
import pytest
import trio
from msgspec.structs import replace

from cluster.base.clock import BALLOT_ZERO
from cluster.base.ids import DataId
from cluster.drives.drive import DriveError
from cluster.engine.index.rows import CheckKind
from cluster.engine.rows import unreferenced
from cluster.register.anti_entropy import (
    FIRST_ROW,
    CheckPage,
    ListChecks,
    ListRows,
    RowKind,
    RowPage,
)
from cluster.register.keys import object_row
from cluster.register.messages import Accepted, Done, Fence
from cluster.register.remote_bodies import BodyVerdict, ReferenceCheck, unreferenced_check
from tests.support.drives.benches import (
    BUCKET,
    ROW,
    accept,
    at,
    expect,
    header,
    learn,
    stage,
    stored,
    tombstone,
)
from tests.support.drives.shards import SMALL
from tests.support.waiting import until

OTHER = object_row(BUCKET, b"other")
HOME = 7  # another set than the drive's, which is 0
FAR = 10**9


def check(shard, ballot, *, seen=False, set_id=0, positions=0b1):
    return ReferenceCheck(
        shard.data_id, set_id, HOME, shard.owner, ballot.pack(), b"", seen, False, positions
    )


def checks_of(bench):
    return bench.drive.reference_checks


async def own_checks(bench):
    return [due.check for due in await checks_of(bench).due(CheckKind.OWN)]


async def outgoing_checks(bench):
    # A check is sent when its state has had time to be chosen.
    checks = checks_of(bench)
    now_ms, checks._clock.now_ms = checks._clock.now_ms, lambda: now_ms() + 5_000
    try:
        return [due.check for due in await checks.due(CheckKind.OUTGOING)]
    finally:
        checks._clock.now_ms = now_ms


async def settle(bench, verdict, again_ms=FAR):
    checks = checks_of(bench)
    for due in await checks.due(CheckKind.OWN):
        checks.apply_verdict(due, verdict, again_ms)

    async def is_settled():
        return not await own_checks(bench)

    await until(is_settled)


async def test_checks_are_listed_in_order_whether_they_are_due_or_not(bench):
    ballot = at(bench, 1)
    noted = [check(header(number), ballot) for number in (1, 2, 3)]
    async with bench.open() as drive:
        await drive.check_references(noted)
        await settle(bench, BodyVerdict.LATER)
        request = ListChecks(after=DataId(bytes(16)), limit=2, epoch=1)
        first = await expect(drive, request, CheckPage)
        assert first.checks == noted[:2]
        request = replace(request, after=first.next)
        assert await expect(drive, request, CheckPage) == CheckPage(noted[2:], None)


async def test_a_check_is_durable_and_one_for_another_drive_is_ignored(bench):
    mine = check(header(1), at(bench, 1))
    others = [
        check(header(2), at(bench, 1), set_id=1),
        check(header(3), at(bench, 1), positions=0b10),
    ]
    async with bench.open() as drive:
        await drive.check_references([mine, *others])
        assert await own_checks(bench) == [mine]
        await drive.check_references([mine])
        bench.crash()
    async with bench.open():
        assert await own_checks(bench) == [mine]


async def test_a_check_is_not_acknowledged_by_a_drive_that_fails(bench):
    async with bench.open() as drive:
        bench.fail_commits()
        with pytest.raises(DriveError):
            await drive.check_references([check(header(1), at(bench, 1))])
        with pytest.raises(DriveError):
            await drive.check_references([check(header(1), at(bench, 1))])


async def test_the_more_informative_of_two_checks_is_kept(bench):
    less, more = (check(header(1), at(bench, 1), seen=seen) for seen in (False, True))
    async with bench.open() as drive:
        await drive.check_references([more])
        await drive.check_references([less])
        assert await own_checks(bench) == [more]


async def test_collecting_a_shard_also_removes_its_check(bench):
    shard = replace(header(1, at(bench, 1)), home=HOME)
    async with bench.open() as drive:
        await stage(drive, shard, SMALL)
        assert await own_checks(bench) == []  # no check is due before the body is old enough
        await drive.check_references([check(shard, at(bench, 2))])
        await settle(bench, BodyVerdict.COLLECT)

        async def is_gone():
            await drive.collect()
            return await drive.stat_shard(shard.data_id, 0) is None

        await until(is_gone)


async def test_a_missing_shard_of_a_referenced_body_is_queued_for_repair(bench):
    here, lacking = header(1), header(2)
    async with bench.open() as drive:
        await stage(drive, here, SMALL)
        await drive.check_references([check(here, at(bench, 1)), check(lacking, at(bench, 1))])
        await settle(bench, BodyVerdict.KEEP)

        async def for_repair():
            return (await drive.status()).missing_shards == 1

        await until(for_repair)
        # A later check is processed even if it is less informative.
        again = check(here, BALLOT_ZERO)
        await drive.check_references([again])
        assert await own_checks(bench) == [again]


async def test_a_postponed_check_becomes_due_again(bench):
    async with bench.open() as drive:
        await drive.check_references([check(header(1), at(bench, 1))])
        await settle(bench, BodyVerdict.LATER, again_ms=60_000)
        await settle(bench, BodyVerdict.OPEN, again_ms=1)
        bench.crash()
    async with bench.open():
        assert await own_checks(bench) == []


@pytest.fixture(autouse=True)
def examine_new_shards_at_once(monkeypatch):
    monkeypatch.setattr(unreferenced, "_COMMIT_SECONDS", 0.0)


async def search(bench, count):
    """Makes the drive search for unreferenced bodies, and expects the given number of checks."""
    await bench.drive._rows.search_unreferenced()

    async def is_searched():
        return len(await own_checks(bench)) == count

    await until(is_searched)


@pytest.mark.parametrize("crashes", [False, True])
async def test_a_body_that_no_chosen_record_names_is_checked_and_counted(bench, crashes):
    ballot = at(bench, 1)
    old, young, kept, undecided = header(1), *(header(n, ballot) for n in (2, 3, 4))
    unreferenced_ids = [shard.data_id for shard in (old, young, undecided)]

    async def expect_checks():
        await search(bench, 3)
        expected = [unreferenced_check(data_id, ROW, 0, 0, None) for data_id in unreferenced_ids]
        assert sorted(await own_checks(bench), key=lambda found: found.data_id) == expected
        assert await checks_of(bench).count_unreferenced_bytes() == 3 * sum(map(len, SMALL))

    async with bench.open() as drive:
        await search(bench, 0)  # the pass after the opening
        for shard in (old, young, kept, undecided):
            await stage(drive, shard, SMALL)
        await expect(drive, accept(ballot, stored(ballot, kept)), Accepted)
        await expect(drive, learn(ballot), Done)
        await expect(drive, accept(ballot, stored(ballot, undecided), OTHER), Accepted)
        rows = ListRows(kind=RowKind.CHOSEN, start=FIRST_ROW, stop=None, limit=9, epoch=1)
        await expect(drive, rows, RowPage)  # chosen flags are durable by then
        if not crashes:
            await expect_checks()
        bench.crash()
    async with bench.open() as drive:
        await expect_checks()
        await settle(bench, BodyVerdict.KEEP)
        assert await checks_of(bench).count_unreferenced_bytes() == 0
        request = ListChecks(after=DataId(bytes(16)), limit=10, epoch=1)
        assert not (await expect(drive, request, CheckPage)).checks


@pytest.mark.parametrize("verdict", [BodyVerdict.UNNAMED, BodyVerdict.LATER])
async def test_a_new_drive_waits_for_undecided_bodies_but_not_for_those_of_failed_puts(
    bench, verdict
):
    async with bench.open() as drive:
        await drive.check_references([check(header(1), at(bench, 1))])
        checks = checks_of(bench)
        assert await checks.has_undecided()
        (due,) = await checks.due(CheckKind.OWN)
        checks.apply_verdict(due, verdict, 60_000)
        assert await checks.has_undecided() == (verdict is BodyVerdict.LATER)
        await drive.check_references([check(header(1), at(bench, 2))])  # a record has come
        assert await checks.has_undecided()
        await stage(drive, header(1), SMALL)  # on a busy store some check is always due
        await drive.stat_shard(header(1).data_id, 0)  # waits for the shard's row
        assert not await checks.has_undecided()


@pytest.mark.parametrize("is_given_up", [False, True])
async def test_a_move_does_not_wait_for_the_upload_of_a_body_in_its_own_set(bench, is_given_up):
    """The check has outlived its shard, or a writer has sent it to a drive that never had one."""
    body = header(1)
    async with bench.open() as drive:
        stray = unreferenced_check(body.data_id, body.owner, 0, 0, None)
        if is_given_up:
            stray = replace(stray, ballot=bytes(16), upload=bytes(16), seen=True)
        await drive.check_references([stray])
        checks = checks_of(bench)
        (due,) = await checks.due(CheckKind.OWN)
        checks.apply_verdict(due, BodyVerdict.OPEN, 60_000)
        assert not await checks.has_undecided()


async def test_a_body_of_another_set_keeps_the_check_that_names_its_home_set(bench):
    mine, remote = header(1), replace(header(2), home=HOME)
    async with bench.open() as drive:
        await stage(drive, mine, SMALL)
        await stage(drive, remote, SMALL)
        bench.crash()
    async with bench.open():
        assert [found.home for found in await own_checks(bench)] == [HOME]  # it is old enough
        await search(bench, 2)
        assert sorted(found.home for found in await own_checks(bench)) == [0, HOME]


async def test_unreferenced_bodies_of_a_deleted_bucket_are_collected_without_a_check(bench):
    shard = header(1)
    async with bench.open() as drive:
        await stage(drive, shard, SMALL)
        await expect(drive, Fence(bucket=BUCKET, bucket_epoch=2, dead=True), Done)
        await search(bench, 1)
        assert [found.dead for found in await own_checks(bench)] == [True]


def elsewhere(ballot, shard, staged):
    state = stored(ballot, shard, staged=staged)
    (version,) = state.versions
    (part,) = version.parts
    part = msgspec.structs.replace(part, set_id=1, k=2, m=1)
    return msgspec.structs.replace(
        state, versions=(msgspec.structs.replace(version, parts=(part,)),)
    )


async def test_a_register_keeps_hints_until_they_are_delivered(bench):
    first, second = at(bench, 1), at(bench, 2)
    shard = header(1, first)
    async with bench.open() as drive:
        await expect(drive, accept(first, elsewhere(first, shard, 0b101)), Accepted)
        (found,) = await outgoing_checks(bench)
        assert (found.set_id, found.home, found.owner, found.positions) == (1, 0, ROW, 0b010)
        await expect(drive, learn(first), Done)
        await expect(drive, accept(second, tombstone(second), base=first), Accepted)
        bench.crash()
    async with bench.open() as drive:
        (found,) = await outgoing_checks(bench)
        assert (found.positions, found.seen) == (0b111, True)
        checks = checks_of(bench)
        checks._clock.now_ms = lambda: FAR * 10_000
        (due,) = await checks.due(CheckKind.OUTGOING)
        checks.mark_sent(due, 0b101, 0)

        async def is_told():
            left = await checks.due(CheckKind.OUTGOING)
            return [due.check.positions for due in left] == [0b010]

        await until(is_told)
        (left,) = await checks.due(CheckKind.OUTGOING)
        checks.mark_sent(due, -1, 0)  # an old answer does not remove what is left
        await trio.sleep(0.02)
        assert await checks.due(CheckKind.OUTGOING) == [left]
        checks.mark_sent(left, 0b010, 0)

        async def is_forgotten():
            return not await checks.due(CheckKind.OUTGOING)

        await until(is_forgotten)


async def test_the_hints_of_a_deleted_bucket_are_marked_as_such(bench):
    ballot = at(bench, 1)
    shard = header(1, ballot)
    async with bench.open() as drive:
        await expect(drive, accept(ballot, elsewhere(ballot, shard, 0b111)), Accepted)
        assert await outgoing_checks(bench) == []
        await expect(drive, Fence(bucket=BUCKET, bucket_epoch=2, dead=True), Done)

        async def is_told():
            await drive.collect()
            found = await outgoing_checks(bench)
            return [(n.dead, n.positions) for n in found] == [(True, 0b111)]

        await until(is_told)
