"""Group commit: the changes of one Trio tick become one batch, or two if they are many. One is committed at a time.

The next batch fills while one is in flight, so the queue is bounded by the operations that a batch may hold. The caller
says how a batch is committed: by a thread over SQLite, or by the simulator.
"""

from collections.abc import Callable, Iterable
from itertools import repeat
from typing import TypeAlias

import trio

from cluster.drives.drive import CommitWatermark
from cluster.drives.index.commit_delay import CommitDelay, shared_alarm
from cluster.drives.index.rows import Batch

MAX_BATCH_OPERATIONS = 4096  # in the filling batch; beyond, the drive says that it is overloaded
COMMIT_SEQ = "commit_seq"  # the control value with the number of the last durable batch
ROLLBACK = "forgot"  # the control value which tells that durable batches were lost
_WORTH_A_COMMIT = 16  # operations: in a larger batch each costs hardly less
_WORTH_ANOTHER = 64  # operations: for a second commit within one tick
_NEWEST = 1 / 8  # weight of the newest commit in the mean

OnCommitted: TypeAlias = Callable[[Batch, str], None]  # a batch, and why it could not be committed
_Begin: TypeAlias = Callable[
    [Batch, OnCommitted], None
]  # never blocks; the callback comes on the Trio thread
_Soon: TypeAlias = Callable[[Callable[[], None]], None]  # calls back when this tick is over


def call_all(calls: Iterable[tuple[Callable[..., None], tuple[object, ...]]]) -> None:
    """Make all calls, though some fail; then raise the first error."""
    first: Exception | None = None
    for call, arguments in calls:
        try:
            call(*arguments)
        except Exception as error:  # noqa: BLE001 - raised below
            first = first or error
    if first is not None:
        raise first


def describe_rollback(*, acknowledged: int, found: int) -> str:
    """Say how many acknowledged commits an index has lost, given the two commit numbers; empty: none."""
    if found >= acknowledged:
        return ""
    return (
        f"{acknowledged - found} commits were forgotten that had been called durable: "
        "the disk does not keep what it has synced, or an old copy was put back"
    )


