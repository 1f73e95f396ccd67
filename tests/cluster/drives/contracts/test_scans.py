"""Every drive scans in byte order, with exact pages, tombstones, and one witness for each common prefix."""

from hypothesis import HealthCheck, given, settings, strategies as st
from msgspec.structs import replace

from cluster.base.clock import BALLOT_ZERO
from cluster.base.ids import BucketId, RowKey
from cluster.engine.index.reads import queries
from cluster.register.anti_entropy import ListRows, RowAt, RowKind, RowPage
from cluster.register.changes import NO_CAUSE, Announcement, DropChanges, Subscription, add_change
from cluster.register.keys import end_of_prefix, object_key, object_row
from cluster.register.messages import Accepted, Done, Page, Scan, Skip
from cluster.register.records import KeyState, decode_state
from tests.support.drives.benches import BUCKET, accept, at, expect, learn, live, tombstone, version
from tests.support.drives.memory import index

START = object_row(BUCKET, b"")
STOP = RowKey(end_of_prefix(START) or b"")


def scan(start=START, stop=STOP, limit=100, delimiter=b"", prefix=b"", skip=Skip.NOTHING):
    return Scan(
        start=start, stop=stop, limit=limit, epoch=1, bucket_epoch=1, delimiter=delimiter,
        prefix_len=len(START) + len(prefix), skip=skip,
    )  # fmt: skip


async def fill(bench, drive, *, lives=(), unchosen=(), dead=(), undead=()):
    """Writes live rows and tombstones, of which only some are known to be chosen."""
    ballot = at(bench, 1)
    for keys, state, is_chosen in (
        (lives, live(ballot), True),
        (unchosen, live(ballot), False),
        (dead, tombstone(ballot), True),
        (undead, tombstone(ballot), False),
    ):
        for key in keys:
            await expect(drive, accept(ballot, state, object_row(BUCKET, key)), Accepted)
            if is_chosen:
                await expect(drive, learn(ballot, object_row(BUCKET, key)), Done)
    # Chosen flags become durable with the next commit.
    await expect(
        drive, accept(ballot, live(ballot), object_row(BucketId(b"z" * 16), b"z")), Accepted
    )


async def pages(drive, limit, **how):
    """Returns the rows of each page."""
    cursor, found = START, []
    while cursor is not None:
        page = await expect(drive, scan(cursor, limit=limit, **how), Page)
        assert len(page.rows) <= limit
        assert page.next is None or all(row.row < page.next for row in page.rows)
        found.append(list(page.rows))
        cursor = page.next
    return found


def keys_of(rows):
    return [object_key(row.row) for row in rows]


async def test_a_scan_returns_all_rows_of_the_range_in_order_including_tombstones(bench):
    async with bench.open() as drive:
        await fill(bench, drive, lives=[b"b", b"a", b"\xff"], dead=[b"d"], undead=[b"e"])
        page = await expect(drive, scan(), Page)
        assert keys_of(page.rows) == [b"a", b"b", b"d", b"e", b"\xff"]
        assert [row.live for row in page.rows] == [True, True, False, False, True]
        assert [row.chosen for row in page.rows] == [True, True, True, False, True]
        assert page.next is None
        part = await expect(drive, scan(object_row(BUCKET, b"b"), object_row(BUCKET, b"e")), Page)
        assert keys_of(part.rows) == [b"b", b"d"]
        everything = await expect(drive, scan(stop=None), Page)
        assert len(everything.rows) == 6


async def test_consecutive_pages_have_no_gaps_or_duplicates(bench):
    keys = [b"%02d" % number for number in range(10)]
    async with bench.open() as drive:
        await fill(bench, drive, lives=keys)
        for limit in (1, 3, 5, 10, 11):
            found = await pages(drive, limit)
            assert [key for rows in found for key in keys_of(rows)] == keys


