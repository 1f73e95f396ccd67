"""Durable reference checks, for bodies that appear to be unreferenced, and for shared bodies.

A reference check says which register to read, and when, to find out whether a body is still referenced. It proves
nothing by itself, so duplicates are harmless. There are two kinds:

- An OWN check is kept by a drive that holds the body. A body starts without one, because its record is on the same
  drive. It gets one when no row there references it (see rows.unreferenced), or when its writer gives it up.
- A SHARED check concerns a reference to a shared body, or such a body itself. It is written by a drive that accepts a
  state without the reference, and by the drives of every new referrer and body, in case nothing else ever does.
"""

from collections.abc import Collection, Sequence
from contextlib import suppress

import msgspec

from cluster.base.activity import LONGEST_REST_SECONDS
from cluster.base.clock import BALLOT_ZERO, Ballot
from cluster.base.ids import DataId, RowKey, UploadId, data_id_hlc
from cluster.drives.drive import DriveError
from cluster.engine.index.group_commit import GroupCommit, KnownEmpty
from cluster.engine.index.group_read import GroupRead
from cluster.engine.index.rows import CheckKind, CheckRow
from cluster.engine.rows.drive_clock import DriveClock
from cluster.layout.position_set import PositionSet
from cluster.register.acceptor import Acceptor, WriteRow
from cluster.register.age_rule import MAX_PUT_MS
from cluster.register.holdings import DriveRole
from cluster.register.keys import bucket_of, is_object
from cluster.register.records import BOTTOM, KeyState, Part, Register
from cluster.register.remote_bodies import (
    LOWEST_RANK,
    BodyVerdict,
    ReferenceCheck,
    checks_on_change,
    first_shared_check,
    make_check,
    unreferenced_check,
    unreferenced_remote_parts,
)

CHECKS_AT_A_TIME = 256
_NEVER_MS = 1 << 62
# Referenced bodies are rechecked, because the check of a later state may have been lost with its drives.
RECHECK_MS = 30 * 24 * 3_600_000
_CHOICE_MS = 2_000  # an accepted state is usually chosen within this time
_UNDECIDED_MS = 120_000  # a check that could not be decided is due again within this time
_SOON_MS = int(
    2 * 1000 * LONGEST_REST_SECONDS
)  # a later check is not delayed if the node rests once
_UNNAMED_KEPT = 10_000
_decoder = msgspec.msgpack.Decoder(ReferenceCheck)
_encoder = msgspec.msgpack.Encoder()


class DueCheck(msgspec.Struct, frozen=True):
    """A check that is due, and the stored bytes that it was read from."""

    check: ReferenceCheck
    row: bytes


