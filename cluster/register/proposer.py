"""The CASPaxos proposer: a state machine without I/O that runs one operation on one register.

The caller generates a ballot, calls `begin`, and sends the resulting message to the drives of the partition. It passes
each reply to `on_reply` and acts on the returned step, by sending the ACCEPT, backing off and retrying, or finishing.

An operation keeps its id across attempts, and every state lists the last operations applied to it in its op ring, so a
repeated proposal takes effect at most once (I19). An operation is reported as refused only when no earlier attempt can
still take effect (I10).

Drives are named by their indexes in the partition's Members. Every reply to every write passes through this module, so
sets of drives are plain bitmaps, with bit i for index i, and PositionSet is used only for refusals and lone states.
"""

from collections.abc import Mapping

import msgspec
from msgspec.structs import replace

from cluster.base.clock import BALLOT_ZERO, Ballot
from cluster.base.ids import OpId, RowKey
from cluster.base.path_sizes import FEW_PACKETS
from cluster.layout.position_set import NO_POSITIONS, PositionSet
from cluster.layout.quorum import Electorate, Group
from cluster.register.acceptor import ROW_DAMAGED
from cluster.register.age_rule import OP_TTL_MS
from cluster.register.changes import Announcement, add_change
from cluster.register.eras import ANY_EPOCH, any_revision, refuses_only_revision
from cluster.register.keys import holds_versions, is_object
from cluster.register.lone_states import LEAST_TO_OUTVOTE, find_lone_holder, may_be_purged
from cluster.register.messages import (
    Accept,
    Accepted,
    Expired,
    Nack,
    NeedBodies,
    Prepare,
    Promise,
    Reply,
    StaleBucket,
    StaleEpoch,
)
from cluster.register.mutations import (
    Mutation,
    Precondition,
    Refused,
    Unchanged,
    apply_mutation,
    apply_with_snapshots,
    check_not_moved,
    check_preconditions,
    removed_data,
)
from cluster.register.partitions import key_space_of
from cluster.register.records import BOTTOM, Applied, BodyId, KeyState, Register
from cluster.register.snapshots import NO_KEEPING, Keeping
from cluster.register.spill import SpillMutation
from cluster.register.tiering import NO_RELEASE, Release, find_unreleased

RING_KEPT = 64  # the most operations that an op ring remembers
MAX_TRIES = 12  # attempts after which the caller gives up


class Operation(msgspec.Struct, frozen=True, kw_only=True):
    """An operation, identical in all attempts. Without a mutation, it confirms the current state for a read."""

    row: RowKey
    bucket_epoch: int
    op_id: OpId
    op_hlc: int  # the hybrid time at which the operation began, in milliseconds
    mutation: Mutation | None
    expect: tuple[Precondition, ...] = ()
    bodies: Mapping[BodyId, bytes] = msgspec.field(default_factory=dict)
    rewrite: bool = False  # write the current state at a new ballot even if it is chosen
    announce: Announcement | None = None  # records the change for subscribers
    wall_ms: int = 0  # the time of that change, in milliseconds of Unix time
    release: Release = NO_RELEASE
    keeping: Keeping = NO_KEEPING


class Send(msgspec.Struct, frozen=True):
    """The caller must send this message to the drives of the partition."""

    message: Prepare | Accept


class Retry(msgspec.Struct, frozen=True):
    """No quorum is possible at this ballot. The caller must merge `low` into its clock, back off, and begin again."""

    low: Ballot
    is_too_early: bool = False  # a drive has not adopted the layout of this attempt yet


class Committed(msgspec.Struct, frozen=True, kw_only=True):
    """The operation is part of a chosen state, or needed no write.

    `base` is the state to which the operation was applied, and `version_ballot` the ballot at which it was applied.
    `state` may also include later operations. If another proposer applied the same operation id, the base is unknown,
    and `base` equals `state`.
    """

    ballot: Ballot
    state: KeyState
    base: KeyState
    wrote: bool
    version_ballot: Ballot | None = None  # None if nothing was written


class Declined(msgspec.Struct, frozen=True):
    """A precondition does not hold. The operation has no effect, and cannot take effect later."""

    refusal: Refused


class Unknown(msgspec.Struct, frozen=True):
    """An ACCEPT was sent, and its outcome can no longer be determined."""


class LayoutChanged(msgspec.Struct, frozen=True):
    """A drive has a newer layout. The caller must fetch it and begin again."""

    epoch: int


