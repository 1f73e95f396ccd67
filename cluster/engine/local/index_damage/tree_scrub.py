"""The scrubber's repair of damaged pages of the index (ADR 84). Everything here blocks.

A page does not say to which table it belongs, or whether it is in use at all. So unless the page cache still has it,
all tables are read in order, which cuts out each damaged page on the way. Those that it has not met are unused.
"""

from collections.abc import Sequence
from contextlib import closing
from functools import partial

from cluster.drives.drive import UNLIMITED
from cluster.engine.index.check import TREES, IndexCheck, TreeKey
from cluster.engine.local.index_damage.directory_interface import OpenDirectory
from cluster.engine.local.index_damage.pages.raw_pages import check_roots
from cluster.register.anti_entropy import FIRST_ROW
from cluster.register.keys import AFTER_ALL

_PAGES_KEPT = 4096  # the next scrub overwrites any others


class IndexTrees:
    """The repairs of one drive's scrubs. After a restart, `step` begins again."""

    def __init__(self, directory: OpenDirectory) -> None:
        self._directory = directory
        self._unreadable: set[int] = set()
        self._trees_left: list[str] = []  # the trees of this pass, in reverse order
        self._after: TreeKey = ()

    def repair(self, pages: Sequence[int]) -> None:
        """Rewrites these pages from the page cache, or leaves them to the next pass. Raises apsw.Error or OSError."""
        unreadable = self._directory.repair.rewrite(pages)
        self._unreadable.update(unreadable[: _PAGES_KEPT - len(self._unreadable)])
        self._trees_left = []
        self._directory.checkpoint(0, UNLIMITED)

    def step(self) -> bool:
        """Reads some rows, and returns whether the pass goes on. Raises apsw.Error or OSError.

        Zeros and misplaced pages look intact in the file, so each pass reads all trees. It leaves the bodies to the
        rest of the scrub, unless it is looking for damaged pages.
        """
        directory = self._directory
        if not self._trees_left:
            self._trees_left = [name for name in TREES if self._unreadable or name != "body"]
            self._after = ()
        with closing(directory.open_check()) as index:
            while self._trees_left:
                work = partial(IndexCheck.read_tree, name=self._trees_left[-1], after=self._after)
                before = self._after
                self._after = index.run(work)
                if self._trees_left[-1] == "head":
                    start = before[0] if before else FIRST_ROW
                    stop = self._after[0] if self._after else AFTER_ALL
                    directory.repair.correct_totals(start, stop)
                if self._unreadable:  # a page that fails only now and then has not been cut out
                    self._unreadable -= directory.repair.list_pages_read(work)
                if self._after:
                    return True
                self._trees_left.pop()
            check_roots(index, directory.index_file)
        if self._unreadable:
            directory.repair.rewrite(self._unreadable, are_unused=True)
            self._unreadable.clear()
            directory.checkpoint(0, UNLIMITED)
        return False
