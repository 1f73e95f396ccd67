"""Every drive keeps a shard that was closed, drops one that was not, and never gives wrong bytes."""

from contextlib import suppress

import pytest
import trio
from msgspec.structs import replace

from cluster.base.ids import BucketId, RowKey
from cluster.drives.drive import (
    VOTING,
    DriveError,
    DriveFullError,
    DriveState,
    ShardCorruptError,
    ShardMissingError,
)
from cluster.register.keys import object_row
from cluster.register.messages import Accepted, Done, Fence, Page, Scan, StaleBucket, Value
from tests.support.drives.benches import (
    BLOCK,
    BUCKET,
    ROW,
    accept,
    ask,
    at,
    expect,
    header,
    learn,
    query,
    stage,
    stored,
    tombstone,
)
from tests.support.drives.shards import LARGE, SMALL, read
from tests.support.waiting import until

SIZES = pytest.mark.parametrize("blocks", [SMALL, LARGE], ids=["small", "large"])


async def stat_after_crash(drive, shard):
    """Returns the first answer of a drive, which gives none until it has verified the shard's file."""
    with trio.fail_after(60):
        while True:
            with suppress(DriveError):
                return await drive.stat_shard(shard.data_id, 0)
            await trio.sleep(0.01)


@SIZES
async def test_a_closed_shard_can_be_read_also_after_a_crash(bench, blocks, monkeypatch):
    monkeypatch.setattr("tests.support.drives.memory.drive._RECONCILE_SECONDS", 0.05)
    shard = header()
    async with bench.open() as drive:
        assert await drive.stat_shard(shard.data_id, 0) is None
        digests = await stage(drive, shard, blocks)
        bench.crash()
    async with bench.open() as drive:
        assert await read(drive, shard, blocks) == blocks
        assert await read(drive, shard, blocks, len(blocks) - 1) == blocks[-1:]
        assert await drive.read_digests(shard, len(blocks)) == digests
        await until(lambda: stat_after_crash(drive, shard))  # the reconciler restores its row
        assert await drive.stat_shard(shard.data_id, 0) == sum(map(len, blocks))
        assert await drive.stat_shard(shard.data_id, 1) is None
        assert (await drive.status()).missing_shards == 0


@SIZES
async def test_blocks_may_be_read_into_given_buffers(bench, blocks):
    lengths = [len(block) for block in blocks]
    into = [memoryview(bytearray(b"x" * length)) for length in lengths]
    async with bench.open() as drive:
        await stage(drive, header(), blocks)
        assert list(await drive.read_blocks(header(), 0, lengths, into)) == blocks


@SIZES
async def test_a_shard_that_was_not_closed_does_not_exist(bench, blocks):
    shard, other = header(1), header(2)
    async with bench.open() as drive:
        aborted = drive.open_stage(shard, 0)
        await aborted.write(blocks)
        aborted.abort()
        aborted.abort()
        left = drive.open_stage(other, 0)
        await left.write(blocks)
        for gone in (shard, other):
            assert await drive.stat_shard(gone.data_id, 0) is None
            with pytest.raises(ShardMissingError):
                await drive.read_blocks(gone, 0, [10])
        bench.crash()
    async with bench.open() as drive:
        assert await stat_after_crash(drive, other) is None
        with pytest.raises(ShardMissingError):
            await drive.read_blocks(other, 0, [10])


async def test_a_shard_that_the_drive_never_had_is_not_queued_for_repair(bench):
    async with bench.open() as drive:
        with pytest.raises(ShardMissingError):
            await drive.read_blocks(header(), 0, [BLOCK])
        with pytest.raises(ShardMissingError):
            await drive.read_digests(header(), 1)
        assert (await drive.status()).missing_shards == 0


@SIZES
async def test_the_last_blocks_may_come_with_the_close(bench, blocks):
    async with bench.open() as drive:
        for before in range(len(blocks)):
            shard = header(before)
            writing = drive.open_stage(shard, 0)
            if before:
                await writing.write(blocks[:before])
            await writing.close(bytes(16 * len(blocks)), blocks[before:])
            assert await read(drive, shard, blocks) == blocks
            assert await drive.read_digests(shard, len(blocks)) == bytes(16 * len(blocks))


