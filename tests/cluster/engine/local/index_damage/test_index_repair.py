"""Whichever page of an index is damaged, no row vanishes unnoticed, and what is left is a valid database (ADR 84)."""

import errno
import os
import shutil
from contextlib import closing, contextmanager, suppress
from functools import partial
from random import Random
from statistics import median_low
from types import SimpleNamespace

import apsw
import msgspec
import pytest
from msgspec.structs import replace

from cluster.base.clock import BALLOT_ZERO, Ballot
from cluster.base.ids import BucketId, ClusterId, DriveId, NodeId
from cluster.engine.index.check import TREES, find_table_damage
from cluster.engine.index.file_format.free_list import find_first_trunk, offset_of, parse_trunk
from cluster.engine.index.file_format.page_checksums import find_mismatches
from cluster.engine.index.key_order import MisplacedPageError
from cluster.engine.index.rows import Batch, CheckRow, HeadRow, ShardRow
from cluster.engine.index.sqlite import CHECKSUM_VFS, INDEX_FILE, PAGE_BYTES
from cluster.engine.local.directory import DriveDirectory
from cluster.engine.local.file_system.file_ops import FileOps
from cluster.engine.local.index_damage.pages.cuts import BadPageError
from cluster.engine.local.index_damage.pages.raw_pages import LivePages
from cluster.engine.local.index_damage.pages.tables import ESSENTIAL, LARGE, SQL_INDEXES
from cluster.engine.local.index_damage.recovery import IndexRecovery
from cluster.engine.local.index_damage.tree_scrub import IndexTrees
from cluster.erasure.profile import Profile
from cluster.layout.encoding import encode_layout
from cluster.layout.levels import SUPPORTED_LEVEL
from cluster.layout.members import NodeEntry
from cluster.register.counts import Counts
from cluster.register.holdings import HoldingsRecord
from cluster.register.keys import object_row
from cluster.register.messages import CHANGES, CHOSEN, GONE, LIVE, Skip
from cluster.topology.formation import first_layout

DRIVES = [DriveId(bytes([number]) * 16) for number in range(3)]
BUCKETS = [BucketId(bytes([number]) * 16) for number in range(1, 250)]
TABLES = [one for one in TREES if one not in SQL_INDEXES | ESSENTIAL]
NODE = NodeEntry(NodeId(1), "n1", supported_level=SUPPORTED_LEVEL)
LAYOUT = first_layout(ClusterId(bytes(16)), {NODE: DRIVES}, Profile(2, 1))


@contextmanager
def opened(root, files=None, **options):
    directory = DriveDirectory(
        root, DRIVES[0], files or FileOps(), CHECKSUM_VFS, ballast_bytes=0, **options
    )
    try:
        yield directory
    finally:
        directory.close()
        directory.release()


def make_head(rng):
    """Keys and states of all sizes, so that some overflow, and some pages have a single cell."""
    row = object_row(rng.choice(BUCKETS), rng.randbytes(rng.choice([8, 8, 60, 60, 900])))
    flags = CHOSEN | rng.choice([LIVE, GONE, LIVE | CHANGES])
    state = rng.randbytes(rng.choice([100, 300, 300, 900, 900, 9000]))
    counts = Counts(versions=1, uploads=rng.randrange(2), bytes=rng.randrange(1 << 40))
    return HeadRow(row, Ballot(rng.randrange(1000), 0, 0), flags, state, b"", counts)


@pytest.fixture(scope="module")
def sample(tmp_path_factory):
    """A closed index with several pages in each tree, its rows, and its pages as (tree, path, kind, number)."""
    root, rng = tmp_path_factory.mktemp("sample"), Random(1)
    batch = Batch(ctl={"layout": encode_layout(LAYOUT), "ceiling_ms": b"1000"})
    for number in range(1, 401):
        head, data_id = make_head(rng), rng.randbytes(16)
        owner = head.row[:40]
        batch.heads[head.row], batch.uploads[head.row] = head, bool(head.counts.uploads)
        batch.bodies[number] = rng.randbytes(rng.choice([50, 50, 50, 1000, 13000]))
        batch.shards.append(ShardRow(data_id=data_id, position=0, owner=owner, payload_bytes=1))
        batch.repair_entries[data_id, 0], batch.hints[owner], batch.garbage[data_id] = (
            (owner, "é"),
            1,
            -number,
        )
        batch.checks[1, data_id] = CheckRow(number, b"rank", b"packed")
    with opened(root) as directory:
        directory.apply(batch)
        directory.apply(Batch(drop_bodies=set(range(100, 130))))
        directory.checkpoint(0, 0)
        db = directory.writer._db
        pages = db.execute("SELECT name, path, pagetype, pageno FROM dbstat WHERE pageno > 1")
        return root, pages.fetchall(), dump(directory)


