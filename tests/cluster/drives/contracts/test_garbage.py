"""Every drive keeps data while a chosen state refers to it, and removes it when it is garbage."""

import pytest
import trio
from msgspec.structs import replace

from cluster.base.ids import BucketId, RowKey, UploadId
from cluster.engine.rows.queues import undecided_rows
from cluster.register.anti_entropy import (
    DropUnneeded,
    ListHints,
    ListMissing,
    ListRows,
    MissingRow,
    MissingRows,
    RowAt,
    RowKind,
    RowPage,
)
from cluster.register.keys import object_row, part_row
from cluster.register.messages import Accepted, Done, Fence, Learn, StaleBucket, Value
from cluster.register.records import (
    BOTTOM,
    CompletedUpload as Completed,
    KeyState,
    make_part_list,
)
from tests.support.drives.benches import (
    BUCKET,
    GRACE_MS,
    ROW,
    MemoryBench,
    accept,
    ask,
    at,
    expect,
    header,
    learn,
    live,
    prepare,
    query,
    stage,
    stored,
    tombstone,
    uploading,
    version,
)

UPLOAD = UploadId(b"u" * 16)
OTHER = object_row(BUCKET, b"other")
PART_ROW = part_row(BUCKET, UPLOAD, 1, b"key")
DATA = [b"d" * 5000]


def listed(ballot, *parts):
    """Returns a version whose part list is stored separately, and that list."""
    body, bodies = make_part_list(parts)
    return replace(version(ballot, body=body), upload_id=UPLOAD), bodies


async def uploaded(bench, drive):
    """Writes an open upload with one chosen part, and returns the part."""
    first = at(bench, 1)
    shard = header(1, first)
    await stage(drive, shard, DATA)
    await expect(drive, accept(first, uploading(first, UPLOAD)), Accepted)
    await expect(drive, accept(first, stored(first, shard), PART_ROW), Accepted)
    await expect(drive, learn(first), Done)
    await expect(drive, learn(first, PART_ROW), Done)
    return shard, stored(first, shard).versions[0].parts[0]


async def is_left(drive, shard):
    """Returns whether the shard still exists after the grace period."""
    for _ in range(3):  # garbage from a LEARN is looked up, recorded, and then due
        await trio.sleep(0.05 + GRACE_MS / 1000)
        await drive.collect()
    return await drive.stat_shard(shard.data_id, 0) is not None


async def test_a_completed_version_keeps_its_data_when_another_is_added_immediately(bench):
    second, third = at(bench, 2), at(bench, 3)
    async with bench.open() as drive:
        shard, part = await uploaded(bench, drive)
        made, bodies = listed(second, part)
        message = accept(second, KeyState(versions=(made,)), bodies=bodies, base=at(bench, 1))
        await expect(drive, message, Accepted)
        done = (Completed(UPLOAD, second, made.etag, None),)
        both = KeyState(versions=(*live(third).versions, made), done=done)
        await expect(drive, accept(third, both, base=second), Accepted)
        await expect(drive, learn(third), Done)
        assert await is_left(drive, shard)
        assert (await expect(drive, query(PART_ROW), Value)).register == BOTTOM


async def test_a_part_list_keeps_its_data_when_the_state_without_it_was_never_chosen(bench):
    second, third, fourth = at(bench, 2), at(bench, 3), at(bench, 4)
    async with bench.open() as drive:
        shard, part = await uploaded(bench, drive)
        made, bodies = listed(second, part)
        kept = KeyState(versions=(made,))
        await expect(drive, accept(second, kept, bodies=bodies, base=at(bench, 1)), Accepted)
        await expect(drive, learn(second), Done)
        await expect(drive, accept(third, tombstone(third), base=second), Accepted)
        await expect(drive, accept(fourth, kept, bodies=bodies, base=second), Accepted)
        await expect(drive, learn(fourth), Done)
        assert await is_left(drive, shard)


