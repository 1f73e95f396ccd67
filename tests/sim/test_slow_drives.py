"""Slow drives make requests slow, but do not make them fail, and dead ones are still passed over (ADR 86)."""

from collections import Counter
from functools import partial
from random import Random

import pytest
import trio

from cluster.base.errors import UnavailableError
from cluster.base.supervision import run_for_each, run_together
from cluster.metadata.commit import RegisterSettings
from cluster.objects.model import BodySummary, PartChoice, VersionPosition
from cluster.register.keys import is_object
from cluster.register.messages import Query
from tests.sim.reading import SIZE, read
from tests.support.drives.memory.drive import MemoryDrive
from tests.support.objects.local_store import read_all
from tests.support.s3.client import Client
from tests.support.sim.content import put_request
from tests.support.sim.mutants import replaced
from tests.support.sim.run import simulate
from tests.support.sim.scripted import Plan, scripted_scenario

pytestmark = pytest.mark.sim
KEYS = [b"%02d/%d" % (prefix, number) for prefix in range(30) for number in range(2)]


def run(work, keys=KEYS, **plan):
    """Runs `work(world, store, bucket)` when the bucket has these keys, and no cache has them."""

    async def main(world):
        store = world.processes[world.nodes[0]].store
        bucket = await store.create_bucket("sim", "me", b"")
        await run_for_each(keys, partial(put, store, bucket), 64)
        await trio.sleep(0.1)
        for drive in world.drives():
            await drive.collect()  # stores the chosen flags
        await trio.sleep(0.1)
        drop_caches(world)
        await work(world, store, bucket)

    simulate(
        scripted_scenario(Plan(registers=RegisterSettings(slow_seconds=60), **plan), main, 1),
        seed=1,
    )


def drop_caches(world):
    for process in world.processes.values():
        process.core.drop_caches()


def set_faults(drives, **faults):
    for drive in drives:
        for name, value in faults.items():
            setattr(drive.faults, name, value)


def rows_scanned(world):
    return sum(drive.rows_scanned for drive in world.drives())


async def put(store, bucket, key, size=10):
    await store.put(bucket, key, put_request((1, size), Random(1)))


async def list_keys(store, bucket, delimiter=b""):
    page = await store.list(bucket, prefix=b"", delimiter=delimiter, start=b"", limit=1000)
    assert page.resume is None
    return [entry.key for entry in page.entries]


@pytest.mark.parametrize("nodes", [1, pytest.param(3, marks=pytest.mark.long)])
def test_every_kind_of_request_waits_for_disks_that_spin_up(nodes):
    async def work(world, store, bucket):
        await put(store, bucket, b"large", SIZE)
        await store.create_bucket("other", "me", b"")
        empty = await store.create_bucket("empty", "me", b"")
        upload = await store.create_upload(bucket, b"parts", b"")
        part = await store.put_part(bucket, b"parts", upload, 1, put_request((1, 9), Random(1)))
        choices = [PartChoice(number=1, etag=part.etag)]
        summary = BodySummary(etag="e", attributes=b"")
        drop_caches(world)
        for number, drive in enumerate(world.drives()):
            drive.faults.asleep_until = trio.current_time() + 12 + 2 * number
        await run_together(
            partial(read, store, bucket, KEYS[0], 10),
            partial(read, store, bucket, b"large"),
            partial(put, store, bucket, b"small"),
            partial(put, store, bucket, b"new", SIZE),
            partial(store.delete, bucket, KEYS[1]),
            partial(list_keys, store, bucket),
            partial(store.list_uploads, bucket, prefix=b"", start=b"", limit=9),
            partial(store.complete_upload, bucket, b"parts", upload, choices, lambda *_: summary),
            partial(store.create_bucket, "third", "me", b""),
            partial(store.delete_bucket, empty),
            partial(world.processes[world.nodes[-1]].core.credentials.find_providers),
        )

    run(work, KEYS[:2], nodes=nodes)


def test_writes_succeed_although_every_commit_takes_longer_than_a_round():
    async def work(world, store, bucket):
        set_faults(world.drives(), commit_seconds=12)
        await put(store, bucket, b"key")
        await store.delete_bucket(await store.create_bucket("empty", "me", b""))

    run(work, KEYS[:1], nodes=1)