@pytest.fixture
def directory(sample, tmp_path):
    with copied(sample, tmp_path) as one:
        yield one


@contextmanager
def copied(sample, root, files=None):
    for path in root.glob(f"{INDEX_FILE}*"):
        path.unlink()
    shutil.copy(sample[0] / INDEX_FILE, root)
    with opened(root, files) as one:
        yield one


def dump(directory):
    return {name: set(directory.writer._db.execute(f"SELECT * FROM {name}")) for name in TABLES}


def damage(directory, pages, content=b"\xa5"):
    directory.checkpoint(0, 0)
    directory.drop_cache()
    for page in pages:
        os.pwrite(directory.free_pages._fd, content * PAGE_BYTES, offset_of(page))


def scrub(directory, pages=()):
    trees = IndexTrees(directory)
    trees.repair(pages)
    while trees.step():
        pass


def read(directory, work):
    with closing(directory.open_check()) as index:
        return index.run(work)


def find(sample, tree, kind):
    return [
        page for name, path, of, page in sample[1] if (name, of) == (tree, kind) and path != "/"
    ]


def verify(directory, sample, damaged):
    """Checks the index against the sample, and returns the rows that its damaged trees have lost."""
    db, losses = directory.writer._db, directory.repair.losses
    if losses.miscounted:
        directory.recount(*losses.miscounted, directory.repair.cuts)
    for name in ("sqlite_schema", *TABLES):
        assert not find_table_damage(db, name)
    read(directory, lambda index: index.check_pages())
    verify_totals(directory)
    found, lost = dump(directory), []
    for name, rows in sample[2].items():
        if name != "usage":
            assert found[name] <= rows
            assert found[name] == rows or name in damaged, name
            lost += rows - found[name]
    assert all(row[0] in losses for row in sample[2]["head"] - found["head"])
    assert {row[:1] for row in found["head"] if row[6] >> 33} <= found["upload"]
    assert directory.writer.last_body() >= 400
    return lost


def verify_totals(directory):
    db = directory.writer._db
    counted = db.execute("SELECT substr(row, 1, 16), count(*), sum(bytes) FROM head GROUP BY 1")
    assert set(counted) == set(db.execute("SELECT bucket, versions, bytes FROM usage"))
    assert directory.repair.losses.miscounted is None


@pytest.mark.parametrize("each", [1, pytest.param(1000, marks=pytest.mark.long)])
@pytest.mark.parametrize("tree", TREES)
def test_any_damaged_page_is_dropped_unless_the_whole_index_depends_on_it(
    sample, tmp_path, tree, each
):
    (root,) = (page for name, path, _, page in sample[1] if (name, path) == (tree, "/"))
    kinds = ("internal", "leaf", "overflow")
    for page in [root, *(one for kind in kinds for one in find(sample, tree, kind)[-each:])]:
        with copied(sample, tmp_path) as directory:
            damage(directory, [page])
            if page == root and tree in ESSENTIAL | LARGE:
                with pytest.raises(apsw.CorruptError, match=f"page {page} of meta.db.*`{tree}`"):
                    scrub(directory, [page])
                continue
            scrub(directory, [page])
            assert [(one.damage.page, one.tree) for one in directory.repair.cut_pages] == [
                (page, tree)
            ]
            lost = verify(directory, sample, {tree})
            assert page == root or read_page(directory, page) == b"\xa5" * PAGE_BYTES
            if tree == "head":
                in_ranges = [row for row in sample[2]["head"] if row[0] in directory.repair.losses]
                assert len(in_ranges) == len(lost)
                assert len(lost) == 1 or page not in find(sample, tree, "overflow")
            ended = {lost.number: lost.stop for lost in directory.repair.losses.ranges}
            directory.apply(Batch(refilled=ended))
            directory.repair.release(directory.repair.cuts)
            assert not find_mismatches(read_page(directory, page))


