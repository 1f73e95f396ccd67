"""Copies a directory as a backup program may: file by file, in random order, and with pauses."""

import os
import stat
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from random import Random


def copy_slowly(source: Path, target: Path, rng: Random) -> Iterator[Path]:
    """Yields the path that it is copying wherever the caller may pause.

    As `rsync -a --inplace` does, it skips files whose size and time are unchanged, and deletes nothing.
    """
    waiting, directories = [Path()], {}
    while waiting:
        name = waiting.pop(rng.randrange(len(waiting)))
        with suppress(FileNotFoundError):
            status = (source / name).lstat()
            if stat.S_ISDIR(status.st_mode):
                (target / name).mkdir(0o700, exist_ok=True)
                directories[target / name] = status.st_atime_ns, status.st_mtime_ns
                waiting += sorted(name / entry.name for entry in (source / name).iterdir())
            elif stat.S_ISREG(status.st_mode) and not _is_unchanged(status, target / name):
                yield from _copy_file(source / name, target / name, rng)
    for directory, times in directories.items():
        os.utime(directory, ns=times)


def _is_unchanged(status: os.stat_result, copy: Path) -> bool:
    held = copy.stat() if copy.exists() else None
    return bool(held) and (held.st_size, held.st_mtime_ns) == (status.st_size, status.st_mtime_ns)


def _copy_file(source: Path, target: Path, rng: Random) -> Iterator[Path]:
    yield source
    with source.open("rb", buffering=0) as old, target.open("wb") as new:
        status = os.fstat(old.fileno())
        first = rng.randint(0, status.st_size) // 512 * 512
        new.write(old.read(first))
        yield source
        new.write(old.read(rng.choice([status.st_size - first, -1])))  # as tar does, or as cp does
    target.chmod(0o600)
    os.utime(target, ns=(status.st_atime_ns, status.st_mtime_ns))
