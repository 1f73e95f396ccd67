"""Damage in the committed part of a log is never mistaken for a crash, and other damage loses no data."""

import random
from contextlib import contextmanager

import apsw
import pytest

from cluster.engine.index.file_format.log_frames import offset_of_frame
from cluster.engine.index.group_commit import COMMIT_SEQ
from cluster.engine.index.rows import Batch
from cluster.engine.index.sqlite import CHECKSUM_VFS, INDEX_FILE, PAGE_BYTES
from cluster.engine.local.directory import DriveDirectory
from tests.support.drives.bad_sectors import BadSectors
from tests.support.drives.benches import LocalBench

LOG = f"{INDEX_FILE}-wal"
COMMITS = 6
KINDS = pytest.mark.parametrize("kind", ["unreadable", "zeros", "garbage", "bit"])


@pytest.fixture
def bench(tmp_path):
    bench = LocalBench(tmp_path)
    bench.tools = BadSectors()
    return bench


@contextmanager
def opened(bench, *, is_killed=True, **options):
    drive = bench.plan.slots[0].member.drive
    directory = DriveDirectory(
        bench.root, drive, bench.tools, CHECKSUM_VFS, ballast_bytes=0, **options
    )
    try:
        yield directory
    finally:
        directory.close(checkpoint=not is_killed)
        directory.release()


def commit(directory, number, size=5000):
    """Returns the offset at which the log then ends."""
    directory.apply(Batch(bodies={number: b"x" * size}, ctl={COMMIT_SEQ: b"%d" % number}))
    return offset_of_frame(directory.checkpointer.log_bytes // PAGE_BYTES)


def fill(directory):
    """Makes some commits in a log that has been longer before. Returns where each of them ends."""
    commit(directory, 0, 200_000)
    directory.checkpoint(0, 1 << 30)
    return [commit(directory, number) for number in range(1, COMMITS + 1)]


def damage(bench, kind, offset):
    if kind == "unreadable":
        bench.tools.offsets[bench.root / LOG] = offset
        return
    with (bench.root / LOG).open("r+b") as file:
        file.seek(offset)
        bit = bytes([file.read(1)[0] ^ 1])
        file.seek(offset if kind == "bit" else offset - offset % PAGE_BYTES)
        garbage = random.Random(1).randbytes(PAGE_BYTES)
        file.write({"zeros": bytes(PAGE_BYTES), "garbage": garbage, "bit": bit}[kind])


def require_refused(bench):
    with pytest.raises(apsw.CorruptError, match="its log"), opened(bench):
        pass


@KINDS
def test_damage_before_the_last_commits_is_found_without_a_watermark(bench, kind):
    with opened(bench) as directory:
        ends = fill(directory)
    intact = (bench.root / LOG).read_bytes()
    for offset in range(20, ends[-3], PAGE_BYTES):
        (bench.root / LOG).write_bytes(intact)
        damage(bench, kind, offset)
        require_refused(bench)
    require_refused(bench)


def test_damage_is_found_in_a_log_that_is_read_in_several_pieces(bench):
    with opened(bench) as directory:
        ends = [commit(directory, number, 500_000) for number in range(1, COMMITS + 1)]
    with opened(bench) as directory:
        assert directory.durable == COMMITS
    damage(bench, "bit", ends[-2] - 100)
    require_refused(bench)


@KINDS
def test_damage_in_the_unused_part_costs_nothing(bench, kind):
    with opened(bench) as directory:
        ends = fill(directory)
    damage(bench, kind, ends[-1] + 3 * PAGE_BYTES)
    with opened(bench) as directory:
        assert directory.durable == COMMITS


def test_a_clean_stop_leaves_nothing_to_damage(bench):
    with opened(bench, is_killed=False) as directory:
        fill(directory)
    assert (bench.root / LOG).stat().st_size == 0


def test_the_remains_of_several_torn_commits_do_not_count_as_damage(bench):
    with opened(bench) as directory:
        fill(directory)
    for size in (200_000, 100_000, 20_000, 20_000):
        with opened(bench) as directory:
            assert directory.durable == COMMITS
            start = offset_of_frame(directory.checkpointer.log_bytes // PAGE_BYTES)
            commit(directory, COMMITS + 1, size)
        damage(bench, "zeros", start + 2 * PAGE_BYTES)


def test_an_unreadable_end_is_a_loss_unless_the_last_commit_is_known(bench):
    with opened(bench) as directory:
        ends = fill(directory)
    damage(bench, "unreadable", ends[-1] - 100)
    require_refused(bench)
    with opened(bench, acknowledged=COMMITS - 1, knows_last_commit=True) as directory:
        assert (directory.durable, directory.rollback) == (COMMITS - 1, "")


def test_an_acknowledged_commit_is_not_cut_off_while_it_is_unreadable(bench):
    with opened(bench) as directory:
        damage(bench, "unreadable", fill(directory)[-1] - 100)
    known = {"acknowledged": COMMITS, "knows_last_commit": True}
    with pytest.raises(apsw.CorruptError, match="its log"), opened(bench, **known):
        pass
    bench.tools.offsets.clear()
    with opened(bench, **known) as directory:
        assert (directory.durable, directory.rollback) == (COMMITS, "")


def test_a_log_that_ends_before_its_checkpoint_is_not_replayed(bench):
    with opened(bench) as directory:
        ends = fill(directory)
        directory.checkpoint(0, 1 << 30)
    damage(bench, "bit", ends[-1] - 100)
    require_refused(bench)


@pytest.mark.parametrize("kind", ["zeros", "bit"])
def test_no_checkpoint_gives_a_damaged_frame_a_valid_checksum(bench, kind):
    with opened(bench, is_killed=False) as directory:
        damage(bench, kind, fill(directory)[0] - 100)
        for step in (
            lambda: directory.checkpoint(0, 0),
            lambda: directory.reclaim(0),
            directory.replace_log,
        ):
            with pytest.raises(apsw.CorruptError, match="its log"):
                step()
    require_refused(bench)
