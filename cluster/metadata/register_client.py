"""Reads and writes linearizable registers on the drives of their partitions, with CASPaxos (ADR 1).

    read      gets the newest state from Qr drives, and waits until it is chosen, or else confirms it (I11)
    confirm   writes a state back at a new ballot
    commit    prepares, applies the preconditions and the mutation to the newest state, and succeeds once a majority
              holds the result durably

A commit cannot be cancelled after its first ACCEPT, so that a client that disconnects does not leave it half done.
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from copy import copy
from functools import partial
from typing import Protocol

import msgspec
import trio
import xxhash
from msgspec.structs import replace

from cluster.base.clock import BALLOT_ZERO, Ballot, HybridClock
from cluster.base.errors import (
    ClusterError,
    ConfigError,
    CorruptError,
    LostDocumentError,
    OutcomeUnknownError,
    PreconditionError,
    StaleBucketError,
)
from cluster.base.ids import OpId, RowKey
from cluster.base.meters import HistogramMeter
from cluster.base.runtime import Runtime
from cluster.drives.distance import SmoothedLatency
from cluster.drives.drive import Drive
from cluster.drives.slow_drives import DriveAccess, SlowDrives
from cluster.layout.document import Layout
from cluster.layout.partitions import KeySpace
from cluster.metadata.attempt import EarlyPrepare
from cluster.metadata.commit import (
    Committer,
    RegisterSettings,
    Revise,
    UnreleasedError,
    date_version,
)
from cluster.metadata.cover import AskCover, Cover, CoverQuery
from cluster.metadata.directory import CurrentMembers, FixedMembers, MemberDirectory
from cluster.metadata.members import DrivesOf, Members
from cluster.metadata.queries import BodySearch, QuorumQuery, ask_each
from cluster.metadata.rounds import RoundTimer
from cluster.metadata.shared_reads import SharedReads
from cluster.metadata.write_locks import ProcessLocks, WriteLocks
from cluster.register.changes import Announcement, tell_observer
from cluster.register.eras import HAS_SNAPSHOTS, any_revision, generation_of
from cluster.register.keys import owner_row, system_row
from cluster.register.messages import Learn, Prepare, Query, ReadBody, Reply, Request, ignore_reply
from cluster.register.mutations import HeadIs, Mutation, Precondition, PutVersion
from cluster.register.partitions import key_space_of
from cluster.register.proposer import MAX_TRIES, Committed, Operation
from cluster.register.records import BodyId, BodyRef, KeyState, Register, Version
from cluster.register.snapshots import NO_KEEPING, Keeping
from cluster.register.tiering import (
    NO_RELEASE,
    Release,
    TaskKind,
    TierTask,
    encode_task,
    task_name,
)

_LAYOUTS_TRIED = 4  # attempts of one query while a newer layout cannot be fetched
_MAX_REREADS = 8  # after which a reader confirms a state, although writers keep replacing it
_SCAN_HEDGES = 8  # a slice of a scan may take this many times as long as a lookup
_SCAN_GRACES = 3  # the same for a drive beyond the quorum, which ends its slice after 0.1 seconds
_QUERY_SECONDS = HistogramMeter(
    "metadata_query_duration_seconds", "The duration of quorum reads of metadata."
)
_COMMIT_SECONDS = HistogramMeter(
    "metadata_commit_duration_seconds",
    "The duration of changes of metadata with their retries, whatever the outcome.",
)


class KeepingBucket(Protocol):
    """What a write needs to know of its bucket."""

    @property
    def keeping(self) -> Keeping:
        """Its generation and its snapshots."""
        ...

    @property
    def view(self) -> object:
        """None, unless it stands for a snapshot."""
        ...


class RegisterRef(msgspec.Struct, frozen=True):
    """The address of a register: its row, and the epoch of its bucket. A client's write also names that bucket."""

    row: RowKey
    bucket_epoch: int = 0
    bucket: KeepingBucket | None = None

    @property
    def keeping(self) -> Keeping:
        """What is known of the bucket's snapshots. Without the bucket, every generation may have had one."""
        if self.bucket is not None:
            return self.bucket.keeping
        if self.bucket_epoch < HAS_SNAPSHOTS:
            return NO_KEEPING
        return Keeping(generation_of(self.bucket_epoch), None)

    def validated(self) -> RegisterRef:
        """Returns the address for the rest of a request, once a quorum has validated its cached bucket record.

        Later changes of the bucket's settings then no longer interrupt the request (see cluster.register.eras).
        """
        return RegisterRef(self.row, any_revision(self.bucket_epoch), self.bucket)