def read_page(directory, page):
    directory.checkpoint(0, 0)
    return directory.index_file.read(offset_of(page), PAGE_BYTES).data


@contextmanager
def passing_fault(directory, pages, content=b"\xa5"):
    intact = {page: read_page(directory, page) for page in pages}
    damage(directory, pages, content)
    yield
    for page, before in intact.items():
        assert read_page(directory, page) == content * PAGE_BYTES
        os.pwrite(directory.free_pages._fd, before, offset_of(page))


def restore(directory):
    while directory.repair.restore():
        pass


@pytest.mark.parametrize("seeds", [range(1), pytest.param(range(1, 40), marks=pytest.mark.long)])
def test_all_rows_return_when_the_fault_has_passed(sample, tmp_path, seeds):
    kinds = [(tree, kind) for tree in ("head", "body") for kind in ("leaf", "overflow")]
    for seed in seeds:
        rng = Random(seed)
        pages = [
            page
            for kind in [*kinds, ("head", "internal")]
            for page in rng.sample(find(sample, *kind), 3)
        ]
        with copied(sample, tmp_path) as directory, passing_fault(directory, pages):
            scrub(directory, pages)
            restore(directory)
            assert verify(directory, sample, {"head", "body"})
        with opened(tmp_path) as directory:
            restore(directory)
            assert (directory.repair.losses.ranges, directory.repair.detachments) == ((), ())
            verify(directory, sample, ())


def test_a_row_that_returns_replaces_only_a_placeholder(sample, directory):
    pages = find(sample, "head", "internal")[-1:]
    with passing_fault(directory, pages, b"\0"):
        scrub(directory, pages)
        written, deleted, named, *_ = (row[0] for row in verify(directory, sample, {"head"}))
        newer = HeadRow(written, Ballot(2000, 0, 0), CHOSEN, b"newer", b"")
        placeholder = HeadRow(named, BALLOT_ZERO, CHOSEN, b"", b"", is_corrupt=True)
        directory.apply(Batch(heads={written: newer, deleted: None, named: placeholder}))
    restore(directory)
    found = read(directory, partial(read_heads, [written, deleted, named]))
    assert found.pop(named).ballot > BALLOT_ZERO
    assert found == {written: newer}


@pytest.mark.parametrize("later_ms", [0, 1])
@pytest.mark.parametrize("flags", [LIVE, GONE, LIVE | CHANGES])
def test_rows_that_return_after_a_cut_are_listed_as_they_are_now(
    sample, directory, flags, later_ms
):
    damage(directory, pages := find(sample, "head", "leaf")[:6])
    scrub(directory, pages)
    heads = {
        row: HeadRow(row, Ballot(Ballot.unpack(ballot).hlc + later_ms, 0, 0), CHOSEN | flags, b"", b"", Counts())
        for row, ballot, *_ in verify(directory, sample, {"head"})
    }  # fmt: skip
    directory.apply(Batch(heads=heads))
    scrub(directory)
    rows = sorted(dump(directory)["head"])
    tombstones, _ = read(directory, lambda index: index.tombstones(b"", None, 2000, 1000))
    assert [(at.row, at.ballot.pack()) for at in tombstones] == [x[:2] for x in rows if x[2] & GONE]
    changed, _ = read(directory, lambda index: index.scan_past(b"", None, 1000, Skip.NO_CHANGES))
    assert [at.row for at in changed] == [x[0] for x in rows if x[2] & CHANGES]


