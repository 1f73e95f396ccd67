"""A request that concerns every set of a bucket takes no longer, and reads no more, because there are many sets."""

from random import Random

import pytest
import trio

from cluster.base.supervision import run_for_each
from cluster.erasure.profile import Profile
from cluster.metadata.scan import Scanner
from tests.support.sim.content import put_request
from tests.support.sim.network import LinkSettings
from tests.support.sim.run import simulate
from tests.support.sim.scripted import Plan, scripted_scenario

pytestmark = pytest.mark.sim
SETS = 8


def run(work, sets=SETS):
    plan = Plan(profile=Profile(2, 1), sets=sets, links=LinkSettings(delay=0.01, jitter=0.0))

    async def with_bucket(world):
        store = world.processes[world.nodes[0]].store
        await work(store, await store.create_bucket("sim", "me", b""))

    simulate(scripted_scenario(plan, with_bucket, 1), seed=1)


async def fill(store, bucket, keys):
    async def put(key):
        await store.put(bucket, key, put_request((1, 0), Random(1)))

    await run_for_each(keys, put, 100)


async def list_pages(store, bucket, limit, delimiter=b""):
    pages, start = [], b""
    while start is not None:
        page = await store.list(bucket, prefix=b"", delimiter=delimiter, start=start, limit=limit)
        pages.append([entry.key for entry in page.entries])
        start = page.resume
    return pages


def test_the_sets_are_asked_concurrently():
    seconds = {1: {}, SETS: {}}

    async def work(store, bucket):
        requests = {
            "usage": lambda: store.usage([bucket]),
            "uploads": lambda: store.list_uploads(bucket, prefix=b"", start=b"", limit=10),
            "change": lambda: store.change_bucket(bucket, lambda _: b"changed"),
            "delete": lambda: store.delete_bucket(bucket),
        }
        for name, request in requests.items():
            begun = trio.current_time()
            await request()
            seconds[len(bucket.placement_sets)][name] = trio.current_time() - begun

    for sets in seconds:
        run(work, sets)
    assert seconds[SETS] == pytest.approx(seconds[1], rel=0.3)


def test_a_page_reads_only_a_share_of_its_rows_from_each_set(monkeypatch):
    keys, read, scan_set = [b"%03d" % n for n in range(200)], [], Scanner._scan_set

    async def counting(*arguments, **options):
        rows, cursor = await scan_set(*arguments, **options)
        read.extend(rows)
        return rows, cursor

    async def work(store, bucket):
        await fill(store, bucket, keys)
        monkeypatch.setattr(Scanner, "_scan_set", counting)
        page = await store.list(bucket, prefix=b"", delimiter=b"", start=b"", limit=30)
        assert ([entry.key for entry in page.entries], page.resume) == (keys[:30], keys[30])
        assert len(read) <= SETS * 30 // 2

    run(work)


def test_pages_are_full_however_the_rows_are_distributed():
    async def work(store, bucket):
        def names(form, set_id, count):
            candidates = (form % n for n in range(1000))
            at_home = (k for k in candidates if store.context.key_ref(bucket, k).set_id == set_id)
            return [next(at_home) for _ in range(count)]

        # One set has a whole page to itself, and each common prefix is in two sets.
        keys = names(b"a%03d", 0, 30)
        prefixes = [b"b%02d/" % n for n in range(20)]
        below = [names(prefix + b"%d", set_id, 1)[0] for prefix in prefixes for set_id in (1, 2)]
        await fill(store, bucket, keys + below)
        for delimiter, entries in ((b"", sorted(keys + below)), (b"/", keys + prefixes)):
            pages = [entries[at : at + 25] for at in range(0, len(entries), 25)]
            assert await list_pages(store, bucket, 25, delimiter) == pages

    run(work)
