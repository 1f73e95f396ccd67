"""Tests quota limits in isolation, and their enforcement by two nodes over the same drives in virtual time."""

import contextlib
import hashlib
import random
import re

import pytest
import trio
from msgspec.structs import replace

from cluster.base.errors import (
    NotFoundError,
    PreconditionError,
    QuotaExceededError,
)
from cluster.objects.model import NULL_VERSION, PartChoice, Quota, Versioning
from cluster.objects.quotas.ledger import check_quota
from cluster.objects.quotas.usage import Usage, stored_usage
from cluster.objects.sharing.spaces import read_savings, set_dedup
from cluster.register.counts import RECORD_BYTES, add_counts
from tests.cluster.objects.two_nodes import with_two_nodes
from tests.cluster.objects.usage import check_usage
from tests.support.objects.local_store import Bytes, put_request

MIB = 1 << 20
BARE = RECORD_BYTES + 1  # the metadata of a one-letter key without attributes
SMALL = BARE + len(b"attributes")  # with those of put_request


@pytest.mark.parametrize(
    ("quota", "added", "fits"),
    [
        (Quota(), Usage(1 << 60, 1 << 60), True),
        (Quota(bytes=100), Usage(40, 1), True),
        (Quota(bytes=100), Usage(41, 1), False),
        (Quota(objects=8), Usage(1 << 60, 1), True),
        (Quota(objects=7), Usage(0, 1), False),
        (
            Quota(bytes=10, objects=1),
            Usage(0, 0),
            True,
        ),  # it holds more than it may, and gets nothing
    ],
)
def test_a_quota_decides_whether_a_write_fits(quota, added, fits):
    refused = pytest.raises(QuotaExceededError, match="bucket b may hold")
    with contextlib.nullcontext() if fits else refused:
        check_quota("bucket", "b", quota, Usage(60, 7), added)


def test_a_refusal_has_a_readable_limit_and_no_size_that_covers_only_one_part():
    with pytest.raises(QuotaExceededError) as refused:
        check_quota("bucket", "b", Quota(bytes=20 * MIB), Usage(16 * MIB), Usage(16 * MIB))
    assert re.findall(r"\d[\d.]* \w+", str(refused.value)) == ["20.0 MiB"]


async def used(store, owner="root"):
    buckets = [bucket for bucket in await store.list_buckets() if bucket.owner == owner]
    return stored_usage(add_counts(await store.usage(buckets)))


@with_two_nodes
async def test_two_nodes_enforce_a_quota_within_two_seconds(one, two):
    await one.create_bucket("b", "root", b"")
    bucket = await one.get_bucket("b")
    await one.put(bucket, b"before", put_request(b"x" * 1000))
    await one.set_quota("b", Quota(bytes=10_000, objects=5))
    bucket = await two.get_bucket("b")  # every node knows it at once
    with pytest.raises(QuotaExceededError, match=r"may hold 9\.8 KiB"):
        await two.put(bucket, b"large", put_request(b"x" * 10_001))
    with pytest.raises(QuotaExceededError):  # existing usage counts at once
        await two.put(bucket, b"large", put_request(b"x" * 9001))
    await one.put(bucket, b"1", put_request(b"x" * 8000))
    with pytest.raises(QuotaExceededError):
        await one.put(bucket, b"2", put_request(b"x" * 1001))
    await trio.sleep(2)
    with pytest.raises(QuotaExceededError):
        await two.put(bucket, b"2", put_request(b"x" * 1001))
    await two.put(bucket, b"1", put_request(b""))  # the replaced object does not count
    for key in (b"2", b"3", b"4"):
        await two.put(bucket, key, put_request(b"x" * 200))
    with pytest.raises(QuotaExceededError, match="5 objects"):
        await two.put(bucket, b"5", put_request(b""))
    await two.delete(bucket, b"4")
    await two.delete(bucket, b"none")
    await two.put(bucket, b"5", put_request(b"x"))
    await trio.sleep(2)
    assert await used(one) == Usage(1400 + 2 * SMALL, 5)
    await one.set_quota("b", Quota())
    assert (await two.get_bucket("b")).quota is None
    assert not (await one.context.quotas.read("root")).buckets
    await two.put(await two.get_bucket("b"), b"6", put_request(b"x" * 20_000))


class Unsized(Bytes):
    """A body whose length nobody knows beforehand."""

    size_hint = None


class Unread(Bytes):
    async def readinto(self, buffer):
        raise AssertionError("the client was asked for its body")


