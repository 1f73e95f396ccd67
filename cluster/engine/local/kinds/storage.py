"""What an IndexedDrive needs from the place that holds its index."""

from collections.abc import Callable
from typing import Any, Protocol

import attrs

from cluster.base.ids import DriveId
from cluster.base.runtime import Runtime
from cluster.engine.index.check import SqlChecks
from cluster.engine.index.group_commit import COMMIT_SEQ, ROLLBACK, describe_rollback
from cluster.engine.index.incarnations import INCARNATIONS
from cluster.engine.index.reads.queries import SqlIndex
from cluster.engine.index.rows import Batch
from cluster.engine.local.error_counter import ErrorCounter
from cluster.engine.local.settings import DriveSettings
from cluster.engine.rows.layout_copy import restart_commits_at
from cluster.engine.running_calls import DiskFaultInjector
from cluster.register.acceptor import Control
from cluster.state.locations import DriveLocation

SCRUB = "scrub"  # control value: the scrubber's progress
NO_SPACE_FOR_DELETES = (
    "there is no space left even for deletions: free some space on its file system"
)


@attrs.frozen(kw_only=True)
class DriveOpening:
    """Which drive is to be opened, and how.

    Attributes:
        position: What the drive was formatted for. Its layout overrides it.
        acknowledged: The last commit that the drive is known to have reported as durable.
        quarantine: Whether the drive answers requests even if it was rolled back, and does no background work.
        errors: The errors of its disk so far, or None to count from zero.
    """

    drive: DriveId
    position: int
    runtime: Runtime
    settings: DriveSettings
    injector: DiskFaultInjector | None = None
    acknowledged: int = 0
    quarantine: bool = False
    errors: ErrorCounter | None = None


class DriveStorage(Protocol):
    """An open index that no other process can write. Its methods block, and `classify_error` knows their errors."""

    control: Control  # this and the next six are the values at the time of opening
    durable: int  # the number of the last commit
    last_body: int
    has_changes: bool  # whether any row holds changes for subscribers
    scrub: bytes | None
    incarnations: bytes | None
    rollback: str  # describes a loss of acknowledged commits for cluster.standing, or is empty
    is_out_of_space: bool  # the last batch did not fit
    may_retry: bool  # the last batch failed for a reason that says nothing about the drive

    @property
    def root(self) -> DriveLocation:
        """Where the drive is."""
        ...

    def apply(self, batch: Batch) -> None:
        """Commits a batch atomically and durably. If this raises, the batch may or may not be durable."""
        ...

    def drop_cache(self) -> None:
        """Frees the memory that `apply` keeps. It must not raise."""
        ...

    def open_reader(self) -> SqlIndex[Any]:
        """Returns a reader of the committed rows, for one thread."""
        ...

    def open_check(self) -> SqlChecks[Any]:
        """Returns a reader for the scrubber, for one thread."""
        ...

    def close(self, *, checkpoint: bool = True) -> None:
        """Closes the index, which no thread is using. After an error, `checkpoint` is false, and nothing is written."""
        ...

    def release(self) -> None:
        """Lets other processes open the drive."""
        ...


def resume_commits(
    index: SqlIndex[Any], apply: Callable[[Batch], None], drive: DriveId, acknowledged: int
) -> tuple[int, str]:
    """Returns the number of the last commit, and the description of a rollback or "". Blocking.

    A rollback is recorded in the index, where it stays until a forced recovery readmits the drive.

    Call it before any other write, because it raises FeatureLevelError if this version is too old for the drive. A
    drive stores a layout before it accepts a request under it, so its copy shows the highest level of its rows.
    """
    durable = int(index.value(COMMIT_SEQ) or 0)
    restart = restart_commits_at(index.value("layout") or b"", drive)
    if restart > durable:  # a forced recovery has readmitted the drive
        apply(Batch(ctl={COMMIT_SEQ: b"%d" % restart, ROLLBACK: b"", INCARNATIONS: b""}))
        durable = restart
    rollback = (index.value(ROLLBACK) or b"").decode()
    if not rollback:
        rollback = describe_rollback(acknowledged=acknowledged, found=durable)
        if rollback:
            apply(Batch(ctl={ROLLBACK: rollback.encode()}))
    return durable, rollback
