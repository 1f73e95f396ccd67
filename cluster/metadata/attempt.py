"""Runs one ballot of an operation: PREPARE, ACCEPT, and then LEARN.

The reply callbacks drive the attempt, so there is no task switch between PREPARE and ACCEPT.

A drive that loses against the hedge of a PREPARE is asked last by later ones. It still gets every ACCEPT, and regains
its place as soon as it answers one in time, so no write has to wait in order to find out whether it has recovered.

Every write passes through here, so the drives that have promised or accepted are plain bitmaps of their indexes.
"""

from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence

import trio
from msgspec.structs import replace

from cluster.base.clock import Ballot
from cluster.base.ids import DriveId, RowKey
from cluster.drives.distance import order_by_distance, put_last
from cluster.drives.slow_drives import DriveAccess, SlowDrives
from cluster.layout.position_set import NO_POSITIONS, PositionSet
from cluster.metadata.members import Members
from cluster.metadata.rounds import Round, RoundTimer
from cluster.register.messages import (
    Accept,
    Accepted,
    Failed,
    Learn,
    Nack,
    NeedBodies,
    Prepare,
    Promise,
    Reply,
    Request,
    StaleBucket,
    StaleEpoch,
    ignore_reply,
)
from cluster.register.proposer import (
    Committed,
    Declined,
    LayoutChanged,
    Outcome,
    Proposer,
    Retry,
    Send,
    Step,
)
from cluster.register.records import BodyId, KeyState

type AttemptEnd = Outcome | Retry | LayoutChanged
_TEMPORARY_REFUSALS = (Nack, StaleEpoch, Failed)
FetchBodies = Callable[[KeyState], Awaitable[Mapping[BodyId, bytes] | None]]


class EarlyPrepare:
    """A PREPARE that is sent before its operation is ready, and that buffers the replies (ADR 34).

    It lets a PUT collect its promises while its shards become durable, which saves a round trip. It goes to the nearest
    read quorum, and to the other voters after a refusal. It must be either passed to an Attempt or closed.
    """

    def __init__(
        self, members: Members, timer: RoundTimer, slow_drives: SlowDrives, message: Prepare
    ) -> None:
        self.members = members
        self._slow_drives = slow_drives
        self.message = message
        self.sent_at = trio.current_time()
        self.answers: list[tuple[int, Reply]] = []
        # The Attempt that takes over sets this, and then gets the further replies.
        self.on_reply: Callable[[int, Reply], bool] | None = None
        self.round = Round(members.drives, self._on_reply, timer)
        # Bitmaps of the drives that have given each kind of reply.
        self._promised = 0
        self._refused = 0
        self._is_fenced = False  # a drive has refused the epoch of the bucket
        self._is_awaited = False  # a task is in `wait_promised`
        self._overdue = 0  # the bitmap of the drives that had not replied at the time of the hedge
        avoided = slow_drives.find(DriveAccess.VOTE, self.sent_at)
        self.compared = members.list_compared(avoided)
        first, self.unasked = _choose_voters(members, avoided, self.compared)
        for index in first:
            self.round.ask(index, message)

    async def wait_promised(self, *, hedge_seconds: float, round_seconds: float) -> bool:
        """Waits for the replies. Returns whether a read quorum has promised, and no drive has refused the bucket."""
        if not self._is_decided:
            self._is_awaited = True
            self.round.hedge_at = self.sent_at + hedge_seconds
            self.round.on_hedge = self._hedge
            await self.round.wait(round_seconds, self._needs_slow_drives)
            self._is_awaited = False
            self.round.on_hedge = None
            self.round.reopen()
            if self._overdue:
                _note_overtaken(
                    self._slow_drives, self.members, self._overdue & self.round.expected
                )
        return not self._is_fenced and self.members.electorate.read.is_met(self._promised)

    def _needs_slow_drives(self) -> bool:
        """Returns whether a quorum is still possible with the drives in service that have yet to reply."""
        return self.members.electorate.read.is_met(self._promised | self.round.expected)

    @property
    def _is_decided(self) -> bool:
        """Whether the replies so far show that the PREPARE has succeeded, or that it cannot succeed."""
        read = self.members.electorate.read
        return self._is_fenced or read.is_met(self._promised) or read.is_lost(self._refused)

    def _hedge(self) -> None:
        """Notes which drives are late, and asks the others."""
        self._overdue = self.round.expected
        self._ask_others()

    def _ask_others(self) -> None:
        """Sends the PREPARE to the voters beyond the nearest quorum, unless they have got it already."""
        others = self.unasked
        self.unasked = ()
        for index in others:
            self.round.ask(index, self.message)

    def _on_reply(self, index: int, reply: Reply) -> bool:
        """Buffers a reply, or passes it to the Attempt that has taken over. Returns whether to stop waiting."""
        if self.on_reply is not None:
            return self.on_reply(index, reply)
        self.answers.append((index, reply))
        if isinstance(reply, Promise):
            self._promised |= 1 << index
        elif isinstance(reply, StaleBucket):
            self._is_fenced = True
        else:
            self._refused |= 1 << index
            self._ask_others()
        return self._is_awaited and self._is_decided

    def close(self) -> None:
        """Abandons the PREPARE, and ignores further replies."""
        self.round.close()


