"""Batches the index reads of one Trio tick, and merges the reads of head rows into one statement.

While that statement runs, further head rows are collected for the next one. Submitted individually, they would only
wait in the reader's queue, and each would cost a wakeup of both threads.

Scans have a reader of their own, so that a lookup never waits for one (ADR 86). They run one at a time and in order,
each after the lookups that were under way when it was queued. A scan thus ends before a later one can lead to the
deletion of its rows.
"""

from collections import OrderedDict
from collections.abc import Callable, Collection, Mapping
from functools import partial
from itertools import islice
from typing import Any, Protocol

import msgspec
import trio

from cluster.base.ids import RowKey
from cluster.drives.drive import DriveError
from cluster.engine.index.group_commit import call_all
from cluster.engine.index.rows import HeadRow, IndexReads, newest_body
from cluster.engine.os_errors import StorageFailure
from cluster.register.messages import WITHDRAWN, Withdraw

_MAX_READS = 4096  # limit on outstanding reads
_MAX_HEADS = 256  # in one read, which must not look like a hung call if every row costs a seek

type Read = tuple[Callable[[IndexReads], Any], Callable[[Any, str], None]]  # work, done
# The `done` of a read, its value, its failure if any, and whether that means that the drive is broken.
type Result = tuple[Callable[[Any, str], None], Any, StorageFailure | None, bool]
type Deliver = Callable[[list[Result]], None]
# It must not block, and calls back on the Trio thread.
type _Begin = Callable[[list[Read], Deliver], None]
type _Soon = Callable[[Callable[[], None]], None]  # calls back at the end of this tick
type HeadReceiver = Callable[["FoundHeads", list[RowKey], str], None]


class FoundHeads(msgspec.Struct, frozen=True):
    """The result of a batched read: head rows by key, and inline bodies by rowid."""

    rows: Mapping[RowKey, HeadRow | None] = msgspec.field(default_factory=dict)
    bodies: Mapping[int, bytes] = msgspec.field(default_factory=dict)
    flags: Mapping[RowKey, int] = {}  # of the corrupt rows
    lost: Collection[RowKey] = ()  # the keys that have no row, but are in a lost range


class Prefetcher(Protocol):
    """Reads the pages of queued lookups ahead. `is_cold` says whether lookups have lately waited for seeks."""

    is_cold: bool

    def measure[T](self, work: Callable[[IndexReads], T], index: IndexReads) -> T:
        """Runs lookups in a reader's thread, and updates `is_cold`."""
        ...

    def add(self, row: RowKey, *, with_body: bool) -> None:
        """Queues a row."""
        ...

    def discard(self, row: RowKey) -> None:
        """Drops a row from the queue."""
        ...


class _Scan(msgspec.Struct, frozen=True, eq=False):
    read: Read
    behind: int  # the number of the last launch that must end first


