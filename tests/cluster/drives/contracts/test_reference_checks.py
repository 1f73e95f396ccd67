"""Every drive keeps reference checks durably, and its own checks as long as the body."""

import pytest
from msgspec.structs import replace

from cluster.base.clock import BALLOT_ZERO
from cluster.drives.drive import DriveError
from cluster.engine.index.rows import CheckKind
from cluster.engine.rows import unreferenced
from cluster.register.anti_entropy import (
    FIRST_ROW,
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
)
from tests.support.drives.shards import SMALL
from tests.support.waiting import until

OTHER = object_row(BUCKET, b"other")
FAR = 10**9


def check(shard, ballot, *, seen=False, positions=0b1):
    return ReferenceCheck(
        shard.data_id, 0, 0, shard.owner, ballot.pack(), b"", seen, False, positions
    )


def checks_of(bench):
    return bench.drive.reference_checks


async def own_checks(bench):
    return [due.check for due in await checks_of(bench).due(CheckKind.OWN)]


async def settle(bench, verdict, again_ms=FAR):
    checks = checks_of(bench)
    for due in await checks.due(CheckKind.OWN):
        checks.apply_verdict(due, verdict, again_ms)

    async def is_settled():
        return not await own_checks(bench)

    await until(is_settled)


async def test_a_check_is_durable_and_one_for_another_drive_is_ignored(bench):
    mine = check(header(1), at(bench, 1))
    others = [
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
    shard = header(1, at(bench, 1))
    async with bench.open() as drive:
        await stage(drive, shard, SMALL)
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
        expected = [unreferenced_check(data_id, ROW, 0, None) for data_id in unreferenced_ids]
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
        assert not await checks_of(bench).has_undecided()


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
async def test_a_move_does_not_wait_for_the_upload_of_a_body(bench, is_given_up):
    """The check has outlived its shard, or a writer has sent it to a drive that never had one."""
    body = header(1)
    async with bench.open() as drive:
        stray = unreferenced_check(body.data_id, body.owner, 0, None)
        if is_given_up:
            stray = replace(stray, ballot=bytes(16), upload=bytes(16), seen=True)
        await drive.check_references([stray])
        checks = checks_of(bench)
        (due,) = await checks.due(CheckKind.OWN)
        checks.apply_verdict(due, BodyVerdict.OPEN, 60_000)
        assert not await checks.has_undecided()


async def test_unreferenced_bodies_of_a_deleted_bucket_are_collected_without_a_check(bench):
    shard = header(1)
    async with bench.open() as drive:
        await stage(drive, shard, SMALL)
        await expect(drive, Fence(bucket=BUCKET, bucket_epoch=2, dead=True), Done)
        await search(bench, 1)
        assert [found.dead for found in await own_checks(bench)] == [True]
