"""Enforces the quotas of buckets, accounts and users, without a scan and without an extra write for each PUT.

A process reads the usage from the totals of the drives, and relies on it for one second. To this it adds its own writes
since then, and what its running requests have reserved. It knows nothing of the running uploads of other processes, so
each process can fill what is left of a quota once. A process that dies takes no counts with it.
"""

import math
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial

import attrs
import msgspec
import trio

from cluster.base.errors import OverloadedError, QuotaExceededError, UnavailableError
from cluster.base.fair_budget import FairLocks
from cluster.base.ids import BucketId, UploadId
from cluster.metadata.document import Document
from cluster.metadata.register_client import RegisterClient, RegisterRef
from cluster.metadata.usage import read_usage
from cluster.objects.model import Bucket, BucketSummary, Quota, Source
from cluster.objects.quotas.ledger import Ledger, check_quota
from cluster.objects.quotas.usage import NO_USAGE, Usage, stored_usage, usage_change
from cluster.register.counts import add_counts
from cluster.register.keys import object_key
from cluster.register.mutations import CountPart, Mutation, UploadOpen
from cluster.register.proposer import Committed
from cluster.register.records import EMPTY, KeyState

_FRESH_SECONDS = 1.0  # how long a ledger, or a usage, is relied on after it was read
_IDLE_SECONDS = 10.0  # between two removals of unused entries from memory
_RECOUNTS = 8  # of a usage that may include a commit twice, before a write gets SlowDown
_RECOUNT_SECONDS = 0.05  # before the first of them, and a multiple of that before the others
_PREFIX = b"usage/"  # of the names of ledgers

_decoder = msgspec.msgpack.Decoder(Ledger)


@attrs.define(eq=False)
class _Reading:
    """Something that is read from the drives at most once a second, however many requests need it."""

    expires: float = -math.inf
    _lock: trio.Lock = attrs.field(factory=trio.Lock)

    async def refresh(self, read: Callable[[], Awaitable[None]]) -> None:
        """Calls `read` if the last reading has expired. Raises what it raises."""
        asked = trio.current_time()
        if asked > self.expires:
            async with self._lock:
                if asked > self.expires:
                    await read()
                    self.expires = trio.current_time() + _FRESH_SECONDS


@attrs.define(eq=False)
class _Account(_Reading):
    """The last ledger of an account that this process has read."""

    ledger: Ledger = attrs.field(factory=Ledger)


@attrs.define(eq=False)
class _Tally(_Reading):
    """What this process knows about the usage that counts towards one quota.

    The usage is read from the drives once a second, and this process adds its own writes in between. A commit that runs
    during a read may or may not be included in its result (see `maybe_counted`). The true usage is therefore
    between `least_used` and `most_used`.
    """

    stored: Usage = NO_USAGE  # as read from the drives
    written: Usage = NO_USAGE  # by this process, since that read began
    reserved: Usage = NO_USAGE  # by the running requests of this process
    begun: Usage = NO_USAGE  # the sum of the reservations of all commits that have begun
    ended: Usage = NO_USAGE  # and of those that have ended
    maybe_counted: Usage = (
        NO_USAGE  # the commits that ran during the read, which `stored` may include
    )
    users: int = 0  # the requests that rely on it now

    @property
    def most_used(self) -> Usage:
        """What is stored and what this process is about to store, if the read has missed all of `maybe_counted`."""
        return self.stored + self.written + self.reserved

    @property
    def least_used(self) -> Usage:
        """What is stored and what this process is about to store, if the read has seen all of `maybe_counted`."""
        return self.most_used - self.maybe_counted


@attrs.frozen
class _Limit:
    """A quota that applies to a request."""

    kind: str  # of its holder: "bucket", "user" or "account"
    name: str  # of its holder
    quota: Quota
    tally: _Tally
    read: Callable[[], Awaitable[None]]  # updates the tally


