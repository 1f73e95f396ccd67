"""The acceptor decides what one drive may promise, accept and show.

Pure: the drive owns the rows and makes them durable.

The rules are those of CASPaxos (Rystsov, 2018), with three additions that real drives need:

- Promises are kept in memory alone. A durable ceiling above them all makes sure that a restart cannot break them.
- A durable floor (`gc_floor`) refuses old ballots for rows whose tombstones were purged.
- An age rule refuses old data, so that a drive can tell when data can no longer enter a register.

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
from cluster.register.eras import EVERY_BUCKET, find_fence, pack_bucket_epoch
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
    Reply,
    StaleBucket,
    StaleEpoch,
)
from cluster.register.records import (
    BodyId,
    KeyState,
    Part,
    Register,
    Version,
    decode_parts,
    encode_state,
)

PROMISED_BYTES = (
    8 << 20
)  # of the row keys whose promises are remembered; clients choose their length
CORRUPT_KEPT = 1024  # corrupt rows whose bound is remembered; for others the present ceiling counts
_NOTHING: frozenset[BodyId] = frozenset()
CORRUPT = object()  # what a drive passes as `held` for a row that failed its checksum


@attrs.define(kw_only=True)
class Control:
    """The acceptor's durable values. The drive reads them when it opens, and writes them where a decision says so."""

    epoch: int = 1
    layout: bytes = b""  # of that epoch, as stored; empty: the drive has none yet
    ceiling_ms: int = 0  # no promise was ever given for a ballot above this hybrid time
    gc_floor: Ballot = BALLOT_ZERO
    clock_ms: int = 0  # the last stored time of the drive's clock (cluster.drives.rows.drive_clock)
    fences: dict[BucketId, int] = attrs.field(factory=dict)  # bucket -> lowest epoch that is served
    dead: set[BucketId] = attrs.field(factory=set)  # deleted buckets


class _Decision(msgspec.Struct, frozen=True, kw_only=True):
    """Base of all decisions: each request makes dozens, and msgspec makes one in a fifth of the time."""


class GivePromise(_Decision, frozen=True):
    """Decision: send `reply`, but only when `ceiling_ms`, where there is one, is durable."""

    reply: Promise
    ceiling_ms: int | None


class WriteRow(_Decision, frozen=True):
    """Decision: make all of this durable in one transaction, then reply Accepted (to an Install: Done)."""

    message: Accept | Install
    register: Register
    encoded: bytes  # its state
    missed: bool  # this drive missed states between the replaced one and this one
    ceiling_ms: int | None
    drop_bodies: frozenset[BodyId]  # body rows of the replaced state that the new one does not use
    debt: tuple[Part, ...]  # heal debt, for the parts whose shards are not on this drive
    # Versions with data of the replaced state, where that was known to be chosen, which the new state does not have:
    superseded: tuple[Version, ...]
    names_data: bool  # the new state or the replaced one does


class MarkChosen(_Decision, frozen=True):
    """Decision: set the row's chosen flag. No reply waits for that. The data that the state replaced is garbage now."""

    register: Register