def test_no_row_returns_after_a_partition_has_left_the_drive(sample, directory):
    pages = find(sample, "head", "leaf")[:1]
    with passing_fault(directory, pages):
        scrub(directory, pages)
        record = HoldingsRecord(0, 2, {}, frozenset(), frozenset({0}), {})
        directory.apply(Batch(ctl={"holdings": msgspec.msgpack.encode(record)}))
    restore(directory)
    assert verify(directory, sample, {"head"})


def test_the_scrub_overwrites_no_page_that_fails_only_now_and_then(sample, directory):
    pages, trees = find(sample, "body", "leaf")[:1], IndexTrees(directory)
    with passing_fault(directory, pages, b"\0"):
        trees.repair(pages)
    while trees.step() and "body" in trees._trees_left:
        pass
    with passing_fault(directory, pages):
        while trees.step():
            pass
    verify(directory, sample, ())


@pytest.mark.parametrize("source", [("head", 3), ("head", 40), ("shard", 1), ("note", 1)])
def test_a_misdirected_write_neither_adds_nor_hides_a_row(sample, directory, source):
    content = read_page(directory, find(sample, source[0], "leaf")[source[1]])
    before = read_page(directory, page := find(sample, "head", "leaf")[20])
    os.pwrite(directory.free_pages._fd, content, offset_of(page))
    keys, refused = sorted(row[0] for row in sample[2]["head"]), 0
    with closing(directory.open_check()) as index:
        index.is_quorum = True
        middle = median_low(at for at, key in enumerate(keys) if key[:30] in before)
        for at, key in list(enumerate(keys))[middle - 15 : middle + 15]:
            with suppress(MisplacedPageError):
                assert key in index.heads([key])
            with suppress(MisplacedPageError):
                assert [row.row for row in index.scan(key, keys[at + 5], 9)] == keys[at : at + 5]
            try:
                assert [row.row for row in index.scan(key, None, 3)] == keys[at : at + 3]
            except MisplacedPageError:
                refused += 1
        assert 0 < refused < 20
        with pytest.raises(apsw.CorruptError):
            index.check_pages()
    with pytest.raises(MisplacedPageError):
        read(directory, lambda index: index.scan(b"", None, 1000))


@pytest.mark.parametrize("tree", ["head", "shard"])
def test_a_lookup_beside_a_misdirected_write_returns_no_other_rows(sample, directory, tree):
    first, *_, last = find(sample, tree, "leaf")
    os.pwrite(directory.free_pages._fd, read_page(directory, first), offset_of(last))
    keys = sorted(row[0] for row in sample[2][tree])
    with closing(directory.open_check()) as index:
        for key in keys:
            with suppress(MisplacedPageError):
                assert index.heads([key, key + b"\0", b"absent"]).keys() <= {key}
                assert {shard.data_id for shard in index.shards_of(key)} <= {key}


@pytest.mark.long
@pytest.mark.parametrize("tree", sorted(TREES.keys() - ESSENTIAL))
def test_the_scrub_finds_a_misdirected_write_in_any_tree(sample, directory, tree):
    first, *_, last = find(sample, tree, "leaf")
    os.pwrite(directory.free_pages._fd, read_page(directory, last), offset_of(first))
    trees = IndexTrees(directory)
    trees._unreadable.add(first)  # so that it reads all trees
    with pytest.raises(MisplacedPageError, match=tree):
        list(iter(trees.step, False))


def test_the_scrub_corrects_totals_whose_last_write_was_lost(directory):
    directory.writer.connection.execute("UPDATE usage SET bytes = bytes + 1")
    scrub(directory)
    verify_totals(directory)


def test_totals_in_the_place_of_the_fences_delete_no_bucket(sample, tmp_path):
    with copied(sample, tmp_path) as directory:
        content = read_page(directory, find(sample, "usage", "leaf")[0])
        os.pwrite(
            directory.free_pages._fd, content, offset_of(directory.writer.list_trees()["fence"])
        )
    with pytest.raises(MisplacedPageError, match="fence"), opened(tmp_path):
        pass


def test_rowids_are_not_used_again_although_the_last_bodies_have_vanished(sample, tmp_path):
    with copied(sample, tmp_path) as directory:
        directory.apply(Batch(drop_bodies={399, 400}, ctl={"commit_seq": b"3"}))
    with opened(tmp_path) as directory:
        assert directory.last_body >= 400


