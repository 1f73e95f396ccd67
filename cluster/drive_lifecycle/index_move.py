"""Moves the index of a drive between two of its openings (ADR 93)."""

from collections.abc import Callable
from pathlib import Path

import msgspec

from cluster.base.ids import DriveId
from cluster.drives.drive import DriveError
from cluster.engine.index.sqlite import CHECKSUM_VFS
from cluster.engine.local.directory import DriveDirectory
from cluster.engine.local.external_index.move import move_index
from cluster.engine.local.file_system.file_ops import FileOps
from cluster.engine.local.settings import DriveSettings


class IndexMoved(msgspec.Struct, frozen=True):
    """Event: the index of a drive is in another directory now."""

    path: str
    directory: str


class IndexNotMoved(msgspec.Struct, frozen=True):
    """Event: the move of an index has failed. The drive is opened again."""

    path: str
    reason: str


def recover_and_move(
    root: Path,
    drive: DriveId,
    target: Path,
    acknowledged: int,
    settings: DriveSettings,
    files: FileOps,
    on_progress: Callable[[], None] = lambda: None,
) -> None:
    """Moves the index of the closed drive at `root` to the directory `target`.

    The drive is opened and closed first, which recovers and checkpoints its log. If it lacks the commit `acknowledged`,
    this raises DriveError. It blocks, and otherwise raises as DriveDirectory does.
    """
    opened = DriveDirectory(
        root,
        drive,
        files,
        CHECKSUM_VFS,
        ballast_bytes=0,
        acknowledged=acknowledged,
        knows_last_commit=True,
        index_directories=settings.index_directories,
    )
    try:
        opened.close()
        if opened.rollback:
            raise DriveError(opened.rollback)
        move_index(root, drive, opened.index_root, target, files, on_progress)
    finally:
        opened.release()
