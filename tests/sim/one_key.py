"""Scripted writes and reads of one key, whose rows a test may put back to an earlier state."""

from random import Random

import attrs
import trio
from msgspec.structs import replace

from cluster.base.errors import NotFoundError
from cluster.register.keys import object_row
from cluster.register.messages import CHOSEN
from tests.sim.one_bucket import new_bucket
from tests.support.sim.content import put_request

OLD, NEW = (1, 100), (2, 100)


@attrs.define
class Key:
    """One key, which is used through the first node."""

    world: object
    store: object
    bucket: object

    @classmethod
    async def create(cls, world):
        store, bucket, _ = await new_bucket(world)
        return cls(world, store, bucket)

    @property
    def row(self):
        return object_row(self.bucket.bucket_id, b"key")

    async def put(self, value):
        if value is None:
            await self.store.delete(self.bucket, b"key")
        else:
            await self.store.put(self.bucket, b"key", put_request(value, Random(1)))

    async def get(self):
        try:
            return (await self.store.get(self.bucket, b"key", for_reading=True)).version.etag
        except NotFoundError:
            return None

    async def list(self):
        found = await self.store.list(self.bucket, prefix=b"", delimiter=b"", start=b"", limit=10)
        return found.entries[0].versions[0].etag if found.entries else None

    async def settle(self):
        """Waits until the chosen flags are in the indexes."""
        await trio.sleep(10)
        for drive in self.world.drives():
            await drive.collect()
        await trio.sleep(1)

    async def write_to_last_drive_only(self, old, new, *, is_flagged=True):
        """Writes both values. Then all drives but the last, which a quorum does not need, drop the second."""
        if old:
            await self.put(old)
        await self.settle()
        *stale, right = self.world.drives()
        indexes = [drive.disk.index for drive in stale]
        before = [(index.rows.get(self.row), dict(index._bodies)) for index in indexes]
        await self.put(new)
        await self.settle()
        for index, (head, bodies) in zip(indexes, before, strict=True):
            index._put_head(self.row, head)
            index._bodies |= bodies
        if not is_flagged:
            head = right.disk.index.rows[self.row]
            right.disk.index.rows[self.row] = replace(head, flags=head.flags & ~CHOSEN)
        for drive in self.world.drives():
            drive.drop_caches()

    def count_ballots(self):
        heads = [drive.disk.index.rows.get(self.row) for drive in self.world.drives()]
        return len({head and head.ballot for head in heads})
