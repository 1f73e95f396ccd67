"""Missing drives return to service, and drives can be added and removed. See test_returning_drives for failures."""

import shutil
import threading
from pathlib import Path

import apsw
import pytest
import trio

from cluster.base.errors import ConfigError
from cluster.base.ids import BucketId, DriveId
from cluster.drive_lifecycle.keeper import DriveNotOpened, DriveReturned
from cluster.drives.drive import DriveState
from cluster.engine.index.schema import SCHEMA_VERSION
from cluster.engine.index.sqlite import CHECKSUM_VFS, INDEX_FILE, Index
from cluster.engine.local.directory_lock import DriveLock
from cluster.engine.local.drive import LocalDrive
from cluster.engine.local.file_system.file_ops import FileOps
from cluster.engine.local.health import DriveTakenOut
from cluster.register.messages import Failed, Fence
from tests.cluster.engine.local.slots import Machine, until
from tests.support.drives.benches import ask


@pytest.fixture
def machine(tmp_path):
    return Machine(tmp_path)


async def test_an_absent_drive_returns_to_its_slot(machine):
    async with machine.open() as slots:
        first = slots.drives
        await until(slots, "active", "active", "active")
        machine.directory(1).rename(machine.root / "away")
        await until(slots, "active", "missing", "active")
        assert "mount the drive" in (await slots.drives[1].status()).reason
        assert [d.drive_id for d in slots.drives] == [d.drive_id for d in first]
        machine.directory(1).mkdir()
        await trio.sleep(0.1)
        assert not any(machine.directory(1).iterdir()), "an empty directory is an unmounted drive"
        machine.directory(1).rmdir()
        (machine.root / "away").rename(machine.directory(1))
        await until(slots, "active", "active", "active")
        assert machine.count(DriveTakenOut) == machine.count(DriveReturned) == 1
    assert all(isinstance(drive, LocalDrive) for drive in first)


async def test_a_drive_that_was_absent_at_startup_can_return_at_another_path(machine):
    async with machine.open():
        pass
    machine.directory(0).rename(machine.root / "away")
    async with machine.open() as slots:
        await until(slots, "missing", "active", "active")
        assert machine.count(DriveNotOpened) == 1
        shutil.copytree(
            machine.directory(1), machine.directory(0)
        )  # a clone of another drive is not accepted
        await trio.sleep(0.1)
        await until(slots, "missing", "active", "active")
        shutil.rmtree(machine.directory(0))
        (machine.root / "away").rename(machine.directory(0))
        await until(slots, "active", "active", "active")


async def test_a_drive_without_space_for_its_index_returns_when_space_is_freed(
    machine, monkeypatch
):
    """All drives of a set fill up together: if full drives were FAULTY, the data would be lost."""
    apply, is_full = Index.apply, True

    def out_of_space(self, batch):
        if is_full and Path(self._db.filename).parent == machine.directory(1):
            raise apsw.FullError("database or disk is full")
        apply(self, batch)

    async with machine.open() as slots:
        await until(slots, "active", "active", "active")
        monkeypatch.setattr(Index, "apply", out_of_space)
        replies = []
        slots.drives[1].submit(Fence(bucket=BucketId(bytes(16)), bucket_epoch=2), replies.append)
        await until(slots, "active", "exhausted", "active")
        assert isinstance(replies[0], Failed)
        assert "no space left even for deletions" in (await slots.drives[1].status()).reason
        await trio.sleep(0.1)
        await until(slots, "active", "exhausted", "active")
        is_full = False
        await until(slots, "active", "active", "active")
        is_full = True
        slots.drives[1].submit(Fence(bucket=BucketId(bytes(16)), bucket_epoch=2), replies.append)
        await until(slots, "active", "exhausted", "active")
    async with machine.open() as slots:  # the next start sees no fault either
        await until(slots, "active", "exhausted", "active")
        is_full = False
        await until(slots, "active", "active", "active")


async def test_a_drive_of_another_version_is_shown_and_the_others_start(machine):
    async with machine.open():
        pass

    def set_version(version):
        db = apsw.Connection(str(machine.directory(1) / INDEX_FILE), vfs=CHECKSUM_VFS)
        db.execute(f"PRAGMA user_version={version}")
        db.close()

    set_version(99)
    async with machine.open() as slots:
        await until(slots, "active", "wrong", "active")
        reason = (await slots.drives[1].status()).reason
        assert str(machine.directory(1)) in reason
        assert "version 99" in reason
        set_version(SCHEMA_VERSION)
        await until(slots, "active", "active", "active")


async def test_a_drive_locked_by_another_process_is_an_error_only_at_startup(machine):
    async with machine.open() as slots:
        with pytest.raises(BaseExceptionGroup) as refused:
            async with machine.open():
                pass
        assert refused.group_contains(ConfigError, match="in use by another", depth=1)
        await until(slots, "active", "active", "active")


