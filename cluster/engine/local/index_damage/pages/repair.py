"""Repairs an open index when a read or a commit meets a damaged page, and then repeats that work (ADR 84).

SQLite does not say which page has failed. The work is therefore repeated on a connection that notes the pages it reads,
and these lead from a root to the damage. The cost does not depend on the size of the index. Everything here blocks.

A cut destroys nothing (I38). The damaged page is kept until it is readable again, or until no row needs it.
"""

import time
from collections import deque
from collections.abc import Callable, Collection, Container, Sequence
from contextlib import AbstractContextManager, suppress
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import apsw
import msgspec
from msgspec.structs import replace

from cluster.base.ids import DriveId, RowKey
from cluster.engine.index.check import IndexCheck
from cluster.engine.index.file_format import btree
from cluster.engine.index.file_format.free_list import offset_of, without_free_list
from cluster.engine.index.losses import LOSSES, NO_LOSSES, decode_losses
from cluster.engine.index.rows import Batch, HeadRow
from cluster.engine.index.sqlite import PAGE_BYTES, Index
from cluster.engine.index.totals import create_total_triggers
from cluster.engine.index.writes import transaction
from cluster.engine.local.index_damage.pages import recount, tables
from cluster.engine.local.index_damage.pages.cuts import (
    BadPageError,
    Cut,
    Fragment,
    Step,
    find_damage,
    plan_cut,
)
from cluster.engine.local.index_damage.pages.detachments import (
    DETACHMENTS,
    Detachment,
    Recovered,
    decode_detachments,
    has_stale_partitions,
    list_restorable,
    note_deletions,
    recover_rows,
    restore_rows,
)
from cluster.engine.local.index_damage.pages.page_access import PageAccess, open_page_access
from cluster.engine.local.index_damage.pages.raw_pages import (
    LivePages,
    prefetch_free_list,
    refresh_page,
)
from cluster.engine.local.scrub.direct_file import DirectFile
from cluster.engine.os_errors import DamagedIndexError, is_damaged_page
from cluster.engine.rows.layout_copy import read_layout
from cluster.layout.document import Layout
from cluster.register.anti_entropy import FIRST_ROW
from cluster.register.keys import AFTER_ALL

# A disk with more damage than this, in one piece of work or waiting for its rows, is better off with a new index.
_MAX_PAGES = 256
_MAX_RANGES = 256
_TRIES = 8  # of work that fails although no damage is found
_EVICTION_SECONDS = 0.05  # between two searches for cached zeros, each of which opens a connection
_ZEROS = bytes(PAGE_BYTES)
_ALL_PAGES = range(1 << 32)
FREE_LIST = "free list"


class CutPage(NamedTuple):
    """A page that has been cut out of a table, an SQL index or FREE_LIST."""

    damage: BadPageError
    tree: str


