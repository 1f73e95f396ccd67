"""The system document that records the scrub of each tier, and the copies that are known to be lost."""

from collections.abc import Callable, Collection, Iterable
from contextlib import suppress

import msgspec
from msgspec.structs import replace

from cluster.base.errors import ClusterError
from cluster.base.ids import DataId, RowKey
from cluster.metadata.document import Document
from cluster.metadata.register_client import RegisterClient, RegisterRef
from cluster.objects.context import StoreContext
from cluster.register.keys import owner_row
from cluster.register.records import Tiered

MOST_LOST_COPIES = 100  # that are listed for each tier
_MAX_REASON = 300


class LostCopy(msgspec.Struct, frozen=True, array_like=True):
    """A copy that was missing or corrupt while a version referred to it."""

    copy_id: DataId
    owner: RowKey  # the key's own register
    reserved: int  # always 0
    version_id: bytes | None
    reason: str


class TierPass(msgspec.Struct, frozen=True, array_like=True, kw_only=True):
    """The progress of the current or last pass over the copies of a tier.

    Attributes:
        begun_ms: Its start by the wall clock, or 0 before the first pass.
        request: The operator's request for a scrub that it serves.
        bucket: The name of the bucket that it has reached, or None if it has ended.
        key: With `behind`, the VersionPosition at which it continues in that bucket.
        behind: See `key`.
        window: The copies whose ids hash into this range [start, start + length) of the circle [0, 1) are verified.
        copies: How many copies it has checked.
        verified_bytes: The size of those that it has verified in full.
        unchecked: How many the tier would not return, although it answered other requests.
        unlisted: How many were lost, and did not fit into the list.
        problem: The last reason for which a copy could not be checked.
    """

    begun_ms: int = 0
    request: int = 0
    bucket: str | None = None
    key: bytes = b""
    behind: bytes | None = None
    window: tuple[float, float] = (0.0, 0.0)
    copies: int = 0
    verified_bytes: int = 0
    unchecked: int = 0
    unlisted: int = 0
    problem: str = ""


class TierHealth(msgspec.Struct, frozen=True, array_like=True):
    """What is known about the copies of one tier."""

    scrub: TierPass = TierPass()
    lost: tuple[LostCopy, ...] = ()
    # Of the last pass that has ended: its start, or 0 if there is none, and its `unlisted`.
    checked_ms: int = 0
    unlisted: int = 0
    outage: str = ""  # why the current pass cannot continue

    @property
    def lost_count(self) -> int:
        """The number of copies that are known to be lost."""
        return len(self.lost) + max(self.unlisted, self.scrub.unlisted)

    def with_losses(self, losses: Iterable[LostCopy]) -> TierHealth:
        """Returns the health with as many further losses as fit into the list."""
        known = {loss.copy_id for loss in self.lost}
        new = [loss for loss in losses if loss.copy_id not in known]
        return replace(self, lost=(*self.lost, *new)[:MOST_LOST_COPIES])

    def without_losses(self, copy_ids: Collection[DataId]) -> TierHealth:
        """Returns the health without the losses of these copies."""
        return replace(self, lost=tuple(loss for loss in self.lost if loss.copy_id not in copy_ids))


_decoder = msgspec.msgpack.Decoder(dict[str, TierHealth])


def health_of_tiers(registers: RegisterClient) -> Document[dict[str, TierHealth]]:
    """Returns the document that holds the health of each tier, by its name."""
    return Document(registers, b"tier-health", _decoder, {})


async def change_health(
    registers: RegisterClient, tier: str, change: Callable[[TierHealth], TierHealth]
) -> None:
    """Changes the entry of one tier. See Document.update."""
    await health_of_tiers(registers).update(
        lambda old: old | {tier: change(old.get(tier, TierHealth()))}
    )


def describe_loss(
    holder: RegisterRef, version_id: bytes | None, tiered: Tiered, reason: str
) -> LostCopy:
    """Returns the entry for a version in the register `holder`."""
    owner = owner_row(holder.row)
    return LostCopy(
        tiered.copy_id, owner, reserved=0, version_id=version_id, reason=reason[:_MAX_REASON]
    )


async def report_loss(
    context: StoreContext,
    holder: RegisterRef,
    version_id: bytes | None,
    tiered: Tiered,
    reason: str,
) -> None:
    """Lists a loss that a read has found. If that fails, it is left to the next read or scrub."""
    loss = describe_loss(holder, version_id, tiered, reason)
    with suppress(ClusterError):
        await change_health(context.registers, tiered.tier, lambda old: old.with_losses([loss]))