@pytest.mark.parametrize("seeds", [range(1), pytest.param(range(1, 100), marks=pytest.mark.long)])
def test_a_commit_gets_past_many_damaged_pages(sample, tmp_path, seeds):
    inner = [page for _, path, _, page in sample[1] if path.count("/") > 1]
    for rng in map(Random, seeds):
        with copied(sample, tmp_path) as directory:
            pages = inner[rng.randrange(len(inner)) :][:6] + rng.sample(inner, 6)
            damage(directory, pages)
            added = [make_head(rng) for _ in range(200)]
            directory.apply(Batch(heads={one.row: one for one in added}))
            assert len(read(directory, partial(read_heads, [one.row for one in added]))) == 200
            directory.apply(Batch(heads={one.row: None for one in added}))
            scrub(directory, pages)
            verify(directory, sample, TABLES)


def read_heads(rows, index):
    return index.heads(rows)


def test_a_read_reports_the_range_that_it_found_lost_until_that_is_refilled(sample, tmp_path):
    with copied(sample, tmp_path) as directory:
        damage(directory, find(sample, "head", "leaf")[9:10], b"\0")
        rows, losses = read(directory, lambda index: (index.scan(b"", None, 1000), index.losses))
        assert len(rows) == 400 - len(verify(directory, sample, {"head"})) < 400
    (lost,) = losses.ranges
    assert lost.ceiling_ms == 1000
    with opened(tmp_path) as directory:
        assert directory.repair.losses.ranges == (lost,)
        directory.apply(Batch(refilled={lost.number: lost.stop}))
    with opened(tmp_path) as directory:
        assert directory.repair.losses.ranges == ()


def test_a_drive_opens_without_its_last_bodies_and_never_reuses_their_rowids(sample, tmp_path):
    with copied(sample, tmp_path) as directory:
        damage(directory, find(sample, "body", "leaf")[-1:])
    with opened(tmp_path) as directory:
        assert directory.writer.body(400) is None
        assert directory.last_body > 400


def test_totals_become_exact_although_rows_change_while_they_are_counted(sample, directory):
    pages, rng = find(sample, "usage", "leaf")[:1], Random(2)
    damage(directory, pages)
    scrub(directory, pages)
    assert directory.repair.losses.lacks_totals
    keys, (start, end) = (
        sorted(row[0] for row in sample[2]["head"]),
        directory.repair.losses.miscounted,
    )
    for stop in [*keys[50::50], end]:
        directory.recount(start, stop, directory.repair.cuts)
        heads = {key: replace(make_head(rng), row=key) for key in rng.sample(keys, 20)}
        directory.apply(Batch(heads=heads | dict.fromkeys(rng.sample(keys, 20))))
        start = stop
    verify_totals(directory)
    assert not directory.repair.losses.lacks_totals


@pytest.mark.parametrize("content", [b"\0", b"\xa5"])
def test_a_damaged_free_list_costs_no_row(sample, directory, content):
    damage(directory, [find_first_trunk(directory.index_file.read_cached(0, PAGE_BYTES))], content)
    directory.apply(Batch(bodies={1000: bytes(50_000)}))
    directory.apply(Batch(drop_bodies={1000}))
    assert [one.tree for one in directory.repair.cut_pages] == ["free list"]
    verify(directory, sample, ())


@pytest.mark.parametrize("freed", [(), range(200, 210)])
def test_a_free_list_that_sqlite_has_used_despite_its_zeros_is_dropped(sample, directory, freed):
    """Zeros are a valid last trunk, so only the commit that needs a page beyond it fails."""
    damage(directory, [find_first_trunk(directory.index_file.read_cached(0, PAGE_BYTES))], b"\0")
    directory.apply(Batch(drop_bodies=set(freed)))
    for rowid in range(1000, 1003):
        directory.apply(Batch(bodies={rowid: bytes(200_000 if freed else 3000)}))
    assert [one.tree for one in directory.repair.cut_pages] == ["free list"]
    read(directory, lambda index: index.check_pages())


