"""Retries an operation on a register until its outcome is known, or it runs out of attempts."""

from collections.abc import Awaitable, Callable, Mapping

import attrs
import msgspec
import trio
from msgspec.structs import replace

from cluster.base.clock import BALLOT_ZERO, Ballot, HybridClock
from cluster.base.errors import (
    ClusterError,
    CorruptRowError,
    FencedWriteError,
    MovedError,
    NotFoundError,
    OutcomeUnknownError,
    PreconditionError,
    QuorumError,
    StaleBucketError,
    TooManyUploadsError,
    TooManyVersionsError,
    UnavailableError,
)
from cluster.base.runtime import Runtime
from cluster.drives.slow_drives import SlowDrives
from cluster.layout.position_set import PositionSet
from cluster.metadata.attempt import Attempt, EarlyPrepare
from cluster.metadata.members import Members
from cluster.metadata.rounds import RoundTimer
from cluster.register.age_rule import OP_TTL_MS
from cluster.register.mutations import CompleteUpload, Mutation, PutVersion, Refused
from cluster.register.proposer import (
    MAX_TRIES,
    RING_KEPT,
    BucketFenced,
    Committed,
    Declined,
    LayoutChanged,
    Operation,
    Outcome,
    Proposer,
    Retry,
    TooOld,
    Unknown,
)
from cluster.register.records import BodyId, KeyState, Version

# Returns all body rows of a state, given those of the operation, for a drive that lacks some. None means failure.
ReadBodies = Callable[[KeyState, Mapping[BodyId, bytes]], Awaitable[Mapping[BodyId, bytes] | None]]
Revise = Callable[[], Mutation | None]  # returns None to keep the mutation


class UnreleasedError(UnavailableError):
    """An operation was refused because it would drop the copies of these versions, which need RELEASE tasks first."""

    def __init__(self, versions: tuple[Version, ...]) -> None:
        super().__init__("the deletion of the version's copy on a tier could not be queued in time")
        self.versions = versions


@attrs.frozen(kw_only=True)
class RegisterSettings:
    """The timeouts and delays of quorum operations. The simulator uses extreme values."""

    # An attempt gives up on drives that have not replied within this time.
    round_seconds: float = 5.0
    # It waits up to this long if it needs them, and they are in service. A node derives this from its drives' timeout.
    slow_seconds: float = 0.0
    # A writer continues without the per-key write lock if that has not changed hands for this long.
    lock_seconds: float = 30.0
    hedge_seconds: float = 0.05  # least delay before a request is sent to additional drives
    reread_seconds: float = 0.02  # least delay before rereading a state not known to be chosen
    backoff_seconds: float = 0.005  # delay before a retry; it grows with each attempt
    adoption_seconds: float = 0.05  # the same, while drives have yet to adopt this node's layout
    # The most that slow attempts raise that delay to, since an attempt may also have waited for a dead drive.
    max_preempted_seconds: float = 0.2
    straggler_seconds: float = 1.0  # how long to wait for late accepts before storing hints
    op_ttl_ms: int = OP_TTL_MS
    ring_kept: int = RING_KEPT


class Committer(msgspec.Struct, frozen=True, kw_only=True):
    """Runs the write operations of a RegisterClient."""

    timer: RoundTimer
    slow_drives: SlowDrives
    clock: HybridClock
    runtime: Runtime
    settings: RegisterSettings
    fetch_layout: Callable[[int], Awaitable[None]]

    async def run(
        self,
        members_now: Callable[[], Members],  # the register's drives under the current layout
        operation: Operation,
        read_bodies: ReadBodies,
        early: EarlyPrepare | None = None,
        revise: Revise | None = None,
        renew: Callable[[Operation], Awaitable[Operation | None]] | None = None,
    ) -> Committed:
        """Runs an operation, which cannot be cancelled after its first ACCEPT. See RegisterClient.commit.

        `renew` is called if a fence arrives after that ACCEPT. It returns the operation for the new epoch, or None.
        """
        try:
            members = members_now()
            _require_quorum(members)
        except BaseException:
            if early is not None:
                early.close()
            raise
        settings = self.settings
        proposer = Proposer(operation, op_ttl_ms=settings.op_ttl_ms, ring_kept=settings.ring_kept)
        # Until then, attempts wait for slow drives, and those that lose against another writer are not counted.
        patient_until = trio.current_time() + settings.slow_seconds
        lost_races = 0
        while True:
            if revise is not None:
                _update_mutation(proposer, revise)
            attempt = Attempt(
                proposer,
                members if early is None else early.members,
                self.timer,
                self.slow_drives,
                row=operation.row,
                fetch_bodies=lambda state: read_bodies(state, operation.bodies),
                early=early,
            )
            ballot = self.clock.tick() if early is None else early.message.ballot
            early = None  # its promises are valid for one ballot only
            begun = trio.current_time()
            step = await attempt.run(
                ballot,
                round_seconds=settings.round_seconds,
                hedge_seconds=settings.hedge_seconds,
                straggler_seconds=settings.straggler_seconds,
                is_patient=begun < patient_until,
            )
            if isinstance(step, BucketFenced) and step.sent and renew is not None:
                with trio.CancelScope(shield=True):
                    renewed = await renew(proposer.operation)
                if renewed is not None:
                    proposer.operation = renewed
                    step = Retry(BALLOT_ZERO)
            if not isinstance(step, Retry | LayoutChanged):
                return _committed_or_error(step)
            # A higher ballot shows that the drives work, and that another writer has had its turn.
            was_preempted = isinstance(step, Retry) and step.low > ballot
            if was_preempted and begun < patient_until:
                lost_races += 1
            if proposer.tries - lost_races >= MAX_TRIES:
                raise _out_of_tries(proposer, members)
            with trio.CancelScope(shield=proposer.first_accept is not None):
                if isinstance(step, LayoutChanged):
                    await self.fetch_layout(step.epoch)
                else:
                    self.clock.advance_past(step.low)
                    pause = self._backoff(step, ballot, trio.current_time() - begun)
                    pause *= min(proposer.tries, MAX_TRIES)
                    await trio.sleep(pause * (1 + self.runtime.rng.random()))
            members = members_now()

    def _backoff(self, retry: Retry, ballot: Ballot, attempt_seconds: float) -> float:
        """Returns the delay after a failed attempt in seconds, before it is scaled by the number of attempts.

        The proposer of a higher ballot still needs one of its two phases, or about half as long as this attempt took.
        On slow drives or networks, a fixed delay would let the two preempt each other until both give up.
        """
        settings = self.settings
        pause = settings.adoption_seconds if retry.is_too_early else settings.backoff_seconds
        if retry.low <= ballot:
            return pause
        return max(pause, min(attempt_seconds / 2, settings.max_preempted_seconds))


