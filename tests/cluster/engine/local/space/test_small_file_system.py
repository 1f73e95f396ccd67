"""The write-ahead log never uses up a small file system, however late the background checkpoint comes.

Each case runs in a process with a mount namespace of its own, on a tmpfs of 24 MiB.
"""

import errno
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import apsw
import attrs
import pytest
import trio

from cluster.base.ids import DriveId
from cluster.drives.drive import DriveFullError
from cluster.engine.index.rows import Batch
from cluster.engine.index.sqlite import CHECKSUM_VFS, Index
from cluster.engine.local.directory import DriveDirectory
from cluster.engine.local.file_system.file_ops import FileOps
from tests.support.drives.benches import LocalBench, header, stage
from tests.support.programs import in_mount_namespace


def open_drive(root):
    return DriveDirectory(root, DriveId(bytes(16)), FileOps(), CHECKSUM_VFS, ballast_bytes=8 << 20)


def fill(root, *, leave):
    """Takes all free space but `leave` bytes, as shard files or another program would."""
    with (root / "other").open("ab", buffering=0) as file:
        try:
            file.write(bytes(FileOps().free_bytes(root)[1] - leave))
        except OSError as error:
            if error.errno != errno.ENOSPC:
                raise


def update(number):
    return Batch(ctl={"value": bytes([number % 256]) * 20_000})


def the_log_stays_short(root):
    drive = open_drive(root)
    for number in range(300):
        drive.apply(update(number))
    assert drive.writer.log_file_bytes < 600_000


def commits_go_on_without_free_space(root):
    drive = open_drive(root)
    drive.apply(update(0))
    fill(root, leave=0)
    for number in range(300):
        drive.apply(update(number))
    assert not (root / "ballast").exists()
    (root / "other").unlink()
    drive.checkpoint(0, 0)
    assert (root / "ballast").exists()


def a_drive_opens_although_its_log_has_taken_the_last_byte(root):
    drive = open_drive(root)
    drive.apply(update(0))
    drive.close()
    drive.release()
    (root / "ballast").unlink()
    index = Index(root, writable=True)
    fill(root, leave=1 << 20)
    with pytest.raises(apsw.FullError):  # noqa: PT012 - it is not known which commit fails
        for number in range(100_000):
            index.apply(Batch(ctl={"clean": b"%d" % (number % 2)}))
    index.close(checkpoint=False)
    fill(root, leave=0)
    open_drive(root).apply(update(1))


async def send_waves_of_small_shards(root, waves):
    """Offers more shards than fit while no commit can end, and measures the free space after each wave."""
    bench, stored = LocalBench(root), []
    bench.settings = attrs.evolve(bench.settings, min_free_bytes=1 << 30)
    fill(root, leave=12 << 20)

    async def store(number):
        with suppress(DriveFullError):
            stored.append(await stage(drive, header(number), [bytes(16_000)]))

    async with bench.open() as drive:
        await drive.measure()
        async with trio.open_nursery() as nursery:
            with drive.directory._committing:
                for wave in range(waves):
                    for number in range(wave, 800, waves):
                        nursery.start_soon(store, number)
                    await trio.sleep(0.01)
                    await drive.measure()
        assert len(stored) > 250
    assert FileOps().free_bytes(root)[1] > 512 << 10


def a_burst_of_small_shards_leaves_space_for_their_checkpoint(root):
    trio.run(send_waves_of_small_shards, root, 1)


def a_measurement_does_not_forget_the_shards_that_wait_for_a_commit(root):
    trio.run(send_waves_of_small_shards, root, 8)


@pytest.mark.long
@pytest.mark.parametrize(
    "case",
    [
        the_log_stays_short,
        commits_go_on_without_free_space,
        a_drive_opens_although_its_log_has_taken_the_last_byte,
        a_burst_of_small_shards_leaves_space_for_their_checkpoint,
        a_measurement_does_not_forget_the_shards_that_wait_for_a_commit,
    ],
    ids=lambda case: case.__name__,
)
def test_on_a_small_file_system(tmp_path, case):
    script = 'mount -t tmpfs -o size=24m tmpfs "$1" && exec "$2" "$3" "$4" "$1"'
    arguments = [tmp_path, sys.executable, __file__, case.__name__]
    subprocess.run(in_mount_namespace(script, *arguments), check=True)


if __name__ == "__main__":
    globals()[sys.argv[1]](Path(sys.argv[2]))