@attrs.define(eq=False)
class _Reservation:
    """The share of a bucket's quotas that one request holds while it runs."""

    limits: list[_Limit] = attrs.field(factory=list)
    held: Usage = NO_USAGE

    async def refresh(self) -> None:
        """Reads each usage that is out of date. Raises UnavailableError."""
        for limit in self.limits:
            await limit.tally.refresh(limit.read)

    def check(self, added: Usage) -> None:
        """Raises QuotaExceededError if one of the quotas does not allow `added`."""
        for limit in self.limits:
            check_quota(limit.kind, limit.name, limit.quota, limit.tally.least_used, added)

    def grow(self, added: Usage) -> None:
        """Reserves more. If that is not allowed, it releases everything and raises as `check`."""
        try:
            self.check(added)
        except QuotaExceededError:
            self.release()  # at once, so that competing uploads do not fail, too
            raise
        self.held += added
        for limit in self.limits:
            limit.tally.reserved += added

    @asynccontextmanager
    async def committing(self, added: Usage) -> AsyncIterator[None]:
        """Reserves what the commit in the block will add. Raises as `refresh` and `check`.

        It also counts the commit as begun and as ended, from which a concurrent read learns that it has overlapped
        with the commit.
        """
        await self._recount_until_certain(added)
        self.grow(added)
        for limit in self.limits:
            limit.tally.begun += added
        try:
            yield
        finally:
            for limit in self.limits:
                limit.tally.ended += added

    async def _recount_until_certain(self, added: Usage) -> None:
        """Returns as soon as `added` certainly fits, and raises as `check` does as soon as it certainly does not.

        While the answer depends on whether the last read of the usage has counted the commits that ran during it, this
        waits for them to end, and reads the usage again.
        """
        for attempt in range(1, _RECOUNTS + 1):
            self.check(added)
            if self._surely_fits(added):
                return
            await trio.sleep(attempt * _RECOUNT_SECONDS)
            for limit in self.limits:
                limit.tally.expires = -math.inf
            await self.refresh()
        raise OverloadedError("other writes are competing for the rest of a quota")

    def _surely_fits(self, added: Usage) -> bool:
        """Returns whether all quotas allow `added` even if the last read missed every commit that ran during it.

        `check` assumes the opposite. If that passes and this does not, only a new read of the usage can decide.
        """
        try:
            for limit in self.limits:
                check_quota(limit.kind, limit.name, limit.quota, limit.tally.most_used, added)
        except QuotaExceededError:
            return False
        return True

    def release(self) -> None:
        """Releases the whole reservation."""
        for limit in self.limits:
            limit.tally.reserved -= self.held
        self.held = NO_USAGE


@attrs.frozen
class _MeteredSource:
    """A body whose bytes are reserved as they arrive."""

    _source: Source
    _reservation: _Reservation

    @property
    def size_hint(self) -> int | None:
        """See Source."""
        return self._source.size_hint

    async def readinto(self, buffer: memoryview) -> int:
        """See Source. Raises QuotaExceededError."""
        with suppress(UnavailableError):  # the commit checks again
            await self._reservation.refresh()
        count = await self._source.readinto(buffer)
        self._reservation.grow(Usage(count))
        return count