async def test_an_index_that_cannot_be_opened_fails_the_drive(machine):
    async with machine.open():
        pass
    for log in machine.directory(1).glob("meta.db-*"):
        log.unlink()
    (machine.directory(1) / "meta.db").write_bytes(b"no database" * 1000)
    async with machine.open() as slots:
        await until(slots, "active", "faulty", "active")
        assert "the index is damaged" in (await slots.drives[1].status()).reason
        assert slots.drives[1].state is DriveState.FAULTY


async def test_a_node_starts_without_a_drive_whose_opening_hangs_and_takes_it_in_later(machine):
    gate = threading.Event()

    class Hanging(FileOps):
        def sync_directory(self, path):
            if path == machine.directory(1):
                gate.wait(120)
            super().sync_directory(path)

    async with machine.open():
        pass
    machine.files = Hanging()
    try:
        with trio.fail_after(60):
            async with machine.open(open_seconds=2) as slots:
                await until(slots, "active", "missing", "active")
                assert "still being opened" in (await slots.drives[1].status()).reason
                assert machine.count(DriveNotOpened) == 1
                gate.set()
                await until(slots, "active", "active", "active")
                assert machine.count(DriveReturned) == 1
    finally:
        gate.set()


async def test_drives_are_added_and_removed_while_the_others_serve(machine):
    async with machine.open() as slots:
        await until(slots, "active", "active", "active")
        others, (old, *_) = slots.drives[1:], slots.by_id
        new = DriveId(b"n" * 16)
        machine.directory(3).mkdir()
        await slots.add(machine.directory(3), new)
        assert isinstance(slots.by_id[new], LocalDrive)
        with pytest.raises(ConfigError, match="is open"):
            await slots.add(machine.directory(3), new)
        await slots.remove(old)
        assert old not in slots.by_id
        assert slots.drives[:2] == others
        DriveLock(machine.directory(0)).release()  # it is closed
        await trio.sleep(0.1)
        await until(slots, "active", "active", "active")
    machine.directory(0).rename(machine.root / "pulled")
    machine.directory(3).rename(machine.directory(0))
    async with machine.open() as slots:
        await until(slots, "active", "active", "active")
        assert new in slots.by_id
        assert old not in slots.by_id


async def test_a_dead_drive_can_be_removed(machine):
    async with machine.open() as slots:
        shutil.rmtree(machine.directory(1))
        machine.directory(1).mkdir()
        assert (await slots.drives[1].status()).state is DriveState.MISSING  # at once
        await until(slots, "active", "missing", "active")
        dead, new = slots.drives[1].drive_id, DriveId(b"n" * 16)
        await slots.add(machine.directory(1), new)
        await slots.remove(dead)
        await until(slots, "active", "active", "active")
    async with machine.open() as slots:
        await until(slots, "active", "active", "active")
        assert new in slots.by_id


@pytest.mark.parametrize("lost", ["shards", "shards/3a", "shards/ff"])
async def test_lost_shard_directories_are_recreated(machine, lost):
    kept, directory = machine.directory(0) / "shards/00/kept", machine.directory(0) / lost
    async with machine.open() as slots:
        shutil.rmtree(directory)
        with trio.fail_after(60):
            while not machine.count(DriveReturned):  # noqa: ASYNC110 - drives tell nobody
                await trio.sleep(0.01)
        assert len(list(machine.directory(0).glob("shards/*"))) == 256
        kept.touch()
    shutil.rmtree(directory)
    async with machine.open() as slots:
        await until(slots, "active", "active", "active")
    assert len(list(machine.directory(0).glob("shards/*"))) == 256
    assert kept.exists() == (lost != "shards")


@pytest.mark.parametrize("while_open", [False, True])
async def test_a_drive_whose_index_was_deleted_does_not_vote_with_an_empty_one(machine, while_open):
    def delete_index():
        for file in machine.directory(1).glob(f"{INDEX_FILE}*"):
            file.unlink()

    async with machine.open() as slots:
        if while_open:
            delete_index()
            await until(slots, "active", "faulty", "active")
    delete_index()
    for _ in range(2):
        async with machine.open() as slots:
            await until(slots, "active", "faulty", "active")
            assert slots.find_damaged() == [slots.drives[1].drive_id]


async def test_a_snapshot_that_is_put_back_while_the_node_is_stopped_does_not_vote(machine):
    async with machine.open():
        pass
    shutil.copytree(machine.directory(1), machine.root / "snapshot")
    async with machine.open() as slots:
        fence = Fence(bucket=BucketId(b"b" * 16), bucket_epoch=2)
        assert not isinstance(await ask(slots.drives[1], fence), Failed)
    shutil.rmtree(machine.directory(1))
    (machine.root / "snapshot").rename(machine.directory(1))
    async with machine.open() as slots:
        await until(slots, "active", "faulty", "active")
        assert "commits were lost" in slots.drives[1].reason