def _require_quorum(members: Members) -> None:
    """Raises QuorumError if too few drives can accept, because an ACCEPT would only make the outcome unknown."""
    unable = members.unable()
    if unable and members.electorate.cannot_accept(unable):
        raise _no_quorum(members)


def _no_quorum(members: Members) -> QuorumError:
    """Returns the error that says how many drives are able to accept, in the first group that has too few."""
    unable = members.unable()
    group = next(
        (group for group in members.electorate.accept if group.is_lost(unable)),
        members.electorate.accept[0],
    )
    able = PositionSet(group.members) - PositionSet(unable)
    return QuorumError(group.needed, len(able))


def _out_of_tries(proposer: Proposer, members: Members) -> UnavailableError:
    """Returns the error for an operation that has used up its attempts, with the most specific cause that is known."""
    if proposer.first_accept is not None:
        return OutcomeUnknownError("no quorum accepted the write in time")
    if members.electorate.cannot_accept(members.unable()):
        return _no_quorum(members)
    if proposer.has_met_corruption:
        return CorruptRowError()
    needed = members.electorate.read.needed
    promised = PositionSet(proposer.promised)
    return QuorumError(needed, len(promised), "responded in the last attempt")


def _update_mutation(proposer: Proposer, revise: Revise) -> None:
    """Lets the caller revise the mutation, since shards on a drive that has lost its position no longer count."""
    try:
        mutation = revise()
    except UnavailableError as error:
        if proposer.first_accept is None:
            raise
        raise OutcomeUnknownError("the layout changed while the write was under way") from error
    if mutation is not None:
        operation = proposer.operation
        proposer.operation = replace(operation, mutation=date_version(mutation, operation.op_hlc))


def date_version(mutation: Mutation | None, op_hlc: int) -> Mutation | None:
    """Returns the mutation with the commit's start time stored in the version that it adds, if it adds one.

    The drives need that hybrid time for the age rule (I8).
    """
    if isinstance(mutation, PutVersion | CompleteUpload):
        return replace(mutation, version=replace(mutation.version, op_hlc=op_hlc))
    return mutation


def refusal_error(refused: Refused) -> ClusterError:
    """Returns the exception that corresponds to a failed precondition."""
    if refused.reason == "no-upload":
        return NotFoundError("upload")
    if refused.reason == "moved":
        return MovedError("the version's metadata is being moved")
    if refused.reason == "tiered":
        return UnreleasedError(refused.base.versions)
    if refused.reason == "versions":
        return TooManyVersionsError(len(refused.base.versions))
    if refused.reason == "uploads":
        return TooManyUploadsError(len(refused.base.uploads))
    return PreconditionError(
        f"the precondition does not hold: {refused.reason}", absent=refused.reason == "absent"
    )


def _committed_or_error(outcome: Outcome) -> Committed:
    """Returns the outcome of a successful operation, and raises the corresponding error for any other."""
    match outcome:
        case Committed():
            return outcome
        case Declined(refusal=refused):
            raise refusal_error(refused)
        case Unknown():
            raise OutcomeUnknownError("the write may have taken effect")
        case BucketFenced(sent=False):
            raise StaleBucketError
        case BucketFenced():
            raise FencedWriteError
        case TooOld():
            raise UnavailableError("the upload took too long to be committed")
