"""Work on some buckets does not grow with the number of the others, and work on all of them is concurrent."""

import attrs
import pytest
import trio

from cluster.base.errors import CatalogFullError, ExistsError
from cluster.objects.model import Quota
from tests.cluster.objects.two_nodes import with_two_nodes
from tests.support.objects.local_store import PATIENT, open_store

NAMES = [f"{letter}{number}" for letter in "abcd" for number in range(10)]


async def create_all(store):
    for name in NAMES:
        await store.create_bucket(name, "root", b"")


class Reads:
    """Records the registers that a store reads by quorum, and the most reads that were running at once."""

    def __init__(self, store):
        self.rows, self.most, self._running = [], 0, 0
        self._read, store.context.registers.read = store.context.registers.read, self._count

    async def _count(self, ref, **options):
        self.rows.append(ref.row)
        self._running += 1
        self.most = max(self.most, self._running)
        try:
            await trio.sleep(0.001)  # a round trip
            return await self._read(ref, **options)
        finally:
            self._running -= 1


@with_two_nodes
async def test_a_listing_reads_only_its_own_buckets_and_does_so_concurrently(one, two):
    async def names(**options):
        return [bucket.name for bucket in await two.list_buckets(**options)]

    await create_all(one)
    await trio.sleep(2)
    reads = Reads(two)
    assert await names(prefix="b", after="b3", limit=2) == ["b4", "b5"]
    assert len(reads.rows) == 2
    assert await names(prefix="c", after="a") == NAMES[20:30]
    assert await names(prefix="a", after="b") == await names(after="d9") == []
    assert await names(prefix="a\udcff") == await names(after="d\udcff") == []  # not UTF-8
    assert await names() == NAMES
    assert len(reads.rows) == len(NAMES)
    assert reads.most > 20


@with_two_nodes
async def test_the_daily_review_does_not_read_the_ledger_for_each_bucket(one, two):
    await create_all(one)
    await one.set_account_quota("root", Quota(objects=9))
    buckets, reads = await two.list_buckets(), Reads(two)
    assert {bucket.quota for bucket in buckets} == {Quota()}
    for bucket in buckets:
        await two.review_quota(bucket)
    assert len(reads.rows) < 5


async def test_buckets_and_their_settings_grow_only_as_far_as_the_memory_allows(tmp_path):
    settings = attrs.evolve(PATIENT, catalog_bytes=1 << 20)
    large = bytes(300_000)
    async with open_store(tmp_path, settings=settings) as local:
        store = local.store
        first, *_ = [await store.create_bucket(name, "root", large) for name in NAMES[:3]]
        with pytest.raises(CatalogFullError, match=r"1 MiB .* more memory"):
            await store.create_bucket("more", "root", large)
        with pytest.raises(ExistsError):
            await store.create_bucket(first.name, "root", large)
        small = await store.create_bucket("small", "root", b"")
        with pytest.raises(CatalogFullError):
            await store.change_bucket(small, lambda _: large)
        assert (await store.get_bucket("small")).attributes == b""

        await store.change_bucket(first, lambda _: b"")
        assert (await store.change_bucket(small, lambda _: large)).attributes == large
