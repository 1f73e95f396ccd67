"""Read-only requests to drives: to a read quorum, to the nearest drive that has a body row, or to given drives."""

from collections.abc import Callable, Collection, Iterable, Sequence

import attrs
import crc32c
import trio
from msgspec.structs import replace

from cluster.base.clock import BALLOT_ZERO, HybridClock
from cluster.base.errors import CorruptRowError, QuorumError
from cluster.base.ids import DriveId
from cluster.drives.distance import SmoothedLatency, order_by_distance, order_by_node, put_last
from cluster.drives.drive import Drive
from cluster.drives.slow_drives import DriveAccess, SlowDrives
from cluster.layout.position_set import NO_POSITIONS, PositionSet
from cluster.metadata.members import Members
from cluster.metadata.rounds import Round, RoundTimer
from cluster.register.acceptor import ROW_DAMAGED
from cluster.register.lone_states import LEAST_TO_OUTVOTE, find_lone_holder, may_be_purged
from cluster.register.messages import (
    Body,
    Query,
    ReadBody,
    Reply,
    Request,
    StaleBucket,
    StaleEpoch,
    Value,
)
from cluster.register.proposer import newest_register
from cluster.register.records import Register

# How long after the hedge a query still waits for replies with shards.
_SHARD_PATIENCE_SECONDS = 0.5
_QUEUEING_SECONDS = 0.02  # if even the first reply usually takes so long, the disks limit the reads
_HEDGE_FACTOR = 6  # a hedge waits for this multiple of the usual time to the first reply
_MAX_HEDGE_SECONDS = 2.0


@attrs.define
class Refusals:
    """What the drives that have refused a query of this layout epoch have said."""

    epoch: int
    is_fenced: bool = False  # the bucket is fenced at a higher epoch
    newer_epoch: int = 0  # a drive's layout epoch, if it is newer
    is_early: bool = False  # a drive has not adopted the layout yet
    is_corrupt: bool = False  # a drive has lost the row, or has a corrupt copy

    def add(self, reply: Reply) -> None:
        """Records a reply that is not an answer to the query."""
        self.is_fenced |= isinstance(reply, StaleBucket)
        self.is_corrupt |= reply == ROW_DAMAGED
        if isinstance(reply, StaleEpoch):
            if reply.epoch > self.epoch:
                self.newer_epoch = max(self.newer_epoch, reply.epoch)
            else:
                self.is_early = True

    def explain(self, needed: int, answered: int) -> QuorumError:
        """Returns the error for a query that has too few answers."""
        return CorruptRowError() if self.is_corrupt else QuorumError(needed, answered)

    @property
    def is_final(self) -> bool:
        """Whether waiting is useless, because the query must be repeated or given up whatever the others reply."""
        return self.is_fenced or bool(self.newer_epoch)