class IndexRepair:
    """The repairs of one index. Any thread may call it.

    Attributes:
        losses: It grows before a commit removes rows, and shrinks after a commit has brought them back.
        detachments: The pages that have been cut out, and that may hold the last copy of a row.
        cut_pages: Those that have not been reported yet. `on_cut` is called after each repair, in its thread.
        cuts: The number of pages that have been cut out since the index was opened.
        is_quorum: See Index.
    """

    def __init__(
        self,
        writer: Index,
        drive: DriveId,
        vfs: str,
        file: DirectFile,
        without_writes: Callable[[], AbstractContextManager[object]],
        has_journal: Callable[[], bool],
    ) -> None:
        """`without_writes` must hold back all commits and checkpoints. Raises apsw.Error or OSError."""
        self._writer = writer
        self._drive = drive
        self._file = file
        self._without_writes = without_writes
        self._has_journal = has_journal
        self._open = partial(open_page_access, writer.path.parent, vfs)
        self.cut_pages: deque[CutPage] = deque()
        self.on_cut: Callable[[], None] = lambda: None
        self._recounted_to: RowKey | None = None  # by `correct_totals`
        self._evicts_from = 0.0
        self.cuts = 0
        self.losses = NO_LOSSES
        self.is_quorum = False
        self.losses = decode_losses(self.read(writer, lambda index: index.value(LOSSES)))
        self.detachments = decode_detachments(
            self.read(writer, lambda index: index.value(DETACHMENTS))
        )

    @property
    def is_whole(self) -> bool:
        """Whether no repair is unfinished, so that only batches change the rows of the index."""
        return not (self.losses.ranges or self.detachments) and self.losses.miscounted is None

    # -- work on the index

    def read[T](self, index: Index, work: Callable[[Index], T]) -> T:
        """Returns `work(index)`, repairing the damage that it meets. Raises as `attempt`.

        The work is repeated if the losses change meanwhile, so `index.losses` was true for all of its queries.
        """
        while True:
            index.losses = self.losses
            index.is_quorum = self.is_quorum
            result = self.attempt(partial(work, index), work)
            if index.losses is self.losses:
                return result

    def commit(self, batch: Batch) -> None:
        """Commits a batch on the writer's connection, without a repair. No other commit may be running."""
        losses = self.losses
        detachments = self.detachments
        if detachments:
            detachments = tuple(note_deletions(cut, batch, losses) for cut in detachments)
            # A batch that is repeated after a cut may still hold the value from before that cut.
            if detachments != self.detachments or DETACHMENTS in batch.ctl:
                batch.ctl[DETACHMENTS] = msgspec.msgpack.encode(detachments)
        if batch.refilled:
            losses = losses.after_refill(batch.refilled)
            batch.ctl[LOSSES] = msgspec.msgpack.encode(losses)
        self._writer.apply(batch)
        self.losses = losses
        self.detachments = detachments

    def recount(self, start: RowKey, stop: RowKey, cuts: int) -> None:
        """Counts the rows in [start, stop), as the next step of correcting the totals in `losses.miscounted`.

        The last step replaces the totals. `cuts` is the number of cuts when the count began. If there has been another
        one since, the call does nothing. No commit may be running.
        """
        span = self.losses.miscounted
        db = self._writer.connection
        if cuts != self.cuts or span is None:
            return
        self._recounted_to = None
        if start == span[0]:
            recount.begin(db, start)
        recount.advance(db, stop)
        if stop == span[1]:
            losses = replace(self.losses, miscounted=None, lacks_totals=False)
            with transaction(db):
                recount.finish(db)
                tables.store_value(db, LOSSES, losses)
            self.losses = losses

    def attempt[T](self, work: Callable[[], T], probe: Callable[[PageAccess], object]) -> T:
        """Returns `work()`. If that meets a damaged page, it is repeated after cutting the page where `probe` fails.

        Raises:
            DamagedIndexError: The loss cannot be bounded. The message says which page it is, and why.
            OSError, apsw.Error: The disk fails as a whole.
        """
        max_cuts = self.cuts + _MAX_PAGES
        futile_tries = 0
        while True:
            cuts_before = self.cuts
            try:
                return work()
            except apsw.Error as error:
                gives_up = futile_tries == _TRIES or self.cuts > max_cuts
                if gives_up or not is_damaged_page(error):
                    raise
            self._repair(probe)
            if self.cuts == cuts_before:
                futile_tries += 1

    # -- pages that have been cut out

    def restore(self) -> str:
        """Puts back some rows whose fault has passed, and returns their table, or "". Raises as `attempt`."""
        for detachment in list_restorable(self.detachments, self.losses):
            # A bad sector may take seconds, for which no commit should wait.
            pages = (fragment.page for fragment in reversed(detachment.fragments))
            if not any(refresh_page(self._file, page) for page in pages):
                continue
            restore = partial(self._restore, detachment)
            if self.attempt(work=restore, probe=restore):
                return detachment.tree
        return ""

    def _restore(self, detachment: Detachment, rehearsal: PageAccess | None = None) -> bool:
        """Puts back the rows of a detachment's pages that are readable again, and returns whether there were any.

        With `rehearsal`, the rows are inserted on that connection and rolled back, which shows on which page it fails.
        """
        with self._without_writes():
            if detachment not in list_restorable(self.detachments, self.losses):
                return False
            recovered = recover_rows(LivePages(self._writer, self._file).read, detachment)
            if recovered == Recovered([], detachment):
                return False
            after = (recovered.rest if cut == detachment else cut for cut in self.detachments)
            detachments = tuple(cut for cut in after if cut.fragments)
            if rehearsal:
                create_total_triggers(rehearsal.connection)
            db = (rehearsal or self._writer).connection
            with transaction(db, end="ROLLBACK" if rehearsal else "COMMIT"):
                losses = restore_rows(db, recovered, self.losses)
                tables.store_value(db, LOSSES, losses)
                tables.store_value(db, DETACHMENTS, detachments)
            if not rehearsal:
                self.losses = losses
                self.detachments = detachments
            return True

    def release(self, cuts: int) -> None:
        """Gives up the detached pages, and has their bad sectors overwritten. Raises as `attempt`.

        The caller must have verified that no row needs them. `cuts` is the number of cuts when it began to do so. If
        there has been another one since, the pages stay.
        """
        pages = {fragment.page for cut in self.detachments for fragment in cut.fragments}
        self.check_free_list()
        with self._without_writes():
            if cuts != self.cuts:
                return
            self._writer.connection.execute("DELETE FROM ctl WHERE name=?", (DETACHMENTS,))
            self.detachments = ()
        self.rewrite(pages, are_unused=True)

    # -- damage that no work has met

    def rewrite(self, numbers: Collection[int], *, are_unused: bool = False) -> list[int]:
        """Writes pages again that are damaged on the disk, and returns those that the page cache cannot supply.

        With `are_unused`, those become zeros, unless they may be detached pages that are still needed. The disk
        replaces a bad sector when the next checkpoint writes it.
        """
        self.check_free_list()
        with self._without_writes(), self._open() as access:
            access.prepare()  # this also writes page 1 again
            pages = LivePages(access, self._file)
            may_erase = are_unused and not (self.losses.ranges or self.detachments)
            contents = {}
            unreadable = []
            for page in numbers:
                if pages.is_logged(page):
                    continue
                cached = pages.read_cached(page)
                # Zeros pass the checksum, but a passing fault may have put them into the cache.
                if cached is not None and cached != _ZEROS:
                    contents[page] = cached
                elif may_erase:
                    contents[page] = _ZEROS
                else:
                    unreadable.append(page)
            with access.replacing(contents):
                return unreadable

    def correct_totals(self, start: RowKey, stop: RowKey) -> None:
        """Counts the next rows of a pass from FIRST_ROW to AFTER_ALL, since nothing else reveals totals that are stale.

        A recount after a cut ends the pass, and so does a damaged page or a lack of space.
        """
        db = self._writer.connection
        with self._without_writes(), suppress(apsw.FullError):
            is_next = start in {FIRST_ROW, self._recounted_to}
            self._recounted_to = None
            if not is_next or self.losses.miscounted is not None:
                return
            if start == FIRST_ROW:
                recount.begin(db, start)

            def count() -> None:
                recount.advance(db, stop)
                if stop == AFTER_ALL:
                    with transaction(db):
                        recount.finish(db)

            if not _meets_damage(count):
                self._recounted_to = stop

    def list_pages_read(self, work: Callable[[IndexCheck], object]) -> set[int]:
        """Returns the pages that some work reads, and that are therefore in use. Raises as `attempt`."""
        with self._open() as access:
            self.attempt(partial(work, access), work)
            return access.pages_read

    def evict_zeros(self, work: Callable[[IndexCheck], object]) -> None:
        """Evicts the zeros that a passing fault has left in the page cache, among the pages that some work reads."""
        now = time.monotonic()  # noqa: TID251 - threads have no Trio clock
        if now < self._evicts_from:
            return
        self._evicts_from = now + _EVICTION_SECONDS
        with self._open() as access:
            work(access)
        for page in access.pages_read:
            if self._file.read_cached(offset_of(page), PAGE_BYTES) == _ZEROS:
                refresh_page(self._file, page)

    def check_free_list(self) -> bool:
        """Reads the whole free list. Returns whether it was damaged, and has been dropped."""
        prefetch_free_list(self._file)  # so that no commit waits for a seek to each trunk
        with self._without_writes(), self._open() as access:
            return self._drop_damaged_free_list(access, LivePages(access, self._file), _ALL_PAGES)

    # -- cutting

    def _repair(self, probe: Callable[[PageAccess], object]) -> None:
        """Cuts out the damaged page that `probe` meets, if it still does. Raises as `attempt`.

        The probe runs on a connection that notes the pages it reads, and only those are searched for the damage.
        """
        with self._open() as access:
            access.losses = self.losses
            access.is_quorum = self.is_quorum
            if not _meets_damage(partial(probe, access)):
                return  # another thread has repaired the page
        suspects = access.pages_read
        plan = _Plan([], [])
        with self._without_writes():
            # Bad sectors come in groups, so a cut may fail on a neighbour, which is then cut out along with it.
            while len(plan.cuts) < _MAX_PAGES:
                with self._open() as access:
                    planned = {cut.page: cut.content for _, cut in plan.cuts}
                    pages = LivePages(access, self._file, planned)
                    if self._drop_damaged_free_list(access, pages, suspects):
                        if not plan.cuts:
                            return  # the damage was in the free list, so nothing has to be cut
                    elif not self._add_cut(access, pages, suspects, plan):
                        return
                    if not _meets_damage(partial(self._carry_out, access, plan)):
                        return
                suspects = access.pages_read

    def _add_cut(
        self, access: PageAccess, pages: LivePages, among: Collection[int], plan: _Plan
    ) -> bool:
        """Adds the cut of one damaged page to the plan, and returns whether there was one `among` these pages.

        It does not change the index. Raises as `_check_repairable`.
        """
        for name, root in access.list_trees().items():
            damaged = find_damage(pages.read, root, among)
            if damaged:
                damage, path = damaged
                self._check_repairable(access, pages, damage, name)
                plan.cuts.append((name, _choose_cut(pages, damage, name, root, path)))
                plan.pages.append(CutPage(damage, name))
                return True
        return False

    def _check_repairable(
        self, access: PageAccess, pages: LivePages, damage: BadPageError, name: str
    ) -> None:
        """Raises DamagedIndexError or OSError if the page of the named tree must not be cut out."""
        if self._has_journal():
            raise _unbounded(damage, "the index is rebuilt from the journal")
        if name != FREE_LIST or damage.error:  # an intact page of the log may end that list
            pages.confirm(damage)
        if name in tables.ESSENTIAL:
            raise _unbounded(damage, f"every row depends on its table `{name}`")
        layout = read_layout(access.value("layout") or b"")
        if layout is None:
            raise _unbounded(damage, "the drive has no layout")
        if max(len(self.losses.ranges), len(self.detachments)) >= _MAX_RANGES:
            raise _unbounded(damage, "too many other pages are lost")
        if name in tables.QUEUES_OF_MOVES and is_being_filled(layout, self._drive):
            raise _unbounded(damage, "it lists shards that are moving to the drive")

    def _carry_out(self, access: PageAccess, plan: _Plan) -> None:
        """Commits the cuts in one transaction, together with the record of what they lose."""
        control = access.control()
        before = self.losses
        losses = before
        detachments = self.detachments
        deleted = None if has_stale_partitions(control.holdings) else frozenset[RowKey]()
        for name, cut in plan.cuts:
            first = losses.last_number + 1
            losses = tables.add_losses(losses, name, cut, control.ceiling_ms)
            ranges = tuple(range(first, losses.last_number + 1))
            if cut.unread:
                detachments += (Detachment(name, cut.unread, cut.start, cut.stop, ranges, deleted),)
        access.prepare()
        try:
            with access.replacing({cut.page: cut.content for _, cut in plan.cuts}) as db:
                tables.complete_cuts(db, plan.cuts)
                tables.store_value(db, LOSSES, losses)
                tables.store_value(db, DETACHMENTS, detachments)
                self.losses = losses
        except apsw.Error as error:
            if isinstance(error, apsw.FullError) or is_damaged_page(error):  # certainly rolled back
                self.losses = before
            raise
        self.detachments = detachments
        self._report(plan.pages)

    def _drop_damaged_free_list(
        self, access: PageAccess, pages: LivePages, among: Container[int]
    ) -> bool:
        """Empties the free list if one of the pages in `among` is a damaged trunk, and returns whether it did.

        No row is lost, only the use of the free pages.
        """
        first = pages.read(1)
        damage = pages.find_damaged_trunk(first, among)
        if damage is None:
            return False
        self._check_repairable(access, pages, damage, FREE_LIST)
        access.replace_first_page(without_free_list(first))
        self._report([CutPage(damage, FREE_LIST)])
        return True

    def _report(self, pages: Sequence[CutPage]) -> None:
        """Counts pages that have been cut out, and queues them for the Trio thread to report."""
        self.cuts += len(pages)
        self.cut_pages.extend(pages)
        self.on_cut()