class GroupRead:
    """Collects the reads of one tick and passes them to `begin`, which delivers all results together.

    When the drive fails, all outstanding reads receive the error, and late results are discarded.
    """

    def __init__(
        self,
        begin: _Begin,
        soon: _Soon,
        on_broken: Callable[[StorageFailure], None] = lambda _: None,
        *,
        begin_scan: _Begin | None = None,
        prefetcher: Prefetcher | None = None,
    ) -> None:
        """`begin_scan` takes the place of `begin` for scans."""
        self._begin_scan = begin_scan or begin
        self._prefetcher = prefetcher
        self._scans: OrderedDict[_Scan, None] = OrderedDict()
        self._last_scan = 0  # its launch number
        self._begin = begin
        self._soon = soon
        self._on_broken = on_broken
        self._pending = 0
        self._waiting: list[Read] = []
        self._launched = 0
        self._in_flight: dict[int, list[Read]] = {}  # by launch number
        self._failed = ""
        self._heads: dict[RowKey, bool] = {}  # rows to read next, and whether with their body
        self._reads_heads = False
        self._head_receiver: HeadReceiver | None = None
        self._is_scheduled = False

    @property
    def is_full(self) -> bool:
        """Whether the limit on outstanding reads has been reached."""
        return self._pending + len(self._heads) >= _MAX_READS

    def set_head_receiver(self, receiver: HeadReceiver) -> None:
        """Sets the callback for `read_head`. It receives the rows found, the keys requested, and an error or ""."""
        self._head_receiver = receiver

    def read_head(self, row: RowKey, *, with_body: bool = False) -> None:
        """Queues the read of a head row. With `with_body`, its newest body is read too if it is an inline object."""
        prefetcher = self._prefetcher
        must_wait = self._heads or self._reads_heads
        if must_wait and prefetcher and prefetcher.is_cold and not self._failed:
            prefetcher.add(row, with_body=with_body)
        self._heads[row] = with_body or self._heads.get(row, False)
        self._schedule()

    def withdraw_head(self, row: RowKey) -> bool:
        """Drops the read of a head row unless it has begun, and returns whether it did."""
        if self._prefetcher:
            self._prefetcher.discard(row)
        return self._heads.pop(row, None) is not None

    def submit[T](
        self, work: Callable[[IndexReads], T], done: Callable[[T | None, str], None]
    ) -> None:
        """Queues `work` to run on the index. `done(result, error)` is then called on the Trio thread."""
        self._waiting.append((work, done))
        self._pending += 1
        self._schedule()

    def submit_scan[T](
        self, work: Callable[[IndexReads], T], done: Callable[[T | None, str], None]
    ) -> Withdraw:
        """Like `submit`, for work that reads many rows. It gets one slice of time; see IndexReads.has_time."""
        scan = _Scan((partial(_run_slice, work), done), self._launched)
        self._scans[scan] = None
        self._pending += 1
        self._schedule()
        return partial(self._withdraw_scan, scan)

    def _withdraw_scan(self, scan: _Scan) -> None:
        """Drops a scan that is still queued, and gives its callback an error. One that has begun is not affected."""
        if scan in self._scans:
            del self._scans[scan]
            self._pending -= 1
            _, done = scan.read
            done(None, WITHDRAWN)

    async def run[T](self, work: Callable[[IndexReads], T]) -> T:
        """Runs `work` on the index and returns its result. Raises DriveError if the index cannot be read."""
        return await self._wait_for(self.submit, work)

    async def run_scan[T](self, work: Callable[[IndexReads], T]) -> T:
        """Like `run`, with `submit_scan`. A cancellation withdraws the scan."""
        return await self._wait_for(self.submit_scan, work)

    async def _wait_for[T](
        self, submit: Callable[..., Withdraw | None], work: Callable[[IndexReads], T]
    ) -> T:
        """Passes `work` to `submit`, which is one of the two methods of that name, and waits for the result."""
        is_done = trio.Event()
        result: list[Any] = []

        def done(value: T | None, error: str) -> None:
            result.extend((value, error))
            is_done.set()

        withdraw = submit(work, done)
        try:
            await is_done.wait()
        finally:
            if withdraw is not None:
                withdraw()
        value: T
        value, error = result
        if error:
            raise DriveError(error)
        return value

    def _schedule(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            self._soon(self._launch)

    def _launch(self) -> None:
        """Hands the lookups of this tick to the reader, and then the next scan, if it may begin."""
        self._is_scheduled = False
        reads = self._waiting
        self._waiting = []
        if self._heads and not self._reads_heads and self._head_receiver is not None:
            # The queued head rows become one read, of which only one runs at a time.
            self._reads_heads = True
            asked = self._heads
            if len(asked) <= _MAX_HEADS:
                self._heads = {}
            else:
                asked = dict(islice(asked.items(), _MAX_HEADS))
                for row in asked:
                    del self._heads[row]
            receiver = self._head_receiver

            def on_heads(heads: FoundHeads | None, error: str) -> None:
                self._reads_heads = False
                if self._heads:
                    self._schedule()
                receiver(heads or FoundHeads(), list(asked), error)

            self._pending += 1
            reads.insert(0, (self._measured(partial(read_heads, asked)), on_heads))
        if self._failed:
            scans = self._scans
            self._scans = OrderedDict()
            self._refuse(reads + [scan.read for scan in scans])
            return
        if reads:
            self._hand_over(self._begin, reads)
        self._launch_scan()

    def _measured[T](self, work: Callable[[IndexReads], T]) -> Callable[[IndexReads], T]:
        """Returns `work`, wrapped so that the prefetcher learns how long it waits for the disk."""
        return partial(self._prefetcher.measure, work) if self._prefetcher else work

    def _launch_scan(self) -> None:
        """Starts the oldest scan, unless another one runs, or a lookup that was under way when it was queued."""
        if not self._scans or self._failed or self._last_scan in self._in_flight:
            return
        scan = next(iter(self._scans))
        waits_for_lookups = self._in_flight and next(iter(self._in_flight)) <= scan.behind
        if not waits_for_lookups:
            del self._scans[scan]
            self._last_scan = self._launched + 1
            self._hand_over(self._begin_scan, [scan.read])

    def _hand_over(self, begin: _Begin, reads: list[Read]) -> None:
        """Passes reads to a reader under a new launch number, by which `_deliver` finds them again."""
        self._launched += 1
        self._in_flight[self._launched] = reads
        begin(reads, partial(self._deliver, self._launched))

    def _deliver(self, launched: int, results: list[Result]) -> None:
        """Passes the results of the launch with the number `launched` to their callbacks."""
        if self._in_flight.pop(launched, None) is None:
            return  # `fail` has already given these reads the error
        self._pending -= len(results)
        self._launch_scan()
        call_all((self._answer, result) for result in results)

    def _answer(
        self,
        done: Callable[[Any, str], None],
        value: Any,
        failure: StorageFailure | None,
        is_broken: bool,
    ) -> None:
        """Passes one result to its callback, or the drive's error if the drive has failed, even by this read."""
        if failure is not None and is_broken:
            self._on_broken(failure)
        if self._failed:
            done(None, self._failed)
        else:
            done(value, "" if failure is None else failure.reason)

    def fail(self, reason: str) -> None:
        """Fails all outstanding and future reads with the given reason."""
        if self._failed:
            return
        self._failed = reason
        if self._scans:
            self._schedule()
        in_flight = self._in_flight  # these reads may never return
        self._in_flight = {}
        for reads in in_flight.values():
            self._refuse(reads)

    def _refuse(self, reads: list[Read]) -> None:
        """Gives these reads the error with which the drive has failed."""
        self._pending -= len(reads)
        call_all((done, (None, self._failed)) for _, done in reads)


def _run_slice[T](work: Callable[[IndexReads], T], index: IndexReads) -> T:
    index.begin_slice()
    return work(index)


def read_heads(asked: Mapping[RowKey, bool], index: IndexReads) -> FoundHeads:
    """Reads head rows, with the newest inline body of those that map to True."""
    heads = index.heads(list(asked))
    rowids = [
        newest_body(head)
        for row, head in heads.items()
        if head is not None and asked[row] and head.bodies
    ]
    corrupt = [row for row, head in heads.items() if head is None]
    flags = index.flags_of(corrupt) if corrupt else {}
    lost: Collection[RowKey] = ()
    losses = index.losses
    if losses.ranges:
        lost = {row for row in asked if row not in heads and row in losses}
    bodies = index.small_bodies(rowids) if rowids else {}
    return FoundHeads(heads, bodies, flags, lost)