class Acceptor:
    """Decides for all registers of one drive.

    `held` is the newest state of the row, durable or not. The drive must not send a reply before everything that the
    reply shows is durable.
    """

    def __init__(
        self, control: Control, *, set_id: int, position: int, limits: Limits | None = None
    ) -> None:
        self.control = control
        self.set_id, self.position = set_id, position
        self.limits = limits if limits is not None else Limits()
        # Promises are lost when the process ends: every ballot up to the ceiling may have been promised before.
        self.boot_floor = floor_at(control.ceiling_ms) if control.ceiling_ms else BALLOT_ZERO
        self._promises: OrderedDict[RowKey, Ballot] = OrderedDict()
        self._promised_bytes = 0
        self._promise_floor = BALLOT_ZERO  # the highest promise that `_promises` had no room for
        self._corrupt: OrderedDict[RowKey, Ballot] = OrderedDict()  # row -> see corrupt_bound
        self.voting = True  # False: the drive is rebuilding: it accepts states, but gives no votes
        self.is_gc_paused = False  # by the layout, after a forced recovery

    @property
    def fenced(self) -> Ballot:
        """After a restart the drive promises no ballot up to this one."""
        return max(self.control.gc_floor, floor_at(self.control.ceiling_ms))

    def check_epoch(self, epoch: int) -> Reply | None:
        """Refuse a request of another layout epoch; None: go on."""
        return None if epoch == self.control.epoch else StaleEpoch(self.control.epoch)

    def check_vote(self, epoch: int) -> Reply | None:
        """Refuse a request that only a drive with a vote may answer; None: go on."""
        if epoch == self.control.epoch and not self.voting:
            return NotVoting("the drive is rebuilding")
        return self.check_epoch(epoch)

    def check_request(self, row: RowKey, epoch: int, bucket_epoch: int) -> Reply | None:
        """Refuse a data request for its layout epoch, its bucket's epoch, or the missing vote; None: go on."""
        if epoch == self.control.epoch and self.voting and not self.control.fences:
            return None  # nearly always, and each request asks several drives
        return self.check_vote(epoch) or self._check_bucket(row, bucket_epoch)

    def _check_bucket(
        self, row: RowKey, bucket_epoch: int, *, has_promises: bool = False
    ) -> Reply | None:
        """Refuse a deleted bucket at any epoch, since its rows are dropped only once, and others by their fences."""
        fences = self.control.fences
        if fences:
            bucket = bucket_of(row)
            if bucket in self.control.dead:
                return StaleBucket(fences[bucket])
            fence = find_fence(fences, bucket, bucket_epoch, has_promises=has_promises)
            if fence:
                return StaleBucket(fence)
        return None

    def low(self, row: RowKey, held: Register) -> Ballot:
        """Only a higher ballot can be promised."""
        promised = self._promises.get(row, self._promise_floor)
        return max(promised, held.ballot, self.control.gc_floor, self.boot_floor)

    def prepare(self, message: Prepare, held: Register | object) -> GivePromise | Reply:
        """Decide a PREPARE."""
        refusal = self.check_request(message.row, message.epoch, message.bucket_epoch)
        if refusal is not None:
            return refusal
        if not isinstance(held, Register):
            return NotVoting("the row is corrupt")
        low = self.low(message.row, held)
        if message.ballot <= low:
            return Nack(low)
        ceiling = self._raise_ceiling(message.ballot)
        self._promise(message.row, message.ballot)
        return GivePromise(reply=Promise(held), ceiling_ms=ceiling)

    def _raise_ceiling(self, ballot: Ballot) -> int | None:
        """Keep the ceiling above everything promised or accepted: of a corrupt row nothing else is known."""
        if ballot.hlc <= self.control.ceiling_ms:
            return None
        self.control.ceiling_ms = ballot.hlc + self.limits.ceiling_lease_ms
        return self.control.ceiling_ms

    def _promise(self, row: RowKey, ballot: Ballot) -> None:
        promises = self._promises
        if promises.pop(row, None) is None:
            self._promised_bytes += len(row)
        promises[row] = ballot
        while len(promises) > self.limits.promises_kept or self._promised_bytes > PROMISED_BYTES:
            oldest, forgotten = promises.popitem(last=False)
            self._promised_bytes -= len(oldest)
            self._promise_floor = max(self._promise_floor, forgotten)

    def forget_promises(self) -> None:
        """Keep only the highest promise, for all rows: that refuses more, and never less."""
        self._promise_floor = max([self._promise_floor, *self._promises.values()])
        self._promises.clear()
        self._promised_bytes = 0

    def accept(
        self, message: Accept, held: Register | object, bodies_held: Collection[BodyId]
    ) -> WriteRow | Reply:
        """Decide an ACCEPT; `bodies_held` are the row's body rows on this drive."""
        if message.epoch != self.control.epoch or self.control.fences:
            refusal = self.check_epoch(message.epoch) or self._check_bucket(
                message.row, message.bucket_epoch, has_promises=True
            )
            if refusal is not None:
                return refusal
        ballot = message.ballot
        fenced = max(self.control.gc_floor, self.boot_floor)
        is_repair = False
        if not isinstance(held, Register):
            # A corrupt row is repaired by a full state above every ballot that it can have held.
            if ballot <= max(fenced, self.corrupt_bound(message.row)):
                return NotVoting("the row is corrupt")
            held, is_repair = Register(), True
        promised = self._promises.get(message.row, self._promise_floor)
        if ballot < promised or ballot < held.ballot or ballot <= fenced:
            return Nack(self.low(message.row, held))
        if ballot == held.ballot:
            return Accepted(0)  # a duplicate: the state is there, and keeps its chosen flag
        if self.is_expired(message.state, ballot):
            return Expired()
        stored = message.stored
        needed = stored.body_ids
        if needed and needed.difference(message.bodies, bodies_held):
            return NeedBodies()
        if promised != ballot:
            self._promise(message.row, ballot)
        if self._corrupt:
            self._corrupt.pop(message.row, None)
        # After a gap the drive may also have missed the states that brought older parts.
        missed = is_repair or message.base != held.ballot
        debt: tuple[Part, ...] = ()
        if stored.names_data:
            # Versions that come from another register may be new to this drive, too.
            is_new = missed or _brings_old(held.state, message.state, ballot)
            parts = all_parts(message.state) if is_new else introduced_parts(message.state, ballot)
            debt = self._owed((*parts, *_listed(message, bodies_held)), missed=is_new)
        held_data = bool(held.state.versions) and held.state.names_data
        return WriteRow(
            message=message,
            register=stored.register,
            encoded=stored.encoded,
            missed=missed,
            ceiling_ms=self._raise_ceiling(ballot),
            drop_bodies=frozenset(bodies_held) - needed if bodies_held else _NOTHING,
            debt=debt,
            superseded=_superseded(held, message.state) if held_data else (),
            names_data=held_data or stored.names_data,
        )

    def corrupt_bound(self, row: RowKey) -> Ballot:
        """The highest ballot that a corrupt row can have held.

        It is fixed at the first call: later promises are for other rows.
        """
        corrupt = self._corrupt
        bound = corrupt.setdefault(row, floor_at(self.control.ceiling_ms))
        if len(corrupt) > CORRUPT_KEPT:
            corrupt.popitem(last=False)
        return bound

    def install(
        self,
        message: Install,
        held: Register | object,
        bodies_held: Collection[BodyId],
        *,
        changed: bool,
    ) -> WriteRow | MarkChosen | Reply:
        """Decide an INSTALL; `changed`: the row has changed since the message's version.

        The row alone cannot tell: a purged row looks like one that never existed.
        """
        refusal = self.check_epoch(message.epoch)
        if refusal is not None:
            return refusal
        bucket = bucket_of(message.row)
        if bucket in self.control.dead:
            return StaleBucket(self.control.fences[bucket])
        if not isinstance(held, Register):
            return NotVoting("the row is corrupt")
        if changed:
            return RowChanged()
        ballot, state = message.ballot, message.state
        if ballot < held.ballot or (self.voting and not message.chosen):
            return Nack(held.ballot)
        if ballot == held.ballot:
            if held.chosen or not message.chosen:
                return Done()
            return MarkChosen(register=Register(ballot=ballot, state=held.state, chosen=True))
        needed = state.body_ids()
        if any(body not in message.bodies and body not in bodies_held for body in needed):
            return NeedBodies()
        return WriteRow(
            message=message,
            register=Register(ballot=ballot, state=state, chosen=message.chosen),
            encoded=encode_state(state),
            missed=True,
            ceiling_ms=self._raise_ceiling(ballot),
            drop_bodies=frozenset(bodies_held) - needed,
            debt=self._owed((*all_parts(state), *_listed(message, bodies_held)), missed=True),
            superseded=_superseded(held, state),
            names_data=state.names_data or held.state.names_data,
        )

    def purge(self, named: RowAt, held: Register | object) -> bool:
        """Decide whether a tombstone may be deleted, and raise the floor above all ballots that its ring knows.

        An operation that was applied below the tombstone may be proposed again until OP_TTL later, at any logical
        time of that millisecond: a floor at the tombstone's own ballot would let it in.
        """
        if (
            not isinstance(held, Register)
            or held.ballot != named.ballot
            or not held.chosen
            or not held.state.is_tombstone
        ):
            return False
        self.raise_floor(floor_at(named.ballot.hlc + self.limits.op_ttl_ms))
        return True

    def raise_floor(self, floor: Ballot) -> bool:
        """Refuse every ballot up to this one, in all rows; False: that is so already. Durable before the reply."""
        if floor <= self.control.gc_floor:
            return False
        self.control.gc_floor = floor
        return True

    def is_expired(self, state: KeyState, ballot: Ballot) -> bool:
        """Whether a state introduces an operation or data that is too old (I8). Depends on state and ballot alone."""
        for version in state.versions:
            if version.stamp != ballot:
                continue
            if ballot.hlc - version.op_hlc > self.limits.op_ttl_ms:
                return True
            if version.parts and version.upload_id is None:
                for part in version.parts:
                    age_ms = version.op_hlc - data_id_hlc(part.data_id)
                    if part.intro == ballot and age_ms > self.limits.max_put_ms:
                        return True
        return False

    def _owed(self, parts: Iterable[Part], *, missed: bool) -> tuple[Part, ...]:
        """Parts of which this drive should hold a shard, but may not.

        After a gap `staged` is not believed: it may speak of the drive that had this position before.
        """
        return tuple(
            part
            for part in parts
            if part.set_id == self.set_id and (missed or not part.staged >> self.position & 1)
        )

    def learn(self, message: Learn, held: Register | object) -> MarkChosen | None:
        """Decide a LEARN; None: the drive knows it already, or lacks the state at this ballot."""
        if isinstance(held, Register) and held.ballot == message.ballot and not held.chosen:
            return MarkChosen(register=Register(ballot=held.ballot, state=held.state, chosen=True))
        return None

    def misses(self, message: Learn, held: Register | object) -> bool:
        """Whether this drive missed the state that a LEARN calls chosen."""
        return not isinstance(held, Register) or held.ballot < message.ballot

    def fence(self, message: Fence) -> bool:
        """Raise a bucket's fence; False: it was as high already. Durable before the reply."""
        present = self.control.fences.get(message.bucket, 0)
        if message.dead:
            self.control.dead.add(message.bucket)
        if message.bucket_epoch <= present and not message.dead:
            return False
        self.control.fences[message.bucket] = max(present, message.bucket_epoch)
        return True

    def unfence(self, message: DropFences) -> list[BucketId]:
        """Drop the fences of deleted buckets, if requests that may know these buckets are refused by their era.

        Returns the buckets.
        """
        if self.control.fences.get(EVERY_BUCKET, 0) < pack_bucket_epoch(message.era, 0):
            return []
        gone = [bucket for bucket in message.buckets if bucket in self.control.dead]
        for bucket in gone:
            self.control.dead.remove(bucket)
            del self.control.fences[bucket]
        return gone


