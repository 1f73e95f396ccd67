"""Saves the files of machines, and puts them back at the same paths."""

import os
import shutil
import subprocess
from collections.abc import Sequence
from pathlib import Path

import attrs
from msgspec.structs import replace

from cluster.engine.local.index_damage.copied_index import record_origin
from cluster.engine.local.whereabouts import observe_drive, read_whereabouts, write_whereabouts
from tests.e2e.restores.machines import Machine


@attrs.frozen
class Snapshot:
    """The files of all machines at one moment. One that was never taken restores empty directories."""

    archive: Path

    def take(self, machines: Sequence[Machine]) -> None:
        """Copies the files of running machines, which are paused meanwhile."""
        for machine in machines:
            machine.pause()
        for machine in machines:
            for volume in machine.volumes:
                _copy(volume, self._locate(volume))
        for machine in machines:
            machine.resume()

    def restore_files(self, directory: Path) -> None:
        """Empties a directory, and fills it as a backup program does: with new files that have the old times."""
        erase(directory)
        if self._locate(directory).exists():
            _copy(self._locate(directory), directory)

    def restore_blocks(self, machine: Machine, volume: Path) -> None:
        """Restores a volume of a machine as a snapshot of its blocks does.

        That preserves inode numbers and ctimes, which no program can set. A drive recognizes a copy by the ones that it
        has recorded, so these records are brought up to date instead.
        """
        self.restore_files(volume)
        for drive in machine.drives:
            recorded = read_whereabouts(drive)
            if recorded is not None and drive.is_relative_to(volume):
                for entry in drive.iterdir():
                    os.utime(entry)  # a ctime that differs from the mtime reveals a copy
                record_origin(drive, drive)
                present = observe_drive(drive, recorded.hardware)
                write_whereabouts(drive, replace(present, path=recorded.path))

    def restore_machine(self, machine: Machine) -> None:
        for volume in machine.volumes:
            self.restore_blocks(machine, volume)

    def _locate(self, path: Path) -> Path:
        return self.archive / path.relative_to("/")


def erase(directory: Path) -> None:
    """Leaves an empty directory."""
    if directory.exists():
        shutil.rmtree(directory)
    directory.mkdir(mode=0o700, parents=True)


def _copy(source: Path, target: Path) -> None:
    target.mkdir(parents=True, exist_ok=True)
    subprocess.run(["cp", "--archive", f"{source}/.", target], check=True)  # keeps hard links
