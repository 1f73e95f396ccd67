"""Keeps buckets, accounts and users within their quotas, without a scan and without a write for each PUT.

A node counts in memory what it commits, and once a second adds it to the ledger of the account, where it finds what the
others have written. So nodes together may pass a quota by what they write within two seconds. A node that dies takes
along what it had not written yet: the daily walk over the bucket (`recount`) finds that.
"""

from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress

import attrs
import msgspec
import trio

from cluster.base.errors import OutcomeUnknownError, PreconditionError, UnavailableError
from cluster.base.ids import BucketId
from cluster.base.supervision import Background
from cluster.metadata.table import Table
from cluster.objects.model import Bucket
from cluster.objects.quotas.ledger import NO_USAGE, BucketCount, Ledger, Usage, check_quota
from cluster.register.mutations import (
    AbortUpload,
    CompleteUpload,
    DeleteVersion,
    HeadIs,
    Mutation,
    PutVersion,
    find_version,
)
from cluster.register.proposer import Committed
from cluster.register.records import Version

EXCHANGE_SECONDS = 1.0  # between two exchanges of an account that is in use
_FRESH_SECONDS = 2.0  # so old a ledger may be that a request relies on
_IDLE_SECONDS = 10.0  # after which a ledger is forgotten
_TRIES = 8
_NO_ENTRY = BucketCount()


@attrs.define(eq=False)
class _Count:
    """A usage that changes in place, which costs each PUT less."""

    bytes: int = 0
    objects: int = 0

    def add(self, change: Usage, sign: int) -> None:
        """Adds a change, or takes it back (-1)."""
        self.bytes += sign * change.bytes
        self.objects += sign * change.objects

    def plus(self, usage: Usage) -> Usage:
        """Returns the sum with the usage of a ledger."""
        return Usage(self.bytes + usage.bytes, self.objects + usage.objects)


_NO_COUNT = _Count()


@attrs.define(eq=False)
class _Account:
    """What this node knows of an account."""

    ledger: Ledger = attrs.field(factory=Ledger)
    total: Usage = NO_USAGE  # of the ledger
    of_users: dict[str, Usage] = attrs.field(factory=dict)  # of the ledger, for users with a quota
    read_at: float = float("-inf")  # when the last read of the ledger began
    used_at: float = float("-inf")
    # Changes that the ledger lacks, also in commits under way: of a bucket, its creator and all.
    own: dict[BucketId, tuple[_Count, _Count, _Count]] = attrs.field(factory=dict)
    own_of_users: dict[str, _Count] = attrs.field(factory=dict)
    own_total: _Count = attrs.field(factory=_Count)
    committing: int = 0  # commits under way
    pending: dict[BucketId, Usage] = attrs.field(
        factory=dict
    )  # committed changes that the ledger lacks
    exchanging: trio.Lock = attrs.field(factory=trio.Lock)

    def require_room(self, bucket: Bucket, added: Usage) -> None:
        """Raises QuotaExceededError where there is no room for so much more."""
        if bucket.quota:
            usage = self.ledger.buckets.get(bucket.bucket_id, _NO_ENTRY).usage
            own = self.own[bucket.bucket_id][0] if bucket.bucket_id in self.own else _NO_COUNT
            check_quota("bucket", bucket.name, bucket.quota, own.plus(usage), added)
        if bucket.creator in self.of_users:
            quota, usage = self.ledger.users[bucket.creator], self.of_users[bucket.creator]
            own = self.own_of_users.get(bucket.creator, _NO_COUNT)
            check_quota("user", bucket.creator, quota, own.plus(usage), added)
        if self.ledger.quota:
            used = self.own_total.plus(self.total)
            check_quota("account", bucket.owner, self.ledger.quota, used, added)

    def begin(self, bucket: Bucket) -> None:
        """Makes the counts of a bucket, if it has none."""
        if bucket.bucket_id not in self.own:
            of_user = self.own_of_users.setdefault(bucket.creator, _Count())
            self.own[bucket.bucket_id] = (_Count(), of_user, self.own_total)

    def count(self, bucket: BucketId, change: Usage, sign: int = 1) -> None:
        """Counts a change that the ledger lacks, or one that it lacks no more (-1)."""
        for count in self.own[bucket]:
            count.add(change, sign)

    def owe(self, bucket: BucketId, change: Usage) -> None:
        """Keeps a committed change for the ledger."""
        self.pending[bucket] = self.pending.get(bucket, NO_USAGE) + change

    def learn(self, ledger: Ledger, read_at: float, changes: Mapping[BucketId, Usage]) -> None:
        """Replaces the ledger by one that has these changes."""
        self.ledger, self.total, self.read_at = ledger, ledger.total(), read_at
        self.of_users = {name: ledger.total_of(name) for name in ledger.users}
        for bucket, change in changes.items():
            self.count(bucket, change, -1)
            self.pending[bucket] -= change
            if not self.pending[bucket]:
                del self.pending[bucket]


