"""Merged scans skip deleted keys cheaply, and are correct when drives disagree about deletions."""

import itertools
from collections import Counter

import trio

from cluster.metadata.scan import Scanner, Span
from cluster.register.keys import end_of_prefix, object_key, object_row
from cluster.register.messages import Scan
from tests.support.healing.world import BUCKET, world


def whole(delimiter=b""):
    start = object_row(BUCKET, b"")
    return Span(
        start=start, stop=end_of_prefix(start), bucket_epoch=1, delimiter=delimiter, prefix_len=len(start)
    )  # fmt: skip


async def keys(w, limit=100, *, only_live=True, delimiter=b""):
    found, _ = await Scanner(w.registers).scan(whole(delimiter), limit, only_live=only_live)
    return [object_key(item.row) for item in found]


def count_scans(w):
    """Counts the pages requested from each drive from now on."""
    asked = Counter()
    for position, drive in enumerate(w.drives):

        def submit(request, reply, position=position, usual=drive.submit):
            asked[position] += isinstance(request, Scan)
            usual(request, reply)

        drive.submit = submit
    return asked


async def test_leading_deleted_keys_cost_no_round_trips(autojump_clock):
    async with world() as w:
        for number in range(200):
            await w.put(b"%03d" % number)
            await w.delete(b"%03d" % number)
        await w.put(b"last")
        await trio.sleep(1)
        asked = count_scans(w)
        for only_live, delimiter in itertools.product([True, False], [b"", b"/"]):
            asked.clear()
            assert await keys(w, 1, only_live=only_live, delimiter=delimiter) == [b"last"]
            assert max(asked.values()) <= 2, (only_live, delimiter)


async def test_a_listing_after_a_crash_checks_its_rows_concurrently(autojump_clock):
    """No drive knows any more that the newest rows were chosen: each takes a quorum read, and a wait before it."""
    async with world() as w:
        names = [b"%03d" % number for number in range(300)]
        for key in names:
            await w.put(key)
        for drive in w.drives:
            drive.crash()
        began = trio.current_time()
        assert await keys(w, 1000) == names
        assert trio.current_time() - began < 2


async def test_only_the_first_reader_after_a_crash_needs_another_round(autojump_clock):
    async with world() as w:
        await w.put(b"key")
        for drive in w.drives:
            drive.crash()
        seconds = []
        for _ in range(2):
            began = trio.current_time()
            assert (await w.registers.read(w.ref(b"key"))).state.live
            seconds.append(trio.current_time() - began)
        assert seconds[1] < seconds[0] < 0.01


async def test_a_drive_that_missed_deletions_resurrects_no_keys(autojump_clock):
    """Its rows appear live and chosen, while the other drives omit their newer tombstones."""
    async with world() as w:
        names = [b"%02d" % number for number in range(40)]
        for key in names:
            await w.put(key)
        with w.hung(0):
            for key in names[:30]:
                await w.delete(key)
        await trio.sleep(1)
        asked = count_scans(w)
        for limit in (1, 3, 100):
            for only_live in (True, False):
                for delimiter in (b"", b"/"):
                    found = await keys(w, limit, only_live=only_live, delimiter=delimiter)
                    assert found == names[30:][:limit]
        assert asked[0] > 0  # it was among those that were asked


async def test_a_drive_that_missed_rows_hides_nothing(autojump_clock):
    async with world() as w:
        names = [b"%02d" % number for number in range(40)]
        with w.hung(0):
            for key in names:
                await w.put(key)
        await trio.sleep(1)
        asked = count_scans(w)
        for limit in (1, 7, 100):
            assert await keys(w, limit) == names[:limit]
        assert asked[0] > 0
        assert max(asked.values()) <= 12  # not one for each row


async def test_recreated_rows_are_listed(autojump_clock):
    """One drive has the tombstone only, the others a newer version."""
    async with world() as w:
        for key in (b"a", b"b"):
            await w.put(key)
            await w.delete(key)
        await trio.sleep(1)
        with w.hung(0):
            await w.put(b"a")
        await trio.sleep(1)
        assert await keys(w) == [b"a"]
        assert await keys(w, 1, only_live=False) == [b"a"]
