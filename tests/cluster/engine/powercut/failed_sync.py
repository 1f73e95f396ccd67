"""Fails an fsync as Linux does, readmits the drive, continues writing, and then cuts the power.

The writes of a failed fsync stay in the page cache and never reach the disk (Rebello et al., 2020). The drive must
either keep everything that it has acknowledged, before the error and after it, or stay out of service.

`python -m tests.cluster.engine.powercut.failed_sync DIRECTORY [MUTANT]`; exit statuses as for the engine.
"""

import shutil
import sys
from contextlib import suppress
from pathlib import Path
from random import Random

import attrs
import trio

from cluster.drives.drive import ANSWERING, DriveError, DriveState
from cluster.engine.local.drive import open_local_drive
from cluster.engine.local.kinds import storage
from cluster.engine.local.shards.files import verify_unknown_shard
from tests.cluster.engine.powercut.engine import SETTINGS, Runtime, format_drive, verify, workload
from tests.cluster.engine.powercut.recorder import (
    Log,
    RecordingFiles,
    RecordingVFS,
    SyncFault,
    materialise,
)

MUTANTS = ("page-cache-trusted", "commit-number-ignored")
FAULTS = (
    SyncFault("-wal", forgets=True),
    SyncFault("-wal"),
    SyncFault("-wal", landed=0.5),
    SyncFault("-wal", landed=1.0),
    SyncFault("meta.db", landed=0.5),  # a checkpoint
    SyncFault(".0", landed=0.5),  # a shard file
)
CUTS = 4


async def fail_and_return(root, form, log, fault):
    """Records the error, and the work after it. Returns whether the drive came back into service."""
    files = RecordingFiles(log)
    # A checkpoint would persist the commits that the disk must lose in this test.
    settings = attrs.evolve(SETTINGS, checkpoint_bytes=1 << 30) if fault.forgets else SETTINGS

    def open_drive(**checks):
        runtime = Runtime(Random(1))
        return open_local_drive(
            root, form.cluster, form.me, runtime, settings=settings, files=files, **checks
        )

    async with open_drive() as drive:
        await workload(drive, log, range(1, 3))
        log.fault = fault
        with suppress(AssertionError, DriveError):
            await workload(drive, log, range(3, 20))
        with trio.fail_after(60):
            await drive.health.out_of_service.wait()
        assert drive.state is DriveState.FAULTY
    await drive.wait_closed()
    log.fault = None
    failed = next(Path(io.path) for io in log.entries if io.kind == "failed-sync")
    if failed.suffix == ".0" and failed.exists():
        found = verify_unknown_shard(root, form.cluster, failed, files)
        assert found is None or found.corruption, "a shard that the disk lacks counts as whole"
    # The check of the index rewrites the log, but it is left out if the process has died before it stored its mark.
    is_marked = fault != SyncFault("-wal")
    async with open_drive(acknowledged=drive.watermark.durable, check_index=is_marked) as drive:
        if drive.state not in ANSWERING:
            return False
        await workload(drive, log, range(40, 43))
    return True


def check(scratch, vfs, fault):
    """Raises AssertionError where something that was acknowledged is lost."""
    root, base, state = scratch / "drive", scratch / "base", scratch / "state"
    form = format_drive(root)
    shutil.copytree(root, base)
    log = vfs.log = Log()
    log.root = str(root)
    has_returned = trio.run(fail_and_return, root, form, log, fault)
    if not has_returned:
        assert fault.forgets, "a drive that has lost nothing stays out"
        return
    failed_at = next(at for at, io in enumerate(log.entries) if io.kind == "failed-sync")
    acked = [at + 1 for at, io in enumerate(log.entries) if io.kind == "ack" and at > failed_at]
    for cut in acked[:: max(1, len(acked) // CUTS)]:
        materialise(base, log, cut, state, "some", Random(cut))
        trio.run(verify, state, form, [io.data for io in log.entries[:cut] if io.kind == "ack"])


def main(directory, mutant=None):
    faults = FAULTS
    if mutant == "page-cache-trusted":
        RecordingFiles.evict = lambda self, path: None
        faults = FAULTS[1:]  # even on a disk that keeps what it has synced
    elif mutant == "commit-number-ignored":
        storage.describe_rollback = lambda **_: ""
    else:
        assert mutant is None, mutant
    vfs = RecordingVFS(Log())
    for number, fault in enumerate(faults):
        try:
            check(Path(directory, str(number)), vfs, fault)
        except BaseException as error:
            while isinstance(error, BaseExceptionGroup):
                error = error.exceptions[0]
            print(f"after {fault}: {error!r}")
            return 1
    print(f"{len(faults)} faults, 0 broken")
    return 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