class Reading(msgspec.Struct, frozen=True):
    """A state that is known to be chosen, and the data that came with it."""

    ballot: Ballot
    state: KeyState
    bodies: Mapping[BodyId, bytes]
    # By position, shards of the newest version's `small_part`. They have not been verified against its digest.
    shards: Mapping[int, bytes] = {}


class _Newest(msgspec.Struct, frozen=True):
    """The result of one quorum query: the query with its replies, and the newest state among them."""

    query: QuorumQuery
    register: Register
    is_chosen: bool  # according to the replies

    def reading_of(self, chosen: Register) -> Reading:
        """Returns a chosen state, with the inline data or the shards that replies with the same state have brought."""
        shards: dict[int, bytes] = {}
        for value in self.query.values.values():
            if value.register.ballot == chosen.ballot or value.register.state == chosen.state:
                if value.bodies:
                    return Reading(chosen.ballot, chosen.state, value.bodies)
                shards.update(value.shards)
        return Reading(chosen.ballot, chosen.state, {}, shards)


async def _fetch_nothing(_: int) -> None:
    """Does nothing. It is the `fetch_layout` of a client that cannot fetch newer layouts."""
    await trio.lowlevel.checkpoint()


class RegisterClient:
    """The quorum interface to all registers. `run` must be running, because it enforces the deadlines."""

    def __init__(
        self,
        *,
        drives_of: DrivesOf,
        layout: Callable[[], Layout],
        clock: HybridClock,
        runtime: Runtime,
        settings: RegisterSettings | None = None,
        fetch_layout: Callable[[int], Awaitable[None]] = _fetch_nothing,
        locks: ProcessLocks | None = None,
    ) -> None:
        """Creates a client.

        `fetch_layout` must wait until the layout of the given epoch is in force here, or give up after a timeout.
        `locks` are the per-key write locks that the processes of this node share.
        """
        current = CurrentMembers(layout, drives_of)
        self.layout = layout
        self.members_of = current.of_partition
        self.directory: MemberDirectory = current
        self.clock = clock
        self.wall_ms = runtime.wall_ms  # for user-visible dates only
        self.rng = runtime.rng
        self.emit = runtime.emit
        self._runtime = runtime
        self._settings = settings if settings is not None else RegisterSettings()
        self._fetch_layout = fetch_layout
        self.timer = RoundTimer(self._settings.slow_seconds)
        self.slow_drives = SlowDrives()  # the object store enters its findings, too
        self._first_reply = SmoothedLatency()
        self._contended = SharedReads[Reading]()
        # Set by the catalog of buckets. It returns the address with which a write may go on after a fence.
        self.outlast_fence: Callable[[RegisterRef], Awaitable[RegisterRef | None]] | None = None
        self._locks = WriteLocks(locks)
        self._committer = Committer(
            timer=self.timer,
            slow_drives=self.slow_drives,
            clock=clock,
            runtime=runtime,
            settings=self._settings,
            fetch_layout=fetch_layout,
        )

    def with_cover(self, cover: Cover) -> RegisterClient:
        """Returns a client that uses only these drives. It shares the timer, and needs no `run`."""
        other = copy(self)
        other.directory = FixedMembers(cover)
        other._fetch_layout = _fetch_nothing  # noqa: SLF001 - the same class
        other._contended = SharedReads()  # noqa: SLF001 - the same class
        return other

    def members_for(self, ref: RegisterRef) -> Members:
        """Returns the drives that hold a register now. A later layout may put it into another partition."""
        return self.directory.of_row(ref.row)

    @property
    def op_ttl_ms(self) -> int:
        """How long a register's op ring remembers an operation, in milliseconds of hybrid time."""
        return self._settings.op_ttl_ms

    async def run(self) -> None:
        """Enforces the deadlines of all operations. Runs until cancelled."""
        await self.timer.run()

    # -- reading

    async def read(
        self, ref: RegisterRef, *, bodies: bool = False, shards: bool = False
    ) -> Reading:
        """Reads a register linearizably. This takes one round trip if the state is known to be chosen.

        `bodies` asks for the inline data of the newest version, and `shards` for its shards if they are small. The
        result may lack either.

        Raises:
            QuorumError: Too few drives replied. It is a CorruptRowError if one of them has a corrupt copy.
            StaleBucketError: The bucket is fenced at a higher epoch.
        """
        newest = await self._read_newest(ref, bodies=bodies, shards=shards, ask_all=False)
        if newest.is_chosen and not newest.query.has_lone_state:
            reading = newest.reading_of(newest.register)
            # If the inline data is that of an older state, the new data may be replaced before it can be fetched.
            if reading.bodies or not newest.query.has_bodies:
                return reading
        reread = partial(self._read_contended, ref, bodies=bodies, shards=shards)
        return await self._contended.run((ref, bodies, shards), reread)

    async def _read_contended(self, ref: RegisterRef, *, bodies: bool, shards: bool) -> Reading:
        """Reads a register from all drives while it is being written (ADR 105).

        A confirmation would preempt the writers, so it is kept for a write that has stopped making progress.

        The register is read again for as long as each read shows a new ballot. It is confirmed once a ballot repeats,
        or after _MAX_REREADS reads.
        """
        seen: set[Ballot] = set()
        while True:
            begun = trio.current_time()
            newest = await self._read_newest(ref, bodies=bodies, shards=shards, ask_all=True)
            if newest.is_chosen:
                return newest.reading_of(newest.register)
            if newest.register.ballot in seen or len(seen) >= _MAX_REREADS:
                return newest.reading_of(await self.confirm(ref))
            seen.add(newest.register.ballot)
            await trio.sleep(max(self._settings.reread_seconds, trio.current_time() - begun))

    async def _read_newest(
        self, ref: RegisterRef, *, bodies: bool, shards: bool, ask_all: bool
    ) -> _Newest:
        """Queries a read quorum, and returns the newest state that it has, which may not be chosen.

        The query is repeated if the drives have another layout. With `ask_all`, every voter is asked. The other
        arguments and the errors are those of `read`.
        """
        settings = self._settings
        tried = 0
        while True:
            members = self.members_for(ref)
            tried += 1
            shards_needed = self.layout().code.k if shards else 0
            request = Query(
                row=ref.row,
                epoch=members.epoch,
                bucket_epoch=ref.bucket_epoch,
                bodies=bodies,
                key_space=key_space_of(ref.row),
                with_shards=shards_needed > 0,
            )
            # One drive's copy of inline data is enough.
            beside = replace(request, bodies=False) if bodies else None
            query = QuorumQuery(
                members,
                request,
                self.timer,
                self.slow_drives,
                self._first_reply,
                self.clock,
                beside=beside,
                shards=shards_needed,
            )
            begun = trio.current_time()
            await query.run(
                ask_all=ask_all,
                hedge_seconds=settings.hedge_seconds,
                round_seconds=settings.round_seconds,
            )
            _QUERY_SECONDS.observe(trio.current_time() - begun)
            is_answered = query.has_quorum and not query.refusals.is_final
            if is_answered or not await self._prepare_retry(query, tried):
                break
        if not query.has_quorum:
            raise query.refusals.explain(query.needed, len(query.values))
        newest = _Newest(query, *query.find_newest())
        if members.compares_all and newest.is_chosen and query.shows_stale_copy(newest.register):
            self.announce_chosen(ref.row, newest.register.ballot)
        return newest

    def announce_chosen(self, row: RowKey, ballot: Ballot) -> None:
        """Tells the voters of a row, if they are compared, which state is chosen. One that lacks it gets a repair."""
        members = self.directory.of_row(row)
        if members.compares_all:
            chosen = Learn(row=row, ballot=ballot, key_space=key_space_of(row))
            for index in members.readers:
                members.drives[index].submit(chosen, ignore_reply)

    async def query_key_space(
        self,
        key_space: KeySpace,
        ask: AskCover,
        owner: RowKey | None = None,
        *,
        usual_seconds: float | None = None,
    ) -> CoverQuery:
        """Queries a read quorum of each partition of a key space, or only of the one that holds the rows of `owner`.

        For a scan, `usual_seconds` is how long its previous query took, or 0. The hedge then waits for much longer.

        Raises:
            QuorumError: Too few drives of a partition replied.
            StaleBucketError: The bucket is fenced at a higher epoch.
        """
        settings = self._settings
        tried = 0
        hedge_seconds = settings.hedge_seconds
        round_seconds = settings.round_seconds
        if usual_seconds is not None:
            longest = max(round_seconds / 2, settings.slow_seconds / 4)
            hedge_seconds = min(max(_SCAN_HEDGES * hedge_seconds, 3 * usual_seconds), longest)
            round_seconds = max(round_seconds, 2 * hedge_seconds)
        while True:
            cover = self.directory.of_key_space(key_space, owner)
            tried += 1
            query = CoverQuery(cover, ask, self.timer, self.slow_drives)
            begun = trio.current_time()
            await query.run(
                hedge_seconds=hedge_seconds,
                round_seconds=round_seconds,
                grace_seconds=_SCAN_GRACES * settings.hedge_seconds,
            )
            _QUERY_SECONDS.observe(trio.current_time() - begun)
            if not await self._prepare_retry(query, tried):
                query.require_quorum()
                return query

    async def _prepare_retry(self, query: QuorumQuery | CoverQuery, tried: int) -> bool:
        """Fetches a newer layout, or waits for drives to adopt this one, and returns whether to repeat the query.

        `tried` is the number of queries so far. Raises StaleBucketError if a drive has refused the epoch of the bucket.
        """
        refusals = query.refusals
        if refusals.is_fenced:
            raise StaleBucketError
        if refusals.newer_epoch and tried < MAX_TRIES:
            await self._fetch_layout(refusals.newer_epoch)
            return self.layout().epoch > refusals.epoch or tried < _LAYOUTS_TRIED
        if refusals.is_early and not query.has_quorum and tried < MAX_TRIES:
            await trio.sleep(self._settings.adoption_seconds * tried)
            return True
        return False

    async def ask_each(self, questions: Sequence[tuple[Drive, Request]]) -> list[Reply | None]:
        """Sends requests to given drives concurrently. Returns their replies in order, with None for a timeout."""
        return await ask_each(questions, self.timer, self._settings.round_seconds)

    async def read_body(self, ref: RegisterRef, body: BodyRef) -> bytes | None:
        """Reads a body row from any drive. If none returns it, the result is None: read the register again.

        Raises:
            CorruptError: Drives returned copies, but none matches the digest.
        """
        members = self.members_for(ref)
        search = BodySearch(
            members,
            ReadBody(row=ref.row, body=body.id, epoch=members.epoch),
            lambda data: xxhash.xxh3_128_digest(data) == body.digest,
            self.timer,
            self.slow_drives.find(DriveAccess.LOOKUP),
        )
        await search.run(
            hedge_seconds=self._settings.hedge_seconds, round_seconds=self._settings.round_seconds
        )
        if search.data is None and search.is_corrupt:
            raise CorruptError("every copy of the inline data fails its checksum")
        return search.data

    # -- writing

    async def commit(
        self,
        ref: RegisterRef,
        mutation: Mutation,
        *,
        expect: tuple[Precondition, ...] = (),
        bodies: Mapping[BodyId, bytes] | None = None,
        early: EarlyPrepare | None = None,
        revise: Revise | None = None,
        op_id: OpId | None = None,
        announce: Announcement | None = None,
        release: Release = NO_RELEASE,
    ) -> Committed:
        """Applies a mutation to the newest state of a register, atomically with checking its preconditions.

        Args:
            ref: The register.
            mutation: The change to apply.
            expect: The preconditions that the newest state must meet.
            bodies: The body rows that the mutation introduces.
            early: The result of an earlier call of `prepare`.
            revise: Called before every attempt. It may replace the mutation, for example after a layout change.
            op_id: Lets several callers run one operation, which is applied once and gives each its result.
            announce: Records the change for the subscribers of the bucket, as part of the new state.
            release: Set by the commit itself, which starts again if the mutation drops a copy on a tier.

        Raises:
            PreconditionError: A precondition does not hold. Some raise other errors; see `refusal_error`.
            StaleBucketError: The bucket is fenced at a higher epoch, and nothing took effect.
            QuorumError: Too few drives replied, and nothing took effect.
            OutcomeUnknownError: The mutation may or may not take effect.
        """
        if ref.bucket is not None and ref.bucket.view is not None:
            raise ConfigError("a snapshot cannot be changed")
        row = ref.row
        locks = self._locks
        # `confirm` takes no lock, because the lock's holder may need it to fetch the layout.
        has_lock = locks.try_acquire(row)
        if not has_lock:
            if early is not None:
                early.close()  # the preceding writer invalidates these promises
                early = None
            has_lock = await locks.acquire(row, self._settings.lock_seconds)
        try:
            operation = self._new_operation(ref, mutation, expect, bodies, op_id)
            if announce is not None:
                operation = replace(operation, announce=announce, wall_ms=self.wall_ms())
            if release is not NO_RELEASE:
                operation = replace(operation, release=release)
            done = await self._run_operation(ref, operation, early, revise)
            if announce is not None and done.version_ballot is not None:
                tell_observer(
                    announce, done.base, done.state, done.version_ballot, operation.wall_ms
                )
            return done
        except UnreleasedError as refusal:
            if release is not NO_RELEASE:
                raise
            dropped = refusal.versions
        finally:
            if has_lock:
                locks.release(row)
        # The mutation would drop copies on a tier. Their deletion is queued first, and then the commit starts again.
        release = await self._release(ref, dropped)
        return await self.commit(
            ref,
            mutation,
            expect=expect,
            bodies=bodies,
            revise=revise,
            op_id=op_id,
            announce=announce,
            release=release,
        )

    async def _release(self, ref: RegisterRef, versions: Sequence[Version]) -> Release:
        """Stores a RELEASE task for each version's copy on a tier, and returns the permission to drop those (I25)."""
        now_ms = self.clock.tick().hlc
        until_ms = now_ms + self.op_ttl_ms
        owner = owner_row(ref.row)
        tasks = [
            TierTask(
                TaskKind.RELEASE,
                version.tiered.tier,
                version.tiered.copy_id,
                owner,
                reserved=0,
                version_id=version.version_id,
                until_ms=until_ms,
            )
            for version in versions
            if version.tiered is not None
        ]
        for task in tasks:
            try:
                await self.add_tier_task(task, now_ms)
            except OutcomeUnknownError as error:  # the outcome of the caller's mutation is known
                raise UnreleasedError(tuple(versions)) from error
        return Release(frozenset(task.copy_id for task in tasks), until_ms)

    async def add_tier_task(self, task: TierTask, due_ms: int) -> RegisterRef:
        """Stores a task that is due at a hybrid time, and returns its register. Raises the errors of `commit`."""
        ref = self.system_ref(task_name(task, due_ms, self.rng.randbytes(8)))
        await self.commit(ref, PutVersion(version=encode_task(task)))
        return ref

    def prepare(self, ref: RegisterRef) -> EarlyPrepare | None:
        """Requests promises before the mutation is known. The result must be passed to one `commit`, or closed.

        Returns None if another writer on this node is using the register, because the PREPARE would only preempt it.
        """
        # The lock is only tested. `commit` takes it later.
        if not self._locks.try_acquire(ref.row):
            return None
        self._locks.release(ref.row)
        members = self.members_for(ref)
        message = Prepare(
            row=ref.row,
            ballot=self.clock.tick(),
            epoch=members.epoch,
            bucket_epoch=ref.bucket_epoch,
            key_space=key_space_of(ref.row),
        ).routed(is_bulk=True)
        return EarlyPrepare(members, self.timer, self.slow_drives, message)

    async def validate(self, ref: RegisterRef) -> EarlyPrepare:
        """Validates a cached bucket record by collecting the promises for a later `commit`. See `prepare`.

        Raises:
            StaleBucketError: The record is stale, or no read quorum has promised. The caller should look the bucket up.
        """
        early = self.prepare(ref)
        settings = self._settings
        if early is None:
            raise StaleBucketError
        try:
            if not await early.wait_promised(
                hedge_seconds=settings.hedge_seconds, round_seconds=settings.round_seconds
            ):
                raise StaleBucketError  # noqa: TRY301 - it closes the round like any other error
        except BaseException:
            early.close()
            raise
        return early

    async def confirm(self, ref: RegisterRef, *, rewrite: bool = False) -> Register:
        """Returns the chosen state of a register, writing it back at a new ballot unless it is known to be chosen.

        With `rewrite`, the state is always written back, which fences all older ballots and replaces corrupt copies.
        Raises the errors of `commit`, except those of preconditions.
        """
        operation = replace(self._new_operation(ref, None), rewrite=rewrite)
        done = await self._run_operation(ref, operation)
        return Register(ballot=done.ballot, state=done.state, chosen=True)

    async def _run_operation(
        self,
        ref: RegisterRef,
        operation: Operation,
        early: EarlyPrepare | None = None,
        revise: Revise | None = None,
    ) -> Committed:
        """Runs an operation until its outcome is known, and records its duration. It takes no write lock."""
        members_now = partial(self.members_for, ref)
        read_bodies = partial(self.read_bodies, ref)
        begun = trio.current_time()
        try:
            return await self._committer.run(
                members_now, operation, read_bodies, early, revise, partial(self._renew, ref)
            )
        finally:
            _COMMIT_SECONDS.observe(trio.current_time() - begun)

    async def _renew(self, ref: RegisterRef, operation: Operation) -> Operation | None:
        """Returns the form in which an operation may go on after a fence, or None if it may not."""
        if self.outlast_fence is None:
            return None
        try:
            renewed = await self.outlast_fence(ref)
        except ClusterError:
            return None
        if renewed is None:
            return None
        return replace(operation, bucket_epoch=renewed.bucket_epoch, keeping=renewed.keeping)

    async def read_bodies(
        self, ref: RegisterRef, state: KeyState, own_bodies: Mapping[BodyId, bytes]
    ) -> Mapping[BodyId, bytes] | None:
        """Returns all body rows of a state, reading those not in `own_bodies`, or None if one is unavailable."""
        bodies: dict[BodyId, bytes] = {}
        for version in state.held:
            if version.body is not None:
                data = own_bodies.get(version.body.id)
                if data is None:
                    with trio.CancelScope(shield=True):  # bounded by the deadline of each round
                        data = await self.read_body(ref, version.body)
                if data is None:
                    return None
                bodies[version.body.id] = data
        return bodies

    def _new_operation(
        self,
        ref: RegisterRef,
        mutation: Mutation | None,
        expect: tuple[Precondition, ...] = (),
        bodies: Mapping[BodyId, bytes] | None = None,
        op_id: OpId | None = None,
    ) -> Operation:
        """Returns an operation that begins at the current hybrid time. It gets a random id unless `op_id` is given."""
        op_hlc = self.clock.tick().hlc
        return Operation(
            row=ref.row,
            bucket_epoch=ref.bucket_epoch,
            op_id=op_id if op_id is not None else OpId(self._runtime.rng.randbytes(16)),
            op_hlc=op_hlc,
            mutation=date_version(mutation, op_hlc),
            expect=expect,
            bodies=bodies if bodies is not None else {},
            keeping=ref.keeping,
        )

    # -- system documents

    def system_ref(self, name: bytes) -> RegisterRef:
        """Returns the address of a system document's register."""
        return RegisterRef(system_row(name))

    async def read_document(self, name: bytes) -> tuple[bytes, Version] | None:
        """Returns a system document and the version that holds it, or None if there is none.

        Raises:
            UnavailableError: There is no read quorum, or no drive returns the content.
            CorruptError: No copy of the content matches its digest.
        """
        ref = self.system_ref(name)
        unreadable = None
        while True:
            reading = await self.read(ref, bodies=True)
            live = reading.state.live
            if live is None:
                return None
            assert live.body is not None
            data = reading.bodies.get(live.body.id)
            if data is None:
                data = await self.read_body(ref, live.body)
            if data is not None:
                return data, live
            if live.body == unreadable:  # otherwise a write may just have replaced it
                raise LostDocumentError(name)
            unreadable = live.body

    async def write_document(
        self, name: bytes, data: bytes, *, expect: tuple[Precondition, ...] = ()
    ) -> Committed:
        """Writes a system document. Raises the errors of `commit`."""
        return await self.write_value(self.system_ref(name), data, size=len(data), expect=expect)

    async def create_document(self, name: bytes, data: bytes) -> bool:
        """Writes a system document unless it exists, and returns whether it did. Raises the errors of `commit`.

        Even its only writer may find that it exists after a read has not seen it, because an earlier attempt with an
        unknown outcome can take effect at any time.
        """
        try:
            await self.write_document(name, data, expect=(HeadIs(version_ballot=None),))
        except PreconditionError:
            return False
        return True

    async def write_value(
        self,
        ref: RegisterRef,
        data: bytes,
        *,
        size: int,
        attributes: bytes = b"",
        expect: tuple[Precondition, ...] = (),
    ) -> Committed:
        """Replaces the only version of a register by one with the body row `data`. Raises the errors of `commit`.

        `size` and `attributes` are stored in the version. The size need not be the length of `data`.
        """
        body = BodyRef(
            id=BodyId(self._runtime.rng.randbytes(16)),
            size=len(data),
            digest=xxhash.xxh3_128_digest(data),
        )
        version = Version(
            version_id=None,
            delete_marker=False,
            version_ballot=BALLOT_ZERO,
            op_hlc=0,
            size=size,
            etag=body.digest.hex(),
            attributes=attributes,
            mtime_ms=self.wall_ms(),
            body=body,
        )
        return await self.commit(
            ref, PutVersion(version=version), expect=expect, bodies={body.id: data}
        )
