"""Moves the index of a single drive, and interrupts that."""

import os
from contextlib import contextmanager

from cluster.base.ids import DriveId
from cluster.drive_lifecycle.index_move import recover_and_move
from cluster.engine.index.sqlite import CHECKSUM_VFS
from cluster.engine.local.directory import DriveDirectory
from cluster.engine.local.external_index.location import find_index
from cluster.engine.local.external_index.move import name_place
from cluster.engine.local.file_system.file_ops import FileOps
from cluster.engine.local.settings import DriveSettings

DRIVE = DriveId(bytes(range(16)))


class Crash(BaseException):
    """Ends a move without any cleaning up."""


class Interrupted(FileOps):
    """Calls `interrupt` before one of the steps from the creation of the copy on."""

    def __init__(self, steps, interrupt):
        self.steps, self._interrupt, self._has_begun = steps, interrupt, False

    def __getattribute__(self, name):
        if name in {"create", "append", "sync_file", "sync_directory", "replace", "unlink"}:
            self._has_begun |= name == "create"
            self.steps -= self._has_begun
            if self.steps == 0:
                self._interrupt()
        return super().__getattribute__(name)


@contextmanager
def opened(root, *directories):
    directory = DriveDirectory(
        root, DRIVE, FileOps(), CHECKSUM_VFS, ballast_bytes=0, index_directories=directories
    )
    try:
        yield directory
    finally:
        directory.close()
        directory.release()


def move(root, ssd, *, outward=True, files=None):
    target = name_place(ssd, DRIVE, os.urandom(4)) if outward else root
    if target != find_index(root):
        recover_and_move(
            root,
            DRIVE,
            target,
            0,
            DriveSettings(index_directories=(ssd,)),
            files or FileOps(),
        )