class ReferenceChecks:
    """The reference checks of one drive. They are committed in the same batches as its registers."""

    def __init__(
        self,
        acceptor: Acceptor,
        commits: GroupCommit,
        reads: GroupRead,
        *,
        clock: DriveClock,
        grace_ms: int,
    ) -> None:
        self._acceptor = acceptor
        self._commits = commits
        self._reads = reads
        self._clock = clock
        self._grace_ms = grace_ms
        self._no_checks = {kind: KnownEmpty(commits) for kind in CheckKind}
        self._due_soon = set(CheckKind)  # the kinds for which the last read has not ruled that out
        self._unnamed: set[DataId] = set()  # bodies whose last verdict was UNNAMED

    # -- shared checks: written with the registers' changes

    def on_write(self, row: RowKey, held: Register | None, write: WriteRow) -> None:
        """Adds a check for each reference to a shared body that may have ended, when a new state replaces `held`."""
        new = write.register
        for check in checks_on_change(row, held or BOTTOM, new.state, new.ballot):
            self._put(CheckKind.SHARED, check, _CHOICE_MS)

    def on_unreferenced(
        self,
        row: RowKey,
        parts: Sequence[Part],
        referred: Collection[DataId],
        upload: UploadId | None,
        chosen: Ballot,
    ) -> None:
        """Adds checks for those `parts` of a closed upload that refer to shared bodies, and are not in `referred`.

        `referred` is the data that the state chosen at the ballot `chosen` still uses.
        """
        for part in unreferenced_remote_parts(parts, referred):
            # This ballot outranks the checks of earlier states.
            self._put(CheckKind.SHARED, make_check(row, part, chosen, upload), 0)

    def on_dead(self, row: RowKey, parts: Sequence[Part]) -> None:
        """Adds checks for the shared parts of a row that is removed because its bucket was deleted."""
        for part in unreferenced_remote_parts(parts, ()):
            check = make_check(row, part, BALLOT_ZERO, None, dead=True)
            self._put(CheckKind.SHARED, check, 0)

    def on_shared_write(self, row: RowKey, held: KeyState, state: KeyState) -> None:
        """Adds the first check for the register of a shared body, or of a reference to one, when it is created.

        `held` is the state that `state` replaces. The check is due once the body is too old for any record to refer to
        it for the first time.
        """
        with suppress(msgspec.DecodeError):  # such a referrer keeps its body for ever
            check = None if held.versions else first_shared_check(row, state)
            if check is not None:
                self._put(
                    CheckKind.SHARED, check, self._ms_until_first_check(DataId(check.data_id))
                )

    def _put(self, kind: CheckKind, check: ReferenceCheck, delay_ms: int) -> None:
        """Adds a check to the open batch, due after `delay_ms`, unless that has one of higher rank for the body."""
        kind = CheckKind.SHARED if check.shared else kind
        batch = self._commits.batch
        data_id = DataId(check.data_id)
        key = (int(kind), data_id)
        known = batch.checks.get(key)
        self._unnamed.discard(data_id)
        if known is None or check.rank >= known.rank:
            row = CheckRow(self._clock.due_in(delay_ms), check.rank, _encoder.encode(check))
            batch.checks[key] = row
        self._commits.schedule()

    # -- own checks

    def _ms_until_first_check(self, data_id: DataId) -> int:
        """Returns the time until a body is too old to get its first reference, which is negative if it is already."""
        age_ms = max(0, self._clock.hybrid_ms() - data_id_hlc(data_id))
        return self._first_check_ms - age_ms

    @property
    def _first_check_ms(self) -> int:
        """The age after which no record can reference a body for the first time (I8)."""
        return self._acceptor.limits.max_put_ms + self._acceptor.limits.op_ttl_ms

    @property
    def old_before_ms(self) -> int:
        """The hybrid time before which a body must have been begun for the age rule to refuse it now."""
        return max(self._clock.hybrid_ms() - self._first_check_ms, 0)

    def add_unreferenced(self, data_id: DataId, owner: RowKey, upload: UploadId | None) -> None:
        """Adds a check for a body that no row on this drive references. `upload` is given for a known part.

        It adds none for a partition in which it does not vote, because it may not have all of its records.
        """
        holding = self._acceptor.holdings.find(owner)
        if holding is not None and holding.role is DriveRole.VOTER:
            check = unreferenced_check(data_id, owner, holding.position, upload)
            self._put(CheckKind.OWN, check, 0)

    async def count_unreferenced_bytes(self) -> int:
        """Returns the size of the shards that appear to be unreferenced, and are not garbage yet. Raises DriveError."""
        if self._no_checks[CheckKind.OWN].is_known:
            return 0
        # The limit only saves reading the checks of referenced bodies. Those of the others are due much sooner.
        until_ms = self._clock.now_ms() + MAX_PUT_MS
        return await self._reads.run_scan(lambda index: index.checked_bytes(until_ms, LOWEST_RANK))

    async def add_checks(self, checks: Sequence[ReferenceCheck]) -> None:
        """Durably stores those of the given checks that concern this drive. Raises DriveError."""
        assert len(checks) <= CHECKS_AT_A_TIME
        holdings = self._acceptor.holdings
        commits = self._commits
        if commits.failed:
            raise DriveError(commits.failed)
        for check in checks:
            holding = holdings.roles.get(holdings.locate(RowKey(check.owner)))
            is_mine = holding is not None and holding.position in PositionSet(check.positions)
            if is_mine and is_object(RowKey(check.owner)):
                self._put(CheckKind.OWN, check, 0)
        if not await commits.committed(commits.newest):
            raise DriveError(commits.failed)

    # -- due checks, and their results

    @property
    def may_be_due_soon(self) -> bool:
        """Whether a check may fall due while the node rests, as of the last calls of `due`."""
        return bool(self._due_soon)

    async def due(self, kind: CheckKind) -> list[DueCheck]:
        """Returns a page of the checks that are due, oldest first. Raises DriveError."""
        if self._no_checks[kind].is_known:
            return []
        now = self._clock.now_ms()
        end_read = self._no_checks[kind].begin_read()
        self._due_soon.add(kind)
        rows, any_soon, any_check = await self._reads.run_scan(
            lambda index: (
                index.due_checks(int(kind), now, CHECKS_AT_A_TIME),
                index.due_checks(int(kind), now + _SOON_MS, 1),
                index.due_checks(int(kind), _NEVER_MS, 1),
            )
        )
        end_read(not any_check)
        if not any_soon:
            self._due_soon.discard(kind)
        return [DueCheck(self._decode_check(row), row) for row in rows]

    async def has_undecided(self) -> bool:
        """Returns whether a pending check may still reveal that a referenced shard is missing. Raises DriveError.

        Such a check is due soon, and is for a body without a shard on this drive. It does not count if no record
        referred to its body the last time.
        """
        # A full page of this size has at least one body that is not among the unnamed ones.
        limit = len(self._unnamed) + 1
        until_ms = self._clock.now_ms() + _UNDECIDED_MS
        pending = await self._reads.run_scan(lambda index: index.due_without_shard(until_ms, limit))
        return len(pending) == limit or not self._unnamed.issuperset(pending)

    def _decode_check(self, row: bytes) -> ReferenceCheck:
        """Decodes a stored check, and marks it as dead if the bucket of its owner has been deleted."""
        check = _decoder.decode(row)
        is_dead = bucket_of(RowKey(check.owner)) in self._acceptor.control.dead
        return msgspec.structs.replace(check, dead=True) if is_dead else check

    def apply_verdict(self, due: DueCheck, verdict: BodyVerdict, again_ms: int) -> None:
        """Marks the body as garbage, or keeps it and queues its shard for repair if that is missing.

        The next check is due after `again_ms`, except that KEEP rechecks after RECHECK_MS and COLLECT never does. KEEP
        ends a check from `add_unreferenced`, because the record of its body is on this drive.
        """
        batch = self._commits.batch
        check = due.check
        data_id = DataId(check.data_id)
        self._unnamed.discard(data_id)
        holdings = self._acceptor.holdings
        partition = holdings.locate(RowKey(check.owner))
        holding = holdings.roles.get(partition)
        if holding is None and holdings.has_given_up(partition):
            # The partition has left the drive, and its shards are deleted in any case.
            self._replace(CheckKind.OWN, due, None, 0)
            return
        if verdict is BodyVerdict.OPEN:
            # If the body is a part, its own row on this drive leads to its repair. So no move need wait for the upload.
            verdict = BodyVerdict.UNNAMED
        if verdict is BodyVerdict.UNNAMED and len(self._unnamed) < _UNNAMED_KEPT:
            self._unnamed.add(data_id)
        elif verdict is BodyVerdict.COLLECT:
            batch.garbage[data_id] = self._clock.due_in(self._grace_ms)
        elif verdict is BodyVerdict.KEEP and holding is not None:
            batch.repair_if_absent[data_id, holding.position] = RowKey(check.owner)
        if verdict is BodyVerdict.KEEP and check.is_from_search:
            self._replace(CheckKind.OWN, due, None, 0)
        else:
            self._postpone(CheckKind.OWN, due, verdict, again_ms)

    def finish_shared(self, due: DueCheck, verdict: BodyVerdict, again_ms: int) -> None:
        """Deletes a SHARED check whose subject was removed (COLLECT), or postpones it as `apply_verdict` does."""
        if verdict is BodyVerdict.COLLECT:
            self._replace(CheckKind.SHARED, due, None, 0)
        else:
            self._postpone(CheckKind.SHARED, due, verdict, again_ms)

    def _postpone(
        self, kind: CheckKind, due: DueCheck, verdict: BodyVerdict, again_ms: int
    ) -> None:
        """Keeps a check, and sets when it is due again. `again_ms` applies if the verdict has decided nothing."""
        check = _decoder.decode(due.row)
        delay_ms = again_ms
        if verdict is BodyVerdict.COLLECT:
            delay_ms = _NEVER_MS  # the check is deleted together with the garbage
        elif verdict is BodyVerdict.KEEP:
            delay_ms = RECHECK_MS
            # This gives it the lowest rank, so that any later check replaces it.
            check = msgspec.structs.replace(
                check, seen=False, dead=False, ballot=BALLOT_ZERO.pack()
            )
        self._replace(kind, due, check, delay_ms)

    def _replace(
        self, kind: CheckKind, due: DueCheck, replacement: ReferenceCheck | None, delay_ms: int
    ) -> None:
        """Replaces a check by one that is due after `delay_ms`, or deletes it if `replacement` is None.

        The commit does neither if another check has taken its place since it was read.
        """
        row = None
        if replacement is not None:
            due_ms = min(self._clock.due_in(delay_ms), _NEVER_MS)
            row = CheckRow(due_ms, replacement.rank, _encoder.encode(replacement))
        self._commits.batch.replaced_checks[int(kind), DataId(due.check.data_id)] = due.row, row
        self._commits.schedule()
