"""What the background work of this package needs from the directory of an open drive."""

from pathlib import Path
from typing import Protocol

from cluster.base.ids import RowKey
from cluster.engine.index.check import IndexCheck
from cluster.engine.local.index_damage.journal.opening import PreparedIndex
from cluster.engine.local.index_damage.journal.writer import Journal
from cluster.engine.local.index_damage.pages.repair import IndexRepair
from cluster.engine.local.scrub.direct_file import DirectFile


class OpenDirectory(Protocol):
    """The part of DriveDirectory that takes the locks of the index. All methods block, and are described there."""

    root: Path
    index_file: DirectFile
    prepared: PreparedIndex
    repair: IndexRepair
    journal: Journal

    def open_check(self) -> IndexCheck:
        """Opens another connection to the index, which the caller must close."""

    def checkpoint(self, limit: int, file_limit: int) -> bool:
        """Checkpoints the log if it exceeds one of these sizes in bytes, and returns whether it did."""

    def recount(self, start: RowKey, stop: RowKey, cuts: int) -> None:
        """Counts the totals of a range of rows again, between two commits."""

    def check_totals(self) -> None:
        """Raises apsw.Error if the index lacks rows that its journal has."""

    def measure_snapshot(self) -> int:
        """Returns about how many bytes a new journal would have."""

    def rewrite_journal(self, keep_ms: int = 0) -> bool:
        """Writes a piece of a new journal, and returns whether more remains."""
