"""The additional interface of a drive that only its own node uses."""

from collections.abc import Collection
from typing import Protocol

from cluster.base.ids import DataId
from cluster.drives.drive import CommitWatermark, Drive
from cluster.engine.index.incarnations import Incarnations
from cluster.engine.rows.layout_copy import LayoutCopy
from cluster.engine.rows.lost_rows import LostRows
from cluster.engine.rows.outdated_rows import OutdatedRows
from cluster.engine.rows.queues.outbox import Outbox
from cluster.engine.rows.queues.reference_checks import ReferenceChecks
from cluster.engine.rows.scan_cursors import ScanCursors
from cluster.engine.rows.sync_checkpoints import SyncCheckpoints


class HostedDrive(Drive, Protocol):
    """A drive of this node. The properties are None or False while the drive is out of service."""

    @property
    def layout(self) -> LayoutCopy | None:
        """The drive's copy of the layout."""
        ...

    @property
    def reference_checks(self) -> ReferenceChecks | None:
        """The drive's reference checks."""
        ...

    @property
    def outbox(self) -> Outbox | None:
        """The drive's rows that hold changes for subscribers."""
        ...

    @property
    def sync_checkpoints(self) -> SyncCheckpoints | None:
        """The saved progress of the drive's rebuild."""
        ...

    @property
    def scan_cursors(self) -> ScanCursors | None:
        """Where the background scans of the drive's rows go on."""
        ...

    @property
    def outdated_rows(self) -> OutdatedRows | None:
        """The drive's rows whose bodies are to be recoded."""
        ...

    @property
    def lost_rows(self) -> LostRows | None:
        """The ranges of rows that the drive has lost with pages of its index."""
        ...

    @property
    def is_in_sync(self) -> bool:
        """Whether the drive has no missing rows, no undecided rows, and no hints for other drives."""
        ...

    @property
    def lacks_rows(self) -> bool:
        """Whether the drive has missing or undecided rows."""
        ...

    @property
    def incarnations(self) -> Incarnations | None:
        """Which opening of the drive has made which commits. Peers store the last one, to detect an old copy."""
        ...

    def exclude_unreferenced(self, bodies: Collection[DataId]) -> None:
        """Excludes these bodies from the status's count of missing shards, because no record references them."""
        ...

    def drop_caches(self) -> None:
        """Frees the drive's in-memory caches. It is safe to call at any time."""
        ...

    async def check_location(self) -> None:
        """Takes the drive out of service if it is no longer where it was opened. Raises DriveError."""
        ...

    def check_rollback(self, watermark: CommitWatermark) -> None:
        """Records a loss and stops the drive if its history lacks the watermark of a witness.

        The loss is evidence for the rule in cluster.standing, which decides what becomes of the drive.
        """
        ...
