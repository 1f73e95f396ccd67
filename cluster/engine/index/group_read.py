"""Batches the index reads of one Trio tick, and merges the reads of head rows into one statement.

While that statement runs, further head rows are collected for the next one. Submitted individually, they would only
wait in the reader's queue, and each would cost a wakeup of both threads.
"""

from collections.abc import Callable, Collection, Mapping
from functools import partial
from typing import Any, TypeAlias, TypeVar

import msgspec
import trio

from cluster.base.ids import RowKey
from cluster.drives.drive import DriveError
from cluster.engine.index.group_commit import call_all
from cluster.engine.index.rows import HeadRow, IndexReads, newest_body

_T = TypeVar("_T")
_MAX_READS = 4096  # limit on outstanding reads

Read: TypeAlias = tuple[Callable[[IndexReads], Any], Callable[[Any, str], None]]  # work, done
Result: TypeAlias = tuple[
    Callable[[Any, str], None], Any, str, bool
]  # done, value, error, is_broken
Deliver: TypeAlias = Callable[[list[Result]], None]
_Begin: TypeAlias = Callable[
    [list[Read], Deliver], None
]  # must not block; calls back on the Trio thread
_Soon: TypeAlias = Callable[[Callable[[], None]], None]  # calls back at the end of this tick
HeadReceiver: TypeAlias = Callable[["FoundHeads", list[RowKey], str], None]


class FoundHeads(msgspec.Struct, frozen=True):
    """The result of a batched read: head rows by key, and inline bodies by rowid."""

    rows: Mapping[RowKey, HeadRow | None] = msgspec.field(default_factory=dict)
    bodies: Mapping[int, bytes] = msgspec.field(default_factory=dict)
    flags: Mapping[RowKey, int] = {}  # of the corrupt rows
    lost: Collection[RowKey] = ()  # the keys that have no row, but are in a lost range


class GroupRead:
    """Collects the reads of one tick and passes them to `begin`, which delivers all results together.

    When the drive fails, all outstanding reads receive the error, and late results are discarded.
    """

    def __init__(
        self, begin: _Begin, soon: _Soon, on_broken: Callable[[str], None] = lambda _: None
    ) -> None:
        self._begin, self._soon = begin, soon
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
        self._heads[row] = with_body or self._heads.get(row, False)
        self._schedule()

    def submit(
        self, work: Callable[[IndexReads], _T], done: Callable[[_T | None, str], None]
    ) -> None:
        """Queues `work` to run on the index. `done(result, error)` is then called on the Trio thread."""
        self._waiting.append((work, done))
        self._pending += 1
        self._schedule()

    async def run(self, work: Callable[[IndexReads], _T]) -> _T:
        """Runs `work` on the index and returns its result. Raises DriveError if the index cannot be read."""
        is_done = trio.Event()
        result: list[Any] = []

        def done(value: _T | None, error: str) -> None:
            result.extend((value, error))
            is_done.set()

        self.submit(work, done)
        await is_done.wait()
        if result[1]:
            raise DriveError(result[1])
        value: _T = result[0]
        return value

    def _schedule(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            self._soon(self._launch)

    def _launch(self) -> None:
        self._is_scheduled = False
        reads, self._waiting = self._waiting, []
        if self._heads and not self._reads_heads and self._head_receiver is not None:
            self._reads_heads = True
            asked, self._heads = self._heads, {}
            receiver = self._head_receiver

            def on_heads(found: FoundHeads | None, error: str) -> None:
                self._reads_heads = False
                if self._heads:
                    self._schedule()
                receiver(found or FoundHeads(), list(asked), error)

            self._pending += 1
            reads.insert(0, (partial(_read_heads, asked), on_heads))
        if self._failed:
            self._refuse(reads)
            return
        if not reads:
            return
        self._launched += 1
        self._in_flight[self._launched] = reads
        self._begin(reads, partial(self._deliver, self._launched))

    def _deliver(self, launched: int, results: list[Result]) -> None:
        if self._in_flight.pop(launched, None) is None:
            return  # `fail` has already given these reads the error
        self._pending -= len(results)
        call_all((self._answer, result) for result in results)

    def _answer(
        self, done: Callable[[Any, str], None], value: Any, error: str, is_broken: bool
    ) -> None:
        if is_broken:
            self._on_broken(error)
        if self._failed:
            done(None, self._failed)
        else:
            done(value, error)

    def fail(self, reason: str) -> None:
        """Fails all outstanding and future reads with the given reason."""
        if self._failed:
            return
        self._failed = reason
        in_flight, self._in_flight = self._in_flight, {}  # they may never return
        for reads in in_flight.values():
            self._refuse(reads)

    def _refuse(self, reads: list[Read]) -> None:
        self._pending -= len(reads)
        call_all((done, (None, self._failed)) for _, done in reads)


def _read_heads(asked: Mapping[RowKey, bool], index: IndexReads) -> FoundHeads:
    found = index.heads(list(asked))
    bodies = [
        newest_body(head)
        for row, head in found.items()
        if head is not None and asked[row] and head.bodies
    ]
    corrupt = [row for row, head in found.items() if head is None]
    flags = index.flags_of(corrupt) if corrupt else {}
    losses = index.losses
    lost = {row for row in asked if row not in found and row in losses} if losses.ranges else ()
    return FoundHeads(found, index.small_bodies(bodies) if bodies else {}, flags, lost)
