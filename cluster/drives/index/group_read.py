"""Group reads: the reads of one Trio tick go to the index together, and reads of head rows become one statement.

While such a statement is under way, further head rows are collected for the next one: on a busy drive they would only
wait in the reader's queue, and each would wake the reader and this thread once more.
"""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, TypeAlias, TypeVar

import msgspec
import trio

from cluster.base.ids import RowKey
from cluster.drives.drive import DriveError
from cluster.drives.index.group_commit import call_all
from cluster.drives.index.rows import HeadRow, IndexReads, newest_body

_T = TypeVar("_T")
_MAX_READS = 4096  # that wait for an answer

Read: TypeAlias = tuple[Callable[[IndexReads], Any], Callable[[Any, str], None]]  # work, done
Result: TypeAlias = tuple[
    Callable[[Any, str], None], Any, str, bool
]  # done, value, error, is_broken
Deliver: TypeAlias = Callable[[list[Result]], None]
_Begin: TypeAlias = Callable[
    [list[Read], Deliver], None
]  # never blocks; the callback comes on the Trio thread
_Soon: TypeAlias = Callable[[Callable[[], None]], None]  # calls back when this tick is over
HeadReceiver: TypeAlias = Callable[["FoundHeads", list[RowKey], str], None]


class FoundHeads(msgspec.Struct, frozen=True):
    """Head rows, and small bodies by their rowids."""

    rows: Mapping[RowKey, HeadRow | None] = msgspec.field(default_factory=dict)
    bodies: Mapping[int, bytes] = msgspec.field(default_factory=dict)


class GroupRead:
    """Gives the reads of a tick to `begin`, which answers all of them at once.

    When the drive fails, all waiting reads get the error, and results that come later are dropped.
    """

    def __init__(
        self, begin: _Begin, soon: _Soon, on_broken: Callable[[str], None] = lambda _: None
    ) -> None:
        self._begin, self._soon = begin, soon
        self._on_broken = on_broken
        self._pending = 0
        self._waiting: list[Read] = []
        self._launched = 0
        self._in_flight: dict[int, list[Read]] = {}  # by the number of their launch
        self._failed = ""
        self._heads: dict[RowKey, bool] = {}  # to be read next; True: with the newest body
        self._reads_heads = False
        self._head_receiver: HeadReceiver | None = None
        self._is_scheduled = False

    @property
    def is_full(self) -> bool:
        """Whether too many reads wait already."""
        return self._pending + len(self._heads) >= _MAX_READS

    def set_head_receiver(self, receiver: HeadReceiver) -> None:
        """Set the function that gets all head rows: (found, asked for, error)."""
        self._head_receiver = receiver

    def read_head(self, row: RowKey, *, with_body: bool = False) -> None:
        """Read a head row for the head receiver; `with_body`: with its newest body, if that is small."""
        self._heads[row] = with_body or self._heads.get(row, False)
        self._schedule()

    def submit(
        self, work: Callable[[IndexReads], _T], done: Callable[[_T | None, str], None]
    ) -> None:
        """Run `work` on the index; `done(result, error)` is called on the Trio thread."""
        self._waiting.append((work, done))
        self._pending += 1
        self._schedule()

    async def run(self, work: Callable[[IndexReads], _T]) -> _T:
        """Run `work` on the index. Raises DriveError where the index cannot be read."""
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
        """Answer all reads with this error, now and from now on."""
        if self._failed:
            return
        self._failed = reason
        in_flight, self._in_flight = self._in_flight, {}  # they may hang for ever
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
    return FoundHeads(found, index.small_bodies(bodies) if bodies else {})