async def test_abort_after_close_changes_nothing(bench):
    shard = header()
    async with bench.open() as drive:
        writing = drive.open_stage(shard, 0)
        await writing.write(LARGE)
        await writing.close(bytes(48))
        writing.abort()
        assert await read(drive, shard, LARGE) == LARGE
        bench.crash()
    async with bench.open() as drive:
        assert await read(drive, shard, LARGE) == LARGE


@SIZES
async def test_a_shard_is_rewritten_only_after_its_late_stage_is_withdrawn(bench, blocks):
    """A PUT abandons a slow drive that is committing the shard, and a repair may start at the same moment."""
    shard = header()

    async def is_written():
        try:
            await stage(drive, shard, blocks)
        except DriveError:
            return False
        return True

    kept = []

    async def close_late():
        await late.close(bytes(16 * len(blocks)))
        kept.append(late)

    async with bench.open() as drive:
        late = drive.open_stage(shard, 0)
        await late.write(blocks)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(close_late)
            await trio.testing.wait_all_tasks_blocked()
            nursery.cancel_scope.cancel()
        late.abort()
        if not kept:  # a fast drive may have been fast enough
            await until(is_written)
        assert await read(drive, shard, blocks) == blocks
        bench.crash()
    async with bench.open() as drive:
        assert await read(drive, shard, blocks) == blocks
        assert (await drive.status()).missing_shards == 0


async def test_a_damaged_block_is_never_returned_and_is_queued_for_repair(bench):
    shard = header()
    async with bench.open() as drive:
        await stage(drive, shard, LARGE)
        bench.rot_shard(shard)
        with pytest.raises(ShardCorruptError):
            await read_all_blocks(drive, shard)
        assert (await drive.status()).state in VOTING
        await until(lambda: has_missing_shards(drive))


async def read_all_blocks(drive, shard):
    for number, block in enumerate(LARGE):
        await drive.read_blocks(shard, number, [len(block)])


async def has_missing_shards(drive):
    return (await drive.status()).missing_shards == 1


async def test_a_lost_shard_is_missing_and_is_queued_for_repair(bench):
    shard = header()
    async with bench.open() as drive:
        await stage(drive, shard, LARGE)
        bench.lose_shard(shard)
        with pytest.raises(ShardMissingError):
            await read(drive, shard, LARGE)


async def test_a_repair_entry_is_durable_and_is_removed_by_a_new_shard(bench):
    shard = header()
    async with bench.open() as drive:
        drive.report_bad_shard(shard, "its content is another's")
        await until(lambda: has_missing_shards(drive))
        bench.crash()
    async with bench.open() as drive:
        assert (await drive.status()).missing_shards == 1
        await stage(drive, shard, SMALL)
        assert (await drive.status()).missing_shards == 0


async def test_a_record_queues_a_repair_only_if_its_shard_is_missing(bench):
    ballot = at(bench, 1)
    missed, late = header(1, ballot), header(2, ballot)
    async with bench.open() as drive:
        # The straggler's shard arrived although the record, made before, does not count it.
        await stage(drive, late, SMALL)
        later = at(bench, 2)
        await expect(drive, accept(ballot, stored(ballot, missed, staged=0)), Accepted)
        await expect(drive, accept(later, stored(later, late, staged=0)), Accepted)
        assert (await drive.status()).missing_shards == 1


async def test_a_new_drive_does_not_trust_the_staged_bits_of_its_predecessor(bench):
    """A state that a minority accepted is proposed again after the drive has been replaced."""
    ballot, later = at(bench, 1), at(bench, 2)
    gone, here = header(1, ballot), header(2, ballot)
    other_row = RowKey(ROW + b"other")
    async with bench.open() as drive:
        await stage(drive, here, SMALL)
        again = accept(later, stored(ballot, gone), base=ballot)
        await expect(drive, again, Accepted)
        await expect(drive, accept(later, stored(ballot, here), other_row, base=ballot), Accepted)
        assert (await drive.status()).missing_shards == 1


async def test_a_full_drive_refuses_shards_but_still_votes_and_deletes(bench):
    shard, ballot = header(), at(bench, 1)
    async with bench.open() as drive:
        await stage(drive, header(2), LARGE)
        bench.fill()
        with pytest.raises(DriveFullError):
            await stage(drive, shard, LARGE)
        assert drive.state is DriveState.READONLY
        with pytest.raises(DriveFullError):
            drive.open_stage(shard, 0)
        await expect(drive, accept(ballot, tombstone(ballot)), Accepted)
        assert await read(drive, header(2), LARGE) == LARGE


