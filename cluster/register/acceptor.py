"""The CASPaxos acceptor, which decides what one drive may promise, accept and return.

This module does no I/O: the drive owns the rows and makes the decisions durable. The rules are those of CASPaxos
(Rystsov, 2018), with three additions:

- Promises are kept only in memory. A durable ceiling bounds all of them, and a restarted drive refuses every ballot up
  to that ceiling (`boot_floor`).
- A durable floor (`gc_floor`) refuses old ballots, so that a delayed proposal cannot revive a row whose tombstone was
  purged.
- The age rule refuses old data, so that a drive can determine when data can no longer enter a register.

A PREPARE succeeds only with a ballot above this bound (I1):

    low(row) = max(promised, accepted, gc_floor, boot_floor)
"""

from collections import OrderedDict
from collections.abc import Collection, Iterable
from contextlib import suppress

import attrs
import msgspec

from cluster.base.clock import BALLOT_ZERO, Ballot, floor_at
from cluster.base.ids import BucketId, RowKey, data_id_hlc
from cluster.register.age_rule import Limits
from cluster.register.anti_entropy import DropFences, Install, RowAt, RowChanged
from cluster.register.eras import (
    EVERY_BUCKET,
    HAS_SNAPSHOTS,
    find_fence,
    first_epoch_of,
    generation_of,
    pack_bucket_epoch,
)
from cluster.register.holdings import DriveRole, Holding, Holdings
from cluster.register.keys import bucket_of
from cluster.register.messages import (
    Accept,
    Accepted,
    Done,
    Expired,
    Fence,
    Learn,
    Nack,
    NeedBodies,
    NotVoting,
    Prepare,
    Promise,
    Query,
    Reply,
    Scan,
    ScanUploads,
    StaleBucket,
    StaleEpoch,
)
from cluster.register.partitions import key_space_of
from cluster.register.records import (
    BodyId,
    KeyState,
    Part,
    Register,
    Version,
    decode_parts,
    encode_state,
)

# Limits the total length of the row keys whose promises are kept, because clients choose the length of keys.
PROMISED_BYTES = 8 << 20
# Number of corrupt rows whose ballot bound is remembered. The others are bounded by the current ceiling.
CORRUPT_KEPT = 1024
REBUILDING = NotVoting("the drive is rebuilding")
ROW_DAMAGED = NotVoting("the row is corrupt")  # or it may have been lost (I36)
_NOT_HELD = NotVoting("the drive does not hold the partition")
_FORMER_CODE = NotVoting("the state refers to a body with a former erasure code")
_NOTHING: frozenset[BodyId] = frozenset()
CORRUPT = object()  # what a drive passes as `held` for a row that failed its checksum


@attrs.define(kw_only=True)
class Control:
    """The acceptor's durable state, which the drive loads when it opens and stores when a decision changes it."""

    epoch: int = 1
    layout: bytes = b""  # the encoded layout of that epoch; empty if the drive has none yet
    holdings: bytes = b""  # the encoded HoldingsRecord of that layout
    ceiling_ms: int = 0  # no promise was ever given for a ballot above this hybrid time
    gc_floor: Ballot = BALLOT_ZERO
    clock_ms: int = 0  # the last stored time of the drive's clock (cluster.engine.rows.drive_clock)
    fences: dict[BucketId, int] = attrs.field(factory=dict)  # bucket -> lowest epoch that is served
    dead: set[BucketId] = attrs.field(factory=set)  # deleted buckets


class _Decision(msgspec.Struct, frozen=True, kw_only=True):
    """Base class of decisions. A request creates dozens, and msgspec constructs them five times faster than attrs."""


class GivePromise(_Decision, frozen=True):
    """The decision to send `reply`. If `ceiling_ms` is set, the drive must first make that ceiling durable."""

    reply: Promise
    ceiling_ms: int | None


