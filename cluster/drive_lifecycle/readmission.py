"""Verifies drives that are out of service and clears their fault marks, on a running or a stopped node.

No quorum is needed, because a drive that has all its acknowledged commits may vote regardless of what the other drives
have done in the meantime.
"""

from collections.abc import Collection
from functools import partial
from pathlib import Path
from typing import Literal, TypeAlias

import msgspec
import trio

from cluster.base.errors import ConfigError
from cluster.base.ids import DriveId
from cluster.base.supervision import Emit
from cluster.drive_lifecycle.fault_marks import FaultKind, FaultMark, FaultMarks, classify_failure
from cluster.drive_lifecycle.keeper import OPENING_ERRORS, explain_opening_error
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
from cluster.state.directory import StateDirectory
from cluster.state.locations import DriveUrl, only_directories

Outcome: TypeAlias = Literal["readmitted", "healthy", "pending", "refused"]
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
    for one in slots.drives:
        name = partial(Readmission, one.drive_id.hex(), str(one.root))
        if one.drive_id not in drives:
            continue
        if one.state in ANSWERING:
            results.append(name("readmitted" if one.drive_id in was_out else "healthy"))
        else:
            results.append(name("pending" if one.drive_id in pending else "refused", one.reason))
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
    founds = inspect_directories(only_directories(dict.fromkeys(record.drives.values())))
    chosen = {drive: path for drive, path in record.drives.items() if drive.hex() in drives}
    if not any(found.format for found in founds):
        details = {found.path: found.detail or "is empty" for found in founds}
        return [
            Readmission(
                drive.hex(),
                str(path),
                "refused",
                f"{path} {details[path]}: mount the drive" if path in details else _NOT_OFFLINE,
            )
            for drive, path in chosen.items()
        ]
    plan = plan_known_drives(founds, owner=(record.cluster, record.node), last_paths=record.drives)
    slots = [slot for slot in plan.slots if slot.member.drive in chosen]
    answering = call_for_directories(
        _probe, only_directories(s.path for s in slots if s.state is DriveState.ACTIVE)
    )
    marks = FaultMarks(state.path)
    results = []
    for slot in slots:
        drive = slot.member.drive
        name = partial(Readmission, drive.hex(), str(slot.path))
        before = marks.get(drive)
        if isinstance(slot.path, DriveUrl):
            problem = _NOT_OFFLINE
        elif slot.state is DriveState.FAULTY:
            problem = FaultMark(FaultKind.ROLLBACK, slot.reason).explain()
        elif slot.state is not DriveState.ACTIVE:
            problem = slot.reason
        elif slot.path not in answering:
            problem = f"{slot.path} {NO_ANSWER}"
        else:
            mark, problem = _verify(
                slot, before, marks.acknowledged(drive), is_alone=len(plan.slots) == 1
            )
            await marks.put(drive, mark, emit)
        if problem:
            results.append(name("refused", problem))
        else:
            results.append(name("healthy" if before is None else "readmitted"))
    return results


def _probe(root: Path) -> None:
    """Makes system calls that hang if the disk does. Errors are ignored, since opening the drive reports them."""
    try:
        DriveLock(root).release()
        FileOps().sync_directory(root)
    except (OSError, ConfigError):
        return


def _verify(
    slot: Slot, mark: FaultMark | None, acknowledged: int, *, is_alone: bool
) -> tuple[FaultMark | None, str]:
    """Opens a drive with a full index check and closes it. Returns its new mark and the problem found, or ""."""
    assert isinstance(slot.path, Path)
    try:
        directory = DriveDirectory(
            slot.path,
            slot.member.drive,
            FileOps(),
            CHECKSUM_VFS,
            ballast_bytes=0,
            acknowledged=acknowledged,
            check_index=True,
            is_alone=is_alone,
        )
    except ConfigError as error:
        return mark, str(error)
    except OPENING_ERRORS as error:
        failed = explain_opening_error(slot, error)
        if failed.state is not DriveState.FAULTY:
            return mark, failed.reason
        mark = FaultMark(classify_failure(failed.reason), failed.reason, acknowledged)
        return mark, mark.explain()
    directory.close()
    directory.release()
    return None, directory.rollback and FaultMark(FaultKind.ROLLBACK, directory.rollback).explain()