async def with_list(bench, drive):
    """A list of two parts is accepted at the second ballot. Returns the shards and parts of both, and of a copy."""
    shard, part = await uploaded(bench, drive)
    shards, parts = [shard], [part]
    for number, ballot in ((2, at(bench, 1)), (3, at(bench, 4))):
        shards.append(header(number, ballot))
        await stage(drive, shards[-1], DATA)
        parts.append(stored(ballot, shards[-1]).versions[0].parts[0])
    await accept_list(drive, at(bench, 2), at(bench, 2), *parts[:2])
    return shards, parts


async def accept_list(drive, ballot, version_ballot, *parts):
    made, bodies = listed(version_ballot, *parts)
    await expect(drive, accept(ballot, KeyState(versions=(made,)), bodies=bodies), Accepted)


@pytest.mark.parametrize(
    "version_ballot", [2, 3], ids=["the same version", "completed again unseen"]
)
async def test_moving_the_parts_of_a_list_removes_only_those_that_were_copied(
    bench, version_ballot
):
    async with bench.open() as drive:
        shards, (stays, _, copy) = await with_list(bench, drive)
        moved = at(bench, 5)
        made, bodies = listed(at(bench, version_ballot), stays, copy)
        # Submit both at once. If the row left the cache between them, only the scan of all data
        # would find its old list.
        drive.submit(accept(moved, KeyState(versions=(made,)), bodies=bodies), lambda _: None)
        await expect(drive, learn(moved), Done)
        with trio.fail_after(60):
            while await is_left(drive, shards[1]):
                pass
        assert [await is_left(drive, shard) for shard in shards] == [True, False, True]


async def test_a_copy_stays_when_its_list_was_not_chosen_because_it_may_be_proposed_again(bench):
    version_ballot, moved, undone = at(bench, 2), at(bench, 5), at(bench, 6)
    async with bench.open() as drive:
        shards, (stays, original, copy) = await with_list(bench, drive)
        await accept_list(drive, moved, version_ballot, stays, copy)
        await accept_list(drive, undone, version_ballot, stays, original)
        await expect(drive, learn(undone), Done)
        assert [await is_left(drive, shard) for shard in shards] == [True] * 3


async def test_an_upload_keeps_its_parts_when_the_state_that_closed_it_was_never_chosen(bench):
    second, third = at(bench, 2), at(bench, 3)
    async with bench.open() as drive:
        shard, part = await uploaded(bench, drive)
        made, bodies = listed(second, part)
        message = accept(second, KeyState(versions=(made,)), bodies=bodies, base=at(bench, 1))
        await expect(drive, message, Accepted)
        still_open = uploading(at(bench, 1), UPLOAD)
        await expect(drive, accept(third, still_open, base=at(bench, 1)), Accepted)
        await expect(drive, learn(third), Done)
        assert await is_left(drive, shard)
        assert (await expect(drive, query(PART_ROW), Value)).register != BOTTOM


async def test_hints_about_a_row_are_deleted_with_the_row(bench):
    """This applies to the parts of a closed upload, and to all rows of a deleted bucket."""
    first, second = at(bench, 1), at(bench, 2)

    async def is_hinted(drive):
        some = ListHints(position=2, after=RowKey(b""), stop=None, limit=1, epoch=1)
        return (await expect(drive, some, RowPage)).next is not None

    async def until_hinted(drive, *, expected):
        with trio.fail_after(60):
            while await is_hinted(drive) is not expected:
                await trio.sleep(0.01)
                await drive.collect()

    async with bench.open() as drive:
        _, part = await uploaded(bench, drive)
        await expect(drive, Learn(row=PART_ROW, ballot=first, acceptors=0b011), Done)
        made, bodies = listed(second, part)
        done = (Completed(UPLOAD, second, made.etag, None),)
        completed = KeyState(versions=(made,), done=done)
        await expect(drive, accept(second, completed, bodies=bodies, base=first), Accepted)
        assert await is_hinted(drive)
        await expect(drive, learn(second), Done)
        await until_hinted(drive, expected=False)
        await expect(drive, Learn(row=ROW, ballot=second, acceptors=0b011), Done)
        await until_hinted(drive, expected=True)
        await expect(drive, Fence(bucket=BUCKET, bucket_epoch=2, dead=True), Done)
        await until_hinted(drive, expected=False)


