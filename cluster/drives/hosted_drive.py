"""Extends the interface of drives by what only the drive's own node uses."""

from collections.abc import Collection
from typing import Protocol

from cluster.base.ids import DataId
from cluster.drives.drive import CommitWatermark, Drive
from cluster.drives.rows.layout_copy import LayoutCopy
from cluster.drives.rows.queues.reference_checks import ReferenceChecks


class HostedDrive(Drive, Protocol):
    """A drive of this node. The properties are None or False while the drive is out of service."""

    @property
    def layout(self) -> LayoutCopy | None:
        """The drive's copy of the layout."""
        ...

    @property
    def reference_checks(self) -> ReferenceChecks | None:
        """The checks that the drive keeps, of bodies in other sets than their registers."""
        ...

    @property
    def is_in_sync(self) -> bool:
        """Whether the drive knows of no row that it or another drive has missed, and of none that is undecided."""
        ...

    @property
    def watermark(self) -> CommitWatermark | None:
        """The last durable commit. Peers store it: a drive that opens with fewer commits was rolled back."""
        ...

    def forgive(self, bodies: Collection[DataId]) -> None:
        """Leaves the heal debt for these bodies out of the status: no record names them now, so nobody misses them."""
        ...

    def drop_caches(self) -> None:
        """Frees the memory that only makes requests faster. Safe at any time."""
        ...

    def check_rollback(self, watermark: CommitWatermark) -> None:
        """Compare the commits with a watermark that a peer has stored. A drive that was rolled back becomes FAULTY."""
        ...
