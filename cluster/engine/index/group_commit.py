"""Group commit for a drive's index.

The changes made in one tick (one iteration of Trio's event loop) form one batch, or more if there are many. Only one
batch is committed at a time while the next one fills, so the size limit of a batch also bounds the queue. The caller
supplies the function that commits a batch, which is either the SQLite writer thread or the simulator.
"""

from collections.abc import Callable, Iterable
from itertools import repeat

import trio

from cluster.drives.drive import CommitWatermark
from cluster.engine.index.commit_delay import CommitDelay, shared_alarms
from cluster.engine.index.rows import Batch
from cluster.engine.os_errors import StorageFailure

MAX_BATCH_OPERATIONS = 4096  # beyond this, the drive rejects requests as overloaded
COMMIT_SEQ = "commit_seq"  # control value: the number of the last durable batch
ROLLBACK = "forgot"  # control value that records the loss of durable batches
_EARLY_COMMIT_OPERATIONS = 16  # operations; larger batches barely reduce the cost of each
_SECOND_COMMIT_OPERATIONS = 64  # operations that justify a second commit within one tick
_DEFER_SECONDS = 0.1  # the longest that a deferred change waits for another one
_LATENCY_WEIGHT = 1 / 8  # weight of the latest commit in the moving average

type OnCommitted = Callable[[Batch, StorageFailure | None], None]
# It must not block, and calls back on the Trio thread.
type _Begin = Callable[[Batch, OnCommitted], None]
type _Soon = Callable[[Callable[[], None]], None]  # calls back at the end of this tick


def call_all(calls: Iterable[tuple[Callable[..., None], tuple[object, ...]]]) -> None:
    """Makes every call even if some of them fail, and then raises the first error."""
    first_error: Exception | None = None
    for call, arguments in calls:
        try:
            call(*arguments)
        except Exception as error:  # noqa: BLE001 - raised below
            first_error = first_error or error
    if first_error is not None:
        raise first_error


def describe_rollback(*, acknowledged: int, found: int) -> str:
    """Returns a message that says how many acknowledged commits an index has lost, or "" if it has lost none."""
    if found >= acknowledged:
        return ""
    return (
        f"{acknowledged - found} commits were lost that had been reported as durable: "
        "the disk does not honor fsync, or the drive was restored from an old copy, or one made while the store ran"
    )