@with_two_nodes
async def test_a_body_that_cannot_fit_is_refused_as_soon_as_its_size_is_known(one, two):
    await one.create_bucket("b", "root", b"")
    await one.set_quota("b", Quota(bytes=1000))
    bucket, request = await one.get_bucket("b"), put_request(b"x" * 1001)
    upload = await one.create_upload(bucket, b"u", b"")
    for source in (Unread(b"x" * 1001), Unsized(b"x" * 1001)):
        with pytest.raises(QuotaExceededError):
            await one.put(bucket, b"k", replace(request, source=source))
    with pytest.raises(NotFoundError):
        await one.get(bucket, b"k")
    part = replace(request, source=Unread(b"x" * 1001))
    with pytest.raises(QuotaExceededError):
        await one.put_part(bucket, b"u", upload, 1, part)


@with_two_nodes
async def test_concurrent_writers_of_a_node_do_not_exceed_a_quota(one, two):
    await one.create_bucket("b", "root", b"")
    await one.set_quota("b", Quota(objects=10))
    bucket, refused = await one.get_bucket("b"), []

    async def write(number):
        try:
            await one.put(bucket, b"%d" % number, put_request(b"x"))
        except QuotaExceededError:
            refused.append(number)

    async with trio.open_nursery() as nursery:
        for number in range(30):
            nursery.start_soon(write, number)
    assert len(refused) == 20


@with_two_nodes
async def test_an_account_has_a_quota_for_all_its_buckets(one, two):
    for name, owner in (("a", "sales"), ("b", "sales"), ("c", "root")):
        await one.create_bucket(name, owner, b"")
        await one.put(await one.get_bucket(name), b"k", put_request(b"x" * 400))
    await one.set_account_quota("sales", Quota(bytes=1000))
    await trio.sleep(30)
    assert await used(one, "sales") == Usage(800, 2)
    await one.create_bucket("d", "sales", b"", quota=await one.first_quota("sales", ""))
    with pytest.raises(QuotaExceededError, match="account sales"):
        await two.put(await two.get_bucket("d"), b"k", put_request(b"x" * 201))
    await two.put(await two.get_bucket("c"), b"k", put_request(b"x" * 2000))
    await one.delete(await one.get_bucket("a"), b"k")
    await one.delete_bucket(await one.get_bucket("a"))
    await trio.sleep(2)
    await two.put(await two.get_bucket("d"), b"k", put_request(b"x" * 600))
    await one.set_account_quota("sales", Quota())
    assert (await one.get_bucket("b")).quota is None
    assert not (await one.context.quotas.read("sales")).buckets


@with_two_nodes
async def test_versions_and_uploads_count(one, two):
    await one.create_bucket("b", "root", b"", Versioning.ENABLED)
    await one.set_quota("b", Quota(bytes=1200 + 2 * BARE))
    await trio.sleep(10)
    bucket = await one.get_bucket("b")
    first = await one.put(bucket, b"k", put_request(b"x" * 300))
    await one.put(bucket, b"k", put_request(b"x" * 300))
    await one.delete(bucket, b"k")  # a marker
    upload = await one.create_upload(bucket, b"u", b"")
    part = await one.put_part(bucket, b"u", upload, 1, put_request(b"x" * 200))
    part = await one.put_part(bucket, b"u", upload, 1, put_request(b"x" * 190))  # both count
    await one.put_part(bucket, b"u", upload, 2, put_request(b"x" * 200))
    with pytest.raises(QuotaExceededError):
        await one.put_part(bucket, b"u", upload, 3, put_request(b"x" * 150))
    await one.delete(bucket, b"k", version_id=first.version_id or NULL_VERSION)
    await one.put_part(bucket, b"u", upload, 3, put_request(b"x" * 150))
    await trio.sleep(2)
    assert await used(one) == Usage(1040 + 2 * BARE, 3)
    await one.review_quota(bucket)
    assert await used(one) == Usage(1040 + 2 * BARE, 3)
    choices, summarize = [PartChoice(number=1, etag=part.etag)], put_request(b"").summarize
    await one.complete_upload(bucket, b"u", upload, choices, lambda *_: summarize(0))
    await trio.sleep(2)
    assert await used(one) == Usage(490 + BARE, 3)


