"""The verdict of the soak distinguishes growth from noise and from caches that fill."""

import contextlib
import os

import apsw
import pytest

from cluster.engine.index.prefetch import PREFETCH_THREADS
from tests.soak.resources import disk_use, find_trend, measure_process
from tests.support.objects.local_store import open_store
from tests.support.waiting import until


@pytest.mark.parametrize(
    ("quantity", "values", "is_flat"),
    [
        ("memory (MiB)", [100 + min(minute, 20) for minute in range(44)], True),
        ("memory (MiB)", [100 + minute / 2 for minute in range(44)], False),
        ("descriptors", [50] * 41 + [90, 90, 50], True),
        ("descriptors", [50 + minute // 2 for minute in range(44)], False),
        ("threads", [30 - minute // 4 for minute in range(44)], True),
        ("prefetch threads", [0] * 33 + [7] * 11, True),
        ("prefetch threads", [8] * 11 + [0] * 33, False),
        ("log and free pages (MiB)", [21] * 44, False),
    ],
)
def test_only_lasting_growth_fails(quantity, values, is_flat):
    assert find_trend("node", quantity, values).is_flat == is_flat


async def test_the_prefetch_threads_of_a_drive_are_recognized(tmp_path):
    async with open_store(tmp_path) as local:
        drive = local.drives[0]
        for read in drive._reads.run, drive._reads.run_scan:
            await read(lambda index: index.last_body())
        for number in range(50):
            drive._prefetcher.add(b"%d" % number, with_body=False)
        await until(lambda: measure_process(os.getpid())["prefetch threads"] == PREFETCH_THREADS)


def test_the_contents_of_an_index_are_its_rows_and_not_the_peak_of_its_size(tmp_path):
    with contextlib.closing(apsw.Connection(str(tmp_path / "meta.db"))) as index:
        index.pragma("journal_mode", "WAL")
        index.execute("CREATE TABLE rows (data)")
        index.executemany("INSERT INTO rows VALUES (zeroblob(1 << 20))", [()] * 3)
        index.execute("DELETE FROM rows WHERE rowid > 1")
        index.wal_checkpoint()
        sizes = disk_use(tmp_path)
    assert sizes["log and free pages (MiB)"] > 5
    assert sizes["other files (MiB)"] == pytest.approx(1, abs=0.1)
