"""An index is read without a write, also after a crash and around damaged pages."""

import random
import shutil
from contextlib import closing

import pytest

from cluster.base.clock import Ballot
from cluster.engine.index.rows import Batch, HeadRow
from cluster.engine.index.sqlite import INDEX_FILE, PAGE_BYTES, Index
from cluster.offline.index import ReadOnlyIndex, UnreadableIndexError
from cluster.register.counts import Counts
from cluster.register.keys import AFTER_SYSTEM
from tests.support.disks.index_pages import settle_index
from tests.support.e2e.index_damage import damage_page

ROWS = [b"b" * 16 + b"okey%05d" % number for number in range(2000)]


def make_index(root, *, checkpoint):
    """Creates an index, and leaves its files as a killed process would."""
    live = root / "live"
    live.mkdir()
    with closing(Index(live, writable=True)) as index:
        heads = {
            row: HeadRow(row, Ballot(1, 0, 0), 1, bytes(100), b"", Counts(versions=1, bytes=1))
            for row in ROWS
        }
        index.apply(Batch(heads=heads))
        if checkpoint:
            index.checkpoint(truncate=True)
        shutil.copytree(live, root / "drive")
    return root / "drive"


def read(root):
    before = {path: path.read_bytes() for path in root.iterdir()}
    with closing(ReadOnlyIndex(root)) as index:
        rows = [head.row for head in index.heads(AFTER_SYSTEM, None)]
    assert {path: path.read_bytes() for path in root.iterdir()} == before
    return rows, index.is_damaged


def overwrite(root, offset, data):
    with (root / INDEX_FILE).open("r+b") as file:
        file.seek(offset)
        file.write(data)


def leaves(root):
    """The rows of each leaf page of the table of registers, by the page's offset."""
    data = (root / INDEX_FILE).read_bytes()
    pages = {at: data[at : at + PAGE_BYTES] for at in range(0, len(data), PAGE_BYTES)}
    found = {
        at: [row for row in ROWS if row in page] for at, page in pages.items() if page[0] == 10
    }
    return {at: rows for at, rows in found.items() if rows}


@pytest.mark.parametrize("missing", [(), ("-wal",)])
def test_commits_that_are_only_in_the_log_are_seen(tmp_path, missing):
    root = make_index(tmp_path, checkpoint=False)
    for suffix in missing:
        (root / f"{INDEX_FILE}{suffix}").unlink()
    assert read(root) == (ROWS, False)


def test_a_flipped_bit_costs_one_row(tmp_path):
    root = make_index(tmp_path, checkpoint=True)
    at, rows = list(leaves(root).items())[3]
    overwrite(root, (root / INDEX_FILE).read_bytes().index(rows[5], at) + 60, b"\1")
    assert read(root) == ([row for row in ROWS if row != rows[5]], True)


@pytest.mark.parametrize("seed", range(3))
def test_destroyed_pages_cost_only_their_own_rows(tmp_path, seed):
    root, rng = make_index(tmp_path, checkpoint=True), random.Random(seed)
    pages = leaves(root)
    ordered = sorted(pages, key=pages.get)
    destroyed = [ordered[0], ordered[-1], *rng.sample(ordered, 3)]
    for at in destroyed:
        overwrite(root, at, rng.choice([bytes(PAGE_BYTES), rng.randbytes(PAGE_BYTES)]))
    rows, is_damaged = read(root)
    assert is_damaged
    lost = {row for at in destroyed for row in pages[at]}
    assert rows == sorted(set(rows))
    assert set(ROWS) - lost <= set(rows)


def test_an_index_of_another_version_is_unreadable(tmp_path):
    root = make_index(tmp_path, checkpoint=True)
    with closing(Index(root, writable=True)) as index:
        index.connection.execute("PRAGMA user_version=99")
    with pytest.raises(UnreadableIndexError, match="version 99"):
        ReadOnlyIndex(root)


@pytest.mark.long
@pytest.mark.parametrize("fault", ["garbage", "zeros", "bit", "misdirected"])
def test_the_rows_below_destroyed_inner_pages_are_found(tmp_path, fault):
    root = make_index(tmp_path, checkpoint=True)
    bodies = {rowid << 40: b"%04d" % rowid * 600 for rowid in range(1, 500)}
    with closing(Index(root, writable=True)) as index:
        index.apply(Batch(bodies=bodies))
    pages, lost = settle_index(root), set()
    for tree in "head", "body":
        first, second, *_ = (page for page in pages if (page.tree, page.role) == (tree, "inner"))
        flipped = first.content[:11] + bytes([first.content[11] ^ 1])  # its last child
        contents = {"garbage": b"\xa5" * PAGE_BYTES, "zeros": bytes(PAGE_BYTES), "bit": flipped}
        overwrite(root, first.offset, contents.get(fault, second.content))
        lost |= {row for row in ROWS if row in first.content and fault != "bit"}
    damage_page(root, next(page for page in pages if (page.tree, page.role) == ("body", "root")))
    rows, is_damaged = read(root)
    assert is_damaged
    assert rows == sorted(set(rows) | (set(ROWS) - lost))
    with closing(ReadOnlyIndex(root)) as index:
        assert {rowid: index.body(rowid) for rowid in bodies} == bodies


def test_a_page_whose_last_write_was_lost_counts_as_damage(tmp_path):
    root = make_index(tmp_path, checkpoint=True)
    old = next(
        page for page in settle_index(root) if page.role == "leaf" and ROWS[0] in page.content
    )
    with closing(Index(root, writable=True)) as index:
        index.apply(Batch(heads={ROWS[0]: None}))
        index.checkpoint(truncate=True)
    assert read(root) == (ROWS[1:], False)
    overwrite(root, old.offset, old.content)
    assert read(root) == (ROWS, True)


@pytest.mark.parametrize("page", [1, 2])
def test_a_destroyed_root_costs_only_its_own_rows_and_revives_none(tmp_path, page):
    root = make_index(tmp_path, checkpoint=True)
    with closing(Index(root, writable=True)) as index:
        index.apply(Batch(heads=dict.fromkeys(ROWS[1000:])))
        index.checkpoint(truncate=True)
    content = (root / INDEX_FILE).read_bytes()[(page - 1) * PAGE_BYTES :][:PAGE_BYTES]
    overwrite(root, (page - 1) * PAGE_BYTES, bytes(PAGE_BYTES))
    rows, is_damaged = read(root)
    assert is_damaged
    assert rows == sorted(set(rows))
    assert {row for row in ROWS[:1000] if row not in content} <= set(rows) <= set(ROWS[:1000])