@with_two_nodes
async def test_parts_of_an_aborted_upload_do_not_count(one, two):
    await one.create_bucket("b", "root", b"")
    await one.set_quota("b", Quota(bytes=2000))
    await trio.sleep(10)
    bucket = await one.get_bucket("b")
    upload = await one.create_upload(bucket, b"u", b"")
    for number in (1, 2):
        await one.put_part(bucket, b"u", upload, number, put_request(b"x" * 300))

    class EndsLate(Bytes):
        async def readinto(self, buffer):
            if upload in [info.upload.upload_id for info in (await uploads())[0]]:
                await two.abort_upload(bucket, b"u", upload)
            return await super().readinto(buffer)

    async def uploads():
        return await two.list_uploads(bucket, prefix=b"", start=b"", limit=10)

    late = replace(put_request(b"x" * 300), source=EndsLate(b"x" * 300))
    with pytest.raises(NotFoundError):
        await one.put_part(bucket, b"u", upload, 3, late)
    await trio.sleep(3)
    assert await used(one) == Usage()


@with_two_nodes
async def test_a_user_has_a_quota_for_the_buckets_that_it_has_created(one, two):
    for name, creator in (("a", "ann"), ("b", "bob"), ("c", "ann")):
        await one.create_bucket(name, "root", b"", creator=creator)
        await one.put(await one.get_bucket(name), b"k", put_request(b"x" * 400))
    await one.set_user_quota("root", "ann", Quota(bytes=1000, objects=3))
    await one.create_bucket(
        "d", "root", b"", quota=await one.first_quota("root", "ann"), creator="ann"
    )
    with pytest.raises(QuotaExceededError, match="user ann may hold 1000 B,"):
        await two.put(await two.get_bucket("d"), b"k", put_request(b"x" * 201))
    await two.put(await two.get_bucket("d"), b"k", put_request(b"x"))
    with pytest.raises(QuotaExceededError, match="user ann may hold 3 objects"):
        await two.put(await two.get_bucket("a"), b"l", put_request(b"x"))
    assert await one.first_quota("root", "bob") is None
    await two.put(await two.get_bucket("b"), b"k", put_request(b"x" * 2000))
    await one.set_account_quota("root", Quota(bytes=10_000))
    await one.set_user_quota("root", "ann", Quota())
    assert (await one.get_bucket("a")).quota == Quota()  # it counts towards the account's quota
    await one.set_account_quota("root", Quota())
    assert (await one.get_bucket("a")).quota is None


@with_two_nodes
async def test_a_bucket_that_was_created_during_the_command_is_counted_the_next_day(one, two):
    await one.set_user_quota("root", "ann", Quota(objects=1))
    await one.create_bucket("b", "root", b"", creator="ann")  # as by a node that had not seen it
    await one.put(await one.get_bucket("b"), b"k", put_request(b"x"))
    await one.review_quota(await one.get_bucket("b"))
    await trio.sleep(10)
    with pytest.raises(QuotaExceededError):
        await one.put(await one.get_bucket("b"), b"l", put_request(b"x"))
    await one.set_user_quota("root", "ann", Quota())


@with_two_nodes
async def test_no_usage_is_lost_when_a_process_dies(one, two):
    bucket = await limited(one, Quota(bytes=1000))
    await one.put(bucket, b"k", put_request(b"x" * 600))  # and `one` never does anything again
    with pytest.raises(QuotaExceededError):
        await two.put(bucket, b"l", put_request(b"x" * 600))


@with_two_nodes
async def test_a_steady_writer_fills_a_quota_exactly(one, two):
    bucket = await limited(one, Quota(objects=40))
    for number in range(40):  # across several readings of the usage
        await one.put(bucket, b"%d" % number, put_request(b"x"))
        await trio.sleep(0.1)
    with pytest.raises(QuotaExceededError):
        await one.put(bucket, b"more", put_request(b"x"))


async def limited(store, quota, versioning=Versioning.UNVERSIONED):
    return await store.create_bucket("b", "root", b"", versioning, quota=quota)


def with_attributes(attributes):
    summarize = put_request(b"").summarize
    return replace(
        put_request(b""), summarize=lambda size: replace(summarize(size), attributes=attributes)
    )


async def add_part(store, bucket, number):
    uploads, _ = await store.list_uploads(bucket, prefix=b"", start=b"", limit=1)
    upload = (
        uploads[0].upload.upload_id if uploads else await store.create_upload(bucket, b"u", b"")
    )
    await store.put_part(bucket, b"u", upload, number + 1, with_attributes(bytes(900)))


async def add_tags(store, bucket, number):
    await store.put(bucket, b"%d" % number, put_request(b""))
    await store.change_attributes(bucket, b"%d" % number, None, lambda _: bytes(900))