async def test_each_common_prefix_has_one_witness(bench):
    async with bench.open() as drive:
        await fill(bench, drive, lives=[b"a/1", b"a/2", b"b", b"c/d/1", b"c/e", b"d/1"])
        page = await expect(drive, scan(delimiter=b"/"), Page)
        assert [(object_key(r.row), r.rolled_up) for r in page.rows] == [
            (b"a/1", True),
            (b"b", False),
            (b"c/d/1", True),
            (b"d/1", True),
        ]
        inside = await expect(
            drive,
            scan(
                object_row(BUCKET, b"c/"), object_row(BUCKET, b"c0"), delimiter=b"/", prefix=b"c/"
            ),
            Page,
        )
        assert [(object_key(r.row), r.rolled_up) for r in inside.rows] == [
            (b"c/d/1", True),
            (b"c/e", False),
        ]


async def test_a_witness_is_live_or_not_known_chosen(bench):
    async with bench.open() as drive:
        await fill(
            bench,
            drive,
            dead=[b"a/1", b"a/2", b"b/1", b"c/1"],
            undead=[b"b/2"],
            lives=[b"b/3", b"c/2"],
        )
        page = await expect(drive, scan(delimiter=b"/"), Page)
        assert keys_of(page.rows) == [b"b/2", b"c/2"]
        # A scan that starts after the first witness finds the next one of the same prefix.
        again = await expect(
            drive, scan(RowKey(object_row(BUCKET, b"b/2") + b"\0"), delimiter=b"/"), Page
        )
        assert keys_of(again.rows) == [b"b/3", b"c/2"]


async def test_prefixes_larger_than_a_page_are_skipped_in_one_step(bench):
    many = [b"m/%04d" % number for number in range(70)]
    async with bench.open() as drive:
        await fill(bench, drive, lives=[b"a", *many, b"z"])
        for limit in (1, 2, 3, 50):
            found = await pages(drive, limit, delimiter=b"/")
            assert [k for rows in found for k in keys_of(rows)] == [b"a", b"m/0000", b"z"]


async def test_a_corrupt_row_is_shown_as_such(bench):
    async with bench.open() as drive:
        await fill(bench, drive, lives=[b"a", b"b", b"p/1"])
        bench.crash()
    bench.rot_row(object_row(BUCKET, b"b"))
    async with bench.open() as drive:
        page = await expect(drive, scan(delimiter=b"/"), Page)
        assert [row.ballot is None for row in page.rows] == [False, True, False]


async def test_rows_known_to_be_deleted_can_be_omitted(bench):
    async with bench.open() as drive:
        marked, ballot = object_row(BUCKET, b"f"), at(bench, 1)
        marker = KeyState(versions=(replace(version(ballot), delete_marker=True),))
        await expect(drive, accept(ballot, marker, marked), Accepted)
        await expect(drive, learn(ballot, marked), Done)
        await fill(
            bench, drive, dead=[b"a", b"c", b"g"], undead=[b"b"], lives=[b"d"], unchosen=[b"e"]
        )
        for skip, shown in (
            (Skip.NOTHING, [b"a", b"b", b"c", b"d", b"e", b"f", b"g"]),
            (Skip.GONE, [b"b", b"d", b"e", b"f"]),
            (Skip.NOT_LIVE, [b"b", b"d", b"e"]),
        ):
            for limit in (1, 2, 3, 100):
                found = await pages(drive, limit, skip=skip)
                assert [key for rows in found for key in keys_of(rows)] == shown


async def test_the_outbox_lists_rows_until_their_changes_are_dropped(bench):
    ballot, rows = at(bench, 1), [object_row(BUCKET, key) for key in (b"b", b"c", b"d")]
    everything = Announcement("bucket", NO_CAUSE, [Subscription("all")])
    changes = add_change(everything, KeyState(), live(ballot), ballot, 0)
    async with bench.open() as drive:
        for row in rows:
            await expect(
                drive, accept(ballot, replace(live(ballot), changes=changes), row), Accepted
            )
        drop = DropChanges(rows=[RowAt(rows[0], ballot), RowAt(rows[1], BALLOT_ZERO)])
        await expect(drive, drop, Done)
        await fill(bench, drive, lives=[b"a", b"e"])
        for limit in (1, 100):
            found = await pages(drive, limit, skip=Skip.NO_CHANGES)
            assert [key for page in found for key in keys_of(page)] == [b"c", b"d"]
        dropped = (await expect(drive, scan(rows[0]), Page)).rows[0]
        assert (dropped.ballot, decode_state(dropped.encoded)) == (ballot.pack(), live(ballot))


