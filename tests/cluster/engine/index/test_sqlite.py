"""The index writes all of a batch or nothing, keeps order, and never takes a damaged row for a missing one."""

import itertools
import random
import subprocess
import threading
import time
from functools import partial

import apsw
import pytest

import cluster.engine.index.sqlite as sqlite_module
import cluster.engine.rows.common_prefixes as roll_up_module
from cluster.base.clock import Ballot
from cluster.base.ids import BucketId, DataId, RowKey
from cluster.base.path_sizes import INLINE_LIMIT
from cluster.engine.index.reads import queries
from cluster.engine.index.reads.scans import MAX_JOINED_BYTES
from cluster.engine.index.rows import (
    Batch,
    HeadRow,
    ShardRow,
    pack_bodies,
    unpack_bodies,
)
from cluster.engine.index.schema import IndexVersionError
from cluster.engine.index.sqlite import (
    CHECKSUM_VFS,
    INDEX_FILE,
    PAGE_BYTES,
    Index,
)
from cluster.engine.index.totals import QUEUED_REPAIRS
from cluster.engine.rows.common_prefixes import roll_up
from cluster.register.keys import object_row
from cluster.register.messages import CHOSEN, GONE, LIVE, ScanRow, Skip
from tests.support.drives.index_batches import BUCKET, everything_in, some_batch
from tests.support.drives.memory.index import MemoryIndex

DATA, OTHER = DataId(b"d" * 16), DataId(b"e" * 16)
OWNER = object_row(BUCKET, b"owner")


def head(key: bytes, flags: int = LIVE, state: bytes = b"state") -> HeadRow:
    return HeadRow(object_row(BUCKET, key), Ballot(1, 2, 3), flags, state, b"")


def heads(*rows: HeadRow) -> Batch:
    return Batch(heads={row.row: row for row in rows})


@pytest.fixture
def index(tmp_path):
    opened = Index(tmp_path, writable=True)
    yield opened
    opened.close()


def test_a_row_reads_back_as_written_and_a_missing_row_is_absent(index):
    row = head(b"a")
    index.apply(heads(row))
    assert index.heads([row.row, object_row(BUCKET, b"b")]) == {row.row: row}
    index.apply(Batch(chosen={row.row}))
    found = index.heads([row.row])[row.row]
    assert found is not None
    assert found.flags == LIVE | CHOSEN
    index.apply(Batch(heads={row.row: None}))
    assert index.heads([row.row]) == {}


def test_rows_beyond_the_limit_of_one_statement_are_handled(index):
    rows = [head(b"%04d" % number) for number in range(333)]
    index.apply(Batch(heads={r.row: r for r in rows}, chosen={r.row for r in rows[:100]}))
    assert len(index.heads([row.row for row in rows])) == 333
    assert index.count("head") == 333
    # Rows written by the batch carry their own flags, so `chosen` applies to other rows.
    assert index.heads([rows[0].row])[rows[0].row].flags == LIVE | CHOSEN


@pytest.mark.parametrize("crc", ["crc + 1", "'text'", "x'ff00ff'"])
@pytest.mark.parametrize(
    ("limit", "largest"),
    [(5, 0), (50, 0), (50, MAX_JOINED_BYTES - 999), (50, MAX_JOINED_BYTES + 1)],
)
def test_a_page_returns_arbitrary_bytes_unchanged_and_reports_a_damaged_row(
    index, limit, largest, crc
):
    """Rows are joined, and those that are too large for that come one by one."""
    rng = random.Random(1)
    contents = [
        b"",
        b"\0",
        b"\xff\0\xfe",
        b"\xef\xbb\xbf",
        *(rng.randbytes(n) for n in range(5, 200)),
    ]
    rows = [
        HeadRow(
            object_row(BUCKET, key),
            Ballot(n, 0, 1),
            n % 8,
            rng.choice(contents),
            rng.choice(contents),
        )
        for n, key in enumerate(sorted(contents))
    ]
    rows[20] = HeadRow(rows[20].row, rows[20].ballot, 0, bytes(largest), b"")
    index.apply(heads(*rng.sample(rows, len(rows))))
    index._db.execute(f"UPDATE head SET crc = {crc} WHERE row = ?", (rows[3].row,))
    reader = Index(index.path.parent)
    assert reader.scan(RowKey(b""), None, limit) == [
        ScanRow(r.row, None if r is rows[3] else r.ballot.pack(), r.flags, r.state)
        for r in rows[:limit]
    ]
    assert reader.scan(RowKey(b"\xff"), None, limit) == []
    checked = [(r.row, None if r is rows[3] else r) for r in rows[:limit]]
    assert reader.checked_heads(RowKey(b""), None, limit) == checked
    assert reader.heads([row for row, _ in checked]) == dict(checked)
    reader.close()