class Quotas:
    """The quota enforcement of one process. It adds no cost to buckets to which no quota applies."""

    def __init__(self, registers: RegisterClient) -> None:
        self._registers = registers
        self._accounts: dict[str, _Account] = {}
        # By bucket, or by account and user.
        self._tallies: dict[BucketId | tuple[str, str | None], _Tally] = {}
        self._pruned_at = -math.inf
        self._ledger_locks = FairLocks()

    @asynccontextmanager
    async def meter(self, bucket: Bucket, source: Source, *, objects: int) -> AsyncIterator[Source]:
        """Yields `source`, whose bytes count towards the bucket's quotas until the block ends.

        `objects` is the number of objects that the body will add. Raises QuotaExceededError before the first byte if
        the announced size does not fit, and otherwise as soon as the received bytes do not. Raises UnavailableError.
        """
        async with self._reserve(bucket) as reservation:
            reservation.check(Usage(source.size_hint or 0, objects))
            yield _MeteredSource(source, reservation)

    async def count_part(
        self, bucket: Bucket, ref: RegisterRef, upload: UploadId, added_bytes: int, *, is_new: bool
    ) -> None:
        """Adds bytes to an open upload in its key's register `ref`, and counts them. See CountPart.

        Raises NotFoundError("upload"), and counts nothing, if the upload has ended. Raises QuotaExceededError only for
        a part that `is_new`. Also raises the errors of RegisterClient.commit.
        """
        mutation = CountPart(upload_id=upload, added_bytes=added_bytes)
        write = partial(
            self._registers.commit, ref, mutation, expect=(UploadOpen(upload_id=upload),)
        )
        # None skips the check, because a part that is stored already must be counted even beyond the quota.
        known = EMPTY if is_new else None
        await self.commit(bucket, object_key(ref.row), mutation, write, known=known)

    async def commit(
        self,
        bucket: Bucket,
        key: bytes,
        mutation: Mutation,
        write: Callable[[], Awaitable[Committed]],
        *,
        known: KeyState | None = EMPTY,
    ) -> Committed:
        """Calls `write`, which commits `mutation`, if the quotas allow it, and counts the change.

        The quotas are checked for the change that the mutation would make to the state `known`; None skips the check.
        What is counted follows from the state to which it was really applied. Raises QuotaExceededError,
        UnavailableError, and what `write` raises.
        """
        if bucket.quota is None:
            return await write()
        async with self._reserve(bucket) as reservation:
            expected = NO_USAGE if known is None else usage_change(key, mutation, known)
            added = Usage(max(expected.bytes, 0), max(expected.objects, 0))
            async with reservation.committing(added):
                done = await write()
            if done.wrote:
                change = usage_change(key, mutation, done.base)
                for limit in reservation.limits:
                    limit.tally.written += change
            return done

    async def read(self, owner: str) -> Ledger:
        """Reads the ledger of an account. Raises QuorumError."""
        return await self._document(owner).read()

    async def change(self, owner: str, change: Callable[[Ledger], Ledger]) -> Ledger:
        """Updates the ledger of an account, as Document.update does."""
        # Without the lock, a client that creates buckets all the time could make every change of a quota fail.
        async with self._ledger_locks.holding(owner):
            ledger = await self._document(owner).update(change)
        if owner in self._accounts:
            self._accounts[owner].expires = -math.inf  # the next request reads it
        return ledger

    async def begin(self, owner: str, buckets: Sequence[BucketSummary]) -> None:
        """Adds buckets to the ledger of their account. Raises UnavailableError."""
        await self.change(owner, lambda ledger: ledger.with_buckets(buckets))

    async def forget(self, owner: str, buckets: Sequence[BucketSummary]) -> None:
        """Removes buckets from the ledger. If there is no quorum, the entries remain, which is harmless."""
        with suppress(UnavailableError):
            await self.change(owner, lambda ledger: ledger.without(buckets))

    def _document(self, owner: str) -> Document[Ledger]:
        return Document(self._registers, _PREFIX + owner.encode(), _decoder, Ledger())

    @asynccontextmanager
    async def _reserve(self, bucket: Bucket) -> AsyncIterator[_Reservation]:
        """Yields an empty reservation, based on readings that are at most a second old."""
        self._prune()
        ledger = await self.find_ledger(bucket.owner)
        reservation = _Reservation(self._find_limits(bucket, ledger))
        for limit in reservation.limits:
            limit.tally.users += 1
        try:
            await reservation.refresh()
            yield reservation
        finally:
            reservation.release()
            for limit in reservation.limits:
                limit.tally.users -= 1

    def _find_limits(self, bucket: Bucket, ledger: Ledger) -> list[_Limit]:
        """Returns the quotas of a bucket, of its creator and of its account, as far as they are set."""
        owner = bucket.owner
        creator = bucket.creator
        limits = []
        for kind, name, quota, tally_key in (
            ("bucket", bucket.name, bucket.quota, bucket.bucket_id),
            ("user", creator, ledger.users.get(creator), (owner, creator)),
            ("account", owner, ledger.quota, (owner, None)),
        ):
            if quota:
                tally = self._tallies.get(tally_key)
                if tally is None:
                    tally = _Tally()
                    self._tallies[tally_key] = tally
                read = partial(self._read_tally, tally, bucket, kind)
                limits.append(_Limit(kind, name, quota, tally, read))
        return limits

    async def find_ledger(self, owner: str) -> Ledger:
        """Returns a reading of the ledger that is at most a second old."""
        account = self._accounts.get(owner)
        if account is None:
            account = self._accounts[owner] = _Account()

        async def read() -> None:
            account.ledger = await self.read(owner)

        await account.refresh(read)
        return account.ledger

    async def _read_tally(self, tally: _Tally, bucket: Bucket, kind: str) -> None:
        """Reads the usage, and notes the commits of this process that it may or may not include.

        Other requests rely on the result, so it includes the buckets that were created after this request began. The
        request's own bucket counts even if the ledger does not list it yet.
        """
        buckets = [bucket.bucket_id]
        if kind != "bucket":
            ledger = await self.find_ledger(bucket.owner)
            listed = ledger.list_buckets(bucket.creator if kind == "user" else None)
            buckets += [other for other in listed if other != bucket.bucket_id]
        written_before = tally.written
        ended_before = tally.ended
        counts = await read_usage(self._registers, buckets)
        tally.stored = stored_usage(add_counts(counts))
        # The drives have counted all that was written before the read. They may have missed what ran during it.
        tally.written -= written_before
        tally.maybe_counted = tally.begun - ended_before

    def _prune(self) -> None:
        """Forgets the expired readings that no request is using, at most once in _IDLE_SECONDS."""
        now = trio.current_time()
        if now - self._pruned_at > _IDLE_SECONDS:
            self._pruned_at = now
            self._accounts = {
                key: account for key, account in self._accounts.items() if account.expires > now
            }
            self._tallies = {
                key: tally
                for key, tally in self._tallies.items()
                if tally.users or tally.expires > now
            }