async def test_part_rows_deleted_with_their_upload_are_neither_missing_nor_undecided(
    bench, monkeypatch
):
    """They were accepted but not learned, and confirming them would recreate them empty."""
    first, second = at(bench, 1), at(bench, 2)
    async with bench.open() as drive:
        await expect(drive, accept(first, uploading(first, UPLOAD)), Accepted)
        await expect(drive, learn(first), Done)
        shard = header(1, first)
        await expect(drive, accept(first, stored(first, shard), PART_ROW), Accepted)
        done = KeyState(done=(Completed(UPLOAD, second, "v", None),))
        await expect(drive, accept(second, done, base=first), Accepted)
        await expect(drive, learn(second), Done)
        with trio.fail_after(60):
            while (await expect(drive, query(PART_ROW), Value)).register != BOTTOM:
                await trio.sleep(0.01)
                await drive.collect()
        monkeypatch.setattr(undecided_rows, "UNDECIDED_SECONDS", 0.0)
        assert (await expect(drive, ListMissing(limit=10, epoch=1), MissingRows)).rows == []


async def test_deleting_a_bucket_removes_the_parts_of_a_long_list(bench):
    """A drive that missed the deletion of the object still has its record when the bucket is deleted."""
    ballot = at(bench, 1)
    shard = header(1, ballot)
    async with bench.open() as drive:
        await stage(drive, shard, DATA)
        await accept_list(drive, ballot, ballot, stored(ballot, shard).versions[0].parts[0])
        await expect(drive, learn(ballot), Done)
        await expect(drive, Fence(bucket=BUCKET, bucket_epoch=2, dead=True), Done)
        with trio.fail_after(60):
            while await is_left(drive, shard):
                pass


async def test_a_deleted_bucket_is_refused_at_every_epoch(bench):
    """Confirmations and repairs name no bucket epoch, and could recreate rows after the sweep."""
    ballot = at(bench, 1)
    async with bench.open() as drive:
        await expect(drive, Fence(bucket=BUCKET, bucket_epoch=2, dead=True), Done)
        late = replace(accept(ballot, live(ballot)), bucket_epoch=1 << 62)
        assert await ask(drive, late) == StaleBucket(2)
        assert await ask(drive, prepare(ballot, bucket_epoch=1 << 62)) == StaleBucket(2)


@pytest.mark.parametrize("crashes", [False, True])
async def test_a_part_list_is_deleted_with_its_state(crashes):
    """This also holds if the drive restarts between ACCEPT and LEARN.

    The data then counts as orphaned, because the upload may be open again.
    """
    bench = MemoryBench()
    first, second = at(bench, 1), at(bench, 2)
    async with bench.open() as drive:
        made, bodies = listed(first, stored(first, header(1, first)).versions[0].parts[0])
        await expect(drive, accept(first, KeyState(versions=(made,)), bodies=bodies), Accepted)
        await expect(drive, learn(first), Done)
        await expect(drive, accept(second, tombstone(second), base=first), Accepted)
        assert drive.disk.index._bodies
        if crashes:
            bench.crash()
        await expect(drive, learn(second), Done)
        with trio.fail_after(60):
            while drive.disk.index._bodies:
                await trio.sleep(0.01)
                await drive.collect()


async def test_parts_are_kept_while_their_list_cannot_be_read():
    """The drive cannot tell which parts the object uses, so it must keep all of them."""
    bench = MemoryBench()
    first, second = at(bench, 1), at(bench, 2)
    async with bench.open() as drive:
        shard, part = await uploaded(bench, drive)
        made, bodies = listed(second, part)
        done = (Completed(UPLOAD, second, made.etag, None),)
        completed = KeyState(versions=(made,), done=done)
        await expect(drive, accept(second, completed, bodies=bodies, base=first), Accepted)
        bench.crash()
        drive.disk.index._bodies.clear()
        await expect(drive, learn(second), Done)
        assert await is_left(drive, shard)


# -- leftover parts of closed uploads