class RepairingIndex(IndexCheck):
    """A reading connection whose `run` repairs the damage that it meets."""

    def __init__(self, root: Path, vfs: str, repair: IndexRepair) -> None:
        super().__init__(root, vfs=vfs)
        self._repair = repair

    def run[T](self, work: Callable[[Any], T]) -> T:
        """See SqlIndex."""
        return self._repair.read(self, work)

    def heads(self, rows: Sequence[RowKey]) -> dict[RowKey, HeadRow | None]:
        """See IndexReads."""
        heads = super().heads(rows)
        if not all(heads.values()):
            self._forget(partial(IndexCheck.heads, rows=rows))
        return heads

    def body(self, rowid: int) -> bytes | None:
        """See IndexReads."""
        data = super().body(rowid)
        is_corrupt = data is None and self._one("SELECT 1 FROM body WHERE id=?", (rowid,))
        if is_corrupt:
            self._forget(partial(IndexCheck.body, rowid=rowid))
        return data

    def _forget(self, work: Callable[[IndexCheck], object]) -> None:
        """Makes the next read of a corrupt row reach the disk. SQLite takes zeros at its end for an intact page."""
        self._repair.evict_zeros(work)
        self.drop_cache()


class _Plan(NamedTuple):
    """The cuts that are to be committed together, and the damaged pages that they remove."""

    cuts: list[tuple[str, Cut]]  # each with the name of its tree
    pages: list[CutPage]