class WriteRow(_Decision, frozen=True):
    """The decision to store a row in one durable transaction, and then to reply Accepted (or Done, to an Install)."""

    message: Accept | Install
    holding: Holding
    register: Register
    encoded: bytes  # the encoded state of `register`
    missed: bool  # this drive missed states between the replaced one and this one
    ceiling_ms: int | None
    drop_bodies: frozenset[BodyId]  # body rows of the replaced state that the new one does not use
    repair: tuple[Part, ...]  # their shards enter the repair queue, unless the drive has them
    # Versions with shards that the new state drops. Empty unless the replaced state was known to be chosen.
    superseded: tuple[Version, ...]
    names_data: bool  # whether the new or the replaced state refers to shards
    brings_outdated: bool  # whether it brings a body that is to be recoded
    left_out: int = 0  # a bitmap of the other positions whose shards the writer has not stored


class MarkChosen(_Decision, frozen=True):
    """The decision to set a row's chosen flag, which turns the data that the state replaced into garbage.

    No reply waits for this write.
    """

    register: Register


class Acceptor:
    """The acceptor for all registers of one drive.

    In every method, `held` is the drive's newest state of the row, durable or not, or CORRUPT. The drive must not send
    a reply until everything that the reply reveals is durable.

    `bodies_held` are the ids of the body rows that the drive has for the register.
    """

    def __init__(self, control: Control, *, position: int, limits: Limits | None = None) -> None:
        """Starts from the durable state. `position` is where the drive votes until it has stored a layout."""
        self.control = control
        self.holdings = Holdings.formatted_for(position)  # until the drive has a layout
        self.limits = limits if limits is not None else Limits()
        # Promises do not survive a restart, so any ballot up to the ceiling may already have been promised.
        self.boot_floor = floor_at(control.ceiling_ms) if control.ceiling_ms else BALLOT_ZERO
        self._promises: OrderedDict[RowKey, Ballot] = OrderedDict()
        self._promised_bytes = 0
        self._promise_floor = BALLOT_ZERO  # the highest promise evicted from `_promises`
        self._corrupt: OrderedDict[RowKey, Ballot] = OrderedDict()  # row -> see corrupt_bound
        # Fences that requests have implied, for a drive that has missed those of snapshots. They are not durable.
        self._implied_fences: dict[BucketId, int] = {}
        self.is_gc_paused = False  # set from the layout after a forced recovery

    @property
    def fenced(self) -> Ballot:
        """The highest ballot that the drive would refuse to promise after a restart."""
        return max(self.control.gc_floor, floor_at(self.control.ceiling_ms))

    def check_epoch(self, epoch: int) -> Reply | None:
        """Returns StaleEpoch if `epoch` is not the drive's layout epoch, otherwise None."""
        return None if epoch == self.control.epoch else StaleEpoch(self.control.epoch)

    def check_vote(self, epoch: int) -> Reply | None:
        """Returns a refusal if the layout epoch differs or the drive votes in no partition, otherwise None."""
        if epoch == self.control.epoch and not self.holdings.votes:
            return REBUILDING
        return self.check_epoch(epoch)

    def check_request(self, request: Prepare | Query) -> Reply | None:
        """Returns a refusal if the epoch differs, the drive does not vote on the row, or its bucket is fenced."""
        if request.epoch != self.control.epoch:
            return StaleEpoch(self.control.epoch)
        if not self.holdings.votes_on(request.row):
            return REBUILDING
        if (
            not (self.control.fences or self._implied_fences)
            and request.bucket_epoch < HAS_SNAPSHOTS
        ):
            return None  # fast path: every client request passes here on several drives
        return self._check_bucket(request.row, request.bucket_epoch)

    def check_scan(self, request: Scan | ScanUploads) -> Reply | None:
        """Like `check_request`, but it is enough that the drive votes in one partition of the key space."""
        holdings_in_range = self.holdings.of_key_space(key_space_of(request.start))
        if request.epoch != self.control.epoch:
            return StaleEpoch(self.control.epoch)
        if all(holding.role is not DriveRole.VOTER for holding in holdings_in_range):
            return REBUILDING
        return self._check_bucket(request.start, request.bucket_epoch)

    def _check_bucket(
        self, row: RowKey, bucket_epoch: int, *, has_promises: bool = False
    ) -> Reply | None:
        """Returns StaleBucket if a fence refuses the request, otherwise None.

        A deleted bucket is refused at every bucket epoch, because its rows are dropped only once.

        `has_promises` is true for an ACCEPT, which passes the fence of an era because its PREPARE has already done so.
        """
        fences = self.control.fences
        bucket = bucket_of(row)
        if bucket in self.control.dead:
            return StaleBucket(fences[bucket])
        fence = find_fence(fences, bucket, bucket_epoch, has_promises=has_promises)
        if not fence and (self._implied_fences or bucket_epoch >= HAS_SNAPSHOTS):
            fence = self._follow_generation(bucket, bucket_epoch)
        return StaleBucket(fence) if fence else None

    def _follow_generation(self, bucket: BucketId, bucket_epoch: int) -> int:
        """Returns the fence that refuses a request from a generation before one that the drive has served, or 0.

        What a drive has shown of a snapshot must not change, so it accepts no more writes that belong to it (I44).
        """
        implied = self._implied_fences
        if bucket_epoch >= HAS_SNAPSHOTS:
            first_epoch = first_epoch_of(generation_of(bucket_epoch))
            implied[bucket] = max(implied.get(bucket, 0), first_epoch)
        return find_fence(implied, bucket, bucket_epoch, has_promises=True)

    def low(self, row: RowKey, held: Register) -> Ballot:
        """Returns the ballot that a PREPARE for this row must exceed."""
        promised = self._promises.get(row, self._promise_floor)
        return max(promised, held.ballot, self.control.gc_floor, self.boot_floor)

    def prepare(self, message: Prepare, held: Register | object) -> GivePromise | Reply:
        """Decides whether to promise the ballot of a PREPARE."""
        refusal = self.check_request(message)
        if refusal is not None:
            return refusal
        if not isinstance(held, Register):
            return ROW_DAMAGED
        low = self.low(message.row, held)
        if message.ballot <= low:
            return Nack(low)
        ceiling = self._raise_ceiling(message.ballot)
        self._promise(message.row, message.ballot)
        return GivePromise(reply=Promise(self.show(held)), ceiling_ms=ceiling)

    def show(self, held: Register) -> Register:
        """Returns a state as it is sent to a reader, with a mark if this copy must not count as an accept.

        A reader concludes that a state is chosen if a majority holds it. That is wrong for a state at or below
        `gc_floor`: this drive may have copied it from the drive that held the position before, and the floor then
        stands for the promises of that drive. It may have promised a higher ballot instead of accepting this one (I11).
        """
        if held.chosen or not BALLOT_ZERO < held.ballot <= self.control.gc_floor:
            return held
        return Register(held.ballot, held.state, is_below_floor=self.holdings.record is not None)

    def _raise_ceiling(self, ballot: Ballot) -> int | None:
        """Raises the ceiling to cover `ballot`, and returns the new ceiling, or None if it is unchanged.

        The ceiling covers accepted ballots as well as promised ones, because it is the only bound left on a row that
        becomes corrupt.
        """
        if ballot.hlc <= self.control.ceiling_ms:
            return None
        self.control.ceiling_ms = ballot.hlc + self.limits.ceiling_lease_ms
        return self.control.ceiling_ms

    def _promise(self, row: RowKey, ballot: Ballot) -> None:
        """Records a promise, and evicts the oldest ones if they take too much memory.

        An evicted promise is still kept, because `_promise_floor` rises to it and applies to every row without an
        entry.
        """
        promises = self._promises
        if promises.pop(row, None) is None:
            self._promised_bytes += len(row)
        promises[row] = ballot
        while len(promises) > self.limits.promises_kept or self._promised_bytes > PROMISED_BYTES:
            evicted_row, evicted_ballot = promises.popitem(last=False)
            self._promised_bytes -= len(evicted_row)
            self._promise_floor = max(self._promise_floor, evicted_ballot)

    def forget_promises(self) -> None:
        """Replaces all promises with the highest one. This is safe, because it can only refuse more ballots."""
        self._promise_floor = max([self._promise_floor, *self._promises.values()])
        self._promises.clear()
        self._promised_bytes = 0

    def accept(
        self, message: Accept, held: Register | object, bodies_held: Collection[BodyId]
    ) -> WriteRow | Reply:
        """Decides whether to accept a state. Returns the write that the drive must make, or else the reply."""
        # The condition only saves two calls in the usual case.
        if message.epoch != self.control.epoch or self.control.fences or self._implied_fences:
            refusal = self.check_epoch(message.epoch) or self._check_bucket(
                message.row, message.bucket_epoch, has_promises=True
            )
            if refusal is not None:
                return refusal
        holding = self.holdings.find(message.row)
        if holding is None:
            return _NOT_HELD

        ballot = message.ballot
        floor = max(self.control.gc_floor, self.boot_floor)
        is_repair = False
        if not isinstance(held, Register):
            # A corrupt row is repaired by a full state above every ballot that it can have held.
            if ballot <= max(floor, self.corrupt_bound(message.row)):
                return ROW_DAMAGED
            held = Register()
            is_repair = True
        promised = self._promises.get(message.row, self._promise_floor)
        if ballot < promised or ballot < held.ballot or ballot <= floor:
            return Nack(self.low(message.row, held))
        if ballot == held.ballot:
            return Accepted(0)  # a duplicate: the state is there, and keeps its chosen flag

        if self.is_expired(message.state, ballot):
            return Expired()
        stored = message.stored
        needed_bodies = stored.body_ids
        if needed_bodies and needed_bodies.difference(message.bodies, bodies_held):
            return NeedBodies()
        # After a gap the drive may also have missed the states that brought older parts.
        missed = is_repair or message.base != held.ballot
        parts = _new_parts(message, held, bodies_held, missed=missed) if stored.names_data else ()
        outdated = tuple(filter(self.holdings.is_outdated, parts)) if parts else ()
        if outdated and self._has_former_code(message.row, outdated):
            return _FORMER_CODE

        if promised != ballot:  # accepting implies the promise
            self._promise(message.row, ballot)
        self._corrupt.pop(message.row, None)
        held_names_data = bool(held.state.versions or held.state.kept) and held.state.names_data
        return WriteRow(
            message=message,
            holding=holding,
            register=stored.register,
            encoded=stored.encoded,
            missed=missed,
            ceiling_ms=self._raise_ceiling(ballot),
            drop_bodies=frozenset(bodies_held) - needed_bodies if bodies_held else _NOTHING,
            repair=_own_parts(holding, parts) if parts else (),
            superseded=_superseded(held, message.state) if held_names_data else (),
            names_data=held_names_data or stored.names_data,
            brings_outdated=bool(outdated),
            left_out=_find_left_out(holding, parts),
        )

    def _has_former_code(self, row: RowKey, outdated: Iterable[Part]) -> bool:
        """Returns whether any of these parts has an erasure code that the row's partition no longer admits."""
        return not all(self.holdings.admits(row, part) for part in outdated)

    def corrupt_bound(self, row: RowKey) -> Ballot:
        """Returns the highest ballot that a corrupt row can have held.

        The bound is fixed at the first call, because later increases of the ceiling are caused by other rows.
        """
        bound = self._corrupt.setdefault(row, floor_at(self.control.ceiling_ms))
        if len(self._corrupt) > CORRUPT_KEPT:
            self._corrupt.popitem(last=False)
        return bound

    def install(
        self,
        message: Install,
        held: Register | object,
        bodies_held: Collection[BodyId],
        *,
        changed: bool,
    ) -> WriteRow | MarkChosen | Reply:
        """Decides whether to install a state that was copied from other drives. Returns the write, or else the reply.

        `changed` says whether the row has changed since `message.version`. This cannot be derived from `held`, because
        a purged row is indistinguishable from one that never existed.
        """
        refusal = self.check_epoch(message.epoch)
        if refusal is not None:
            return refusal
        bucket = bucket_of(message.row)
        if bucket in self.control.dead:
            return StaleBucket(self.control.fences[bucket])
        holding = self.holdings.find(message.row)
        if holding is None:
            return _NOT_HELD
        if not isinstance(held, Register):
            return ROW_DAMAGED
        if changed:
            return RowChanged()
        ballot = message.ballot
        state = message.state
        # A voter must not hold an undecided state that it never accepted, because readers would count it as an accept.
        may_install = message.chosen or holding.is_copying
        if ballot < held.ballot or not may_install:
            return Nack(held.ballot)
        if ballot == held.ballot:  # the drive has the state, and may only lack the chosen flag
            if held.chosen or not message.chosen:
                return Done()
            return MarkChosen(register=Register(ballot=ballot, state=held.state, chosen=True))
        needed_bodies = state.body_ids()
        if needed_bodies.difference(message.bodies, bodies_held, message.lost):
            return NeedBodies()
        parts = (*all_parts(state), *_parts_in_new_lists(message, bodies_held))
        outdated = tuple(filter(self.holdings.is_outdated, parts))
        if self._has_former_code(message.row, outdated):
            return _FORMER_CODE
        # The row may have counted as corrupt because of a lost range that turned out not to contain it.
        self._corrupt.pop(message.row, None)
        return WriteRow(
            message=message,
            holding=holding,
            register=Register(ballot=ballot, state=state, chosen=message.chosen),
            encoded=encode_state(state),
            missed=True,
            ceiling_ms=self._raise_ceiling(ballot),
            drop_bodies=frozenset(bodies_held) - needed_bodies,
            repair=_own_parts(holding, parts),
            superseded=_superseded(held, state),
            names_data=state.names_data or held.state.names_data,
            brings_outdated=bool(outdated),
        )

    def purge(self, tombstone: RowAt, held: Register | object) -> bool:
        """Returns whether a tombstone may be deleted, and if so raises the floor of the drive.

        The row must still hold the chosen tombstone that the request names. One that has changes is kept, because they
        are not in their subscribers' queues yet (I23).

        The op ring disappears with the row, so the floor must refuse every operation that it lists (I9). Such an
        operation may be proposed again until OP_TTL after the tombstone, at any logical time within that millisecond. A
        floor at the tombstone's own ballot would let it be applied twice.
        """
        if (
            not isinstance(held, Register)
            or held.ballot != tombstone.ballot
            or not held.chosen
            or not held.state.is_tombstone
            or held.state.changes
        ):
            return False
        self.raise_floor(floor_at(tombstone.ballot.hlc + self.limits.op_ttl_ms))
        return True

    def raise_floor(self, floor: Ballot) -> bool:
        """Refuses all ballots up to `floor` in all rows, and returns whether the floor rose.

        The drive must make the new floor durable before it replies.
        """
        if floor <= self.control.gc_floor:
            return False
        self.control.gc_floor = floor
        return True

    def is_expired(self, state: KeyState, ballot: Ballot) -> bool:
        """Returns whether a state introduces an operation or data that is too old (I8).

        The result depends only on the state and the ballot, so all drives agree on it.

        Only what the state introduces at `ballot` is checked. The commit must have begun within `op_ttl_ms` before that
        ballot, and the data of a plain PUT must have been created within `max_put_ms` before the commit. The parts of a
        multipart upload may be older, because the open upload protects them from garbage collection.
        """
        for version in state.versions:
            if version.version_ballot != ballot:
                continue
            if ballot.hlc - version.op_hlc > self.limits.op_ttl_ms:
                return True
            if version.parts and version.upload_id is None:
                for part in version.parts:
                    age_ms = version.op_hlc - data_id_hlc(part.data_id)
                    if part.intro == ballot and age_ms > self.limits.max_put_ms:
                        return True
        return False

    def learn(self, message: Learn, held: Register | object) -> MarkChosen | None:
        """Decides a LEARN. Returns None if the row is already marked as chosen, or is not at that ballot."""
        if isinstance(held, Register) and held.ballot == message.ballot and not held.chosen:
            return MarkChosen(register=Register(ballot=held.ballot, state=held.state, chosen=True))
        return None

    def misses(self, message: Learn, held: Register | object) -> bool:
        """Returns whether this drive lacks the state that a LEARN reports as chosen."""
        return not isinstance(held, Register) or held.ballot < message.ballot

    def fence(self, message: Fence) -> bool:
        """Raises a bucket's fence, and returns whether the drive must make a change durable before it replies."""
        old_epoch = self.control.fences.get(message.bucket, 0)
        if message.dead:
            self.control.dead.add(message.bucket)
        if message.bucket_epoch <= old_epoch and not message.dead:
            return False
        self.control.fences[message.bucket] = max(old_epoch, message.bucket_epoch)
        return True

    def unfence(self, message: DropFences) -> list[BucketId]:
        """Drops the fences of deleted buckets, and returns the ids of those buckets.

        Nothing is dropped unless the era fence already refuses every request that may have looked the buckets up.
        """
        if self.control.fences.get(EVERY_BUCKET, 0) < pack_bucket_epoch(message.era, 0):
            return []
        gone = [bucket for bucket in message.buckets if bucket in self.control.dead]
        for bucket in gone:
            self.control.dead.remove(bucket)
            del self.control.fences[bucket]
            self._implied_fences.pop(bucket, None)
        return gone


