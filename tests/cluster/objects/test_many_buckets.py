"""Work on some buckets does not grow with the number of the others, and work on all of them is concurrent."""

import contextlib
import itertools

import trio

from cluster.base.cache import MIB
from cluster.base.errors import UnavailableError
from cluster.base.requesters import Requester, on_behalf_of
from cluster.base.supervision import run_together
from cluster.objects.buckets import catalog
from cluster.objects.model import Quota
from tests.cluster.objects.two_nodes import with_two_nodes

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
    buckets = [bucket async for bucket in two.iterate_buckets()]
    reads = Reads(two)
    assert {bucket.quota for bucket in buckets} == {Quota()}
    for bucket in buckets:
        await two.review_quota(bucket)
    assert len(reads.rows) < 5


@with_two_nodes
async def test_an_iteration_passes_over_buckets_that_are_deleted_or_changed_meanwhile(one, two):
    for name in NAMES[:6]:
        await one.create_bucket(name, "root", bytes(600_000))  # two of them make a page
    found = {}
    async for bucket in two.iterate_buckets():
        found[bucket.name] = len(bucket.attributes)
        if bucket.name == "a0":
            await one.delete_bucket(await one.get_bucket("a2"))
            await one.change_bucket(await one.get_bucket("a5"), lambda _: b"new")
    assert found == dict.fromkeys(["a0", "a1", "a3", "a4"], 600_000) | {"a5": 3}


def test_work_on_all_buckets_holds_only_a_few_large_records(monkeypatch):
    monkeypatch.setattr(catalog, "_CACHE_BYTES", MIB)

    @with_two_nodes
    async def work(one, two):
        for name in NAMES[:10]:
            await one.create_bucket(name, "root", bytes(600_000))
        await trio.sleep(2)
        reads = Reads(two)
        await anext(two.iterate_buckets())
        assert len(reads.rows) == 2

        await run_together(two.list_buckets, two.list_buckets)
        assert len(reads.rows) == 10
        reads.rows.clear()
        assert len(await two.list_buckets()) == 10
        assert not reads.rows  # although the cache has the settings of only one

        reads.most = 0
        await two.set_account_quota("root", Quota(objects=9))
        assert reads.most <= 3

    work()


@contextlib.asynccontextmanager
async def busy_tenant(work):
    """Repeats `work` in 24 tasks, with a new number each time."""
    numbers = itertools.count()

    async def repeat():
        with on_behalf_of(Requester("tenant")):
            for number in numbers:
                with contextlib.suppress(UnavailableError):
                    await work(number)

    async with trio.open_nursery() as nursery:
        for _ in range(24):
            nursery.start_soon(repeat)
        yield
        nursery.cancel_scope.cancel()


@with_two_nodes
async def test_a_tenant_that_keeps_changing_a_bucket_does_not_keep_root_from_it(one, two):
    bucket = await one.create_bucket("b", "root", b"")
    async with busy_tenant(lambda number: one.change_bucket(bucket, lambda _: b"%d" % number)):
        for number in range(1, 6):
            await one.set_quota("b", Quota(objects=number))


@with_two_nodes
async def test_a_tenant_that_keeps_creating_buckets_does_not_keep_root_from_its_quota(one, two):
    async with busy_tenant(lambda number: one.create_bucket(f"b{number}", "t", b"", quota=Quota())):
        for number in range(1, 6):
            await one.set_account_quota("t", Quota(objects=number))