class Quotas:
    """The quotas as this node keeps them. Without any it does nothing."""

    def __init__(self, table: Table, nursery: Background) -> None:
        self._table, self._nursery = table, nursery
        self._accounts: dict[str, _Account] = {}  # in use
        self._is_exchanging = False

    async def _keep_exchanging(self) -> None:
        """Exchanges with the ledgers of accounts once a second, as long as any is in use."""
        try:
            while self._accounts:
                await trio.sleep(EXCHANGE_SECONDS)
                for name, account in list(self._accounts.items()):
                    with suppress(UnavailableError):  # the changes wait for the next time
                        await self._exchange(name, account)
                    is_idle = trio.current_time() - account.used_at > _IDLE_SECONDS
                    if is_idle and not (account.pending or account.committing):
                        del self._accounts[name]
        finally:
            self._is_exchanging = False

    async def check(self, bucket: Bucket, size: int | None) -> None:
        """Refuses a body before it is received. Raises QuotaExceededError, UnavailableError."""
        if bucket.quota is not None:
            account = await self._find(bucket.owner)
            account.require_room(bucket, Usage(size or 0, 1))

    async def commit(
        self,
        bucket: Bucket,
        mutation: Mutation,
        commit: Callable[[], Awaitable[Committed]],
        *,
        is_part: bool = False,
        parts: int = 0,
    ) -> Committed:
        """Commits a mutation of a key if the quotas allow it, and counts the change.

        `is_part`: the mutation stores a part. `parts`: bytes of the parts of the upload that the mutation ends.
        """
        if bucket.quota is None:
            return await commit()
        account, added = await self._find(bucket.owner), Usage(-parts)
        if isinstance(mutation, PutVersion | CompleteUpload):
            added += _usage_of(mutation.version, is_part=is_part)
            account.require_room(bucket, added)
        name, counted = bucket.bucket_id, added
        account.begin(bucket)
        account.count(name, added)
        account.committing += 1
        try:
            done = await commit()
            if done.wrote:
                replaced = _replaced(mutation, done, is_part=is_part)
                account.count(name, replaced, -1)
                account.owe(name, added - replaced)
                counted = NO_USAGE
            return done
        finally:
            account.committing -= 1
            account.count(name, counted, -1)  # of a commit without effect

    async def uncount_part(self, bucket: Bucket, size: int) -> None:
        """Takes back a part that came too late for its upload. Raises UnavailableError."""
        if bucket.quota is not None:
            account = await self._find(bucket.owner)
            account.begin(bucket)
            account.count(bucket.bucket_id, Usage(size), -1)
            account.owe(bucket.bucket_id, Usage(-size))

    async def read(self, owner: str) -> Ledger:
        """Reads the ledger of an account. Raises QuorumError."""
        found = await self._table.read_document(_name(owner))
        return Ledger() if found is None else _decoder.decode(found[0])

    async def change(self, owner: str, change: Callable[[Ledger], Ledger]) -> Ledger:
        """Changes the ledger of an account; `change` may be called several times. Raises UnavailableError."""
        for _ in range(_TRIES):
            found = await self._table.read_document(_name(owner))
            old = Ledger() if found is None else _decoder.decode(found[0])
            new = change(old)
            if new == old:
                return old
            expect = HeadIs(stamp=None if found is None else found[1].stamp)
            with suppress(PreconditionError):  # another node was faster
                await self._table.write_document(
                    _name(owner), msgspec.msgpack.encode(new), expect=(expect,)
                )
                if owner in self._accounts:
                    self._accounts[owner].read_at = float("-inf")  # the next request reads it
                return new
        raise UnavailableError(f"the ledger of account {owner} is being changed")

    async def begin(self, bucket: Bucket, *, is_new: bool) -> None:
        """Begins to count a bucket. Raises UnavailableError."""
        name, creator = bucket.bucket_id, bucket.creator
        await self.change(
            bucket.owner, lambda old: old.with_bucket(name, is_new=is_new, creator=creator)
        )

    async def forget(self, bucket: Bucket) -> None:
        """Stops to count a bucket. Where no quorum answers its entry stays, which does no harm."""
        with suppress(UnavailableError):
            await self.change(bucket.owner, lambda ledger: ledger.without(bucket.bucket_id))

    async def _find(self, owner: str) -> _Account:
        """Returns this node's counts of an account, at most two seconds old."""
        account = self._accounts.get(owner)
        if account is None:
            account = self._accounts[owner] = _Account()
        account.used_at = trio.current_time()
        if not self._is_exchanging:
            self._is_exchanging = True
            self._nursery.start_soon(self._keep_exchanging)
        if account.used_at - account.read_at > _FRESH_SECONDS:
            await self._exchange(owner, account)
            self._accounts.setdefault(owner, account)  # it may have taken long
        return account

    async def _exchange(self, owner: str, account: _Account) -> None:
        """Adds this node's changes to a ledger, and reads those of the others."""
        asked = trio.current_time()
        async with account.exchanging:
            if account.read_at >= asked:
                return  # another request has just done it
            began, changes = trio.current_time(), dict(account.pending)
            try:
                ledger = await self.change(owner, lambda old: old.with_changes(changes))
            except OutcomeUnknownError:  # to add them again could count them twice
                ledger = account.ledger.with_changes(changes)
            account.learn(ledger, began, changes)


def _usage_of(version: Version | None, *, is_part: bool = False) -> Usage:
    if version is None or version.delete_marker:
        return NO_USAGE
    return Usage(version.size, 0 if is_part else 1)


def _replaced(mutation: Mutation, done: Committed, *, is_part: bool) -> Usage:
    """Returns the usage that a mutation has removed; nothing where a repeated proposal found itself applied."""
    if done.base is done.state or isinstance(mutation, AbortUpload):
        return NO_USAGE
    if isinstance(mutation, DeleteVersion):
        return _usage_of(find_version(done.base, mutation.version_id))
    is_named = isinstance(mutation, PutVersion | CompleteUpload) and mutation.named
    return NO_USAGE if is_named else _usage_of(find_version(done.base, None), is_part=is_part)


def _name(owner: str) -> bytes:
    return b"usage/" + owner.encode()


_decoder = msgspec.msgpack.Decoder(Ledger)