def _own_parts(holding: Holding, parts: Iterable[Part]) -> tuple[Part, ...]:
    """Returns the parts whose shard belongs on this drive.

    `Part.staged` does not prove that the drive has a shard. It may describe the previous drive at this position, or a
    file whose index row was lost in a crash. A drive that is handing its position over queues them too, because
    a forced recovery may give the position back to it.
    """
    position = holding.position
    return tuple(part for part in parts if part.shared is None and position < part.k + part.m)


def _find_left_out(holding: Holding, parts: Iterable[Part]) -> int:
    """Returns the bitmap of the other positions that had no shard of some part when it was committed."""
    left_out = 0
    for part in parts:
        all_positions = (1 << (part.k + part.m)) - 1
        left_out |= all_positions & ~part.staged
    return left_out & ~(1 << holding.position)


def _new_parts(
    message: Accept, held: Register, bodies_held: Collection[BodyId], *, missed: bool
) -> tuple[Part, ...]:
    """Returns the parts of an accepted state that the drive may see for the first time.

    These are normally the parts that this ACCEPT introduces. If the drive has `missed` earlier states, they are all
    parts.
    """
    state = message.state
    ballot = message.ballot
    # Versions that return from a spill register may also be new to this drive.
    needs_all = missed or _adds_older_versions(held.state, state, ballot)
    parts = all_parts(state) if needs_all else introduced_parts(state, ballot)
    return (*parts, *_parts_in_new_lists(message, bodies_held))


