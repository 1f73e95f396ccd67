"""Records why drives left service, so that they are verified before they return, even after a restart (ADR 18).

The marks are kept in the state directory, because a failed drive cannot store anything and all drives of a node may
fail together. Losing a mark is no less safe than a power failure, because every open reads the write-ahead log from the
disk rather than from the page cache.

The same file holds a recent commit number for every drive. This detects a snapshot that was restored while no peer was
running. It also holds the errors that were counted for each drive's disk.
"""

import enum
from collections.abc import Mapping
from pathlib import Path

import msgspec
import trio
from msgspec.structs import replace

from cluster.base.errors import ConfigError
from cluster.base.ids import DriveId
from cluster.base.supervision import Emit
from cluster.drives.disk_errors import ErrorHistory
from cluster.engine.os_errors import INDEX_DAMAGE, IndexFault
from cluster.state.mirror import read_mirrored, write_mirrored

MARKS_FILE = "drive-faults.json"
_WRITE_SECONDS = 2.0  # the state directory may be on the disk that hangs


class FaultKind(enum.Enum):
    """Why a drive left service."""

    HANG = "hang"
    IO_ERROR = "io-error"
    CORRUPTION = "corruption"  # of the index
    # The drive lacks acknowledged changes. The drives themselves store this mark, except for GIVEN_UP.
    ROLLBACK = "rollback"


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
    FaultKind.ROLLBACK: (
        "The drive must not vote again, and is rebuilt from the others (`storectl drive replace`). If too few of them "
        "are left, the store needs forced recovery: `storectl cluster recover`"
    ),
}


class FaultMark(msgspec.Struct, frozen=True):
    """The fault of one drive."""

    kind: FaultKind
    reason: str
    acknowledged: int = 0  # the number of the last commit that the drive has reported as durable

    @property
    def needs_index_check(self) -> bool:
        """Whether the whole index must be verified before the drive returns. A hang cannot have corrupted it."""
        return self.kind is not FaultKind.HANG

    def explain(self, latest: str = "") -> str:
        """Describes the fault and its remedy for operators. `latest` is why the last attempt to reopen failed."""
        is_news = latest and not latest.startswith(self.reason)
        attempt = f" (now: {latest})" if is_news else ""
        return f"{self.reason}{attempt}. {_ADVICE[self.kind]}"


# The layout on such a drive still counts on it. Without this mark, it would serve its outdated store whenever the node
# starts without the drives that know of the recovery.
GIVEN_UP = FaultMark(
    FaultKind.ROLLBACK,
    "a forced recovery has given this drive up, so it lacks all later changes. If other disks are missing, mount them "
    "and restart the node",
)


def classify_failure(index_fault: IndexFault | None) -> FaultKind:
    """Returns the kind of fault of a drive whose files or index have failed."""
    return FaultKind.CORRUPTION if index_fault in INDEX_DAMAGE else FaultKind.IO_ERROR


class FaultMarksNotStored(msgspec.Struct, frozen=True):
    """Event: the fault marks could not be written, so a restart may forget them. The node keeps trying."""

    path: str
    reason: str


class _MarksFile(msgspec.Struct, frozen=True):
    """The content of MARKS_FILE. The keys are drive ids in hex."""

    faults: dict[str, FaultMark] = {}
    watermarks: dict[str, int] = {}
    errors: dict[str, ErrorHistory] = {}
    index_errors: dict[str, ErrorHistory] = {}
    knows_journals: bool = False  # earlier versions drop this, which reveals their watermarks


_decoder = msgspec.json.Decoder(_MarksFile)