def test_damaged_free_pages_are_overwritten(sample, directory):
    file = directory.index_file
    trunk = find_first_trunk(file.read_cached(0, PAGE_BYTES))
    pages = parse_trunk(file.read_cached(offset_of(trunk), PAGE_BYTES)).leaves
    damage(directory, pages)
    scrub(directory, pages)
    assert not find_mismatches(file.read_cached(0, 8 << 20))
    assert not directory.repair.cuts
    verify(directory, sample, ())


class DisconnectedFiles(FileOps):
    """A disk that fails all reads, except that the page cache still has the start of each file."""

    is_disconnected, direct = False, frozenset()

    def open_direct(self, path):
        fd = super().open_direct(path)
        self.direct |= {fd}
        return fd

    def read(self, fd, buffers, offset):
        if self.is_disconnected and (offset > 20 * PAGE_BYTES or fd in self.direct):
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        return super().read(fd, buffers, offset)


def test_no_page_is_dropped_while_the_whole_disk_fails(sample, tmp_path):
    files = DisconnectedFiles()
    with copied(sample, tmp_path, files) as directory:
        damage(directory, find(sample, "head", "leaf")[:1])
        files.is_disconnected = True
        with pytest.raises(OSError, match="Input/output error"):
            read(directory, lambda index: index.scan(b"", None, 1000))
        assert not directory.repair.cuts


@pytest.mark.parametrize("content", [b"\xa5", b"\0"])
def test_no_page_is_dropped_while_the_disk_returns_only_garbage(sample, tmp_path, content):
    class Confused(FileOps):
        is_confused = False

        def read(self, fd, buffers, offset):
            count = super().read(fd, buffers, offset)
            for buffer in buffers * self.is_confused:
                buffer[:] = content * len(buffer)
            return count

    with copied(sample, tmp_path, files := Confused()) as directory:
        damage(directory, [page := find(sample, "head", "leaf")[0]], content)
        files.is_confused = True
        with pytest.raises(OSError, match="wrong bytes"):
            LivePages(directory.writer, directory.index_file).confirm(BadPageError(page))


def test_a_page_that_is_intact_on_a_second_read_is_not_dropped(sample, directory):
    page = find(sample, "head", "leaf")[0]
    content = directory.index_file.read_cached(offset_of(page), PAGE_BYTES)
    damage(directory, [page])
    pages = LivePages(directory.writer, directory.index_file)
    with pytest.raises(BadPageError) as raised:
        pages.read(page)
    os.pwrite(directory.free_pages._fd, content, offset_of(page))
    with pytest.raises(OSError, match="wrong bytes"):
        pages.confirm(raised.value)