class Attempt:
    """Drives the proposer through one ballot."""

    def __init__(
        self,
        proposer: Proposer,
        members: Members,
        timer: RoundTimer,
        slow_drives: SlowDrives,
        *,
        row: RowKey,
        fetch_bodies: FetchBodies,
        early: EarlyPrepare | None = None,
    ) -> None:
        """Prepares an attempt on the register `row`.

        `fetch_bodies` returns all body rows of a state, for a drive that lacks some, or None if they cannot be read.
        With `early`, the attempt continues that PREPARE instead of sending its own. It asks slow voters last, and
        keeps their entries in `slow_drives` up to date.
        """
        self._proposer = proposer
        self._members = members
        self._timer = timer
        self._slow_drives = slow_drives
        self._row = row
        self._fetch_bodies = fetch_bodies
        self._early = early
        self._round = Round(members.drives, self._on_reply, timer) if early is None else early.round
        self._sent_accept: Accept | None = None
        self._result: AttemptEnd | None = None
        self._lacking_bodies: list[int] = []  # drives that asked for body rows
        # The drives that have refused, but may accept another ballot.
        self._refused_for_now = NO_POSITIONS
        # While the PREPARE is being sent, the step that sends the ACCEPT is deferred. See `_broadcast`.
        self._is_sending = False
        self._deferred_step: Step | None = None
        self._prepare: Request
        self._unasked: Sequence[int] = ()  # voters that have not been sent the PREPARE yet
        self._overdue = 0  # the bitmap of the drives that had not replied at the time of the hedge
        # While some drives are avoided, the Trio time until which an acceptance shows that a drive keeps up.
        self._timely_until: float | None = None
        # How long the compared drives get after the quorum has promised. It is None once that time has begun.
        self._grace_seconds: float | None = None

    async def run(
        self,
        ballot: Ballot,
        *,
        round_seconds: float,
        hedge_seconds: float,
        straggler_seconds: float,
        is_patient: bool,
    ) -> AttemptEnd:
        """Runs the ballot, and returns how it ended. It can be cancelled only until an ACCEPT has been sent.

        The first PREPARE goes to the nearest read quorum, and to the other voters after a refusal or `hedge_seconds`.
        Of up to three voters, all healthy ones are asked, and get `hedge_seconds` after the quorum has promised. With
        `is_patient`, slow drives get more than `round_seconds`.

        After the outcome is known, the remaining drives get `straggler_seconds` to accept before hints are stored for
        them.
        """
        members = self._members
        # If an earlier attempt sent an ACCEPT, it may have taken effect, so this attempt must not be cancelled.
        self._round.shielded = self._proposer.first_accept is not None
        avoided = () if self._early else self._slow_drives.find(DriveAccess.VOTE)
        compared = self._early.compared if self._early else members.list_compared(avoided)
        awaited = 0
        if compared:
            awaited = PositionSet.of(compared).bitmap
            self._grace_seconds = min(hedge_seconds, round_seconds / 2)
        message = self._proposer.begin(ballot, members.epoch, members.electorate, awaited).message
        self._prepare = message
        self._round.on_hedge = self._hedge
        if self._early is None:
            first, others = _choose_voters(members, avoided, compared)
            if self._proposer.tries == 1:
                self._unasked = others
            else:
                first = [*first, *others]
            self._round.hedge_at = trio.current_time() + hedge_seconds
            self._broadcast(message, first)
        else:
            # Drop the reference, because `early` is about to refer back to this attempt.
            early = self._early
            self._early = None
            self._unasked = early.unasked
            self._round.hedge_at = early.sent_at + hedge_seconds
            self._adopt_early_prepare(early)
        try:
            await self._wait(round_seconds, self._needs_slow_drives if is_patient else None)
        except trio.Cancelled:
            self._round.close()  # otherwise late promises would still trigger the ACCEPT
            raise
        assert self._result is not None
        if self._sent_accept is not None and isinstance(self._result, Committed | Declined):
            if self._slow_drives.entries[DriveAccess.VOTE]:
                self._review_acceptors(hedge_seconds)
            self._send_learn(self._sent_accept, straggler_seconds)
        else:
            self._round.close()
        return self._result

    def _review_acceptors(self, seconds: float) -> None:
        """Treats the ACCEPT as the trial of the avoided drives. One fails it, unless it accepts within `seconds`."""
        now = trio.current_time()
        self._timely_until = now + seconds
        slow_drives = self._slow_drives
        accepted = self._members.list_ids(PositionSet(self._proposer.accepted))
        slow_drives.note_timely(DriveAccess.VOTE, accepted, now)
        avoided = slow_drives.find(DriveAccess.VOTE, now)
        late = [drive.drive_id for drive in self._members.drives if drive.drive_id in avoided]
        slow_drives.note_slow(DriveAccess.VOTE, late, now)

    def _needs_slow_drives(self) -> bool:
        """Returns whether to keep waiting after the deadline, because a new attempt would need the same slow drives."""
        unable = self._members.unable()
        if self._refused_for_now - PositionSet(unable):
            return False  # another ballot may get by with the drives that have refused this one
        if self._proposer.wants_all:
            return False  # a quorum has promised, so another attempt can do without the slow drives
        return not self._members.electorate.cannot_accept(unable)

    async def _wait(
        self, round_seconds: float, is_worth_waiting: Callable[[], bool] | None
    ) -> None:
        """Waits for the attempt's result. Meanwhile, it handles timeouts and sends body rows to drives that ask."""
        while self._result is None:
            if not await self._round.wait(round_seconds, is_worth_waiting):
                self._follow(self._proposer.on_timeout())
            elif self._lacking_bodies:
                self._round.reopen()
                await self._supply_bodies()

    def _broadcast(self, message: Request, indexes: Iterable[int]) -> None:
        """Sends a message to the drives with these indexes.

        Local drives often reply from within `submit`, so a PREPARE may get its quorum in the middle of the loop. The
        loop then stops, and the ACCEPT is sent after the outermost call has left it.
        """
        is_outermost = not self._is_sending
        self._is_sending = True
        for index in indexes:
            self._round.ask(index, message)
            if self._deferred_step is not None:
                break
        if is_outermost:
            self._is_sending = False
            self._follow_deferred_step()

    def _hedge(self) -> None:
        """Notes which drives are late, and asks the others."""
        self._overdue = self._round.expected
        self._ask_others()

    def _end_grace(self) -> None:
        """Goes on with the promises of the quorum, because a compared drive is late."""
        if self._result is not None or not self._proposer.is_comparing:
            return
        self._overdue = self._round.expected
        step = self._proposer.end_comparison()
        if step is None:
            self._ask_others()
            return
        self._follow(step)
        if not isinstance(step, Send):
            self._round.finish()

    def _ask_others(self) -> None:
        """Sends the PREPARE to the voters that have not got it yet, unless its phase is over."""
        others = self._unasked
        self._unasked = ()
        if others and self._sent_accept is None and self._result is None:
            self._broadcast(self._prepare, others)

    def _adopt_early_prepare(self, early: EarlyPrepare) -> None:
        """Takes over the round of an early PREPARE, and handles the replies that it has buffered."""
        early.on_reply = self._on_reply
        self._is_sending = True
        for index, reply in early.answers:
            if self._on_reply(index, reply) or self._deferred_step is not None:
                break
        self._is_sending = False
        self._follow_deferred_step()

    def _follow_deferred_step(self) -> None:
        """Sends the ACCEPT that had to wait for the end of a loop over drives or replies, if there is one."""
        if self._deferred_step is not None:
            step = self._deferred_step
            self._deferred_step = None
            self._follow(step)

    def _follow(self, step: Step) -> None:
        """Carries out a step of the proposer: sends its ACCEPT to all drives, or records the result of the attempt."""
        if self._overdue:
            _note_overtaken(self._slow_drives, self._members, self._overdue & self._round.expected)
            self._overdue = 0
        if isinstance(step, Send):
            assert isinstance(step.message, Accept)
            self._sent_accept = step.message
            self._round.shielded = True
            self._round.on_hedge = None
            self._broadcast(step.message, range(len(self._members.drives)))
        else:
            self._result = step

    def _on_reply(self, index: int, reply: Reply) -> bool:
        """Passes a reply to the proposer, and returns whether the waiting task has something to do."""
        if self._result is not None:
            if isinstance(reply, Accepted):
                self._proposer.add_late_acceptance(index)
                if self._timely_until is not None and trio.current_time() < self._timely_until:
                    drive = self._members.drives[index].drive_id
                    self._slow_drives.note_timely(DriveAccess.VOTE, [drive], trio.current_time())
            return True
        if isinstance(reply, NeedBodies) and self._sent_accept is not None:
            self._lacking_bodies.append(index)
            return True
        step = self._proposer.on_reply(index, reply, to=self._proposer.ballot)
        if step is None:
            if isinstance(reply, _TEMPORARY_REFUSALS):
                self._refused_for_now |= PositionSet.of([index])
            if self._grace_seconds is not None and self._proposer.is_comparing:
                self._round.hedge_after(self._grace_seconds, self._end_grace)
                self._grace_seconds = None
            if self._unasked and (self._proposer.wants_all or not isinstance(reply, Promise)):
                self._ask_others()
            return False
        if self._is_sending and isinstance(step, Send):
            self._deferred_step = step
            return False
        self._follow(step)
        return self._result is not None

    async def _supply_bodies(self) -> None:
        """Sends the ACCEPT again, with all body rows, to the drives that have replied NeedBodies.

        If the rows cannot be read, those drives count as failed.
        """
        assert self._sent_accept is not None
        lacking = self._lacking_bodies
        self._lacking_bodies = []
        fetched = await self._fetch_bodies(self._sent_accept.state)
        for index in lacking:
            if fetched is None:
                self._round.answer(index, Failed("the record's body rows cannot be read"))
            else:
                self._round.ask(index, replace(self._sent_accept, bodies=fetched))

    def _send_learn(self, sent: Accept, straggler_seconds: float) -> None:
        """Tells all drives that the state is chosen, and later tells its acceptors which drives missed it.

        The messages are not acknowledged. If one is lost, the drive later finds the outcome through a quorum read.
        """
        drives = self._members.drives
        # Sharing one message object lets it be sent only once to each node.
        chosen = Learn(row=self._row, ballot=sent.ballot, key_space=sent.key_space)
        chosen = chosen.routed(is_bulk=sent.is_bulk)
        for drive in drives:
            drive.submit(chosen, ignore_reply)

        def send_hints() -> None:
            """Ends the round, and names the missing drives to those that have accepted, which store hints for them."""
            self._round.close()
            accepted = self._proposer.accepted
            if accepted.bit_count() < len(drives):
                acceptors = PositionSet(accepted)
                complete = self._members.complete_positions(acceptors)
                learn = replace(chosen, acceptors=complete.bitmap).routed(is_bulk=sent.is_bulk)
                for index in acceptors:
                    drives[index].submit(learn, ignore_reply)

        if self._proposer.accepted.bit_count() == len(drives):
            send_hints()
        else:
            self._timer.call_later(straggler_seconds, send_hints)


def _choose_voters(
    members: Members, avoided: Collection[DriveId], compared: Sequence[int]
) -> tuple[Sequence[int], Sequence[int]]:
    """Returns the voters that get a PREPARE at once, which are the nearest quorum or all `compared`, and the others."""
    voters: Sequence[int] = order_by_distance(members.drives, members.readers)
    if avoided:
        voters = put_last(members.drives, voters, avoided)
    if compared:
        voters = sorted(voters, key=lambda index: index not in compared)
    count = max(members.electorate.read.needed, len(compared))
    return voters[:count], voters[count:]


def _note_overtaken(slow_drives: SlowDrives, members: Members, drives: int) -> None:
    """Makes later writes avoid the drives of a bitmap, because a PREPARE has ended without their replies."""
    slow_drives.note_slow(
        DriveAccess.VOTE, members.list_ids(PositionSet(drives)), trio.current_time()
    )
