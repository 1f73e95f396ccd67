"""Of up to three drives, all that are healthy are asked, in case one has dropped a write (ADR 109)."""

from random import Random

import attrs
import pytest
import trio
from msgspec.structs import replace

from cluster.base.errors import NotFoundError
from cluster.erasure.profile import Profile
from cluster.metadata.commit import RegisterSettings
from cluster.register.keys import object_row
from cluster.register.messages import CHOSEN
from tests.sim.one_bucket import new_bucket, run
from tests.support.sim.content import put_request, tag_of
from tests.support.sim.scripted import Plan

pytestmark = pytest.mark.sim
OLD, NEW = (1, 100), (2, 100)
PLANS = {
    "mirror": Plan(profile=Profile(1, 1), nodes=1),
    "mirror on two nodes": Plan(profile=Profile(1, 1), nodes=2),
    "three nodes": Plan(profile=Profile(2, 1), nodes=3),
}
each_plan = pytest.mark.parametrize("plan", PLANS.values(), ids=PLANS)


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


@each_plan
@pytest.mark.parametrize("read", [Key.get, Key.list])
@pytest.mark.parametrize("is_flagged", [True, False])
@pytest.mark.parametrize(("old", "new"), [(OLD, NEW), (OLD, None), (None, NEW)])
def test_the_newest_record_wins_and_the_stale_drive_is_repaired(plan, read, is_flagged, old, new):
    async def work(world):
        key = await Key.create(world)
        await key.write_to_last_drive_only(old, new, is_flagged=is_flagged)
        assert await read(key) == (new and tag_of(new))
        if old or read is Key.get:
            await trio.sleep(10)
            assert key.count_ballots() == 1

    run(work, plan)


@each_plan
def test_a_write_builds_on_the_newest_record(plan):
    async def work(world):
        key = await Key.create(world)
        await key.write_to_last_drive_only(None, NEW)
        await key.put(None)
        assert await key.get() is None

    run(work, plan)


def test_one_drive_of_a_mirror_does_not_outvote_an_old_row_of_the_other():
    async def work(world):
        key = await Key.create(world)
        await key.write_to_last_drive_only(None, NEW, is_flagged=False)
        world.processes[world.nodes[0]].runtime.offset_ms += 3_600_000
        assert await key.get() == tag_of(NEW)

    run(work, PLANS["mirror"])


@pytest.mark.long
@each_plan
@pytest.mark.parametrize("read", [Key.get, Key.list])
@pytest.mark.parametrize("slow", [0, -1])
def test_only_the_first_read_waits_for_a_slow_drive_and_not_for_long(plan, read, slow):
    async def work(world):
        key = await Key.create(world)
        await key.put(NEW)
        await trio.sleep(10)
        world.drives()[slow].faults.hung = True
        for limit in (0.25, 0.04, 0.04):
            with trio.fail_after(limit):
                assert await read(key) == tag_of(NEW)

    run(work, plan)


def test_only_the_first_write_waits_for_a_slow_third_drive_and_not_for_long():
    async def work(world):
        key = await Key.create(world)
        await key.put(OLD)
        await trio.sleep(1)
        world.drives()[-1].faults.hung = True
        grace = RegisterSettings().hedge_seconds
        for limit in (3 * grace, grace, grace):
            with trio.fail_after(limit):
                await key.put(None)
            await trio.sleep(0.1)

    run(work, PLANS["three nodes"])