class QuorumQuery:
    """A hedged read from the nearest read quorum, which falls back to the other voters if drives fail or are slow.

    Of up to three voters, it asks all that are healthy, because one of them may have dropped a write (ADR 109).
    """

    def __init__(
        self,
        members: Members,
        request: Query,
        timer: RoundTimer,
        slow_drives: SlowDrives,
        first_reply: SmoothedLatency,
        clock: HybridClock,
        *,
        beside: Request | None = None,
        shards: int = 0,
    ) -> None:
        """Prepares the query.

        While lookups queue at the disks, keys are spread over all drives that are equally near, no drive beyond the
        quorum is asked in advance, and the hedge is later.

        Args:
            members: The drives of the row's partition.
            request: The request for the nearest drive, and for those that are asked after a failure or a delay.
            timer: Enforces the deadlines.
            slow_drives: Says which drives to ask last. The query enters those that lose against its hedge.
            first_reply: The average time to the first reply of a query, which shows whether lookups queue at the disks.
                One slow drive does not affect it. The query adds its own time.
            clock: Tells whether a state that only one drive has is old enough to have been purged.
            beside: A request with a smaller reply, for the other drives that are asked at first.
            shards: The number of drives whose shards a small object needs, or 0. That many are asked, but those beyond
                the quorum are awaited only if the replies carry shards.
        """
        self._request = request
        self._beside = beside or request
        self.members = members
        self._clock = clock
        # Set by `find_newest` if only one drive has the row, and too few have replied to outvote it.
        self.has_lone_state = False
        self.needed = members.electorate.read.needed
        self._wanted_with_shards = max(self.needed, shards)
        self._wanted = self._wanted_with_shards  # how many answers the query waits for
        self._first_reply = first_reply
        self._begun = trio.current_time()
        order = order_by_node if shards else order_by_distance
        readers = members.readers
        if first_reply.seconds > _QUEUEING_SECONDS:
            # Rotating the drives by the hash of the key spreads the load, and keeps each key on the same drives.
            first = crc32c.crc32c(request.row) % len(readers)
            self._wanted = self.needed
            readers = [*readers[first:], *readers[:first]]
        readers = order(members.drives, readers)
        avoided = slow_drives.find(DriveAccess.LOOKUP, self._begun)
        if avoided:
            readers = put_last(members.drives, readers, avoided)
        self._compared = members.list_compared(avoided)
        if 0 < len(self._compared) < len(readers):
            readers = sorted(readers, key=lambda index: index not in self._compared)
        self._readers = readers
        self._slow_drives = slow_drives
        self._asked_before_hedge: Sequence[int] = ()
        # These three are numbers of drives, not bitmaps.
        self._pending = 0
        self._answered = 0
        self._unasked = len(readers)
        self._wants_chosen = False  # see `_wait_for_chosen`
        self._round = Round(members.drives, self._on_reply, timer)
        self.values: dict[int, Value] = {}  # the answers, by index of the drive
        self.has_bodies = False  # whether any of them has inline data
        self.refusals = Refusals(members.epoch)

    async def run(self, *, ask_all: bool, hedge_seconds: float, round_seconds: float) -> None:
        """Collects replies, of which there are fewer than `needed` if too many drives fail or time out.

        With `ask_all`, it also waits a little for the drives beyond the quorum, until they show a chosen state.
        """
        if ask_all:
            self._ask_rest()
        else:
            self._ask_next(self._request)
            while self._answered + self._pending < self._wanted and self._unasked:
                self._ask_next(self._beside)
            while len(self._readers) - self._unasked < len(self._compared):
                self._ask_next(self._request_for_comparison())
        if not self._round.done and not self._is_enough():
            adaptive_seconds = min(
                _HEDGE_FACTOR * self._first_reply.seconds, _MAX_HEDGE_SECONDS, round_seconds / 2
            )
            self._round.hedge_at = self._begun + max(hedge_seconds, adaptive_seconds)
            self._round.on_hedge = self._hedge
            await self._round.wait(round_seconds, self._needs_slow_drives)
        late: Iterable[int] = ()
        if self._compared and self._pending and self.has_quorum and not self.refusals.is_final:
            grace_seconds = max(hedge_seconds, trio.current_time() - self._begun)
            late = await self._round.wait_for_rest(self._compared, grace_seconds)
        if ask_all and self.has_quorum:
            await self._wait_for_chosen(hedge_seconds, round_seconds)
        self._round.close()
        if late or self._asked_before_hedge or self._slow_drives.entries[DriveAccess.LOOKUP]:
            self._report_drives(late)

    def _report_drives(self, late: Iterable[int]) -> None:
        """Tells later queries which drives have answered, and which were `late` or have lost against the hedge."""
        now = trio.current_time()
        overtaken = [index for index in self._asked_before_hedge if index not in self.values]
        self._slow_drives.note_slow(
            DriveAccess.LOOKUP, self.members.list_ids([*late, *overtaken]), now
        )
        self._slow_drives.note_timely(DriveAccess.LOOKUP, self.members.list_ids(self.values), now)

    def _request_for_comparison(self) -> Request:
        """Returns the request for a drive beyond the quorum, whose data is not needed."""
        if self._request.with_shards:
            return replace(self._request, bodies=False, with_shards=False).routed(is_bulk=True)
        return self._beside

    async def _wait_for_chosen(self, least_seconds: float, most_seconds: float) -> None:
        """Waits for the drives beyond the quorum, until the replies show that the newest state is chosen.

        They get as much time again as the quorum has taken, and at least `least_seconds`. If they are needed to outvote
        a lone state, they get `most_seconds`.
        """
        self._wants_chosen = True
        if not self._is_enough():
            self._round.reopen()
            seconds = max(least_seconds, trio.current_time() - self._begun)
            if self.has_lone_state and self._round.expected:
                seconds = most_seconds
            await self._round.wait(seconds)

    def find_newest(self) -> tuple[Register, bool]:
        """Returns the newest state among the replies, and whether they show that it is chosen.

        An old state that only one drive has is ignored if enough others lack the row (see
        cluster.register.lone_states).
        """
        registers = {index: value.register for index, value in self.values.items()}
        lone = find_lone_holder(registers)
        self.has_lone_state = False
        if lone is not None and may_be_purged(registers[lone].ballot, self._clock.tick().hlc):
            if len(registers) > max(self.needed, LEAST_TO_OUTVOTE):
                del registers[lone]
            else:
                self.has_lone_state = True
        return newest_register(registers, self.members.electorate)

    def shows_stale_copy(self, chosen: Register) -> bool:
        """Returns whether a drive has replied without the state that `find_newest` has found to be chosen.

        A missing row does not count if the drive may have purged it.
        """
        is_doubtful = self.has_lone_state and len(self.values) < len(self._readers)
        for value in self.values.values():
            ballot = value.register.ballot
            if ballot < chosen.ballot:
                return ballot != BALLOT_ZERO or not (is_doubtful or chosen.state.is_tombstone)
        return False

    @property
    def has_quorum(self) -> bool:
        """Whether a read quorum has replied."""
        return len(self.values) >= self.needed

    def _needs_slow_drives(self) -> bool:
        """Returns whether the quorum is incomplete, but drives in service that have yet to reply can complete it."""
        lacking = self.needed - len(self.values)
        return 0 < lacking <= len(PositionSet(self._round.expected))

    def _is_enough(self) -> bool:
        """Returns whether the query can stop waiting, because it has what it wants or cannot get more."""
        if self.refusals.is_final:
            return True
        if self._wants_chosen:
            if not self._pending:
                return True
            _, is_chosen = self.find_newest()
            return is_chosen and not self.has_lone_state
        return self._answered >= self._wanted or (not self._unasked and not self._pending)

    def _ask_next(self, request: Request) -> None:
        """Sends a request to the nearest drive that has not been asked. There must be one."""
        index = self._readers[-self._unasked]
        self._unasked -= 1
        self._pending += 1
        self._round.ask(index, request)

    def _hedge(self) -> None:
        """Asks all remaining drives because replies are late, and schedules a second call.

        Once every drive has been asked, it gives up on the shards instead, so that the query ends as soon as it has its
        quorum.
        """
        if self._unasked:
            self._asked_before_hedge = self._readers[: -self._unasked]
            self._round.hedge_at = trio.current_time() + _SHARD_PATIENCE_SECONDS
            self._round.on_hedge = self._hedge
            self._ask_rest()
            return
        self._wanted = self.needed
        if self._is_enough():
            self._round.expire()

    def _ask_rest(self) -> None:
        """Sends the request to all drives that have not been asked."""
        while self._unasked:
            self._ask_next(self._request)

    def _on_reply(self, index: int, reply: Reply) -> bool:
        """Records the reply of drive `index`, asks another after a refusal, and returns whether to stop waiting."""
        self._pending -= 1
        if isinstance(reply, Value):
            self.values[index] = reply
            self._answered += 1
            if reply.bodies:
                self.has_bodies = True
            if not reply.shards:  # the object is not small, so a read quorum is enough
                self._wanted = self.needed
            if self._answered == 1:
                self._on_first_value(reply)
        else:
            self.refusals.add(reply)
            if self._unasked and self._answered + self._pending < self._wanted:
                self._ask_next(self._request)
        return self._is_enough()

    def _on_first_value(self, value: Value) -> None:
        """Records how long the first answer took. If it has shards, asks enough drives to decode the object."""
        # The average treats 0 as the lack of a sample, so a microsecond is added.
        self._first_reply.add(min(trio.current_time() - self._begun, _MAX_HEDGE_SECONDS) + 1e-6)
        if value.shards and self._unasked and self._wanted < self._wanted_with_shards:
            self._wanted = self._wanted_with_shards
            while self._unasked and self._answered + self._pending < self._wanted:
                self._ask_next(self._beside)