class BucketFenced(msgspec.Struct, frozen=True):
    """The bucket is fenced at a higher epoch and must be looked up again. `sent` says whether an ACCEPT was sent."""

    sent: bool


class TooOld(msgspec.Struct, frozen=True):
    """The age rule refused the operation, which has no effect."""


type Outcome = Committed | Declined | Unknown | BucketFenced | TooOld
type Step = Send | Retry | LayoutChanged | Committed | Declined | Unknown | BucketFenced | TooOld


class Proposer:
    """The state of one operation across its attempts. `first_accept` is the ballot of its first ACCEPT, if any."""

    def __init__(
        self, operation: Operation, *, op_ttl_ms: int = OP_TTL_MS, ring_kept: int = RING_KEPT
    ) -> None:
        self.operation = operation
        self.tries = 0
        self.first_accept: Ballot | None = None
        self._op_ttl_ms = op_ttl_ms
        self._ring_kept = ring_kept
        # The ballot and the layout epoch of the current attempt.
        self.ballot = BALLOT_ZERO
        self._epoch = 0
        self._electorate: Electorate  # set by `begin`
        # The outcome if the current ACCEPT is chosen. It is None in the PREPARE phase.
        self._pending_outcome: Committed | Declined | None = None
        self._promises: dict[int, Register] = {}
        self._bases: dict[Ballot, KeyState] = {}  # what each attempt applied the mutation to
        # The op ring of the last state whose history is known not to include this operation.
        self._ring_without: tuple[Applied, ...] = ()
        # Bitmaps of the drives that have given each kind of reply.
        self._promised = 0
        self._accepted = 0
        self._refused = 0
        self.has_met_corruption = False  # a drive has refused because its copy is corrupt
        # A quorum has promised, but only one drive has the row, so the caller should ask the other drives as well.
        self.wants_all = False
        self._waits_for_all = True  # until waiting for those drives has timed out
        self._compared = 0  # the bitmap of the drives whose replies are awaited beyond the quorum
        self._has_dropped_state = (
            False  # which must be overwritten, although the base may be chosen
        )
        self._expired = False  # a drive has refused the state by the age rule
        self._is_too_early = False  # a drive has not adopted this attempt's layout yet
        self._low = BALLOT_ZERO  # the next attempt needs a ballot above this one

    def add_late_acceptance(self, index: int) -> None:
        """Counts a drive that accepted after the outcome was decided."""
        self._accepted |= 1 << index

    @property
    def promised(self) -> int:
        """The bitmap of the drives that promised the current ballot."""
        return self._promised

    @property
    def accepted(self) -> int:
        """The bitmap of the drives that accepted the last proposal."""
        return self._accepted

    def begin(self, ballot: Ballot, epoch: int, electorate: Electorate, compared: int = 0) -> Send:
        """Begins an attempt under the layout of `epoch`. `ballot` must be above every ballot seen so far.

        Returns the PREPARE to send. `electorate` says which drives form the quorums under that layout. The drives
        in the bitmap `compared` are awaited even after a quorum has promised, until `end_comparison`.
        """
        assert ballot > self.ballot
        self.tries += 1
        self.ballot = ballot
        self._low = ballot
        # A promise is only valid in its own epoch, so both phases of an attempt use the same layout (I2).
        self._epoch = epoch
        self._electorate = electorate
        self._compared = compared
        self._pending_outcome = None
        self._promises.clear()
        self._promised = 0
        self._accepted = 0
        self._refused = 0
        self._is_too_early = False
        self.wants_all = False
        op = self.operation
        # The promises that led to the first ACCEPT have validated a cached bucket record.
        bucket_epoch = op.bucket_epoch
        if self.first_accept is not None:
            bucket_epoch = any_revision(bucket_epoch)
        prepare = Prepare(
            row=op.row,
            ballot=ballot,
            epoch=epoch,
            bucket_epoch=bucket_epoch,
            key_space=key_space_of(op.row),
        )
        body_bytes = sum(map(len, op.bodies.values()))
        return Send(prepare.routed(is_bulk=body_bytes > FEW_PACKETS))

    def on_reply(self, index: int, reply: Reply, *, to: Ballot) -> Step | None:
        """Handles the reply of drive `index` to the message with ballot `to`. Returns None if more are needed."""
        if to != self.ballot:
            return None
        if isinstance(reply, StaleBucket):
            sent = self.first_accept is not None
            if sent and refuses_only_revision(reply.bucket_epoch, self.operation.bucket_epoch):
                return None  # a late answer to the PREPARE, which a quorum has passed
            return BucketFenced(sent=sent)
        if self._pending_outcome is None:
            return self._on_promise(index, reply)
        return self._on_accepted(index, reply)

    @property
    def is_comparing(self) -> bool:
        """Whether a read quorum has promised, and the attempt waits only for the drives that it compares."""
        silent = self._compared & ~(self._promised | self._refused)
        return silent != 0 and self._electorate.read.is_met(self._promised)

    def end_comparison(self) -> Step | None:
        """Goes on without the compared drives that have not replied. Returns None if more replies are needed."""
        if not self.is_comparing:
            return None
        self._compared = 0
        return self._on_quorum()

    def on_timeout(self) -> Step:
        """Returns the next step after too few drives have replied in time."""
        if self.wants_all:
            self._waits_for_all = False  # the next attempt makes do with a quorum
        return self._retry()

    def _on_promise(self, index: int, reply: Reply) -> Step | None:
        """Handles a promise or a refusal in the PREPARE phase. Returns None if more replies are needed."""
        if isinstance(reply, Promise):
            self._promises[index] = reply.register
            self._promised |= 1 << index
            return self._on_quorum() if self._electorate.read.is_met(self._promised) else None
        if isinstance(reply, StaleEpoch) and reply.epoch > self._epoch:
            return LayoutChanged(reply.epoch)
        if self._count_refusal(index, reply) and self._electorate.read.is_lost(self._refused):
            return self._retry()
        is_waiting = self.wants_all or self._compared != 0
        has_quorum = self._electorate.read.is_met(self._promised)
        return self._on_quorum() if is_waiting and has_quorum else None

    def _on_quorum(self) -> Step | None:
        """Decides once a read quorum has promised. Returns None if more drives must be asked first.

        That is needed while drives are compared. It is also needed if only one drive has the row, because its copy may
        be a leftover of a purged key (see cluster.register.lone_states), and if the newest state may be abandoned.
        """
        if self.is_comparing:
            return None
        was_outbid = self._compared != 0 and self._low > self.ballot
        if was_outbid and self._electorate.cannot_accept(self._refused):
            return (
                self._retry()
            )  # an ACCEPT would fail, and might replace a state that was not shown
        self._compared = 0
        lone = find_lone_holder(self._promises)
        self.wants_all = False
        if lone is not None and may_be_purged(self._promises[lone].ballot, self.ballot.hlc):
            voters = self._electorate.read
            read = Group(voters.members, max(voters.needed, LEAST_TO_OUTVOTE))
            if not self._outvote(PositionSet.of([lone]), read):
                return self._go_on_beside(PositionSet.of([lone]), read)
        may_drop = self.operation.keeping.generation or self.operation.bucket_epoch == ANY_EPOCH
        while may_drop and (holders := self._find_abandoned()):
            if not self._outvote(holders, self._electorate.read):
                return self._go_on_beside(holders, self._electorate.read)
            self._has_dropped_state = True
        return self._decide()

    def _find_abandoned(self) -> PositionSet:
        """Returns the drives whose newest state may be an unfinished write from before a snapshot, or none.

        Completing it would change that snapshot (I44). Background work does not know the bucket's generation, and so
        suspects every state that is not known to be chosen.
        """
        op = self.operation
        newest, is_chosen = newest_register(self._promises, self._electorate)
        is_current = (
            op.bucket_epoch != ANY_EPOCH and newest.state.generation >= op.keeping.generation
        )
        if is_chosen or is_current or not holds_versions(op.row):
            return NO_POSITIONS
        return PositionSet.of(
            index for index, copy in self._promises.items() if copy.ballot == newest.ballot
        )

    def _outvote(self, holders: PositionSet, read: Group) -> bool:
        """Disregards the promises of `holders` if the others form the quorum `read` without them, and says so."""
        others = PositionSet.of(self._promises) - holders
        if not read.is_met(others.bitmap):
            return False
        for index in holders:
            del self._promises[index]
        return True

    def _go_on_beside(self, holders: PositionSet, read: Group) -> Step | None:
        """Returns the next step while `holders` are not outvoted. It is None if more drives may yet do that."""
        if self._low > self.ballot:
            return self._retry()  # a drive has refused this ballot, but may promise a higher one
        disregarded = PositionSet(self._promised) - PositionSet.of(self._promises)
        unusable = PositionSet(self._refused) | holders | disregarded
        if self._waits_for_all and not read.is_lost(unusable.bitmap):
            self.wants_all = True
            return None
        return self._decide()

    def _on_accepted(self, index: int, reply: Reply) -> Step | None:
        """Handles a reply in the ACCEPT phase. Returns the outcome once a quorum has accepted, and None to wait."""
        assert self._pending_outcome is not None
        if isinstance(reply, Accepted):
            self._accepted |= 1 << index
            return self._pending_outcome if self._electorate.have_accepted(self._accepted) else None
        if isinstance(reply, Promise | NeedBodies):
            # A late promise is ignored. After NeedBodies, the caller sends the bodies and the drive replies again.
            return None
        if isinstance(reply, Expired):
            self._expired = True
        if self._count_refusal(index, reply) and self._electorate.cannot_accept(self._refused):
            return self._retry()
        return None

    def _count_refusal(self, index: int, reply: Reply) -> bool:
        """Records a refusal, and returns whether it counts against this attempt."""
        if index in PositionSet(self._accepted):
            return False  # the refusal answers a duplicate
        if isinstance(reply, Nack):
            self._low = max(self._low, reply.low)
        if isinstance(reply, StaleEpoch) and reply.epoch < self._epoch:
            self._is_too_early = True
        if reply == ROW_DAMAGED:
            self.has_met_corruption = True
        self._refused |= 1 << index
        return True

    def _retry(self) -> Step:
        """Ends an attempt that cannot get its quorum. The result is Retry, unless the operation has become too old."""
        if self._expired:
            # The age rule refused this ballot, so it refuses every later one.
            may_take_effect = self._accepted or self.tries > 1
            return Unknown() if may_take_effect else TooOld()
        return Retry(self._low, self._is_too_early)

    def _decide(self) -> Step:
        """Returns the outcome, or the ACCEPT that must be chosen first, given the promises of a read quorum.

        An outcome may rest only on a chosen state. If the newest state is not known to be chosen, it is written back.
        """
        base, is_chosen = newest_register(self._promises, self._electorate)
        is_chosen = is_chosen and not self._has_dropped_state
        op = self.operation
        state = base.state
        if op.mutation is None:  # the operation only confirms the state
            done = Committed(ballot=base.ballot, state=state, base=state, wrote=False)
            return done if is_chosen and not op.rewrite else self._propose(state, base, done)

        # An earlier attempt may have taken effect, in which case the mutation must not be applied again.
        for applied in state.ring:
            if applied.op_id == op.op_id:
                done = self._recall_outcome(applied, base)
                return done if is_chosen else self._propose(state, base, done)
        if self.first_accept is not None and self._may_have_left_ring(state):
            return Unknown()
        self._ring_without = state.ring

        result = self._apply(op.mutation, state)
        outcome: Committed | Declined
        if isinstance(result, Refused):
            outcome = Declined(result)
        elif isinstance(result, Unchanged):
            outcome = Committed(ballot=base.ballot, state=state, base=state, wrote=False)
        else:
            return self._propose_change(base, result)
        # There is nothing to write.
        if is_chosen and self.first_accept is None:
            return outcome
        # An earlier proposal of this or another operation may still be chosen, so it must be superseded first.
        return self._propose(state, base, outcome)

    def _recall_outcome(self, applied: Applied, newest: Register) -> Committed:
        """Returns the outcome of this operation, which the op ring of the newest state lists as `applied`."""
        return Committed(
            ballot=newest.ballot,
            state=newest.state,
            base=self._bases.get(applied.ballot, newest.state),
            wrote=True,
            version_ballot=applied.ballot,
        )

    def _propose_change(self, base: Register, changed: KeyState) -> Send:
        """Proposes the mutated state, with the operation added to its op ring and announced to its subscribers."""
        op = self.operation
        old = base.state
        self._bases[self.ballot] = old
        changes = old.changes
        if op.announce is not None:
            changes = add_change(op.announce, old, changed, self.ballot, op.wall_ms)
        new = replace(changed, ring=self._extend_ring(old, changed), changes=changes)
        done = Committed(
            ballot=self.ballot, state=new, base=old, wrote=True, version_ballot=self.ballot
        )
        return self._propose(new, base, done, op.bodies)

    def _apply(self, mutation: Mutation, state: KeyState) -> KeyState | Unchanged | Refused:
        """Applies the mutation, unless a precondition fails or the store would lose track of a copy on a tier (I25)."""
        refusal = check_not_moved(mutation, state)
        if refusal is None:
            refusal = check_preconditions(self.operation.expect, state)
        if refusal is not None:
            return refusal
        op = self.operation
        changed: KeyState | Unchanged | Refused
        if (op.keeping.generation or state.generation) and holds_versions(op.row):
            changed = apply_with_snapshots(
                mutation, state, self.ballot, op.keeping, is_record=is_object(op.row)
            )
        else:
            changed = apply_mutation(mutation, state, self.ballot)
        if not isinstance(changed, KeyState):
            return changed
        unreleased = find_unreleased(state, changed, self.operation.release, self.ballot)
        if unreleased and not isinstance(mutation, SpillMutation):  # that only moves versions
            return Refused(reason="tiered", base=KeyState(versions=unreleased))
        return changed

    def _may_have_left_ring(self, state: KeyState) -> bool:
        """Returns whether this operation may have been applied and then dropped from the op ring of `state`.

        The ring drops entries when it is full, and when they are older than `op_ttl_ms`. In both cases, the absence of
        the operation no longer proves that its earlier ACCEPT had no effect.
        """
        assert self.first_accept is not None
        has_wrapped = False
        if len(state.ring) >= self._ring_kept:
            oldest = state.ring[0].ballot
            # A ballot has one state, so rings that share an entry have the same history up to it.
            is_history_known = any(applied.ballot == oldest for applied in self._ring_without)
            has_wrapped = oldest > self.first_accept and not is_history_known
        # The ring drops entries by ballot, and the PREPARE may have been sent before the operation's own timestamp.
        since = min(self.operation.op_hlc, self.first_accept.hlc)
        return has_wrapped or self.ballot.hlc - since > self._op_ttl_ms

    def _extend_ring(self, old: KeyState, new: KeyState) -> tuple[Applied, ...]:
        """Returns the op ring of `old` with this operation added, and without expired or surplus entries."""
        horizon = self.ballot.hlc - self._op_ttl_ms
        kept = tuple(applied for applied in old.ring if applied.ballot.hlc >= horizon)
        own = Applied(
            op_id=self.operation.op_id, ballot=self.ballot, removed=removed_data(old, new)
        )
        return (*kept, own)[-self._ring_kept :]

    def _propose(
        self,
        state: KeyState,
        base: Register,
        outcome: Committed | Declined,
        bodies: Mapping[BodyId, bytes] | None = None,
    ) -> Send:
        """Returns the ACCEPT for `state`. The operation ends with `outcome` if a quorum accepts it.

        `base` is the newest register of the read quorum, and `bodies` are the body rows that `state` introduces.
        """
        # The write moves the state to the current ballot, even if it changes nothing else.
        if isinstance(outcome, Committed) and outcome.ballot != self.ballot:
            outcome = replace(outcome, ballot=self.ballot)
        self._pending_outcome = outcome
        self._refused = 0
        if self.first_accept is None:
            self.first_accept = self.ballot
        op = self.operation
        return Send(
            Accept(
                row=op.row,
                ballot=self.ballot,
                epoch=self._epoch,
                bucket_epoch=any_revision(op.bucket_epoch),
                base=base.ballot,
                state=state,
                bodies=bodies if bodies is not None else {},
                key_space=key_space_of(op.row),
            )
        )


def newest_register(
    registers: Mapping[int, Register], electorate: Electorate
) -> tuple[Register, bool]:
    """Returns the newest of a read quorum's registers (keyed by drive index), and whether it is known to be chosen.

    It is known to be chosen if any drive has marked it so, or if the drives that hold it form an accept quorum.
    """
    newest = max(registers.values(), key=lambda register: register.ballot, default=BOTTOM)
    if newest.ballot == BALLOT_ZERO:
        # Every accept quorum includes one of these drives, so nothing was ever chosen.
        return BOTTOM, True
    if newest.state.changes:
        # Changes that any copy has dropped are in their queues already, so the copy with the fewest is enough.
        copies = (copy for copy in registers.values() if copy.ballot == newest.ballot)
        newest = min(copies, key=lambda copy: len(copy.state.changes))
    acceptors = 0  # bitmap of the drives whose copies count as accepts
    for index, register in registers.items():
        if register.ballot == newest.ballot:
            if register.chosen:
                return newest, True
            if not register.is_below_floor:
                acceptors |= 1 << index
    return newest, electorate.have_accepted(acceptors)
