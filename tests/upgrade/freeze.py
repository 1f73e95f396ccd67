"""Records the formats of the highest feature level, and stores that have them, in tests/upgrade/frozen.

Run `python -m tests.upgrade.freeze`, but only while that level is not released (docs/formats/changes.md).
`python -m tests.upgrade.freeze COMMIT` records only the stores of a release that has raised no level.
"""

import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

from cluster.layout.levels import SUPPORTED_LEVEL
from tests.support.checkout import ROOT
from tests.support.upgrade.frozen_stores import FROZEN
from tests.support.upgrade.release import check_out_release
from tests.support.upgrade.sample_store import make_sample_store
from tests.support.upgrade.sample_volume import make_sample_volume


def read_formats(level: int) -> set[str]:
    """Returns the lines that a level has added."""
    return set((FROZEN / f"level-{level}.txt").read_text().splitlines())


def read_formats_without_level() -> set[str]:
    """Returns the lines of the additions that docs/formats/changes.md allows without a level."""
    return set((FROZEN / "without-level.txt").read_text().splitlines())


def read_retired_formats() -> set[str]:
    """Returns the lines of the messages that no supported version sends. Their tags and names stay reserved."""
    return set((FROZEN / "retired.txt").read_text().splitlines())


def find_current_formats() -> set[str]:
    """Returns the lines that describe this checkout."""
    command = [sys.executable, "-m", "tests.upgrade.formats"]
    return set(subprocess.check_output(command, cwd=ROOT, text=True).splitlines())


def _pack(entry: tarfile.TarInfo) -> tarfile.TarInfo | None:
    if entry.name.endswith(("/ballast", "-shm")):
        return None
    if entry.issym():  # to an external index; a safe extraction refuses absolute links
        entry.linkname = str(Path("..", *Path(entry.linkname).parts[-3:]))
    entry.uid, entry.gid, entry.uname, entry.gname = 0, 0, "", ""
    return entry


def _write_stores(name: str, source: Path | None) -> None:
    for suffix, make_store in ("", make_sample_store), ("-volume", make_sample_volume):
        with tempfile.TemporaryDirectory(prefix="storectl-") as directory:
            paths = make_store(Path(directory), source)
            with tarfile.open(FROZEN / f"{name}{suffix}.tar.xz", "w:xz") as archive:
                for path in paths:
                    archive.add(path, path.name, filter=_pack)


def freeze_release(commit: str) -> None:
    with tempfile.TemporaryDirectory(prefix="storectl-") as directory:
        _write_stores(f"release-{commit}", check_out_release(Path(directory), commit))


def freeze_level() -> None:
    added = find_current_formats().difference(*map(read_formats, range(1, SUPPORTED_LEVEL)))
    added -= read_formats_without_level()
    name = f"level-{SUPPORTED_LEVEL}"
    (FROZEN / f"{name}.txt").write_text("".join(f"{line}\n" for line in sorted(added)))
    _write_stores(name, None)


if __name__ == "__main__":
    if len(sys.argv) > 1:
        freeze_release(sys.argv[1])
    else:
        freeze_level()