class FaultMarks:
    """The fault marks and commit watermarks of one node's drives."""

    def __init__(self, state: Path) -> None:
        """Reads the marks from a state directory. This blocks, and raises ConfigError if the file is unreadable."""
        self._path = state / MARKS_FILE
        self._writer = trio.CapacityLimiter(1)
        self.problem = ""  # why the last write has failed
        try:
            self._stored = _decoder.decode(read_mirrored(self._path))
        except FileNotFoundError:
            self._stored = _MarksFile()
        except (OSError, UnicodeDecodeError, msgspec.DecodeError) as error:
            raise ConfigError(
                f"{self._path} cannot be read ({error}): remove it, and the drives are opened as after a power cut"
            ) from error

    def get(self, drive: DriveId) -> FaultMark | None:
        """Returns the mark of a drive, or None."""
        return self._stored.faults.get(drive.hex())

    def is_given_up(self, drive: DriveId) -> bool:
        """Returns whether a drive has the mark GIVEN_UP, with whichever version's words."""
        mark = self.get(drive)
        return mark is not None and mark.kind is FaultKind.ROLLBACK

    def list_given_up(self) -> set[DriveId]:
        """Returns the drives for which `is_given_up`."""
        marked = (DriveId(bytes.fromhex(drive)) for drive in self._stored.faults)
        return set(filter(self.is_given_up, marked))

    def acknowledged(self, drive: DriveId) -> int:
        """Returns the highest commit number that the drive is known to have reported as durable, or 0."""
        mark = self.get(drive)
        return max(mark.acknowledged if mark else 0, self._stored.watermarks.get(drive.hex(), 0))

    def unjournaled(self, drive: DriveId) -> int:
        """Returns `acknowledged` if a version that keeps no journal has recorded it, and otherwise 0."""
        return 0 if self._stored.knows_journals else self.acknowledged(drive)

    def errors(self, drive: DriveId) -> ErrorHistory:
        """Returns the errors that were counted for a drive."""
        return self._stored.errors.get(drive.hex(), ErrorHistory())

    def index_errors(self, drive: DriveId) -> ErrorHistory:
        """Returns the errors that were counted for the disk of a drive's external index."""
        return self._stored.index_errors.get(drive.hex(), ErrorHistory())

    async def put(self, drive: DriveId, mark: FaultMark | None, emit: Emit) -> None:
        """Sets or clears a mark, and waits up to two seconds for it to be durable. Errors are emitted as events."""
        if mark == self.get(drive):
            return
        faults = dict(self._stored.faults)
        faults.pop(drive.hex(), None)
        if mark is not None:
            faults[drive.hex()] = mark
        await self._store(replace(self._stored, faults=faults), emit)

    async def put_counts(
        self,
        commits: Mapping[DriveId, int],
        errors: Mapping[DriveId, ErrorHistory],
        index_errors: Mapping[DriveId, ErrorHistory],
        emit: Emit,
    ) -> None:
        """Stores the last durable commit number and the errors of each drive, with the same guarantees as `put`."""
        content = replace(
            self._stored,
            knows_journals=True,
            watermarks={drive.hex(): number for drive, number in commits.items()},
            errors={drive.hex(): history for drive, history in errors.items() if history.counts},
            index_errors={
                drive.hex(): history for drive, history in index_errors.items() if history.counts
            },
        )
        if content != self._stored or self.problem:
            await self._store(content, emit)

    async def _store(self, content: _MarksFile, emit: Emit) -> None:
        """Makes `content` the current marks, and writes them in a thread. A failure is emitted unless it repeats."""
        self._stored = content
        problem = "its disk does not answer"
        with trio.move_on_after(_WRITE_SECONDS) as scope:
            scope.shield = True  # the mark must survive a shutdown
            try:
                await trio.to_thread.run_sync(
                    self._write, limiter=self._writer, abandon_on_cancel=True
                )
                problem = ""
            except (OSError, RuntimeError, MemoryError) as error:
                problem = getattr(error, "strerror", None) or str(error)
        if problem and problem != self.problem:
            emit(FaultMarksNotStored(str(self._path), problem))
        self.problem = problem

    def _write(self) -> None:
        write_mirrored(self._path, msgspec.json.format(msgspec.json.encode(self._stored)) + b"\n")