def test_a_page_is_compiled_once_and_holds_no_snapshot(index):
    reader, compiled = Index(index.path.parent), []
    reader._db.authorizer = lambda *asked: compiled.append(asked) or apsw.SQLITE_OK
    assert reader.scan(RowKey(b""), None, 5) == []
    compiled.clear()
    index.apply(heads(head(b"new")))
    assert len(reader.scan(RowKey(b""), None, 7)) == 1
    assert compiled == []
    reader.close()


@pytest.mark.parametrize("count", [1, 9, 10, 100])
def test_flags_and_deletions_of_bodies_hit_exactly_the_named_rows(index, count):
    rows = [head(b"%04d" % number) for number in range(200)]
    index.apply(Batch(heads={r.row: r for r in rows}, bodies=dict.fromkeys(range(200), b"data")))
    named = set(range(0, 2 * count, 2))
    index.apply(Batch(chosen={rows[number].row for number in named}, drop_bodies=named))
    found = index.heads([row.row for row in rows])
    assert {n for n, row in enumerate(rows) if found[row.row].flags & CHOSEN} == named
    assert index.small_bodies(range(200)).keys() == set(range(200)) - named


@pytest.mark.parametrize("others", [0, 1000])  # more than one statement takes
def test_a_batch_is_written_as_a_whole_or_not_at_all(index, others):
    index.apply(Batch(bodies={7: b"data"}))
    many = {100 + number: b"" for number in range(others)}
    with pytest.raises(apsw.ConstraintError):
        index.apply(Batch(heads={OWNER: head(b"owner")}, bodies={8: b"more", **many, 7: b"again"}))
    assert index.heads([OWNER]) == {}
    assert index.body(8) is None
    index.apply(Batch(bodies={8: b"more"}))
    assert index.body(8) == b"more"
    assert index.last_body() == 8


@pytest.mark.parametrize("seed", range(5))
def test_every_change_has_the_same_effect_as_in_the_simulated_index(index, seed):
    rng, rowids, memory = random.Random(seed), itertools.count(1), MemoryIndex()
    for _ in range(30):
        batch = some_batch(rng, rowids)
        index.apply(batch)
        memory.apply(batch)
        assert everything_in(index) == everything_in(memory)
        assert int(index.value(QUEUED_REPAIRS) or 0) == index.count("heal")


def test_a_long_repair_queue_is_not_read_to_its_end_to_be_counted(index, monkeypatch):
    """Every status asks for the length, and during a rebuild the queue has an entry for each shard of the drive."""
    monkeypatch.setattr(sqlite_module, "ROWS_PASSED", 10)
    index.apply(Batch(repair_if_absent={(DataId(b"%016d" % n), 0): OWNER for n in range(2000)}))
    index.apply(Batch(drop_garbage=[DataId(b"%016d" % 7)]))
    pages = index._db.status(apsw.SQLITE_DBSTATUS_CACHE_MISS)[0]
    index.drop_cache()
    assert index.count_missing_shards([DataId(b"%016d" % 8)]) == 1998
    assert index._db.status(apsw.SQLITE_DBSTATUS_CACHE_MISS)[0] - pages < 10


