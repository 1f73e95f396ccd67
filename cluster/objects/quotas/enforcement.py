"""Enforces the quotas of buckets, accounts and users, without a scan and without an extra write for each PUT.

Each process counts its own writes in memory. Once a second it adds them to the account's ledger and reads what the
other processes have added. Several processes together can therefore exceed a quota by what they write in two seconds.
Counts that a process had not yet added when it died are restored by the next recount.
"""

import math
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager, suppress
from functools import partial

import attrs
import msgspec
import trio

from cluster.base.errors import OutcomeUnknownError, QuotaExceededError, UnavailableError
from cluster.base.ids import BucketId, UploadId
from cluster.base.supervision import Background
from cluster.metadata.document import Document
from cluster.metadata.table import RegisterRef, Table
from cluster.objects.model import Bucket, Source
from cluster.objects.quotas.ledger import BucketCount, Ledger, check_quota
from cluster.objects.quotas.usage import NO_USAGE, Usage, usage_change
from cluster.register.keys import object_key
from cluster.register.mutations import CountPart, Mutation, UploadOpen
from cluster.register.proposer import Committed
from cluster.register.records import EMPTY, KeyState

EXCHANGE_SECONDS = 1.0  # between two updates of the ledger of an account that is in use
_FRESH_SECONDS = 2.0  # the greatest age of a ledger that a request relies on
_IDLE_SECONDS = 10.0  # an unused account is dropped from memory after this time
_NO_ENTRY = BucketCount()

_decoder = msgspec.msgpack.Decoder(Ledger)


@attrs.define(eq=False)
class _Account:
    """The last ledger of an account that this process has read, and the changes that the ledger lacks."""

    ledger: Ledger = attrs.field(factory=Ledger)
    total: Usage = NO_USAGE  # of the ledger
    of_users: dict[str, Usage] = attrs.field(factory=dict)  # usage of each user with a quota
    read_at: float = -math.inf  # when the last read of the ledger began
    used_at: float = -math.inf
    # Reservations and committed changes that the ledger lacks: by bucket, by creator, and in total.
    local: dict[BucketId | str | None, Usage] = attrs.field(factory=dict)
    pending: dict[BucketId, Usage] = attrs.field(factory=dict)  # the committed changes among them
    creators: dict[BucketId, str] = attrs.field(factory=dict)
    reservations: int = 0
    exchanging: trio.Lock = attrs.field(factory=trio.Lock)

    def check(self, bucket: Bucket, added: Usage) -> None:
        """Raises QuotaExceededError if one of the bucket's quotas does not allow `added`."""
        local, creator = self.local, bucket.creator
        if bucket.quota:
            used = self.ledger.buckets.get(bucket.bucket_id, _NO_ENTRY).usage
            used += local.get(bucket.bucket_id, NO_USAGE)
            check_quota("bucket", bucket.name, bucket.quota, used, added)
        if creator in self.of_users:
            used = self.of_users[creator] + local.get(creator, NO_USAGE)
            check_quota("user", creator, self.ledger.users[creator], used, added)
        if self.ledger.quota:
            used = self.total + local.get(None, NO_USAGE)
            check_quota("account", bucket.owner, self.ledger.quota, used, added)

    def add_local(self, bucket: BucketId, change: Usage) -> None:
        """Counts a change that the ledger lacks."""
        for scope in (bucket, self.creators[bucket], None):
            self.local[scope] = self.local.get(scope, NO_USAGE) + change

    def learn(self, ledger: Ledger, read_at: float, changes: Mapping[BucketId, Usage]) -> None:
        """Adopts a newer ledger that already includes the pending `changes`."""
        self.ledger, self.total, self.read_at = ledger, ledger.total(), read_at
        self.of_users = {name: ledger.total_of(name) for name in ledger.users}
        for bucket, change in changes.items():
            self.add_local(bucket, NO_USAGE - change)
            self.pending[bucket] -= change
            if not self.pending[bucket]:
                del self.pending[bucket]


@attrs.define(eq=False)
class _Reservation:
    """The share of a bucket's quotas that one request holds while it runs."""

    account: _Account
    bucket: Bucket
    held: Usage = NO_USAGE

    def grow(self, added: Usage) -> None:
        """Reserves more. If that exceeds a quota, it releases everything and raises QuotaExceededError."""
        try:
            self.account.check(self.bucket, added)
        except QuotaExceededError:
            self.release()  # at once, so that competing uploads do not fail, too
            raise
        self.held += added
        self.account.add_local(self.bucket.bucket_id, added)

    def release(self) -> None:
        """Releases the whole reservation."""
        self.account.add_local(self.bucket.bucket_id, NO_USAGE - self.held)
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
        count = await self._source.readinto(buffer)
        self._reservation.grow(Usage(count))
        return count