async def strays(drive, start=b"", limit=10):
    kind = RowKind.STRAY_PART
    ask = ListRows(kind=kind, start=RowKey(start), stop=None, limit=limit, epoch=1)
    page = await expect(drive, ask, RowPage)
    return page.rows, page.next


async def test_a_part_is_stray_when_its_upload_is_not_open_in_the_owners_row(bench):
    first, second = at(bench, 1), at(bench, 2)
    other = part_row(BUCKET, UploadId(b"v" * 16), 1, b"key")
    lone = part_row(BUCKET, UPLOAD, 1, b"nobody's")
    async with bench.open() as drive:
        await uploaded(bench, drive)
        assert await strays(drive) == ([], None)
        for row in (lone, other):
            await expect(drive, accept(second, stored(second, header(2, second)), row), Accepted)
        assert await strays(drive) == ([RowAt(lone, second), RowAt(other, second)], None)
        assert (await expect(drive, query(PART_ROW), Value)).register.ballot == first


async def test_stray_parts_are_listed_in_pages_over_all_buckets(bench):
    ballot = at(bench, 1)
    buckets = [BucketId(bytes([n]) * 16) for n in range(1, 4)]
    rows = [part_row(b, UPLOAD, number, b"key") for b in buckets for number in (1, 2)]
    async with bench.open() as drive:
        for bucket in buckets:
            await expect(drive, accept(ballot, live(ballot), object_row(bucket, b"x")), Accepted)
        for row in rows:
            await expect(drive, accept(ballot, stored(ballot, header(1, ballot)), row), Accepted)
        shown, after = [], b""
        while after is not None:
            page, after = await strays(drive, after, limit=3)
            assert len(page) <= 3
            shown += [stray.row for stray in page]
        assert shown == rows
        await expect(drive, Fence(bucket=buckets[1], bucket_epoch=2, dead=True), Done)
        assert [stray.row for stray in (await strays(drive))[0]] == rows[:2] + rows[4:]


async def test_an_unneeded_row_is_deleted_if_it_is_a_part(bench):
    ballot = at(bench, 1)
    async with bench.open() as drive:
        await uploaded(bench, drive)
        await expect(drive, Learn(row=PART_ROW, ballot=ballot, acceptors=0b011), Done)
        named = [RowAt(PART_ROW, ballot), RowAt(ROW, ballot)]
        await expect(drive, DropUnneeded(rows=named, epoch=1), Done)
        bench.crash()
    async with bench.open() as drive:
        assert (await expect(drive, query(PART_ROW), Value)).register == BOTTOM
        assert (await expect(drive, query(), Value)).register.ballot == ballot
        some = ListHints(position=2, after=RowKey(b""), stop=None, limit=1, epoch=1)
        assert (await expect(drive, some, RowPage)).next is None


async def test_a_part_that_was_written_later_stays(bench):
    second = at(bench, 2)
    async with bench.open() as drive:
        await uploaded(bench, drive)
        await expect(drive, accept(second, stored(second, header(2, second)), PART_ROW), Accepted)
        await expect(drive, DropUnneeded(rows=[RowAt(PART_ROW, at(bench, 1))], epoch=1), Done)
        assert (await expect(drive, query(PART_ROW), Value)).register.ballot == second


async def test_an_unneeded_row_is_no_longer_missing_unless_it_is_newer_or_corrupt(bench):
    first, second = at(bench, 1), at(bench, 2)
    async with bench.open() as drive:
        await expect(drive, accept(first, live(first), OTHER), Accepted)
        bench.crash()
    bench.rot_row(OTHER)
    async with bench.open() as drive:
        await ask(drive, query(OTHER))
        await expect(drive, learn(first, PART_ROW), Done)
        await expect(drive, learn(second), Done)
        named = [RowAt(PART_ROW, first), RowAt(ROW, first), RowAt(OTHER, first)]
        await expect(drive, DropUnneeded(rows=named, epoch=1), Done)
        wants = (await expect(drive, ListMissing(limit=10, epoch=1), MissingRows)).rows
        assert sorted(wants) == sorted([MissingRow(OTHER, None), MissingRow(ROW, second)])