def _superseded(held: Register, state: KeyState) -> tuple[Version, ...]:
    """Returns the versions with shards that `state` drops, or none unless `held` is known to be chosen."""
    if not held.chosen:
        return ()
    remaining = {version.version_ballot for version in state.held}
    return tuple(
        version
        for version in held.state.held
        if version.parts and version.version_ballot not in remaining
    )


def _adds_older_versions(previous: KeyState, state: KeyState, ballot: Ballot) -> bool:
    """Returns whether `state` has versions that `previous` lacks, apart from the one introduced at `ballot`."""
    known = {version.version_ballot for version in previous.held}
    known.add(ballot)
    return any(version.version_ballot not in known for version in state.held)


def all_parts(state: KeyState) -> tuple[Part, ...]:
    """Returns the parts stored in the record itself, without those of long part lists."""
    return tuple(part for version in state.held for part in version.parts)


def introduced_parts(state: KeyState, ballot: Ballot) -> tuple[Part, ...]:
    """Returns the parts of the version introduced at `ballot`, and copies added to other versions at `ballot`."""
    return tuple(
        part
        for version in state.held
        for part in version.parts
        if ballot in (version.version_ballot, part.intro)
    )


def _parts_in_new_lists(
    message: Accept | Install, bodies_held: Collection[BodyId]
) -> tuple[Part, ...]:
    """Returns the parts of the long part lists that a message adds to this drive.

    They need repair queue entries of their own, because the entries of the part registers are deleted with the upload.
    """
    parts: tuple[Part, ...] = ()
    for version in message.state.held:
        body = version.body
        if body is not None and body.count and body.id not in bodies_held:
            with suppress(msgspec.DecodeError):  # readers reject such a list as well
                parts += decode_parts(message.bodies[body.id])
    return parts