@pytest.mark.parametrize("method", ["heads", "scan", "scan_flags", "scrub"])
def test_zeros_in_place_of_the_end_of_a_long_key_hide_no_row(directory, method):
    """SQLite notices nothing, and the changed key misleads its searches for the neighbours as well."""
    keys = [object_row(BUCKETS[9], b"k" * 1000 + b"end%02d" % number) for number in range(12)]
    directory.apply(
        Batch(heads={key: HeadRow(key, Ballot(1, 0, 0), CHOSEN | LIVE, b"s", b"") for key in keys})
    )
    for key in keys[::3]:
        directory.checkpoint(0, 0)
        at = directory.index_file.read_cached(0, 8 << 20).rindex(key[-9:])
        damage(directory, [at // PAGE_BYTES + 1], b"\0")

        def is_known(key, index):
            if method == "heads":
                return key in index.heads([key]) or key in index.losses
            if method == "scrub":
                return index.checked_heads(b"", None, 1000)
            return getattr(index, method)(key, key + b"\0", 1) or key in index.losses

        assert all(read(directory, partial(is_known, one)) for one in keys)
        assert key in directory.repair.losses
    assert not find_table_damage(directory.writer._db, "head")


def test_zeros_in_place_of_the_end_of_a_long_key_do_not_put_it_into_a_gap(directory):
    key = object_row(BUCKETS[9], b"k" * 1000 + b"the end")
    directory.apply(Batch(heads={key: HeadRow(key, Ballot(1, 0, 0), CHOSEN | LIVE, b"s", b"")}))
    directory.checkpoint(0, 0)
    at = directory.index_file.read_cached(0, 8 << 20).rindex(key[-9:])
    damage(directory, [at // PAGE_BYTES + 1], b"\0")
    before, _ = read(directory, lambda index: index.neighbours(object_row(BUCKETS[9], b"kl")))
    assert before >= key or key in directory.repair.losses


def test_zeros_in_place_of_the_end_of_a_long_key_mislead_no_write(directory):
    """A cached row is written without being read."""
    keys = [object_row(BUCKETS[9], b"k" * 1000 + b"end%02d" % number) for number in range(12)]

    def write(ballot):
        heads = {key: HeadRow(key, ballot, CHOSEN | LIVE, b"s", b"") for key in keys}
        directory.apply(Batch(heads=heads))

    write(Ballot(1, 0, 0))
    directory.checkpoint(0, 0)
    content = directory.index_file.read_cached(0, 8 << 20)
    damage(directory, [content.rindex(key[-9:]) // PAGE_BYTES + 1 for key in keys[2::3]], b"\0")
    write(Ballot(2, 0, 0))
    rows = read(directory, lambda index: index.scan_flags(b"", None, 1000))
    assert [(row, ballot.hlc) for row, ballot, _ in rows if row in keys] == [
        (key, 2) for key in keys
    ]


def test_the_free_list_is_read_from_the_disk_before_commits_are_held(sample, tmp_path):
    first_reads = {}

    class WatchedFiles(FileOps):
        directory = None

        def read(self, fd, buffers, offset):
            if self.directory:
                first_reads.setdefault(offset, self.directory._committing.unchecked.locked())
            return super().read(fd, buffers, offset)

    with copied(sample, tmp_path, files := WatchedFiles()) as files.directory:
        assert not files.directory.repair.check_free_list()
        assert [*first_reads.values()] == [False, False]  # page 1 and the trunk


def test_corrupt_bodies_count_again_once_a_cut_is_repaired(sample, directory):
    errors = []
    health = SimpleNamespace(report_error=lambda *error: errors.append(error))
    recovery = IndexRecovery(directory, None, None, None, health, None, [].append, [].append)
    damage(directory, find(sample, "body", "leaf")[:1])
    read(directory, lambda index: index.body(1))
    recovery.report()
    recovery.report_bad_body()
    assert len(errors) == 1
    directory.repair.release(directory.repair.cuts)
    recovery.report_bad_body()
    assert len(errors) == 2


class BadSectorFiles(FileOps):
    """A disk that cannot read one page of the database file."""

    def __init__(self, root, page):
        super().__init__()
        self._inode, self._offset = (root / INDEX_FILE).stat().st_ino, offset_of(page)

    def read(self, fd, buffers, offset):
        is_hit = offset <= self._offset < offset + sum(map(len, buffers))
        if is_hit and os.fstat(fd).st_ino == self._inode:
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        return super().read(fd, buffers, offset)


@pytest.mark.parametrize("state", ["corrupt", "unreadable", "detached"])
def test_a_drive_that_returns_after_a_fault_loses_only_its_damaged_page(sample, tmp_path, state):
    page = find(sample, "head", "leaf")[9]
    with copied(sample, tmp_path) as directory:
        damage(directory, [page])
        if state == "detached":
            scrub(directory, [page])
    files = None if state == "corrupt" else BadSectorFiles(tmp_path, page)
    with opened(tmp_path, files, check_index=True) as directory:
        assert len(directory.repair.losses.ranges) == 1
        assert verify(directory, sample, {"head"})


@pytest.mark.parametrize("tree", ["ctl", "head"])
def test_an_unreadable_page_that_keeps_a_drive_out_counts_as_an_io_error(sample, tmp_path, tree):
    (page,) = (page for name, path, _, page in sample[1] if (name, path) == (tree, "/"))
    with copied(sample, tmp_path) as directory:
        damage(directory, [page])
    files = BadSectorFiles(tmp_path, page)
    with pytest.raises(OSError, match="Input/output"), opened(tmp_path, files, check_index=True):
        pass