def test_a_row_with_the_content_of_another_is_detected(index, tmp_path):
    index.apply(heads(head(b"a"), head(b"b", state=b"other")))
    index.apply(Batch(bodies={1: b"one", 2: b"two"}))
    index._db.execute(
        "UPDATE head SET state=(SELECT state FROM head WHERE row=?1), crc=(SELECT crc FROM head WHERE row=?1) "
        "WHERE row=?2",
        (object_row(BUCKET, b"b"), object_row(BUCKET, b"a")),
    )
    index._db.execute("UPDATE body SET data=x'00' WHERE id=2")
    assert index.heads([object_row(BUCKET, b"a")]) == {object_row(BUCKET, b"a"): None}
    assert index.scan(object_row(BUCKET, b""), None, 10)[0].ballot is None
    assert index.body(1) == b"one"
    assert index.body(2) is None
    assert index.small_bodies([1, 2]) == {1: b"one"}


def test_only_small_bodies_are_read_along_with_rows(index):
    sizes = {1: 0, 2: INLINE_LIMIT, 3: INLINE_LIMIT + 1, **dict.fromkeys(range(4, 90), 1)}
    index.apply(Batch(bodies={rowid: bytes(size) for rowid, size in sizes.items()}))
    found = index.small_bodies([*sizes, 99])
    assert {rowid: len(data) for rowid, data in found.items()} == {
        rowid: size for rowid, size in sizes.items() if size <= INLINE_LIMIT
    }


def test_a_flipped_bit_in_any_page_is_an_error_and_never_a_missing_row(tmp_path):
    rows = [head(b"%04d" % number, state=bytes(300)) for number in range(200)]
    index = Index(tmp_path, writable=True)
    index.apply(heads(*rows))
    index.checkpoint()
    index.close()
    path = tmp_path / INDEX_FILE
    clean = path.read_bytes()
    pages = len(clean) // PAGE_BYTES
    assert pages > 15
    noticed = 0
    for page in range(1, pages):
        damaged = bytearray(clean)
        damaged[page * PAGE_BYTES + 1000] ^= 4
        path.write_bytes(damaged)
        (tmp_path / f"{INDEX_FILE}-wal").unlink(missing_ok=True)
        found = {}
        try:
            reading = Index(tmp_path)
            try:
                found = reading.heads([row.row for row in rows])
            finally:
                reading.close()
        except apsw.Error:
            noticed += 1
            continue
        assert found == {row.row: row for row in rows}, f"page {page}"
    assert noticed > 10


def test_an_index_of_another_version_is_refused(tmp_path):
    Index(tmp_path, writable=True).close()
    db = apsw.Connection(str(tmp_path / INDEX_FILE), vfs=CHECKSUM_VFS)
    db.execute("PRAGMA user_version=99")
    db.close()
    with pytest.raises(IndexVersionError, match="version 99"):
        Index(tmp_path, writable=True)


def test_a_reader_sees_what_is_committed_and_cannot_write(index, tmp_path):
    reader = Index(tmp_path)
    index.apply(heads(head(b"a")))
    assert reader.heads([object_row(BUCKET, b"a")])
    with pytest.raises(apsw.Error):
        reader.apply(heads(head(b"b")))
    reader.close()


def test_the_log_file_is_kept_and_its_size_is_reported(tmp_path):
    index = Index(tmp_path, writable=True)
    index.apply(Batch(bodies={number: bytes(3000) for number in range(100)}))
    assert index.log_bytes >= 100 * PAGE_BYTES
    index.checkpoint()
    index.apply(heads(head(b"a")))
    assert index.log_bytes < 10 * PAGE_BYTES
    index.close()
    assert (tmp_path / f"{INDEX_FILE}-wal").stat().st_size >= 100 * PAGE_BYTES


def heal_rows(index):
    return list(index._db.execute("SELECT data_id, position, owner, reason FROM heal"))