async def test_a_long_run_of_dead_rows_costs_a_few_pages(bench, monkeypatch):
    for module in (queries, index):
        monkeypatch.setattr(module, "ROWS_PASSED", 20)
    monkeypatch.setattr(queries, "SLICE_SECONDS", 60)
    async with bench.open() as drive:
        await fill(bench, drive, dead=[b"%03d" % number for number in range(100)], lives=[b"z"])
        for delimiter, most in ((b"", 7), (b"/", 1)):
            found = await pages(drive, 1, skip=Skip.NOT_LIVE, delimiter=delimiter)
            assert [key for rows in found for key in keys_of(rows)] == [b"z"]
            assert len(found) <= most


async def test_old_tombstones_are_found_among_all_rows(bench):
    young, row = at(bench, 2), object_row(BUCKET, b"g")
    async with bench.open() as drive:
        await expect(drive, accept(young, tombstone(young), row), Accepted)
        await expect(drive, learn(young, row), Done)
        await fill(bench, drive, dead=[b"a", b"c", b"e"], undead=[b"d"], lives=[b"b", b"f"])
        for limit in (1, 2, 9):
            cursor, found = START, []
            while cursor is not None:
                ask = ListRows(
                    kind=RowKind.TOMBSTONE,
                    start=cursor,
                    stop=STOP,
                    before_ms=young.hlc,
                    limit=limit,
                    epoch=1,
                )
                page = await expect(drive, ask, RowPage)
                assert len(page.rows) <= limit
                found += page.rows
                cursor = page.next
            assert keys_of(found) == [b"a", b"c", b"e"]
            assert {named.ballot for named in found} == {at(bench, 1)}


KEYS = st.text("ab/", min_size=1, max_size=5).map(str.encode)


@given(
    rows=st.dictionaries(
        KEYS, st.sampled_from(["lives", "unchosen", "dead", "undead"]), max_size=12
    ),
    limit=st.integers(1, 13),
    prefix=st.sampled_from([b"", b"a", b"a/", b"/"]),
)
@settings(
    max_examples=15,
    suppress_health_check=[HealthCheck.function_scoped_fixture, HealthCheck.too_slow],
)
async def test_rolled_up_pages_match_a_model(bench, rows, limit, prefix):
    """Keys without the delimiter are listed unchanged, and each common prefix by its first witness."""
    first, last = object_row(BUCKET, prefix), end_of_prefix(object_row(BUCKET, prefix))
    expected, seen = [], set()
    for key in sorted(rows):
        if key.startswith(prefix):
            cut = key.find(b"/", len(prefix))
            if cut < 0:
                expected.append(key)
            elif rows[key] != "dead" and key[: cut + 1] not in seen:
                seen.add(key[: cut + 1])
                expected.append(key)
    fresh = bench.fresh()
    async with fresh.open() as drive:
        by_kind = {}
        for key, kind in rows.items():
            by_kind.setdefault(kind, []).append(key)
        await fill(fresh, drive, **by_kind)
        cursor, found = first, []
        while cursor is not None:
            page = await expect(
                drive, scan(cursor, RowKey(last), limit, delimiter=b"/", prefix=prefix), Page
            )
            assert len(page.rows) <= limit
            found += keys_of(page.rows)
            cursor = page.next
        assert found == expected


async def test_scans_whose_slices_end_at_once_still_find_every_row(bench, monkeypatch):
    monkeypatch.setattr(queries, "SLICE_SECONDS", 0)
    keys = [b"%02d/" % number for number in range(45)]
    async with bench.open() as drive:
        await fill(bench, drive, dead=keys[3:40], lives=keys[:3] + keys[40:])
        for delimiter in b"", b"/":
            found = await pages(drive, 100, skip=Skip.NOT_LIVE, delimiter=delimiter)
            assert [key for rows in found for key in keys_of(rows)] == keys[:3] + keys[40:]
