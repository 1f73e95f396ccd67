"""Describes the scrubs of the tiers and their lost copies, for the operations that report on health."""

from collections.abc import Iterator, Mapping
from contextlib import suppress

import trio

from cluster.admin.api.tiers import LostCopyInfo, TierScrub
from cluster.base.errors import ClusterError, CorruptError, UnavailableError
from cluster.node.core import Core
from cluster.objects.read.tiered import probe_copy
from cluster.objects.tier_format import copy_name
from cluster.objects.tier_health import TierHealth, health_of_tiers
from cluster.objects.tier_storage import NO_EXTENSION, TIER_KIND, NamedTier
from cluster.register.keys import bucket_of, object_key
from cluster.register.records import Version
from cluster.register.version_ids import version_text

_READ_SECONDS = 3.0


async def read_tier_health(core: Core) -> Mapping[str, TierHealth] | None:
    """Returns the health of all tiers, or None if it cannot be read within three seconds."""
    if not core.describe_lost_quorum():
        with trio.move_on_after(_READ_SECONDS), suppress(ClusterError):
            names = await core.registries.find_settings(TIER_KIND, NamedTier)
            known = await health_of_tiers(core.registers).read() if names else {}
            return {name: known.get(name, TierHealth()) for name in names}
    return None


async def describe_tier_scrubs(core: Core) -> list[TierScrub] | None:
    """Returns the scrubs of all tiers. See read_tier_health."""
    tiers = await read_tier_health(core)
    if tiers is None:
        return None
    return [describe_tier_scrub(core, tier, health) for tier, health in tiers.items()]


def describe_tier_scrub(core: Core, tier: str, health: TierHealth) -> TierScrub:
    """Returns the scrub of one tier."""
    scrub = health.scrub
    problem = health.outage or None
    is_requested = scrub.request < core.background.switch.scrub_request
    if is_requested:
        problem = None  # the new pass tries again
    is_running = is_requested or scrub.bucket is not None
    if is_running and not core.store.context.tiers.is_connected:
        problem = NO_EXTENSION  # this may be the node whose task it is
    return TierScrub(
        tier=tier,
        is_running=is_running,
        checked_ms=health.checked_ms or None,
        copies=scrub.copies,
        verified_bytes=scrub.verified_bytes,
        unchecked=scrub.unchecked,
        lost=health.lost_count,
        problem=problem,
        warnings=list(_warn_of(tier, health, problem)),
    )


async def list_lost_copies(core: Core, tiers: Mapping[str, TierHealth]) -> list[LostCopyInfo]:
    """Returns the listed losses of these tiers."""
    names: dict[bytes, str] = {}
    if any(health.lost for health in tiers.values()):
        with trio.move_on_after(_READ_SECONDS), suppress(ClusterError):
            names = {bucket.bucket_id: bucket.name for bucket in await core.store.list_buckets()}
    return [
        LostCopyInfo(
            tier=tier,
            bucket=names.get(bucket_of(lost.owner), bucket_of(lost.owner).hex()),
            key=object_key(lost.owner).decode(errors="replace"),
            version_id=version_text(lost.version_id),
            copy=copy_name(core.layout.origin, lost.copy_id),
            reason=lost.reason,
        )
        for tier, health in tiers.items()
        for lost in health.lost
    ]


async def find_copy_state(core: Core, version: Version) -> str | None:
    """Returns the state of a version's copy as `object inspect` shows it, or None if it has none."""
    if version.tiered is None:
        return None
    health = (await read_tier_health(core) or {}).get(version.tiered.tier, TierHealth())
    for lost in health.lost:
        if lost.copy_id == version.tiered.copy_id:
            return f"lost: {lost.reason}"
    try:
        await probe_copy(core.store.context, version)
    except CorruptError as error:
        return f"lost: {error}"
    except UnavailableError as error:
        return f"unreachable: {error}"
    return "present"


def _warn_of(tier: str, health: TierHealth, problem: str | None) -> Iterator[str]:
    if health.lost_count:
        yield (
            f"tier {tier} has missing or corrupt copies ({health.lost_count:,}), whose versions cannot be read unless "
            "they are restored: `storectl heal status` lists them"
        )
    if problem:
        yield f"the copies on tier {tier} are not being checked: {problem}"
    if health.scrub.unchecked:
        yield (
            f"the scrub could not read some copies on tier {tier} ({health.scrub.unchecked:,}), such as that of "
            f"{health.scrub.problem}"
        )