def test_a_repair_entry_is_added_only_if_the_shard_is_missing(index):
    shard = ShardRow(data_id=DATA, position=1, owner=OWNER, payload_bytes=5)
    index.apply(Batch(shards=[shard], repair_if_absent={(DATA, 1): OWNER, (OTHER, 1): OWNER}))
    assert heal_rows(index) == [(OTHER, 1, OWNER, "not staged at commit")]
    # A corrupt shard stays in the repair queue until it is replaced.
    index.apply(Batch(repair_entries={(DATA, 1): (OWNER, "bad")}))
    assert index.count("heal") == 2
    index.apply(Batch(repair_entries={(DATA, 1): None, (OTHER, 1): None}))
    assert index.count("heal") == 0


def test_garbage_keeps_its_first_due_time(index):
    index.apply(Batch(garbage={DATA: 100, OTHER: 50}))
    index.apply(Batch(garbage={OTHER: 5000}))
    assert index.due_garbage(49, 10) == []
    assert index.due_garbage(99, 10) == [(OTHER, 50)]
    assert index.due_garbage(100, 1) == [(OTHER, 50)]
    index.apply(Batch(drop_garbage=[OTHER]))
    assert index.due_garbage(100, 10) == [(DATA, 100)]


def test_shards_are_found_by_position_and_together(index):
    rows = [
        ShardRow(data_id=DATA, position=p, owner=OWNER, payload_bytes=p, digests=b"x", body=p)
        for p in (0, 3)
    ]
    index.apply(Batch(shards=rows))
    assert index.shard(DATA, 3) == rows[1]
    assert index.shard(DATA, 1) is None
    assert index.shards_of(DATA) == rows
    index.apply(Batch(drop_shards=[(DATA, 0)]))
    assert index.shards_of(DATA) == rows[1:]


def test_a_small_shard_that_is_written_again_leaves_no_body_behind(index):
    for rowid in (1, 2):
        row = ShardRow(data_id=DATA, position=0, owner=OWNER, payload_bytes=4, body=rowid)
        index.apply(Batch(bodies={rowid: b"data"}, shards=[row]))
    assert (index.body(1), index.body(2)) == (None, b"data")


def test_control_values_and_fences_round_trip(index):
    index.apply(
        Batch(
            ctl={"ceiling_ms": b"77", "epoch": b"3", "gc_floor": Ballot(5, 0, 1).pack()},
            fences={BUCKET: (4, False), BucketId(b"x" * 16): (2, True)},
        )
    )
    control = index.control()
    assert (control.ceiling_ms, control.epoch, control.gc_floor) == (77, 3, Ballot(5, 0, 1))
    assert control.fences == {BUCKET: 4, BucketId(b"x" * 16): 2}
    assert control.dead == {BucketId(b"x" * 16)}


def test_a_rolled_up_page_reads_a_limited_number_of_rows_and_is_continued(index, monkeypatch):
    monkeypatch.setattr(roll_up_module, "ROWS_SEEN", 128)
    dead = [head(b"p/%04d" % number, flags=CHOSEN) for number in range(500)]
    index.apply(heads(*dead, head(b"z")))
    cursor, found, asked = object_row(BUCKET, b""), [], 0
    while cursor is not None:
        rows, cursor = roll_up(
            partial(index.scan_past, skip=Skip.NOTHING), cursor, None, 10, b"/", 17
        )
        found += [row.row for row in rows]
        asked += 1
    assert found == [object_row(BUCKET, b"z")]
    assert asked == 4


def test_a_prefix_without_a_successor_ends_the_scan(index):
    last = RowKey(b"\xff" * 20)
    index.apply(Batch(heads={last: HeadRow(last, Ballot(1, 2, 3), LIVE, b"", b"")}))
    rows, cursor = roll_up(
        partial(index.scan_past, skip=Skip.NOTHING), RowKey(b"\xff"), None, 10, b"\xff", 0
    )
    assert [row.row for row in rows] == [last]
    assert cursor is None


def test_packed_bodies_unpack():
    bodies = {b"a" * 16: 1, b"b" * 16: 1 << 40}
    assert unpack_bodies(pack_bodies(bodies.items())) == bodies
    assert unpack_bodies(b"") == {}


