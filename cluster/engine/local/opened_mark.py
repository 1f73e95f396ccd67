"""The file that holds the id of a drive from its first commit on. The functions block, and raise OSError.

Without it, a drive whose index has been deleted would look like a new one, and would vote as if it had promised
nothing.
"""

import os
import re
from pathlib import Path

from cluster.base.ids import DriveId
from cluster.state.durable_files import is_disk_error

OPENED_FILE = "opened"


def is_mark(data: bytes) -> bool:
    """Returns whether the content of the file is the id of some drive."""
    return re.fullmatch(rb"[0-9a-f]{32}", data) is not None


def was_opened(root: Path, drive: DriveId) -> bool:
    """Returns whether the drive may have made a commit. A damaged file may have said so."""
    held = _read(root)
    return held is not None and (held == drive.hex().encode() or not is_mark(held))


def mark_opened(root: Path, drive: DriveId) -> None:
    """Writes the id unless the file has it. The inode stays the same, since a new one is a sign of a copied drive."""
    if _read(root) != drive.hex().encode():
        with (root / OPENED_FILE).open("wb", buffering=0) as file:
            file.write(drive.hex().encode())
            os.fdatasync(file.fileno())


def _read(root: Path) -> bytes | None:
    """Returns the content of the file, None if it does not exist, or b"" if the disk cannot deliver it."""
    try:
        return (root / OPENED_FILE).read_bytes()
    except FileNotFoundError:
        return None
    except OSError as error:
        if not is_disk_error(error):
            raise
        return b""