@pytest.mark.parametrize(
    "store_a_kilobyte",
    [
        lambda store, bucket, n: store.put(bucket, b"%d" % n, with_attributes(bytes(900))),
        lambda store, bucket, n: store.put(bucket, b"%900d" % n, put_request(b"")),
        lambda store, bucket, n: store.delete(bucket, b"%900d" % n),
        lambda store, bucket, n: store.create_upload(bucket, b"%d" % n, bytes(900)),
        add_part,
        add_tags,
    ],
    ids=["headers", "keys", "delete markers", "uploads", "empty parts", "tags"],
)
def test_a_quota_of_bytes_bounds_metadata(store_a_kilobyte):
    @with_two_nodes
    async def run(one, two):
        bucket = await limited(one, Quota(bytes=5000), Versioning.ENABLED)
        for number in range(4):
            await store_a_kilobyte(one, bucket, number)
        with pytest.raises(QuotaExceededError):
            await store_a_kilobyte(one, bucket, 4)

    run()


@with_two_nodes
async def test_an_object_in_a_full_bucket_can_be_hidden_by_one_marker(one, two):
    bucket = await limited(one, Quota(objects=1), Versioning.ENABLED)
    await one.put(bucket, b"k", put_request(b"x"))
    assert (await one.delete(bucket, b"k")).delete_marker
    with pytest.raises(QuotaExceededError):
        await one.delete(bucket, b"k")


@with_two_nodes
async def test_bodies_count_while_they_arrive(one, two):
    bucket, size, sent = await limited(one, Quota(bytes=100_000)), 1_000_000, []

    async def send(key):
        source = Unsized(bytes(size), step=1000)
        with pytest.raises(QuotaExceededError):
            await one.put(bucket, key, replace(put_request(bytes(size)), source=source))
        sent.append(source.at)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(send, b"1")
        nursery.start_soon(send, b"2")
    assert min(sent) < 100_000 < max(sent) <= 101_000
    await one.put(bucket, b"k", put_request(bytes(100_000)))  # nothing stayed reserved


class Withheld(Bytes):
    """A body whose last byte arrives only when `released` is set."""

    def __init__(self, size):
        super().__init__(bytes(size))
        self.before_last = size - 1
        self.released = trio.Event()

    async def readinto(self, buffer):
        if self.at < self.before_last:
            return await super().readinto(buffer[: self.before_last - self.at])
        await self.released.wait()
        return await super().readinto(buffer)


async def put_from(store, bucket, key, source):
    await store.put(bucket, key, replace(put_request(bytes(source.size_hint)), source=source))


@with_two_nodes
async def test_withheld_uploads_fill_a_quota_at_most_once_on_each_node(one, two):
    bucket = await limited(one, Quota(bytes=10 * MIB))
    sources = [Withheld(9 * MIB) for _ in range(6)]

    async def send(store, key, source):
        with contextlib.suppress(QuotaExceededError):
            await put_from(store, bucket, key, source)

    async with trio.open_nursery() as nursery:
        for number, source in enumerate(sources):
            nursery.start_soon(send, (one, two)[number % 2], b"%d" % number, source)
            await trio.sleep(2)
        for source in sources:
            source.released.set()
    assert 9 * MIB <= (await used(one)).bytes <= 2 * 10 * MIB


SEEDS = [0, 1, pytest.param(2, marks=pytest.mark.long), pytest.param(3, marks=pytest.mark.long)]


@pytest.mark.parametrize("seed", SEEDS)
def test_parallel_uploads_that_fit_are_never_refused(seed):
    async def fill(one, two):
        bucket = await limited(one, Quota(bytes=12 * 700_000))

        async def send(store, keys):
            for key in keys:
                await store.put(bucket, b"%d" % key, put_request(bytes(700_000)))

        async with trio.open_nursery() as nursery:
            for first in range(4):
                nursery.start_soon(send, one, range(first, 12, 4))
        with pytest.raises(QuotaExceededError):
            await send(one, [12])

    with_two_nodes(fill, seed)()


@with_two_nodes
async def test_data_in_the_former_space_of_a_bucket_still_counts_as_shared(one, two):
    await limited(one, Quota(bytes=10 * MIB))
    await one.create_bucket("unlimited", "root", b"")
    for name in "b", "unlimited":
        await set_dedup(one.context, name, is_on=True)
    limited_bucket = await one.get_bucket("b")
    former_space = hashlib.sha256(
        limited_bucket.sharing.space + b"bucket/" + limited_bucket.bucket_id
    ).digest()[:8]
    as_before = replace(limited_bucket, sharing=replace(limited_bucket.sharing, space=former_space))
    for number, bucket in enumerate([as_before, limited_bucket, await one.get_bucket("unlimited")]):
        request = replace(put_request(bytes(100_000)), is_shareable=True)
        await one.put(bucket, b"%d" % number, request)
    [savings] = (await read_savings(two.context, await two.list_buckets())).values()
    assert (savings.referenced, savings.stored) == (300_000, 200_000)