def test_a_lost_quorum_is_reported_within_a_round():
    async def work(world, store, bucket):
        async def refused(request):
            with pytest.raises(UnavailableError):
                await request(store, bucket)

        world.cut_off(world.nodes[0])
        begun = trio.current_time()
        requests = list_keys, partial(read, key=KEYS[0]), partial(put, key=b"key")
        await run_together(*(partial(refused, request) for request in requests))
        assert trio.current_time() - begun < 6

    run(work, KEYS[:1])


@pytest.mark.parametrize("hung", [1, 3])
def test_hung_drives_do_not_stall_a_listing(hung):
    async def work(world, store, bucket):
        set_faults(world.drives()[:hung], hung=True)
        for seconds in 0.5, 0.05:
            with trio.fail_after(seconds):
                assert await list_keys(store, bucket) == KEYS

    run(work, nodes=1)


@pytest.mark.long
@pytest.mark.parametrize("nodes", [1, 3])
def test_a_limping_drive_delays_only_the_first_writes(nodes):
    async def work(world, store, bucket):
        async def replace_bucket():
            await store.delete_bucket(await store.create_bucket("other", "me", b""))

        async def upload_parts():
            upload = await store.create_upload(bucket, b"parts", b"")
            await store.abort_upload(bucket, b"parts", upload)

        async def put_and_read():
            await put(store, bucket, b"key")
            await read(store, bucket, b"key", 10)

        async def delete_and_list():
            await store.delete(bucket, b"key")
            assert await list_keys(store, bucket) == KEYS[:1]

        async def time_writes():
            durations = []
            for write in put_and_read, delete_and_list, upload_parts, replace_bucket:
                await trio.sleep(3)  # as for a client that writes only now and then
                begun = trio.current_time()
                await write()
                durations.append(trio.current_time() - begun)
            return durations

        healthy = await time_writes()
        # Each drive in turn, so that no quorum remains unless those that have recovered are used again.
        for drive in world.drives():
            usual_seconds = drive.faults.commit_seconds
            drive.faults.commit_seconds = 0.5
            await time_writes()
            assert await time_writes() == pytest.approx(healthy, abs=0.025)
            drive.faults.commit_seconds = usual_seconds

    run(work, KEYS[:1], nodes=nodes)


@pytest.mark.parametrize("request_", [list_keys, partial(read, size=10, key=KEYS[0])])
def test_few_occasional_reads_wait_for_a_drive_that_stays_slow(request_):
    async def work(world, store, bucket):
        async def count_delayed(requests):
            delayed = 0
            for _ in range(requests):
                await trio.sleep(5)
                drop_caches(world)
                begun = trio.current_time()
                await request_(store, bucket)
                delayed += trio.current_time() - begun > 0.04
            return delayed

        set_faults(world.drives()[:1], read_seconds=1, row_seconds=1)
        assert 1 <= await count_delayed(12) <= 4

    run(work, KEYS[:1], nodes=1)


def test_a_hedge_does_not_multiply_a_scan():
    async def work(world, store, bucket):
        set_faults(world.drives(), row_seconds=0.001, asleep_until=trio.current_time() + 2)
        assert await list_keys(store, bucket) == KEYS
        await trio.sleep(1)
        assert sum(drive.rows_scanned > len(KEYS) / 2 for drive in world.drives()) == 3

    run(work, nodes=1)


def test_lookups_pass_many_cold_listings_which_all_complete():
    async def work(world, store, bucket):
        async def list_all():
            assert await list_keys(store, bucket) == KEYS

        async def look_up():
            for key in KEYS[:10]:
                await trio.sleep(0.3)
                with trio.fail_after(0.05):
                    await read(store, bucket, key, 10)

        set_faults(world.drives(), row_seconds=0.005)
        await run_together(look_up, *[list_all] * 16)
        assert rows_scanned(world) < 1.3 * 16 * 3 * len(KEYS)

    run(work)


@pytest.mark.parametrize("nodes", [1, 3])
def test_abandoned_scans_are_dropped(nodes):
    async def work(world, store, bucket):
        set_faults(world.drives(), row_seconds=0.005)
        with trio.move_on_after(0.03):
            await run_together(*[partial(list_keys, store, bucket)] * 16)
        await trio.sleep(3)
        assert 0 < max(drive.rows_scanned for drive in world.drives()) < len(KEYS)

    run(work, nodes=nodes)


def test_the_common_prefixes_of_a_bucket_cost_a_few_rows_each():
    async def work(world, store, bucket):
        set_faults(world.drives(), row_seconds=0.0001)
        assert await list_keys(store, bucket, b"/") == [b"%d/" % prefix for prefix in range(8)]
        assert rows_scanned(world) <= 3 * 8 * 8

    run(work, [b"%d/%d" % (number % 8, number) for number in range(200)], nodes=1)


