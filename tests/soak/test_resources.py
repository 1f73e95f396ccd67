"""The verdict of the soak distinguishes growth from noise and from caches that fill."""

import contextlib

import apsw
import pytest

from tests.soak.resources import disk_use, find_trend


@pytest.mark.parametrize(
    ("quantity", "values", "is_flat"),
    [
        ("memory (MiB)", [100 + min(minute, 20) for minute in range(44)], True),
        ("memory (MiB)", [100 + minute / 2 for minute in range(44)], False),
        ("descriptors", [50] * 41 + [90, 90, 50], True),
        ("descriptors", [50 + minute // 2 for minute in range(44)], False),
        ("threads", [30 - minute // 4 for minute in range(44)], True),
    ],
)
def test_only_lasting_growth_fails(quantity, values, is_flat):
    assert find_trend("node", quantity, values).is_flat == is_flat


def test_the_contents_of_an_index_are_its_rows_and_not_the_peak_of_its_size(tmp_path):
    with contextlib.closing(apsw.Connection(str(tmp_path / "meta.db"))) as index:
        index.pragma("journal_mode", "WAL")
        index.execute("CREATE TABLE rows (data)")
        index.executemany("INSERT INTO rows VALUES (zeroblob(1 << 20))", [()] * 3)
        index.execute("DELETE FROM rows WHERE rowid > 1")
        index.wal_checkpoint()
        sizes = disk_use(tmp_path)
    assert sizes["other files (MiB)"] > 6
    assert sizes["their contents (MiB)"] == pytest.approx(1, abs=0.1)


@pytest.mark.parametrize(("journal_mib", "counted_mib"), [(9, 1), (11, 12)])
def test_a_journal_counts_once_it_should_have_been_rewritten(tmp_path, journal_mib, counted_mib):
    (tmp_path / "meta.db").write_bytes(bytes(1 << 20))
    (tmp_path / "journal").write_bytes(bytes(journal_mib << 20))
    assert disk_use(tmp_path)["other files (MiB)"] == counted_mib
