"""Reads the watermarks and marks of version 2.0 as testimony. The first write of a witness removes them. All block."""

from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from cluster.base.wire import Bytes16
from cluster.drives.drive import CommitWatermark
from cluster.engine.local.format import inspect_directory
from cluster.engine.local.notes import read_note
from cluster.standing.rule import NO_TESTIMONY, Fate, FateCause, Testimony, merge
from cluster.state.directory import MARKS_FILE
from cluster.state.locations import DriveLocation
from cluster.state.mirror import read_mirrored

_DRIVE_NOTE = "watermarks"
_SPARE_NOTE = "given-up"
OLD_NOTES = (_DRIVE_NOTE, _SPARE_NOTE)
OLD_PEERS_FILE = "peer-watermarks"
_GIVEN_UP = Fate(1, FateCause.GIVEN_UP)
_ByDrive = dict[Bytes16, CommitWatermark]


class _OldMark(msgspec.Struct):
    kind: str
    acknowledged: int = 0


class _OldMarks(msgspec.Struct):
    faults: dict[str, _OldMark] = {}
    watermarks: dict[str, int] = {}
    knows_journals: bool = False


_MARKS = msgspec.json.Decoder(_OldMarks)
_PEERS = msgspec.msgpack.Decoder(dict[int, _ByDrive])
_WATERMARKS = msgspec.msgpack.Decoder(_ByDrive)


class OldState(NamedTuple):
    """What a state directory of version 2.0 holds."""

    testimony: Testimony
    peers: dict[int, _ByDrive]
    knows_journals: bool  # version 1.3 has not run since a journal was last written


def add_converted(stored: Testimony, converted: Testimony) -> Testimony:
    """Merges the two forms of one witness. Converted watermarks replace the stored ones, even if they are lower.

    They exist only if version 2.0 has run last, or if its files were restored over these. Neither changes `stored`.
    """
    return replace(
        merge([stored, converted]), watermarks={**stored.watermarks, **converted.watermarks}
    )


def convert_state(state: Path) -> OldState:
    """Reads a state directory. Its watermarks are bare numbers, and get the incarnation 0."""
    marks = _OldMarks()
    peers: dict[int, _ByDrive] = {}
    with suppress(OSError, UnicodeDecodeError, msgspec.DecodeError):  # FaultMarks reports that
        marks = _MARKS.decode(read_mirrored(state / MARKS_FILE))
    with suppress(OSError, msgspec.DecodeError):
        peers = _PEERS.decode(read_mirrored(state / OLD_PEERS_FILE))
    numbers = dict(marks.watermarks)
    fates = {}
    for drive, mark in marks.faults.items():
        numbers[drive] = max(numbers.get(drive, 0), mark.acknowledged)
        if mark.kind == "rollback":
            fates[bytes.fromhex(drive)] = _GIVEN_UP
    watermarks = {
        bytes.fromhex(drive): CommitWatermark(0, last) for drive, last in numbers.items() if last
    }
    return OldState(Testimony(watermarks, fates), peers, marks.knows_journals)


def convert_spare(spare: Path) -> Testimony:
    """Reads the directory of a spare record."""
    try:
        drives = (spare / _SPARE_NOTE).read_text().split()
        return Testimony(fates={bytes.fromhex(drive): _GIVEN_UP for drive in drives})
    except OSError, ValueError:
        return NO_TESTIMONY


def convert_drive(root: DriveLocation) -> Testimony:
    """Reads the note of a drive, and the marks in its list of drives."""
    watermarks: _ByDrive = {}
    fates: dict[bytes, Fate] = {}
    with suppress(OSError):
        if form := inspect_directory(root).format:
            fates = dict.fromkeys(form.faulty, Fate(1, FateCause.LOST_COMMITS))
    if isinstance(root, Path):
        with suppress(msgspec.DecodeError):
            watermarks = _WATERMARKS.decode(read_note(root, _DRIVE_NOTE))
    return Testimony(watermarks, fates)