@pytest.mark.parametrize("plan", [{}, {"first_drives": 9}], ids=str)
def test_short_pages_continue_each_other(plan):
    async def list_pages(ask, start):
        pages = []
        while start is not None:
            page = await ask(prefix=b"", start=start, limit=1000, deadline=trio.current_time())
            pages.append([entry.key for entry in page.entries])
            start = page.resume
        return pages

    async def work(world, store, bucket):
        deleted = KEYS[::5] + KEYS[20:26]
        for key in deleted:
            await store.delete(bucket, key)
        keys = [key for key in KEYS if key not in deleted]
        for drive in world.drives():
            drive.faults.row_seconds = world.rng.uniform(0.02, 0.1)
        for delimiter, wanted in (b"", keys), (b"/", sorted({key[:3] for key in keys})):
            for ask, start in (store.list, b""), (store.list_versions, VersionPosition(b"")):
                pages = await list_pages(partial(ask, bucket, delimiter=delimiter), start)
                assert [key for page in pages for key in page] == wanted
                assert min(map(len, pages[:-1])) >= 10

    run(work, nodes=1, **plan)


# For each listing of S3: its query, its entries, and which elements of a page become which parameters of the next.
LISTINGS = [
    ("", "Contents", {"NextMarker": "marker"}),
    ("list-type=2", "Contents", {"NextContinuationToken": "continuation-token"}),
    (
        "versions",
        "Version",
        {"NextKeyMarker": "key-marker", "NextVersionIdMarker": "version-id-marker"},
    ),
    (
        "uploads",
        "Upload",
        {"NextKeyMarker": "key-marker", "NextUploadIdMarker": "upload-id-marker"},
    ),
]


def test_a_client_can_continue_the_short_pages_of_every_listing():
    async def list_pages(client, query, entry, markers):
        pages, following = [], ""
        while True:
            page = await client("GET", "/bkt", query + following)
            pages.append(page.texts(f"{entry}/Key") + page.texts("CommonPrefixes/Prefix"))
            if page.text("IsTruncated") == "false":
                return pages
            given = [f"&{name}={page.text(tag)}" for tag, name in markers.items() if page.text(tag)]
            following = "".join(given) or f"&marker={pages[-1][-1]}"

    async def work(world, store, _):
        client, keys = Client(store), [key.decode() for key in KEYS[:50]]
        await client("PUT", "/bkt")
        for key in keys:
            await client("PUT", f"/bkt/{key}", body=b"x")
            await client("POST", f"/bkt/{key}", "uploads")
        for drive in world.drives():
            await drive.collect()
        for query, *form in LISTINGS:
            for delimiter, wanted in ("", keys), ("/", [key[:3] for key in keys[::2]]):
                drop_caches(world)
                set_faults(world.drives(), row_seconds=0.05, read_seconds=0.6)
                pages = await list_pages(client, f"delimiter={delimiter}&{query}", *form)
                assert [name for page in pages for name in page] == wanted
                assert 10 <= len(pages[0]) < len(wanted)

    run(work, KEYS[:1], nodes=1)


@pytest.mark.long
@pytest.mark.parametrize(("size", "drives_asked"), [(10, 3), (20_000, 4)])
def test_reads_that_queue_at_the_disks_are_spread_and_not_hedged(size, drives_asked):
    asked = Counter()

    def count(usual):
        def submit(drive, request, reply):
            asked[drive.drive_id] += isinstance(request, Query) and is_object(request.row)
            return usual(drive, request, reply)

        return submit

    async def work(world, store, bucket):
        await run_for_each(KEYS, partial(put, store, bucket, size=size), 64)
        await trio.sleep(1)
        for drive in world.drives():
            await drive.collect()
        await trio.sleep(1)
        drop_caches(world)
        set_faults(world.drives(), read_seconds=0.1)
        await run_for_each(KEYS[:10], partial(read_all, store, bucket), 1)
        await trio.sleep(3)
        with replaced(MemoryDrive, "submit", count):
            await run_for_each(KEYS[10:], partial(read_all, store, bucket), 1)
        assert asked.total() <= 1.1 * drives_asked * 50
        assert min(asked[drive.drive_id] for drive in world.drives()) >= 15

    run(work, keys=[], nodes=1)
