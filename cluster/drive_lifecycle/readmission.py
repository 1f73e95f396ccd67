"""Verifies drives that are out of service and clears their fault marks, on a running or a stopped node.

No quorum is needed, because a drive that has all its acknowledged commits may vote regardless of what the other drives
have done in the meantime.
"""

from collections.abc import Collection, Sequence
from pathlib import Path
from random import SystemRandom
from typing import Literal

import msgspec
import trio

from cluster.base.errors import ConfigError
from cluster.base.ids import DriveId
from cluster.base.supervision import Emit
from cluster.drive_lifecycle.fault_marks import FaultMark, FaultMarks, classify_failure
from cluster.drive_lifecycle.opening_errors import OPENING_ERRORS, explain_opening_error
from cluster.drive_lifecycle.recorded_paths import is_beside_original
from cluster.drive_lifecycle.slots import DriveSlots
from cluster.drive_lifecycle.start_plan import (
    NO_ANSWER,
    Slot,
    inspect_directories,
    plan_known_drives,
)
from cluster.drives.drive import ANSWERING, DriveState
from cluster.engine.index.sqlite import CHECKSUM_VFS
from cluster.engine.local.directory import DriveDirectory
from cluster.engine.local.directory_lock import DriveLock
from cluster.engine.local.file_system.directory_calls import call_for_directories
from cluster.engine.local.file_system.file_ops import FileOps
from cluster.engine.local.format import FoundDirectory
from cluster.standing.drive_notes import read_testimony
from cluster.standing.rule import DriveHistory
from cluster.standing.witnesses import Witnesses
from cluster.state.directory import StateDirectory
from cluster.state.locations import DriveLocation, DriveUrl, only_directories

type Outcome = Literal["readmitted", "healthy", "pending", "refused"]
_ANSWER_SECONDS = 20.0  # shorter than the command line's timeout
_NOT_OFFLINE = "only a running node can verify a drive that is not a directory: start the node"


class Readmission(msgspec.Struct, frozen=True):
    """The result for one drive. "pending" means that the node is still waiting for the disk or verifying it."""

    drive: str
    path: str
    outcome: Outcome
    reason: str = ""


async def readmit_running(slots: DriveSlots, drives: Collection[DriveId]) -> list[Readmission]:
    """Makes a running node verify these drives now, regardless of flap damping. Waits for up to 20 seconds."""
    was_out = {drive for drive in drives if slots.by_id[drive].state not in ANSWERING}
    pending = set(drives)

    async def readmit(drive: DriveId) -> None:
        await slots.keepers[drive].readmit()
        pending.remove(drive)

    with trio.move_on_after(_ANSWER_SECONDS):
        async with trio.open_nursery() as nursery:
            for drive in drives:
                nursery.start_soon(readmit, drive)
    results = []
    for hosted in slots.drives:
        if hosted.drive_id not in drives:
            continue
        outcome: Outcome
        if hosted.state in ANSWERING:
            outcome = "readmitted" if hosted.drive_id in was_out else "healthy"
            reason = ""
        else:
            outcome = "pending" if hosted.drive_id in pending else "refused"
            reason = hosted.reason
        results.append(Readmission(hosted.drive_id.hex(), str(hosted.root), outcome, reason))
    return results


async def readmit_stopped(
    state: StateDirectory, drives: Collection[str], emit: Emit
) -> list[Readmission]:
    """Verifies the drives of a stopped node that have these hexadecimal ids. Raises ConfigError.

    The caller must hold the lock on the state directory. This blocks while it reads each index in full.
    """
    record = state.read_record()
    if record is None:
        return []
    if is_beside_original(record, state):
        raise ConfigError(
            f"{state.path} is a copy of another state directory, and knows only the drives of that one: name the "
            "original, or start the node first"
        )
    directories = inspect_directories(only_directories(dict.fromkeys(record.drives.values())))
    chosen = {drive: path for drive, path in record.drives.items() if drive.hex() in drives}
    if not any(directory.format for directory in directories):
        return [_refuse_unmounted(drive, path, directories) for drive, path in chosen.items()]

    owner = record.cluster, record.node
    plan = plan_known_drives(directories, owner=owner, last_paths=record.drives)
    slots = [slot for slot in plan.slots if slot.member.drive in chosen]
    present = only_directories(slot.path for slot in slots if slot.state is DriveState.ACTIVE)
    answering = call_for_directories(_probe, present)
    marks = FaultMarks(state.path, emit)
    witnesses = Witnesses(state.path, emit, SystemRandom())
    found = {
        directory.path: directory.format.drive for directory in directories if directory.format
    }
    for path, testimony in call_for_directories(read_testimony, found).items():
        witnesses.hear(found[path], testimony)
    await witnesses.store()  # the next write of the marks drops what version 2.0 has kept there
    results = []
    for slot in slots:
        drive = slot.member.drive
        before = marks.get(drive)
        verdict = witnesses.judge(drive)
        problem = verdict.explain() if verdict else _find_obstacle(slot, answering)
        if problem is None:
            is_alone = len(plan.slots) == 1
            mark, problem = _verify(slot, before, witnesses, is_alone=is_alone)
            await marks.put(drive, mark)
        outcome: Outcome = "healthy" if before is None else "readmitted"
        if problem:
            outcome = "refused"
        results.append(Readmission(drive.hex(), str(slot.path), outcome, problem))
    return results


def _refuse_unmounted(
    drive: DriveId, path: DriveLocation, directories: Sequence[FoundDirectory]
) -> Readmission:
    """Returns the result for a drive of a node none of whose directories holds a drive."""
    reason = _NOT_OFFLINE
    for directory in directories:
        if directory.path == path:
            reason = f"{path} {directory.detail or 'is empty'}: mount the drive"
    return Readmission(drive.hex(), str(path), "refused", reason)


def _find_obstacle(slot: Slot, answering: Collection[Path]) -> str | None:
    """Returns why a drive cannot be verified now, or None if it can."""
    if isinstance(slot.path, DriveUrl):
        return _NOT_OFFLINE
    if slot.state is not DriveState.ACTIVE:
        return slot.reason
    if slot.path not in answering:
        return f"{slot.path} {NO_ANSWER}"
    return None


def _probe(root: Path) -> None:
    """Makes system calls that hang if the disk does. Errors are ignored, since opening the drive reports them."""
    try:
        DriveLock(root).release()
        FileOps().sync_directory(root)
    except OSError, ConfigError:
        return


def _verify(
    slot: Slot, mark: FaultMark | None, witnesses: Witnesses, *, is_alone: bool
) -> tuple[FaultMark | None, str]:
    """Opens a drive with a full index check and closes it. Returns its new mark and the problem found, or "".

    The old `mark` stays if the failure says nothing about the disk. See DriveDirectory for `is_alone`.
    """
    assert isinstance(slot.path, Path)
    drive = slot.member.drive
    try:
        directory = DriveDirectory(
            slot.path,
            drive,
            FileOps(),
            CHECKSUM_VFS,
            ballast_bytes=0,
            acknowledged=witnesses.acknowledged(drive),
            check_index=True,
            is_alone=is_alone,
        )
    except ConfigError as error:
        return mark, str(error)
    except OPENING_ERRORS as error:
        state, failure = explain_opening_error(slot.path, error)
        if state is not DriveState.FAULTY:
            return mark, failure.reason
        mark = FaultMark(classify_failure(failure.index_fault), failure.reason)
        return mark, mark.explain()
    directory.close()
    directory.release()
    verdict = witnesses.judge(drive, DriveHistory(loss=directory.rollback))
    return None, verdict.explain() if verdict else ""