class BodySearch:
    """A hedged read of a body row from the nearest drive, moving on if a drive lacks it, fails or is slow."""

    def __init__(
        self,
        members: Members,
        request: ReadBody,
        is_intact: Callable[[bytes], bool],
        timer: RoundTimer,
        avoided: Collection[DriveId],
    ) -> None:
        """Prepares the search, which asks the `avoided` drives last.

        `is_intact` checks the bytes that a drive returns against their digest.
        """
        self._request = request
        self._is_intact = is_intact
        nearest = order_by_distance(members.drives, range(len(members.drives)))
        self._order = iter(put_last(members.drives, nearest, avoided) if avoided else nearest)
        self._pending = 0
        self._read_quorum = members.electorate.read
        self._lacking = NO_POSITIONS  # the drives that do not have the body
        self._hedge_seconds = 0.0
        self._round = Round(members.drives, self._on_reply, timer)
        self.data: bytes | None = None
        self.is_corrupt = False  # a drive returned a corrupt copy

    async def run(self, *, hedge_seconds: float, round_seconds: float) -> None:
        """Runs the search. `data` stays None if no drive returns an intact copy in time."""
        self._hedge_seconds = hedge_seconds
        self._ask_next()
        if not self._round.done:
            self._hedge_later()
            await self._round.wait(round_seconds, self._needs_slow_drives)
        self._round.close()

    def _needs_slow_drives(self) -> bool:
        """Returns False once a read quorum lacks the body, which has then most likely been replaced."""
        return bool(self._round.expected) and not self._read_quorum.is_met(self._lacking.bitmap)

    def _ask_next(self) -> None:
        """Asks the nearest drive that has not been asked, if there is one."""
        index = next(self._order, None)
        if index is not None:
            self._pending += 1
            self._round.ask(index, self._request)

    def _hedge_later(self) -> None:
        """Has the timer call `_hedge` after the current delay."""
        self._round.hedge_at = trio.current_time() + self._hedge_seconds
        self._round.on_hedge = self._hedge

    def _hedge(self) -> None:
        """Asks one more drive because the replies are late, and doubles the delay until the next one."""
        self._ask_next()
        self._hedge_seconds *= 2  # if several drives are late, more copies would only fill the link
        self._hedge_later()

    def _on_reply(self, index: int, reply: Reply) -> bool:
        """Keeps an intact copy, or else asks the next drive. Returns whether the search is over."""
        self._pending -= 1
        if isinstance(reply, Body) and reply.data is not None:
            if self._is_intact(reply.data):
                self.data = reply.data
                return True
            self.is_corrupt = True
        elif isinstance(reply, Body):
            self._lacking |= PositionSet.of([index])
        self._ask_next()
        return self.data is not None or not self._pending


async def ask_each(
    questions: Sequence[tuple[Drive, Request]], timer: RoundTimer, seconds: float
) -> list[Reply | None]:
    """Sends requests to several drives concurrently. Returns their replies in order, with None for a timeout.

    Only stragglers time out after `seconds`. If most drives are slow, it waits for them.
    """
    answers: list[Reply | None] = [None] * len(questions)
    missing = len(questions)

    def on_reply(index: int, reply: Reply) -> bool:
        nonlocal missing
        if answers[index] is None:
            missing -= 1
        answers[index] = reply
        return not missing

    def are_most_slow() -> bool:
        return 2 * len(PositionSet(asking.expected)) > len(questions)

    asking = Round([drive for drive, _ in questions], on_reply, timer)
    for index, (_, request) in enumerate(questions):
        asking.ask(index, request)
    if missing:
        await asking.wait(seconds, are_most_slow)
    asking.close()
    return answers


async def ask_one(
    drive: Drive, request: Request, timer: RoundTimer, seconds: float
) -> Reply | None:
    """Sends a request to one drive, and returns its reply, or None on timeout."""
    (answer,) = await ask_each([(drive, request)], timer, seconds)
    return answer
