"""The files of the history: their bound, their independence, and the search."""

import os
from datetime import UTC, datetime, timedelta

import pytest

from cluster.admin.api.feed import DeletionRecord, LostRecord
from cluster.admin.api.history import GetHistory
from ext.audit.history import History, HistoryFile, begin_history, list_files
from ext.audit.history_search import PAGE_RECORDS, HistorySearch
from ext.audit.log import encode_line

START = datetime(2030, 1, 1, tzinfo=UTC)
MIB = 1 << 20


def deletion(number, key="k", user="ann"):
    return DeletionRecord(
        time=START + timedelta(seconds=number), node_name="n", request_id="1", remote="::1",
        account="root", user=user, access_key=None, operation="DeleteObject", bucket="bkt", key=key,
        version_id=None,
    )  # fmt: skip


def write(directory, records, part="deletions", total_bytes=64 * MIB):
    begin_history(directory, START)
    file = HistoryFile(directory, part, total_bytes)
    file.write(b"".join(map(encode_line, records)))
    file.close()


async def search(directory, part="deletions", **filters):
    searching = HistorySearch(directory, GetHistory(**filters))
    since = await searching.search(part)
    return searching.found, since


async def test_a_bulk_deletion_stays_within_the_bound_and_pushes_out_no_other_part(tmp_path):
    write(tmp_path, [deletion(0)], "admin", MIB)
    write(tmp_path, map(deletion, range(20_000)), "deletions", MIB)
    assert MIB / 2 < sum(path.stat().st_size for path in tmp_path.iterdir()) <= 3 * MIB / 4
    assert await search(tmp_path, "admin") == (([deletion(0)], None), START)
    _, since = await search(tmp_path)
    oldest, _ = await search(tmp_path, until=since)
    assert [record.time for record in oldest.records] == [since]
    assert since > START


async def test_the_bounds_may_lie_beyond_the_years_of_utc(tmp_path):
    write(tmp_path, [deletion(0)])
    since = datetime.fromisoformat("0001-01-01T00:00:00+14:00")
    until = datetime.fromisoformat("9999-12-31T23:59:59-14:00")
    found, _ = await search(tmp_path, since=since, until=until)
    assert found.records == [deletion(0)]


async def test_the_pages_have_every_record_once_even_if_the_clock_went_back(tmp_path):
    numbers = [*range(1000, 1700), *range(300), *range(300)]
    written = [deletion(number, f"key{index}") for index, number in enumerate(numbers)]
    write(tmp_path, written, total_bytes=MIB)
    found, _ = await search(tmp_path)
    assert len(found.records) == PAGE_RECORDS
    records = found.records
    while found.cut is not None:
        found, _ = await search(tmp_path, until=found.cut)
        records += found.records
    assert sorted(record.key for record in records) == sorted(record.key for record in written)


@pytest.mark.parametrize(
    "key", ["Plain", 'a "time":"1999 quote', "line\nbreak\u2028", "Größe/İ", "back\\slash", "\x7f"]
)
async def test_any_key_is_found_by_its_prefix_and_by_a_text(tmp_path, key):
    wanted = deletion(1, key)
    write(tmp_path, [deletion(0, "other"), wanted, deletion(2, key, "bob")])
    for filters in {"prefix": key}, {"text": key[1:] or key}:
        found, _ = await search(tmp_path, caller="ann", since=START, **filters)
        assert found.records == [wanted]


async def test_a_torn_line_is_passed_over_and_a_loss_matches_every_filter(tmp_path):
    loss = LostRecord(time=START + timedelta(seconds=5), node_name="n", records=7)
    write(tmp_path, [deletion(0)])
    with list_files(tmp_path, "deletions")[0].open("ab") as file:
        file.write(encode_line(deletion(1))[:-20] + b"\xff\0\n")
    write(tmp_path, [loss])
    assert (await search(tmp_path))[0].records == [deletion(0), loss]
    assert (await search(tmp_path, caller="nobody"))[0].records == [loss]


@pytest.mark.parametrize(
    ("key", "filters"),
    [
        ("photos/single.jpg", {"text": "bkt/photos/single.jpg"}),
        ("Caf\u00e9", {"text": "cafe\u0301"}),
        ("Cafe\u0301", {"prefix": "CAF\u00c9"}),
        ("Stra\u00dfe", {"text": "STRASSE"}),
        ("k", {"bucket": "BKT", "caller": "Ann", "prefix": "K"}),
    ],
)
async def test_a_record_is_found_as_it_is_shown_in_any_spelling(tmp_path, key, filters):
    write(tmp_path, [deletion(0, "other"), deletion(1, key)])
    assert (await search(tmp_path, **filters))[0].records == [deletion(1, key)]


async def test_the_caller_root_is_not_every_user_of_its_account(tmp_path):
    write(tmp_path, [deletion(0), deletion(1, user=None)])
    assert (await search(tmp_path, caller="root"))[0].records == [deletion(1, user=None)]


@pytest.mark.parametrize(("minute", "gaps"), [(-60, 0), (10, 1), (60, 1), (180, 0)])
async def test_a_crash_is_found_at_any_time_at_which_it_may_have_happened(tmp_path, minute, gaps):
    write(tmp_path, [deletion(0)])
    for path in tmp_path.iterdir():
        os.utime(path, (START.timestamp(), START.timestamp()))
    restart = START + timedelta(hours=2)
    history = History(print, lambda: restart)
    history.open(tmp_path, "n")
    history.note_crash(begin_history(tmp_path, restart))
    for queue in history.stop():
        queue.join(60)
    since = START + timedelta(minutes=minute)
    found, _ = await search(tmp_path, since=since, until=since + timedelta(minutes=1))
    assert len(found.records) == gaps


async def test_a_gap_is_in_one_page(tmp_path):
    gap = LostRecord(time=START + timedelta(days=1), node_name="n", records=None, since=START)
    write(tmp_path, [*map(deletion, range(1, 2 * PAGE_RECORDS)), gap])
    first, _ = await search(tmp_path)
    second, _ = await search(tmp_path, until=first.cut)
    assert (first.records + second.records).count(gap) == 1