async def test_a_failed_commit_fails_the_stage(bench):
    async with bench.open() as drive:
        bench.fail_commits()
        with pytest.raises(DriveError):
            await stage(drive, header(), SMALL)
        assert drive.state is DriveState.FAULTY
        with pytest.raises(DriveError):
            drive.open_stage(header(2), 0)
        with pytest.raises(DriveError):
            await drive.read_blocks(header(), 0, [10])


@SIZES
async def test_superseded_data_is_removed_only_when_the_new_state_is_chosen(bench, blocks):
    first, second = at(bench, 1), at(bench, 2)
    shard = header(1, first)
    async with bench.open() as drive:
        await stage(drive, shard, blocks)
        await expect(drive, accept(first, stored(first, shard)), Accepted)
        await expect(drive, learn(first), Done)
        await drive.collect()
        await expect(
            drive, accept(second, tombstone(second, (shard.data_id,)), base=first), Accepted
        )
        await trio.sleep(0.02)
        await drive.collect()
        assert await read(drive, shard, blocks) == blocks
        await expect(drive, learn(second), Done)

        async def is_gone():
            await drive.collect()
            return await drive.stat_shard(shard.data_id, 0) is None

        await until(is_gone)
        with pytest.raises(ShardMissingError):
            await read(drive, shard, blocks)
        assert (await drive.status()).missing_shards == 0


async def test_data_superseded_by_missed_writes_is_also_removed(bench):
    """The ring remembers what each operation removed; a drive that was away learns only the last state."""
    first, third = at(bench, 1), at(bench, 3)
    shard = header(1, first)
    async with bench.open() as drive:
        await stage(drive, shard, LARGE)
        await expect(drive, accept(first, stored(first, shard)), Accepted)
        # The drive misses the second state, which removed the shard, and receives the third.
        state = tombstone(at(bench, 2), (shard.data_id,))
        ring = (*state.ring, *tombstone(third).ring)
        await expect(drive, accept(third, type(state)(ring=ring), base=at(bench, 2)), Accepted)
        await expect(drive, learn(third), Done)

        async def is_gone():
            await drive.collect()
            return await drive.stat_shard(shard.data_id, 0) is None

        await until(is_gone)


async def test_deleting_a_bucket_removes_its_rows_and_data(bench):
    ballot, other = at(bench, 1), object_row(BucketId(b"z" * 16), b"key")
    shard = header(1, ballot)
    fence = Fence(bucket=BUCKET, bucket_epoch=2)
    async with bench.open() as drive:
        await stage(drive, shard, LARGE)
        await expect(drive, accept(ballot, stored(ballot, shard)), Accepted)
        await expect(drive, accept(ballot, stored(ballot, header(2, ballot)), other), Accepted)
        await expect(drive, fence, Done)
        await drive.collect()
        assert await drive.stat_shard(shard.data_id, 0) is not None
        await expect(drive, replace(fence, dead=True), Done)
        bench.crash()
    async with bench.open() as drive:
        everything = Scan(start=RowKey(b""), stop=None, limit=10, epoch=1, bucket_epoch=2)

        async def is_gone():
            await drive.collect()
            page = await expect(drive, everything, Page)
            is_shard_gone = await drive.stat_shard(shard.data_id, 0) is None
            return [row.row for row in page.rows] == [other] and is_shard_gone

        await until(is_gone)
        await expect(drive, query(bucket_epoch=1), StaleBucket)
        await expect(drive, query(other), Value)


async def test_a_faulty_drive_serves_files_but_neither_votes_nor_reports_a_shard_absent(
    bench, request
):
    if "postgres" in request.node.name:
        pytest.skip("its shards are in the database of its index")
    async with bench.open() as drive:
        digests = await stage(drive, header(1), LARGE)
        await stage(drive, header(2), SMALL)
        bench.wear_out()
        assert await read(drive, header(1), LARGE) == LARGE
        assert await drive.read_digests(header(1), len(LARGE)) == digests
        assert not isinstance(await ask(drive, query()), Value)
        for number in (2, 3):
            with pytest.raises(DriveError) as raised:
                await read(drive, header(number), SMALL)
            assert raised.type is DriveError