def test_a_checkpoint_restarts_the_log_though_a_reader_held_it_up_at_first(index, tmp_path):
    """A reader blocks the checkpoint of later frames, much as a busy writer keeps adding frames."""
    reader, checkpointer = Index(tmp_path), Index(tmp_path)
    index.apply(Batch(bodies={1: bytes(100_000)}))
    reader._db.execute("BEGIN")
    assert reader.body(1) is not None
    index.apply(Batch(bodies={2: bytes(100_000)}))
    leaving = threading.Timer(0.05, reader._db.execute, ["COMMIT"])
    leaving.start()
    checkpointer.checkpoint()
    leaving.join()
    index.apply(Batch(bodies={3: b"small"}))
    assert index.log_bytes < 50_000
    reader._db.execute("BEGIN")
    assert reader.body(3) is not None
    index.apply(Batch(bodies={4: b"small"}))
    with pytest.raises(apsw.BusyError):  # waiting for a long reader would also block the writer
        checkpointer.checkpoint()
    reader.close()
    checkpointer.close()


@pytest.fixture
def disk(tmp_path):
    """A file system of its own, which can be frozen."""
    image, directory = tmp_path / "image", tmp_path / "disk"
    directory.mkdir()
    with image.open("wb") as file:
        file.truncate(64 << 20)
    try:
        subprocess.run(["mkfs.ext4", "-q", image], check=True, capture_output=True)
        subprocess.run(["mount", "-o", "loop", image, directory], check=True, capture_output=True)
    except OSError, subprocess.CalledProcessError:
        pytest.skip("file systems cannot be mounted here")
    yield directory
    subprocess.run(["umount", "--lazy", directory], check=True)


def test_a_disk_that_hangs_while_it_commits_stops_no_other_thread(disk):
    index = Index(disk, writable=True)
    index.apply(Batch(bodies={1: b"one"}))
    index.close()
    index = Index(disk, writable=True)
    subprocess.run(["fsfreeze", "-f", disk], check=True)
    with subprocess.Popen(["sh", "-c", f"sleep 3; fsfreeze -u {disk}"]) as thaw:
        committing = threading.Thread(target=index.apply, args=[Batch(bodies={2: b"two"})])
        committing.start()
        time.sleep(0.5)
        assert thaw.poll() is None, "this thread has waited for the disk"
        assert committing.is_alive()
    committing.join()
    assert index.body(2) == b"two"
    index.close()


def test_a_log_that_is_truncated_gives_its_space_back_and_loses_nothing(tmp_path):
    index = Index(tmp_path, writable=True)
    index.apply(heads(head(b"a")))
    index.apply(Batch(bodies={number: bytes(3000) for number in range(100)}))
    assert index.log_file_bytes >= 100 * PAGE_BYTES
    index.checkpoint(truncate=True)
    assert index.log_file_bytes == 0
    index.close()
    again = Index(tmp_path, writable=True)
    assert again.heads([object_row(BUCKET, b"a")])
    again.close()


def test_long_reads_stop_at_the_end_of_their_time_slice(index, monkeypatch):
    rows = [
        HeadRow(
            RowKey(b"b" * 17 + b"%03d" % n),
            Ballot(7 if n == 499 else 8, 0, 0),
            CHOSEN | GONE,
            b"",
            b"",
        )
        for n in range(500)
    ]
    index.apply(Batch(heads={one.row: one for one in rows}, hints={one.row: 1 for one in rows}))
    for seconds, is_whole in (60, True), (0, False):
        monkeypatch.setattr(queries, "SLICE_SECONDS", seconds)
        index.begin_slice()
        for found, cursor in (
            index.scan_past(rows[0].row, None, 1000, Skip.NOTHING),
            index.tombstones(rows[0].row, None, 9, 1000),
        ):
            assert found
            assert (cursor is None) == is_whole
            assert [one.row for one in found] == [r.row for r in rows if is_whole or r.row < cursor]
        backlog = index.backlog(())
        assert (backlog.hints, backlog.oldest_hint_ms) == (500, 7 if is_whole else 0)