class GroupCommit:
    """Collects changes into numbered batches and commits them in order.

    The numbering continues across restarts, so a number that goes backwards shows that the drive has lost commits.

    Attributes:
        batch: The open batch, to which callers add their changes.
        seq: The number of the open batch.
        durable: The number of the last committed batch.
        failed: The reason why the drive has failed, or "".
    """

    def __init__(
        self,
        begin: _Begin,
        soon: _Soon,
        on_failure: Callable[[StorageFailure], None],
        *,
        incarnation: int,
        durable: int = 0,
    ) -> None:
        """`begin` starts the commit of a batch, and `soon` calls its argument at the end of this tick.

        `on_failure` receives the reason when committing stops for good. `incarnation` identifies this opening of the
        drive, and `durable` is the number of the last batch that the index has.
        """
        self._begin = begin
        self._soon = soon
        self._on_failure = on_failure
        self._is_scheduled = False
        self._delay = CommitDelay()
        self._alarm, self._deferral_alarm = shared_alarms()
        self.in_flight: Batch | None = None
        self._unannounced: list[Batch] = []  # durable batches whose waiters are not yet notified
        self.seconds = 0.0  # exponential moving average of the commit latency
        self.batch = Batch()
        self.seq = durable + 1
        self._incarnation = incarnation
        self.durable = durable
        self.last_with_work = 0  # the last batch that added background work
        self.failed = ""
        self.on_durable: Callable[[], None] = lambda: None
        self._idle = trio.lowlevel.ParkingLot()  # tasks that wait for the next commit

    @property
    def watermark(self) -> CommitWatermark:
        """The commit watermark, which peers store in order to detect a rollback of this drive."""
        return CommitWatermark(self._incarnation, self.durable)

    @property
    def is_full(self) -> bool:
        """Whether the open batch has reached its maximum number of operations."""
        return self.batch.operations >= MAX_BATCH_OPERATIONS

    @property
    def pending_body_bytes(self) -> int:
        """The size of the body rows that are not durable yet."""
        batches = [self.batch] if self.in_flight is None else [self.batch, self.in_flight]
        return sum(len(body) for batch in batches for body in batch.bodies.values())

    @property
    def newest(self) -> int:
        """The number of the last non-empty batch. Once it is durable, so are all changes made so far."""
        return self.seq if self.batch.operations or self.batch.has_deferred else self.seq - 1

    def schedule(self) -> None:
        """Counts a change to `batch`, and schedules its commit for after this tick and any commit in flight."""
        self.batch.operations += 1
        if self.in_flight is None and not self._is_scheduled and not self._waits_for_writers():
            self._launch_soon()

    def defer(self) -> None:
        """Notes a change to `batch` that nobody waits for. It starts a commit only if no other change does so soon."""
        self.batch.has_deferred = True
        self._deferral_alarm.add(self.schedule, _DEFER_SECONDS)

    def _launch_soon(self) -> None:
        self._is_scheduled = True
        self._soon(self._launch)

    def _waits_for_writers(self) -> bool:
        """Returns whether `batch` should wait for more small objects, and sets the timer if so. See commit_delay."""
        batch = self.batch
        if not batch.bodies or batch.shards or batch.ctl:  # later steps of writes wait for these
            return False
        seconds = self._delay.decide(len(batch.bodies), self.seconds)
        if seconds:
            self._alarm.add(self._launch_soon, seconds)
        return seconds > 0

    def launch_early(self) -> None:
        """Starts a commit before the end of the tick if the batch is large enough. Call it only between operations.

        A tick takes long when many clients write. If a single commit held all their writes, all clients would wait for
        it in lockstep and leave the event loop idle. In a very long tick, several commits may follow each other.
        """
        operations = self.batch.operations
        in_flight = self.in_flight
        if in_flight is None:
            if operations >= _EARLY_COMMIT_OPERATIONS and not self._waits_for_writers():
                self._launch()
        elif operations >= _SECOND_COMMIT_OPERATIONS and in_flight.is_written:
            # The writer has finished, but its callback cannot run before this tick ends.
            self._unannounced.append(in_flight)
            self.in_flight = None
            self.durable += 1
            self._launch()

    def when_durable(self, seq: int, call: Callable[[bool], None]) -> None:
        """Calls back with True when batch `seq` is durable, or False if it is lost. The call may be immediate."""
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
        """Hands the open batch to the writer and opens the next one, unless a commit is running or none is needed."""
        self._is_scheduled = False
        self._alarm.discard(self._launch_soon)
        batch = self.batch
        is_needed = batch.operations or batch.done
        if self.in_flight is not None or self.failed or not is_needed:
            return
        self.in_flight = batch
        self.batch = Batch()
        self._deferral_alarm.discard(self.schedule)
        batch.ctl[COMMIT_SEQ] = b"%d" % self.seq
        if batch.brings_work:
            self.last_with_work = self.seq
        self.seq += 1
        batch.begun = trio.current_time()
        self._begin(batch, self._on_committed)

    def _on_committed(self, batch: Batch, failure: StorageFailure | None) -> None:
        """Handles the end of a commit: notifies those who wait for the batch, and starts the next commit."""
        if self._unannounced and self._unannounced[0] is batch:
            del self._unannounced[0]  # `launch_early` has already counted it as durable
        elif self.in_flight is not batch:
            return  # `fail` has already reported the batch as lost
        elif failure is not None:
            self._stop(failure)
            return
        else:
            self.in_flight = None
            self.durable += 1
        self.seconds += (trio.current_time() - batch.begun - self.seconds) * _LATENCY_WEIGHT
        if batch.bodies:
            self._delay.note_commit(len(batch.bodies) + len(self.batch.bodies))
        call_all(zip(batch.done, repeat((True,))))
        self._idle.unpark_all()
        self.on_durable()
        if not self._waits_for_writers():
            self._launch()

    def fail(self, reason: str) -> None:
        """Stops committing permanently, and reports all outstanding batches to their waiters as lost."""
        self._stop(StorageFailure(reason))

    def _stop(self, failure: StorageFailure) -> None:
        if self.failed:
            return
        self.failed = failure.reason
        self._alarm.discard(self._launch_soon)
        self._deferral_alarm.discard(self.schedule)
        lost = [call for batch in self._unannounced for call in batch.done]
        if self.in_flight is not None:  # its commit may never return
            lost += self.in_flight.done
        lost += self.batch.done
        self._unannounced = []
        self.in_flight = None
        self.batch = Batch()
        self._on_failure(failure)
        call_all(zip(lost, repeat((False,))))

    async def drain(self) -> None:
        """Waits until all changes are either durable or lost."""
        while not self.failed and self.newest > self.durable:
            await self.committed(self.newest)

    async def wait_beyond(self, seq: int) -> None:
        """Waits until a batch after `seq` is durable, without triggering a commit."""
        while self.durable <= seq:
            await self._idle.park()

    async def committed(self, seq: int) -> bool:
        """Waits for batch `seq`, and returns True if it is durable or False if it is lost."""
        known = trio.Event()
        answers: list[bool] = []

        def call(is_durable: bool) -> None:
            answers.append(is_durable)
            known.set()

        self.when_durable(seq, call)
        await known.wait()
        return answers[0]


class KnownEmpty:
    """Tracks whether a work queue is known to be empty, so that background work can skip polling it."""

    def __init__(self, commits: GroupCommit) -> None:
        self._commits = commits
        self._seen = -1  # the last batch as of which a read found the table empty

    @property
    def is_known(self) -> bool:
        """Whether the queue is known to be empty."""
        return self._seen >= self._commits.last_with_work and not self._commits.failed

    def begin_read(self) -> Callable[[bool], None]:
        """Marks the start of a read. Call the returned function afterwards with whether the table was empty."""
        durable = self._commits.durable

        def end(is_empty: bool) -> None:
            self._seen = durable if is_empty else -1

        return end
