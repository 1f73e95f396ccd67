"""Assigns buckets to the space of their account, and reads how much a space saves."""

from collections.abc import Iterable

import msgspec
from msgspec.structs import replace

from cluster.metadata.usage import read_usage
from cluster.objects.context import StoreContext
from cluster.objects.model import Bucket, Sharing
from cluster.register.shared import SPACE_BYTES, SpacePart


class Savings(msgspec.Struct, frozen=True):
    """The bytes of a space, before erasure coding."""

    referenced: int  # the sum over all references
    stored: int  # the sum over all bodies

    @property
    def saved(self) -> int:
        """The bytes that would be needed in addition if nothing were shared."""
        return max(0, self.referenced - self.stored)


async def set_dedup(context: StoreContext, name: str, *, is_on: bool) -> None:
    """Turns deduplication on or off for new data. Raises NotFoundError("bucket"), UnavailableError.

    The first bucket of an account creates its space. If two do so at once, they do not share data with each other.
    """
    bucket = await context.buckets.get(name)
    sharing = bucket.sharing
    if sharing is None:
        if not is_on:
            return
        siblings = (b.sharing for b in await context.buckets.list() if b.owner == bucket.owner)
        new = Sharing(context.runtime.rng.randbytes(SPACE_BYTES), bucket.placement_sets)
        sharing = next(filter(None, siblings), new)
    await context.buckets.set_sharing(bucket, replace(sharing, is_on=is_on))


async def read_savings(context: StoreContext, buckets: Iterable[Bucket]) -> dict[bytes, Savings]:
    """Returns the savings in the spaces of these buckets, by space. It reads counters. Raises QuorumError."""
    spaces = list({bucket.sharing.space: None for bucket in buckets if bucket.sharing is not None})
    sets = context.layout().used_sets
    parts = SpacePart.REFERRERS, SpacePart.BODIES
    wanted = {part.bucket(space): sets for space in spaces for part in parts}
    counts = dict(zip(wanted, await read_usage(context.registers, wanted), strict=True))
    return {space: Savings(*(counts[p.bucket(space)].bytes for p in parts)) for space in spaces}
