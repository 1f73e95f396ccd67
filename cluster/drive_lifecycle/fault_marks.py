"""Records why drives left service, so that they are verified before they return, even after a restart (ADR 18).

The marks are kept in the state directory, because a failed drive cannot store anything and all drives of a node may
fail together. Losing a mark is no less safe than a power failure, because every open reads the write-ahead log from the
disk rather than from the page cache.

The same file holds the errors that were counted for each drive's disk.
"""

import enum
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

import msgspec
from msgspec.structs import replace

from cluster.base.errors import ConfigError
from cluster.base.ids import DriveId
from cluster.base.supervision import Emit
from cluster.drives.disk_errors import ErrorHistory
from cluster.engine.os_errors import INDEX_DAMAGE, IndexFault
from cluster.state.directory import MARKS_FILE
from cluster.state.late_writes import StateFile
from cluster.state.mirror import read_mirrored


class FaultKind(enum.Enum):
    """Why a drive left service."""

    HANG = "hang"
    IO_ERROR = "io-error"
    CORRUPTION = "corruption"  # of the index
    ROLLBACK = "rollback"  # only in files of version 2.0; see cluster.standing.conversion


_ADVICE = {
    FaultKind.HANG: "The drive returns by itself when its disk answers again",
    FaultKind.IO_ERROR: (
        "The drive is verified and returns by itself when its disk works again, which may need a remount; "
        "`storectl drive readmit` tries at once, and `storectl drive replace` gives it up"
    ),
    FaultKind.CORRUPTION: (
        "The drive is rebuilt from the others (`storectl drive replace`). If too few of them are left, it returns by "
        "itself if the fault passes, and `storectl drive readmit` verifies it at once; "
        "if the damage is lasting, copy the objects out with `storectl salvage`, and "
        "then run `storectl cluster recover` if the store has other drives"
    ),
}


class FaultMark(msgspec.Struct, frozen=True):
    """The fault of one drive."""

    kind: FaultKind
    reason: str

    @property
    def needs_index_check(self) -> bool:
        """Whether the whole index must be verified before the drive returns. A hang cannot have corrupted it."""
        return self.kind is not FaultKind.HANG

    def explain(self, latest: str = "") -> str:
        """Describes the fault and its remedy for operators. `latest` is why the last attempt to reopen failed."""
        is_news = latest and not latest.startswith(self.reason)
        attempt = f" (now: {latest})" if is_news else ""
        return f"{self.reason}{attempt}. {_ADVICE[self.kind]}"


def classify_failure(index_fault: IndexFault | None) -> FaultKind:
    """Returns the kind of fault of a drive whose files or index have failed."""
    return FaultKind.CORRUPTION if index_fault in INDEX_DAMAGE else FaultKind.IO_ERROR


class _MarksFile(msgspec.Struct, frozen=True):
    """The content of MARKS_FILE. The keys are drive ids in hex."""

    faults: dict[str, FaultMark] = {}
    errors: dict[str, ErrorHistory] = {}
    index_errors: dict[str, ErrorHistory] = {}


_decoder = msgspec.json.Decoder(_MarksFile)


class FaultMarks:
    """The fault marks and error counts of one node's drives."""

    def __init__(self, state: Path, emit: Emit) -> None:
        """Reads the marks from a state directory. This blocks, and raises ConfigError if the file is unreadable."""
        path = state / MARKS_FILE
        content = _encode(_MarksFile())
        try:
            with suppress(FileNotFoundError):
                content = read_mirrored(path)
            stored = _decoder.decode(content)
        except (OSError, UnicodeDecodeError, msgspec.DecodeError) as error:
            raise ConfigError(
                f"{path} cannot be read ({error}): remove it, and the drives are opened as after a power cut"
            ) from error
        faults = {drive: mark for drive, mark in stored.faults.items() if mark.kind in _ADVICE}
        self._stored = replace(stored, faults=faults)
        self.file = StateFile(path, emit, content)

    def get(self, drive: DriveId) -> FaultMark | None:
        """Returns the mark of a drive, or None."""
        return self._stored.faults.get(drive.hex())

    def errors(self, drive: DriveId) -> ErrorHistory:
        """Returns the errors that were counted for a drive."""
        return self._stored.errors.get(drive.hex(), ErrorHistory())

    def index_errors(self, drive: DriveId) -> ErrorHistory:
        """Returns the errors that were counted for the disk of a drive's external index."""
        return self._stored.index_errors.get(drive.hex(), ErrorHistory())

    async def put(self, drive: DriveId, mark: FaultMark | None) -> None:
        """Sets or clears a mark. See StateFile.store."""
        if mark == self.get(drive):
            return
        faults = dict(self._stored.faults)
        faults.pop(drive.hex(), None)
        if mark is not None:
            faults[drive.hex()] = mark
        await self._store(replace(self._stored, faults=faults))

    async def put_errors(
        self, errors: Mapping[DriveId, ErrorHistory], index_errors: Mapping[DriveId, ErrorHistory]
    ) -> None:
        """Stores the errors of each drive's disk, and of the disk of its index."""

        def select(counted: Mapping[DriveId, ErrorHistory]) -> dict[str, ErrorHistory]:
            return {drive.hex(): history for drive, history in counted.items() if history.counts}

        await self._store(_MarksFile(self._stored.faults, select(errors), select(index_errors)))

    async def _store(self, content: _MarksFile) -> None:
        self._stored = content
        await self.file.store(_encode(content))


def _encode(content: _MarksFile) -> bytes:
    return msgspec.json.format(msgspec.json.encode(content)) + b"\n"