@with_two_nodes
async def test_parts_from_before_the_quota_count_until_their_upload_ends(one, two):
    bucket = await one.create_bucket("b", "root", b"")
    upload = await one.create_upload(bucket, b"u", b"")
    await one.put_part(bucket, b"u", upload, 1, put_request(bytes(700)))
    await one.set_quota("b", Quota(bytes=1000))
    await trio.sleep(30)
    assert await used(one) == Usage(700 + BARE, 1)
    await two.abort_upload(await two.get_bucket("b"), b"u", upload)
    await trio.sleep(2)
    assert await used(one) == Usage()


@pytest.mark.parametrize("seed", SEEDS)
def test_the_usage_equals_a_listing_after_races_on_one_key(seed):
    rng = random.Random(seed)

    async def race(stores, bucket, key):
        upload = await stores[0].create_upload(bucket, key, b"")
        part = await stores[0].put_part(bucket, key, upload, 1, put_request(bytes(900)))
        choices, summarize = [PartChoice(number=1, etag=part.etag)], put_request(b"").summarize
        requests = [
            lambda store: store.put_part(bucket, key, upload, 1, put_request(b"x")),
            lambda store: store.put_part(bucket, key, upload, 2, put_request(bytes(500))),
            lambda store: store.put_part(bucket, key, upload, 2, put_request(bytes(300))),
            lambda store: store.complete_upload(
                bucket, key, upload, choices, lambda *_: summarize(0)
            ),
            lambda store: store.abort_upload(bucket, key, upload),
            lambda store: store.put(bucket, key, put_request(bytes(200))),
            lambda store: store.change_attributes(bucket, key, None, lambda old: old + bytes(400)),
            lambda store: store.delete(bucket, key),
        ]

        async def send(request):
            await trio.sleep(rng.choice([0, 0.01, 0.03]) * rng.random())
            with contextlib.suppress(NotFoundError, PreconditionError):
                await request(rng.choice(stores))

        async with trio.open_nursery() as nursery:
            for request in rng.sample(requests, 6):
                nursery.start_soon(send, request)

    async def run(*stores):
        versioning = [Versioning.UNVERSIONED, Versioning.ENABLED][seed % 2]
        bucket = await limited(stores[0], Quota(bytes=1 << 30), versioning)
        for number in range(10):
            await race(stores, bucket, b"%d" % (number % 3))
        await trio.sleep(3)
        await check_usage(stores[0], bucket)

    with_two_nodes(run, seed)()


class Trickle(Bytes):
    """A body of which a byte arrives every tenth of a second."""

    async def readinto(self, buffer):
        await trio.sleep(0.1)
        return await super().readinto(buffer[:1])


@with_two_nodes
async def test_a_long_upload_does_not_hide_newer_buckets_from_a_quota(one, two):
    await two.set_account_quota("root", Quota(bytes=10_000))
    old = await one.create_bucket("old", "root", b"", quota=Quota())
    async with trio.open_nursery() as nursery:
        slow = replace(put_request(b""), source=Trickle(b"x" * 1000))
        nursery.start_soon(one.put, old, b"slow", slow)
        await trio.sleep(1)
        new = await one.create_bucket("new", "root", b"", quota=Quota())
        await one.put(new, b"k", put_request(b"x" * 6000))
        for _ in range(3):
            await trio.sleep(5.55)
            with pytest.raises(QuotaExceededError, match="account root"):
                await one.put(new, b"l", put_request(b"x" * 6000))
        nursery.cancel_scope.cancel()


@with_two_nodes
async def test_a_bucket_whose_creation_did_not_reach_the_ledger_counts(one, two):
    await one.set_account_quota("root", Quota(bytes=10_000))
    bucket = await one.context.buckets.create("b", "root", b"", quota=Quota())  # and `one` dies
    await two.put(bucket, b"k", put_request(b"x" * 6000))
    await trio.sleep(2)
    with pytest.raises(QuotaExceededError, match="account root"):
        await two.put(bucket, b"l", put_request(b"x" * 6000))