class Quotas:
    """The quota enforcement of one process. It adds no cost to buckets to which no quota applies."""

    def __init__(self, table: Table, nursery: Background) -> None:
        self._table, self._nursery = table, nursery
        self._accounts: dict[str, _Account] = {}  # those in use
        self._is_exchanging = False

    @asynccontextmanager
    async def meter(self, bucket: Bucket, source: Source, *, objects: int) -> AsyncIterator[Source]:
        """Yields `source`, whose bytes count towards the bucket's quotas until the block ends.

        `objects` is the number of objects that the body will add. Raises QuotaExceededError before the first byte if
        the announced size does not fit, and otherwise as soon as the received bytes do not. Raises UnavailableError.
        """
        async with self._reserve(bucket) as reservation:
            reservation.account.check(bucket, Usage(source.size_hint or 0, objects))
            yield _MeteredSource(source, reservation)

    @asynccontextmanager
    async def hold(self, bucket: Bucket, usage: Usage) -> AsyncIterator[None]:
        """Reserves `usage` until the block ends. Raises QuotaExceededError, UnavailableError."""
        async with self._reserve(bucket) as reservation:
            reservation.grow(usage)
            yield

    async def count_part(
        self, bucket: Bucket, ref: RegisterRef, upload: UploadId, added_bytes: int
    ) -> None:
        """Adds bytes to an open upload in its key's register `ref`, and counts them. See CountPart.

        Raises NotFoundError("upload"), and counts nothing, if the upload has ended. Also raises the errors of
        Table.commit.
        """
        mutation = CountPart(upload_id=upload, added_bytes=added_bytes)
        write = partial(self._table.commit, ref, mutation, expect=(UploadOpen(upload_id=upload),))
        await self.commit(bucket, object_key(ref.row), mutation, write, known=None)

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
            if known is not None:
                expected = usage_change(key, mutation, known)
                reservation.grow(Usage(max(expected.bytes, 0), max(expected.objects, 0)))
            done = await write()
            if done.wrote:
                account, change = reservation.account, usage_change(key, mutation, done.base)
                name = bucket.bucket_id
                account.add_local(name, change)
                account.pending[name] = account.pending.get(name, NO_USAGE) + change
            return done

    async def read(self, owner: str) -> Ledger:
        """Reads the ledger of an account. Raises QuorumError."""
        return await self._document(owner).read()

    async def change(self, owner: str, change: Callable[[Ledger], Ledger]) -> Ledger:
        """Updates the ledger of an account, as Document.update does."""
        ledger = await self._document(owner).update(change)
        if owner in self._accounts:
            self._accounts[owner].read_at = -math.inf  # the next request reads it
        return ledger

    async def begin(self, bucket: Bucket, *, is_new: bool) -> None:
        """Adds a bucket to the ledger. Raises UnavailableError."""
        name, creator = bucket.bucket_id, bucket.creator
        await self.change(
            bucket.owner, lambda old: old.with_bucket(name, is_new=is_new, creator=creator)
        )

    async def forget(self, bucket: Bucket) -> None:
        """Removes a bucket from the ledger. If there is no quorum, the entry remains, which is harmless."""
        with suppress(UnavailableError):
            await self.change(bucket.owner, lambda ledger: ledger.without(bucket.bucket_id))

    def _document(self, owner: str) -> Document[Ledger]:
        return Document(self._table, b"usage/" + owner.encode(), _decoder, Ledger())

    @asynccontextmanager
    async def _reserve(self, bucket: Bucket) -> AsyncIterator[_Reservation]:
        """Yields an empty reservation, based on a ledger that is at most two seconds old."""
        account = self._accounts.get(bucket.owner)
        if account is None:
            account = self._accounts[bucket.owner] = _Account()
        account.used_at, account.creators[bucket.bucket_id] = trio.current_time(), bucket.creator
        if not self._is_exchanging:
            self._is_exchanging = True
            self._nursery.start_soon(self._keep_exchanging)
        reservation = _Reservation(account, bucket)
        account.reservations += 1
        try:
            if account.used_at - account.read_at > _FRESH_SECONDS:
                await self._exchange(bucket.owner, account)
            yield reservation
        finally:
            account.reservations -= 1
            reservation.release()

    async def _keep_exchanging(self) -> None:
        """Updates the ledgers once a second, for as long as any account is in use."""
        try:
            while self._accounts:
                await trio.sleep(EXCHANGE_SECONDS)
                for name, account in list(self._accounts.items()):
                    with suppress(UnavailableError):  # the changes stay pending
                        await self._exchange(name, account)
                    is_idle = trio.current_time() - account.used_at > _IDLE_SECONDS
                    if is_idle and not (account.pending or account.reservations):
                        del self._accounts[name]
        finally:
            self._is_exchanging = False

    async def _exchange(self, owner: str, account: _Account) -> None:
        """Adds the pending changes to a ledger, and reads those of other processes."""
        asked = trio.current_time()
        async with account.exchanging:
            if account.read_at >= asked:
                return  # another request has just done it
            began, changes = trio.current_time(), dict(account.pending)
            try:
                ledger = await self._document(owner).update(lambda old: old.with_changes(changes))
            except OutcomeUnknownError:  # adding them again could count them twice
                ledger = account.ledger.with_changes(changes)
            account.learn(ledger, began, changes)