def _superseded(held: Register, state: KeyState) -> tuple[Version, ...]:
    if not held.chosen:
        return ()
    present = {version.stamp for version in state.versions}
    return tuple(v for v in held.state.versions if v.parts and v.stamp not in present)


def _brings_old(held: KeyState, state: KeyState, ballot: Ballot) -> bool:
    """Whether a state has older versions than the one it introduces, of which the held one knew nothing."""
    known = {version.stamp for version in held.versions}
    known.add(ballot)
    return any(version.stamp not in known for version in state.versions)


def all_parts(state: KeyState) -> tuple[Part, ...]:
    """All parts in the record of a state; the long part lists are not included."""
    return tuple(part for version in state.versions for part in version.parts)


def introduced_parts(state: KeyState, ballot: Ballot) -> tuple[Part, ...]:
    """The parts of the version that was introduced at this ballot, and copies that came into other versions."""
    return tuple(
        part
        for version in state.versions
        for part in version.parts
        if ballot in (version.stamp, part.intro)
    )


def _listed(message: Accept | Install, bodies_held: Collection[BodyId]) -> tuple[Part, ...]:
    """Parts of the long lists that a message brings.

    The registers of the parts are deleted with the upload, and their heal debt too.
    """
    parts: tuple[Part, ...] = ()
    for version in message.state.versions:
        body = version.body
        if body is not None and body.count and body.id not in bodies_held:
            with suppress(msgspec.DecodeError):  # readers refuse it, too
                parts += decode_parts(message.bodies[body.id])
    return parts
