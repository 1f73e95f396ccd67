"""An index on another disk survives its move, and is never mistaken when it is absent, stale or another drive's."""

import errno
import itertools
import shutil
import threading
from contextlib import suppress

import attrs
import pytest

from cluster.drives.disk_errors import DiskErrorKind
from cluster.drives.drive import DriveState
from cluster.engine.index.rows import Batch
from cluster.engine.index.sqlite import INDEX_FILE
from cluster.engine.local.external_index.location import (
    IndexUnavailableError,
    find_index,
    has_external_index,
)
from cluster.engine.local.file_system.file_ops import FileOps
from cluster.standing.rule import Standing
from cluster.state.directory import STANDING_FILE
from tests.cluster.engine.local.failing_writes import ALL_ACTIVE, commit
from tests.cluster.engine.local.slots import SETTINGS, Machine, until
from tests.support.drives.index_moves import Crash, Interrupted, move, opened
from tests.support.waiting import until as until_true


@pytest.fixture
def ssd(tmp_path):
    (tmp_path / "ssd").mkdir()
    return tmp_path / "ssd"


@pytest.fixture
def root(tmp_path):
    (tmp_path / "drive").mkdir()
    with opened(tmp_path / "drive") as directory:
        return directory.root


@pytest.mark.long
@pytest.mark.parametrize("error", [Crash(), OSError(errno.EIO, "failed")], ids=["crash", "error"])
@pytest.mark.parametrize(("before", "after"), [(False, True), (True, True), (True, False)])
def test_a_move_can_be_interrupted_at_any_step(root, ssd, before, after, error):
    def fail():
        raise error

    for step in itertools.count(1):
        move(root, ssd, outward=before)
        with opened(root) as directory:
            directory.apply(Batch(ctl={"step": b"%d" % step}))
        with suppress(Crash, OSError):
            move(root, ssd, outward=after, files=(files := Interrupted(step, fail)))
        with opened(root, ssd) as directory:
            assert directory.writer.value("step") == b"%d" % step
            assert set(ssd.iterdir()) <= {directory.index_root}
        if files.steps > 0:
            break
    assert step > 6
    assert has_external_index(root) == after == len(list(ssd.iterdir()))


def test_a_copy_that_reads_back_differently_is_not_used(root, ssd):
    class Lying(FileOps):
        def append(self, fd, offset, buffers):
            return super().append(fd, offset, [bytes(one)[::-1] for one in buffers])

    with pytest.raises(OSError, match="other bytes"):
        move(root, ssd, files=Lying())
    assert not has_external_index(root)
    assert not any(ssd.iterdir())


def test_a_copied_drive_uses_only_a_copied_index(root, ssd, tmp_path):
    move(root, ssd)
    copy = shutil.copytree(root, tmp_path / "copy", symlinks=True)
    with pytest.raises(IndexUnavailableError, match="this is a copy"), opened(copy, ssd):
        pass
    with opened(copy, other := shutil.copytree(ssd, tmp_path / "other")):
        assert (find_index(root).parent, find_index(copy).parent) == (ssd, other)


def test_both_parts_may_be_mounted_elsewhere(root, ssd, tmp_path):
    move(root, ssd)
    with opened(root.rename(tmp_path / "a"), ssd.rename(tmp_path / "b")) as directory:
        assert directory.index_root.parent == tmp_path / "b"


async def move_first(slots, directory):
    drive = slots.drives[0]
    slots.keepers[drive.drive_id].move_index(drive, directory)
    await until(slots, *ALL_ACTIVE)
    return slots.keepers[drive.drive_id]


async def test_a_drive_waits_for_its_index_and_then_gives_it_up(tmp_path, ssd):
    async with Machine(tmp_path).open() as slots:
        assert (await move_first(slots, tmp_path / "absent")).move_failure
        keeper = await move_first(slots, ssd)
        away = ssd.rename(tmp_path / "away")
        ssd.mkdir()
        await until_true(lambda: keeper.index_away_since is not None)
        assert not any(ssd.iterdir())
        assert not slots.find_damaged()
        slots.settings = attrs.evolve(SETTINGS, index_wait_seconds=0)
        assert slots.find_damaged() == [keeper.drive_id]
        away.rename(ssd)
        await until(slots, *ALL_ACTIVE)
        assert await commit(slots.drives[0])
        assert not slots.find_damaged()


async def test_a_stale_index_is_recognized_without_the_state_directory(tmp_path, ssd):
    machine = Machine(tmp_path)
    async with machine.open() as slots:
        await move_first(slots, ssd)
    index = machine.directory(0) / INDEX_FILE
    old = index.read_bytes()
    async with machine.open() as slots:
        assert await commit(slots.drives[0])
    index.write_bytes(old)
    for witness in tmp_path.rglob(STANDING_FILE):
        witness.unlink()
    async with machine.open() as slots:
        assert slots.keepers[slots.drives[0].drive_id].verdict.standing is Standing.ROLLED_BACK


async def test_each_disk_has_its_own_errors(tmp_path, ssd):
    async with Machine(tmp_path).open() as slots:
        await move_first(slots, ssd)
        for place in "meta.db page 7", "meta.db-wal", "format.json":
            slots.drives[0].health.report_error(DiskErrorKind.READ, place, "failed")
        status = await slots.drives[0].status()
        assert (status.errors.read, status.index.errors.read) == (1, 2)


async def test_a_move_that_hangs_is_reported_and_ends_by_itself(tmp_path, ssd):
    resume = threading.Event()
    async with Machine(tmp_path).open() as slots:
        slots.files = Interrupted(1, resume.wait)
        slots.settings = attrs.evolve(SETTINGS, hung_seconds=0.1)
        slots.keepers[slots.drives[0].drive_id].move_index(slots.drives[0], ssd)
        try:
            await until_true(lambda: slots.drives[0].state is DriveState.HUNG)
            assert str(ssd) in slots.drives[0].reason
        finally:
            slots.settings = SETTINGS
            resume.set()
        await until(slots, *ALL_ACTIVE)
        assert slots.drives[0].directory.external_index
