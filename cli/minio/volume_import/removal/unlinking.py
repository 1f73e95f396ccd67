"""The only code that changes MinIO's files. It blocks, follows no link, and leaves all that MinIO did not serve.

Nothing needs a sync until the end, because a file that returns after a power cut is removed again.
"""

import errno
import os
import re
import shutil
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

from cli.minio.volume_import.activity import DISCARDED_DIRECTORY
from cli.minio.volume_reader.base import Volume, VolumeKey
from cli.minio.volume_reader.file_mode import FileVolume
from cli.minio.volume_reader.files import open_below, path_of_key
from cli.minio.volume_reader.gaps import GapError
from cluster.base.presence import exists
from cluster.state.durable_files import sync_directory
from ext.minio.launch.volumes import MINIO_DIRECTORY

_DATA_DIRECTORY = re.compile(r"[0-9a-f-]{36}")
_PART_FILE = re.compile(r"part\.[0-9]+(\.meta)?")
_NOT_THERE = errno.ENOENT, errno.ENOTDIR, errno.EISDIR, errno.ENOTEMPTY


def find_change_ms(volume: Volume, volume_key: VolumeKey) -> int:
    """Returns the wall time at which the file of a key was last written, or put into its place. Raises OSError."""
    *parents, name = _locate(volume, volume_key)
    changed_ns = 0
    for drive in volume.drives:
        with _if_there(), open_below(drive, parents) as parent:
            changed_ns = max(changed_ns, os.lstat(name, dir_fd=parent).st_ctime_ns)
    return changed_ns // 10**6


def stat_files(volume: Volume, volume_key: VolumeKey) -> dict[str, list[os.stat_result]]:
    """Returns the status of what `unlink_key` would remove on all drives, by data directory. Raises OSError.

    The metadata and the key's own directory are listed under "". Directories that other keys may share are left out.
    """
    *parents, name = _locate(volume, volume_key)
    files = defaultdict[str, list[os.stat_result]](list)
    for drive in volume.drives:
        with _if_there(), open_below(drive, parents) as parent:
            files[""].append(os.lstat(name, dir_fd=parent))
            if isinstance(volume, FileVolume):
                continue
            entries = _list_names(parent)
            directories = [entry for entry in entries if _DATA_DIRECTORY.fullmatch(entry)]
            if len(entries) == len(directories) + 1:
                files[""].append(os.fstat(parent))
            for directory in directories:
                files[directory] += _stat_parts(drive, [*parents, directory])
    return files


def unlink_data(volume: Volume, volume_key: VolumeKey, directory: str) -> None:
    """Removes the parts in one data directory of a key. Raises OSError."""
    for drive in volume.drives:
        _unlink_parts(drive, [*_locate(volume, volume_key)[:-1], directory])


def unlink_key(volume: Volume, volume_key: VolumeKey) -> bool:
    """Removes the files of a key, its metadata last, and the directories that become empty.

    Returns whether it had any files. Raises OSError.
    """
    *parents, name = _locate(volume, volume_key)
    had_files = False
    for drive in volume.drives:
        with _if_there(), open_below(drive, parents) as parent:
            os.lstat(name, dir_fd=parent)  # parts without metadata were not imported
            if not isinstance(volume, FileVolume):
                with os.scandir(parent) as entries:
                    for entry in entries:
                        if _DATA_DIRECTORY.fullmatch(entry.name):
                            _unlink_parts(drive, [*parents, entry.name])
                with _if_there():
                    os.unlink("xl.meta.bkp", dir_fd=parent)
            os.unlink(name, dir_fd=parent)
            had_files = True
        with _if_there():
            for depth in range(len(parents) - 1, 0, -1):
                with open_below(drive, parents[:depth]) as parent:
                    os.rmdir(parents[depth], dir_fd=parent)
    return had_files


def remove_empty_buckets(volume: Volume) -> None:
    """Durably removes the directories of the buckets, as far as they hold no files. Raises OSError."""
    names = volume.bucket_names()
    for drive in volume.drives:
        for name in names:
            with suppress(OSError):  # it holds something else, or is a mount point
                for _, directories, _, parent in os.fwalk(drive / name, topdown=False):  # noqa: FS001 - rmdir decides
                    for directory in directories:
                        with _if_there():
                            os.rmdir(directory, dir_fd=parent)
                (drive / name).rmdir()
        sync_directory(drive)


def discard_own_directories(paths: Sequence[Path]) -> None:
    """Durably renames MinIO's own directory in each volume, after which they are no longer MinIO's. Raises OSError."""
    for path in paths:
        if exists(path / MINIO_DIRECTORY):
            (path / MINIO_DIRECTORY).rename(path / DISCARDED_DIRECTORY)
            sync_directory(path)


def remove_discarded(paths: Sequence[Path]) -> None:
    """Removes what `discard_own_directories` has renamed. Raises OSError."""
    for path in paths:
        with suppress(FileNotFoundError):
            shutil.rmtree(path / DISCARDED_DIRECTORY)


def _locate(volume: Volume, volume_key: VolumeKey) -> list[str]:
    """Returns the components of the path from a drive to a key's xl.meta or, in file-system mode, to its file."""
    path = (
        volume_key.key
        if isinstance(volume, FileVolume)
        else f"{path_of_key(volume_key.key)}/xl.meta"
    )
    return [volume_key.bucket, *path.split("/")]


def _list_names(directory: int) -> list[str]:
    with os.scandir(directory) as entries:
        return [entry.name for entry in entries]


def _stat_parts(drive: Path, names: Sequence[str]) -> list[os.stat_result]:
    """Returns the status of the parts in a data directory, and of the directory if it holds nothing else."""
    files = []
    with _if_there(), open_below(drive, names) as directory:
        entries = _list_names(directory)
        files += [
            os.lstat(name, dir_fd=directory) for name in entries if _PART_FILE.fullmatch(name)
        ]
        if len(files) == len(entries):
            files.append(os.fstat(directory))
    return files


def _unlink_parts(drive: Path, names: Sequence[str]) -> None:
    with _if_there():
        with open_below(drive, names) as directory, os.scandir(directory) as entries:
            for entry in entries:
                if _PART_FILE.fullmatch(entry.name) or entry.name == "xl.meta.bkp":
                    with _if_there():
                        os.unlink(entry.name, dir_fd=directory)
        with open_below(drive, names[:-1]) as parent:
            os.rmdir(names[-1], dir_fd=parent)


@contextmanager
def _if_there() -> Iterator[None]:
    """Ends the block if a name is gone, or belongs to another key or to a link."""
    try:
        with suppress(GapError):
            yield
    except OSError as error:
        if error.errno not in _NOT_THERE:
            raise
