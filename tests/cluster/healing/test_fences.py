"""A drive that missed a bucket's deletion learns of it from its peers, and drops its data."""

from cluster.healing.gc.fences import copy_fences
from cluster.register.anti_entropy import Sync
from cluster.register.messages import Fence, StaleBucket
from tests.support.healing.world import BUCKET, world


async def test_a_missed_fence_is_adopted_and_the_deleted_bucket_is_dropped(autojump_clock):
    async with world() as w:
        await w.put(inline=b"data")
        for position in (0, 1, 2):
            await w.ask(position, Fence(bucket=BUCKET, bucket_epoch=5))
        assert await copy_fences(w.copier, w.drives[3], w.drives[:1]) == 1
        assert await w.held(3) == StaleBucket(5)
        await w.ask(0, Fence(bucket=BUCKET, bucket_epoch=5, dead=True))
        assert w.drives[3].disk.index.rows
        assert await copy_fences(w.copier, w.drives[3], w.drives[:1]) == 1
        await w.collect()
        assert not w.drives[3].disk.index.rows
        assert await copy_fences(w.copier, w.drives[3], w.drives[:1]) == 0


async def test_a_peer_that_does_not_answer_changes_nothing(autojump_clock):
    async with world() as w:
        with w.hung(0):
            assert await copy_fences(w.copier, w.drives[3], w.drives[:1]) == 0
        request = Sync(start=b"", stop=None, limit=1, max_bytes=1, epoch=1, fences=True)
        assert not (await w.ask(3, request)).fences
