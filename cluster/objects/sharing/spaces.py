"""Assigns buckets to the spaces in which they share data, and reads how much the spaces save.

An account has one space, to which all of its buckets write.
"""

import hashlib
from collections.abc import Iterable

import msgspec
from msgspec.structs import replace

from cluster.metadata.usage import read_usage
from cluster.objects.context import StoreContext
from cluster.objects.model import BucketSummary, Sharing
from cluster.register.shared import SPACE_BYTES, SpacePart


class Savings(msgspec.Struct, frozen=True):
    """The bytes of a space, before erasure coding."""

    referenced: int  # the sum over all references
    stored: int  # the sum over all bodies

    @property
    def saved(self) -> int:
        """The bytes that would be needed in addition if nothing were shared."""
        return max(0, self.referenced - self.stored)


def find_spaces(bucket: BucketSummary) -> list[bytes]:
    """Returns the spaces whose bodies a bucket may refer to. There are none if it has never deduplicated.

    Beside that of the account, these are one for the bucket's creator and one for the bucket itself. Nothing is added
    to those two any more, but an earlier build has stored the data of users and buckets with a quota there.
    """
    if bucket.sharing is None:
        return []
    space = bucket.sharing.space
    names = b"user/" + bucket.creator.encode(), b"bucket/" + bucket.bucket_id
    return [space, *(hashlib.sha256(space + name).digest()[:SPACE_BYTES] for name in names)]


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


async def read_savings(
    context: StoreContext, buckets: Iterable[BucketSummary]
) -> dict[bytes, Savings]:
    """Returns the savings in all spaces of these buckets, by the space of their account. Raises QuorumError."""
    accounts: dict[bytes, bytes] = {}  # the space of the account, for each space
    for bucket in buckets:
        if bucket.sharing is not None:
            accounts |= dict.fromkeys(find_spaces(bucket), bucket.sharing.space)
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