def _choose_cut(
    pages: LivePages, damage: BadPageError, name: str, root: int, path: Sequence[Step]
) -> Cut:
    """Returns the smallest cut that detaches a page. If there is none, a small tree is emptied as a whole."""
    cut = None if name in tables.SQL_INDEXES else plan_cut(pages.read, path)
    if cut is not None:
        return cut
    if name in tables.LARGE:
        raise _unbounded(damage, f"it is at the root of the table `{name}`")
    unread = () if damage.page == root else (Fragment(damage.page),)
    return Cut(root, btree.TreePage(btree.INDEX_LEAF).pack(), unread=unread)


def _unbounded(damage: BadPageError, why: str) -> DamagedIndexError:
    """Returns the error for a damaged page that cannot be cut out, so that the drive has to leave service."""
    return DamagedIndexError(f"{damage}, and {why}", is_unreadable=damage.is_unreadable)


def is_being_filled(layout: Layout, drive: DriveId) -> bool:
    """Returns whether a drive has yet to receive rows or shards of one of its positions."""
    positions = (partition.positions[number] for partition, number in layout.positions_of(drive))
    return not all(position.is_settled for position in positions)


def _meets_damage(work: Callable[[], object]) -> bool:
    """Runs `work`, and returns whether it has failed on a damaged page. Other errors propagate."""
    try:
        work()
    except apsw.Error as error:
        if not is_damaged_page(error):
            raise
        return True
    return False
