"""The scrubber's repair of damaged pages of the index (ADR 84). Everything here blocks.

A page does not say to which table it belongs, or whether it is in use at all. So unless the page cache still has it,
all tables are read in order, which cuts out each damaged page on the way. The pages that remain are unused.
"""

from collections.abc import Sequence
from contextlib import closing
from functools import partial

from cluster.drives.drive import UNLIMITED
from cluster.engine.index.check import TREES, IndexCheck, TreeKey
from cluster.engine.index.damage.tables import LARGE
from cluster.engine.local.directory import DriveDirectory

_PAGES_KEPT = 4096  # the next scrub overwrites any others


class IndexTrees:
    """The repairs of one drive's scrubs. After a restart, `step` begins again."""

    def __init__(self, directory: DriveDirectory) -> None:
        self._directory = directory
        self._unreadable: set[int] = set()
        self._left: list[str] = []  # the trees of this pass, in reverse order
        self._after: TreeKey = ()

    def repair(self, pages: Sequence[int]) -> None:
        """Rewrites these pages from the page cache, or leaves them to the next pass. Raises apsw.Error or OSError."""
        unreadable = self._directory.repair.rewrite(pages)
        self._unreadable.update(unreadable[: _PAGES_KEPT - len(self._unreadable)])
        self._left = []
        self._directory.checkpoint(0, UNLIMITED)

    def step(self) -> bool:
        """Reads some rows, and returns whether the pass goes on. Raises apsw.Error or OSError.

        A page of zeros looks intact in the file, so each pass reads at least what the rest of the scrub does not.
        """
        directory = self._directory
        if not self._left:
            self._left = [one for one in TREES if self._unreadable or one not in LARGE]
            self._after = ()
        with closing(directory.open_check()) as index:
            while self._left:
                work = partial(IndexCheck.read_tree, name=self._left[-1], after=self._after)
                self._after = index.run(work)
                if self._after:
                    return True
                self._left.pop()
        if self._unreadable:
            directory.repair.rewrite(self._unreadable, are_unused=True)
            self._unreadable.clear()
            directory.checkpoint(0, UNLIMITED)
        return False
