"""Lets the drives of one node keep each other's watermarks, as its peers do (ADR 18).

The state directory has them, too, but it is often on the disk of the first drive, and is then restored with it.
"""

from collections.abc import Mapping
from pathlib import Path

import msgspec

from cluster.base.ids import DriveId
from cluster.base.wire import Bytes16
from cluster.drives.drive import CommitWatermark
from cluster.engine.local.kinds.indexed_drive import IndexedDrive
from cluster.engine.local.notes import WATERMARKS_NOTE, read_note, write_note
from cluster.engine.rows.layout_copy import read_layout

WATERMARK_SECONDS = 5.0  # after a commit, every witness stores its watermarks within this time
SeenCommits = Mapping[bytes, CommitWatermark]  # by drive
_DECODER = msgspec.msgpack.Decoder(dict[Bytes16, CommitWatermark])


def read_seen_commits(root: Path) -> SeenCommits:
    """Returns the watermarks that the drive at `root` has noted, or none if its note is absent or damaged. Blocking."""
    try:
        return _DECODER.decode(read_note(root, WATERMARKS_NOTE))
    except msgspec.DecodeError:
        return {}


def write_seen_commits(root: Path, seen: SeenCommits) -> None:
    """Replaces the note of the drive at `root`. Blocking. Raises OSError."""
    write_note(root, WATERMARKS_NOTE, msgspec.msgpack.encode(seen))


def heed_witness(drive: IndexedDrive, witness: DriveId, seen: SeenCommits) -> None:
    """Takes a drive out of service if it lacks a commit that another drive of its node has seen.

    A witness that a forced recovery has given up is ignored, because the operator has accepted the loss of all that it
    knows.
    """
    watermark = seen.get(drive.drive_id)
    if watermark is None or not drive.incarnations.find_rollback(watermark):
        return
    layout = read_layout(drive.layout.data)
    if layout is None or witness not in layout.given_up:
        drive.check_rollback(watermark)
