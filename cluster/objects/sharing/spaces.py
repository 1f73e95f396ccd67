"""Assigns buckets to the spaces in which they share data, and reads how much the spaces save.

An account has one space. A drive knows only the space of a shared body, and must limit its garbage by the quota of
whoever wrote it. A user or a bucket with a smaller quota than its account therefore writes to a space of its own.
"""

import hashlib
from collections.abc import Iterable

import msgspec
from msgspec.structs import replace

from cluster.metadata.usage import read_usage
from cluster.objects.context import StoreContext
from cluster.objects.model import Bucket, Sharing
from cluster.objects.quotas.ledger import QuotaHolder
from cluster.register.shared import SPACE_BYTES, SpacePart


class Savings(msgspec.Struct, frozen=True):
    """The bytes of a space, before erasure coding."""

    referenced: int  # the sum over all references
    stored: int  # the sum over all bodies

    @property
    def saved(self) -> int:
        """The bytes that would be needed in addition if nothing were shared."""
        return max(0, self.referenced - self.stored)


def find_spaces(bucket: Bucket) -> dict[QuotaHolder, bytes]:
    """Returns the spaces whose bodies a bucket may refer to. There are none if it has never deduplicated."""
    if bucket.sharing is None:
        return {}
    space = bucket.sharing.space
    return {
        QuotaHolder.ACCOUNT: space,
        QuotaHolder.USER: _derive_space(space, b"user/" + bucket.creator.encode()),
        QuotaHolder.BUCKET: _derive_space(space, b"bucket/" + bucket.bucket_id),
    }


def _derive_space(space: bytes, name: bytes) -> bytes:
    return hashlib.sha256(space + name).digest()[:SPACE_BYTES]


async def choose_space(context: StoreContext, bucket: Bucket) -> bytes:
    """Returns the space for the new data of a bucket that deduplicates. Raises UnavailableError."""
    holder = QuotaHolder.ACCOUNT
    if bucket.quota is not None:
        ledger = await context.quotas.find_ledger(bucket.owner)
        limits = ledger.find_byte_limits(bucket)
        # The holder of the smallest quota decides. Among equal ones the widest wins, which shares the most.
        holder = min(limits, key=limits.__getitem__, default=QuotaHolder.ACCOUNT)
    return find_spaces(bucket)[holder]


async def set_dedup(context: StoreContext, name: str, *, is_on: bool) -> None:
    """Turns deduplication on or off for new data. Raises NotFoundError("bucket"), UnavailableError.

    The first bucket of an account creates its space. If two do so at once, they do not share data with each other.
    """
    bucket = await context.buckets.get(name)
    sharing = bucket.sharing
    if sharing is None:
        if not is_on:
            return
        of_account = [
            other.sharing
            for other in await context.buckets.list()
            if other.owner == bucket.owner and other.sharing is not None
        ]
        new = Sharing(context.runtime.rng.randbytes(SPACE_BYTES), reserved=(0,))
        sharing = of_account[0] if of_account else new
    await context.buckets.set_sharing(bucket, replace(sharing, is_on=is_on))


async def read_savings(context: StoreContext, buckets: Iterable[Bucket]) -> dict[bytes, Savings]:
    """Returns the savings in all spaces of these buckets, by the space of their account. Raises QuorumError."""
    accounts: dict[bytes, bytes] = {}  # the space of the account, for each space
    for bucket in buckets:
        spaces = find_spaces(bucket)
        for space in spaces.values():
            accounts[space] = spaces[QuotaHolder.ACCOUNT]
    # The drives count the referrers and the bodies of a space as if each were a bucket.
    parts = SpacePart.REFERRERS, SpacePart.BODIES
    wanted = [part.bucket(space) for space in accounts for part in parts]
    counts = dict(zip(wanted, await read_usage(context.registers, wanted), strict=True))
    savings = dict.fromkeys(accounts.values(), Savings(0, 0))
    for space, account in accounts.items():
        referenced = savings[account].referenced + counts[SpacePart.REFERRERS.bucket(space)].bytes
        stored = savings[account].stored + counts[SpacePart.BODIES.bucket(space)].bytes
        savings[account] = Savings(referenced, stored)
    return savings