class GroupCommit:
    """Collects changes in `batch`, whose number is `seq`. `durable` is the number of the last committed batch.

    The numbers go on where the index left off: a drive whose numbers fall has lost commits.
    """

    def __init__(
        self,
        begin: _Begin,
        soon: _Soon,
        on_failure: Callable[[str], None],
        *,
        incarnation: int,
        durable: int = 0,
    ) -> None:
        self._begin, self._soon = begin, soon
        self._on_failure = on_failure
        self._is_scheduled = False
        self._delay, self._alarm = CommitDelay(), shared_alarm()
        self.in_flight: Batch | None = None
        self._landed: list[Batch] = []  # durable batches whose waiters have not been told yet
        self.seconds = 0.0  # that a commit takes now: a mean in which the newest counts most
        self.batch = Batch()
        self.seq = durable + 1
        self._incarnation, self._opened_at = incarnation, durable
        self.durable = durable
        self.last_with_work = 0  # the last batch that has brought background work
        self.failed = ""
        self.on_durable: Callable[[], None] = lambda: None
        self._idle = trio.lowlevel.ParkingLot()  # tasks that have nothing to do until a commit

    @property
    def watermark(self) -> CommitWatermark:
        """What peers remember of this drive's commits."""
        return CommitWatermark(self._incarnation, self.durable)

    def find_rollback(self, watermark: CommitWatermark) -> str:
        """Say how many commits of an earlier incarnation were lost; empty: none that the watermark shows."""
        if watermark.incarnation == self._incarnation:
            return ""
        return describe_rollback(acknowledged=watermark.durable, found=self._opened_at)

    @property
    def is_full(self) -> bool:
        """Whether the filling batch has no room for more operations."""
        return self.batch.operations >= MAX_BATCH_OPERATIONS

    @property
    def newest(self) -> int:
        """The last batch that holds something: when it is durable, all changes until now are."""
        return self.seq if self.batch.operations else self.seq - 1

    def schedule(self) -> None:
        """Commit `batch`, which has just changed, when the tick is over and no other batch is in flight."""
        self.batch.operations += 1
        if self.in_flight is None and not self._is_scheduled and not self._waits_for_writers():
            self._launch_soon()

    def _launch_soon(self) -> None:
        self._is_scheduled = True
        self._soon(self._launch)

    def _waits_for_writers(self) -> bool:
        """Decide whether `batch` waits for more small objects, and set the alarm for it. See commit_delay."""
        batch = self.batch
        if not batch.bodies or batch.shards or batch.ctl:  # these hold up further steps of writes
            return False
        seconds = self._delay.decide(len(batch.bodies), self.seconds)
        if seconds:
            self._alarm.add(self._launch_soon, seconds)
        return seconds > 0

    def launch_early(self) -> None:
        """Commit a part of the tick's changes now, if it is worth a commit. No operation must be half done.

        A tick in which many clients write takes long. If one commit had the writes of all, they would all wait for it
        together, and the event loop with them, again and again. In a very long tick one commit follows the other.
        """
        operations, in_flight = self.batch.operations, self.in_flight
        if in_flight is None:
            if operations >= _WORTH_A_COMMIT and not self._waits_for_writers():
                self._launch()
        elif operations >= _WORTH_ANOTHER and in_flight.is_written:
            self._landed.append(in_flight)
            self.in_flight = None
            self.durable += 1
            self._launch()

    def when_durable(self, seq: int, call: Callable[[bool], None]) -> None:
        """Call back when batch `seq` is durable (True) or lost (False); at once where that is known."""
        if seq <= self.durable:
            call(True)
        elif self.failed:
            call(False)
        elif seq == self.seq:
            self.batch.done.append(call)
            if self.in_flight is None and not self.batch.operations:
                self.schedule()
        else:
            assert self.in_flight is not None
            self.in_flight.done.append(call)

    def _launch(self) -> None:
        self._is_scheduled = False
        self._alarm.discard(self._launch_soon)
        if (
            self.in_flight is None
            and not self.failed
            and (self.batch.operations or self.batch.done)
        ):
            self.in_flight, self.batch = self.batch, Batch()
            self.in_flight.ctl[COMMIT_SEQ] = b"%d" % self.seq
            if self.in_flight.brings_work:
                self.last_with_work = self.seq
            self.seq += 1
            self.in_flight.begun = trio.current_time()
            self._begin(self.in_flight, self._on_committed)

    def _on_committed(self, batch: Batch, error: str) -> None:
        if self._landed and self._landed[0] is batch:
            del self._landed[0]
        elif self.in_flight is not batch:
            return  # `fail` has already told its waiters that it is lost
        elif error:
            self.fail(error)
            return
        else:
            self.in_flight = None
            self.durable += 1
        self.seconds += (trio.current_time() - batch.begun - self.seconds) * _NEWEST
        if batch.bodies:
            self._delay.note_commit(len(batch.bodies) + len(self.batch.bodies))
        call_all(zip(batch.done, repeat((True,))))
        self._idle.unpark_all()
        self.on_durable()
        if not self._waits_for_writers():
            self._launch()

    def fail(self, reason: str) -> None:
        """Commit nothing any more, and tell all waiters that their batch is lost."""
        if self.failed:
            return
        self.failed = reason
        self._alarm.discard(self._launch_soon)
        lost = [call for batch in self._landed for call in batch.done]
        lost += [] if self.in_flight is None else self.in_flight.done  # it may hang for ever
        lost += self.batch.done
        self._landed, self.in_flight, self.batch = [], None, Batch()
        self._on_failure(reason)
        call_all(zip(lost, repeat((False,))))

    async def drain(self) -> None:
        """Wait until all changes are durable, or lost."""
        while not self.failed and (self.in_flight is not None or self.batch.operations):
            await self.committed(self.newest)

    async def wait_beyond(self, seq: int) -> None:
        """Wait until a later batch than `seq` is durable. This causes no commit."""
        while self.durable <= seq:
            await self._idle.park()

    async def committed(self, seq: int) -> bool:
        """Wait until batch `seq` is durable; False: it is lost."""
        known = trio.Event()
        answers: list[bool] = []

        def call(is_durable: bool) -> None:
            answers.append(is_durable)
            known.set()

        self.when_durable(seq, call)
        await known.wait()
        return answers[0]


class KnownEmpty:
    """Remembers that one of a drive's work queues is empty, so that background work need not read it again."""

    def __init__(self, commits: GroupCommit) -> None:
        self._commits = commits
        self._seen = -1  # the last batch that a read has seen which found the table empty

    @property
    def is_known(self) -> bool:
        """Whether a read would find nothing."""
        return self._seen >= self._commits.last_with_work and not self._commits.failed

    def begin_read(self) -> Callable[[bool], None]:
        """Call it before a read, and its result afterwards: with whether the table was empty."""
        durable = self._commits.durable

        def end(is_empty: bool) -> None:
            self._seen = durable if is_empty else -1

        return end
