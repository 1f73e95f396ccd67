"""Handles the operation that judges the latest scrub."""

from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress

import trio

from cluster.admin.api import scrub_verdict as api
from cluster.admin.api.drives import DriveInfo
from cluster.admin.api.healing import RepairReport
from cluster.admin.api.tiers import TierScrub
from cluster.admin.handlers.healing import describe_repairs, drives_in_use
from cluster.admin.lost_ranges import is_refilling
from cluster.admin.redundancy import has_parity
from cluster.admin.service import AdminContext, AdminOperation
from cluster.admin.tier_reports import describe_tier_scrubs
from cluster.base.errors import ClusterError, NotFoundError
from cluster.base.ids import RowKey
from cluster.healing.repair.lost_data import has_untried_repairs
from cluster.healing.row_repair import Copier
from cluster.healing.settings import HealingSettings
from cluster.layout.partitions import KeySpace
from cluster.node.core import Core
from cluster.register.keys import AFTER_SYSTEM, bucket_of, object_key, owner_row
from cluster.register.shared import is_shared

_MAX_REPAIRED = 1000
_SEARCH_SECONDS = 10.0


async def _get_verdict(context: AdminContext, request: api.GetScrubVerdict) -> api.ScrubVerdict:
    """The steps are in the order of the work, so that what moves on meanwhile is seen by a later step."""
    core = context.node.core
    drives = await drives_in_use(context.node)
    has_absent_drives = any(drive.scrub.progress is None for drive in drives)
    drives = _select_drives(drives, request.drive)
    scrubs = [drive.scrub for drive in drives]
    begun_ms = min((scrub.begun_ms for scrub in scrubs if scrub.begun_ms), default=None)
    tiers = [] if request.drive else await describe_tier_scrubs(core)
    earlier, _ = await _ask_repairs(context, core.runtime.wall_ms())
    is_repairing = await _is_repairing(core, earlier.values(), begun_ms or 0)
    report = await describe_repairs(context.node)
    repairs, silent = await _ask_repairs(context, begun_ms or 0)
    repaired = await _name_keys(core, (row for node in repairs.values() for row in node.rows))
    is_complete = not silent and all(node.is_complete for node in repairs.values())
    gaps = _list_gaps(drives, report)
    lost, unreadable = ([], report.lost) if has_absent_drives else (report.lost, [])
    if unreadable:
        gaps.append(
            "absent drives may have what the unreadable objects lack: bring those drives back, and scrub again. If "
            "they are gone for good, `storectl heal status` says what you can do"
        )
    if not request.drive:
        gaps += _list_tier_gaps(tiers, report)
    outcome: api.ScrubOutcome = "incomplete" if gaps else "intact"
    if _is_scrubbing(drives, tiers or ()):
        outcome = "scrubbing"
    elif is_repairing:
        outcome = "repairing"
    elif lost or report.lost_copies or (report.lost_keys and not has_parity(core.layout)):
        outcome = "lost"
    return api.ScrubVerdict(
        outcome=outcome,
        begun_ms=begun_ms,
        verified_bytes=_sum_known([scrub.verified_bytes for scrub in scrubs]),
        verified_shards=_sum_known([scrub.verified_shards for scrub in scrubs]),
        corruptions=sum(scrub.corruptions or 0 for scrub in scrubs),
        repaired=repaired[:_MAX_REPAIRED],
        are_all_repaired_shown=is_complete and len(repaired) <= _MAX_REPAIRED,
        lost=lost,
        lost_keys=report.lost_keys,
        lost_copies=report.lost_copies,
        gaps=gaps,
        unreadable=unreadable,
    )


def _select_drives(drives: list[DriveInfo], only: str) -> list[DriveInfo]:
    """Returns the drive with the id `only`, or all if that is empty. Raises NotFoundError."""
    selected = [drive for drive in drives if only in {"", drive.drive}]
    if only and not selected:
        raise NotFoundError("drive", only)
    return selected


def _is_scrubbing(drives: Iterable[DriveInfo], tiers: Iterable[TierScrub]) -> bool:
    fractions = (drive.scrub.progress for drive in drives)
    is_scrubbing_drives = any(fraction is not None and fraction < 1 for fraction in fractions)
    return is_scrubbing_drives or any(tier.is_running and not tier.problem for tier in tiers)


def _sum_known(counts: Sequence[int | None]) -> int | None:
    return None if None in counts else sum(count or 0 for count in counts)


def _list_gaps(drives: Sequence[DriveInfo], report: RepairReport) -> list[str]:
    gaps = [
        f"drive {drive.drive[:8]} of {drive.node_name} is {drive.state}, so it has no result"
        for drive in drives
        if drive.scrub.progress is None
    ]
    if not report.are_all_lost_shown:
        gaps.append("the search for lost objects was cut short, so there may be more")
    if report.lost_keys:
        gaps.append("a drive has lost metadata, which `storectl heal status` lists")
    return gaps


def _list_tier_gaps(tiers: Sequence[TierScrub] | None, report: RepairReport) -> list[str]:
    if tiers is None or report.lost_copy_count is None:
        return ["the result of the tiers is unknown without a quorum"]
    return [
        f"not all copies on tier {tier.tier} could be checked"
        for tier in tiers
        if tier.problem or tier.unchecked
    ]


async def _ask_repairs(
    context: AdminContext, since_ms: int
) -> tuple[Mapping[str, api.NodeRepairs], list[str]]:
    request = api.GetNodeRepairs(since_ms)
    return await context.ask_nodes(request, lambda: _get_node_repairs(context, request))


async def _get_node_repairs(context: AdminContext, request: api.GetNodeRepairs) -> api.NodeRepairs:
    core = context.node.core
    rows, is_complete = core.recent_repairs.since(request.since_ms)
    count = core.repair.count
    failed: list[bytes] | None = None if count.has_forgotten_failures else [*count.unrepairable]
    return api.NodeRepairs(rows=[*rows], is_complete=is_complete, failed=failed)


async def _is_repairing(core: Core, nodes: Iterable[api.NodeRepairs], begun_ms: int) -> bool:
    """Returns whether a repair of damage from before the scrub has yet to be tried. Without a quorum, none can."""
    failed = set[bytes]()
    for node in nodes:
        if node.failed is None:
            return False
        failed.update(node.failed)
    copier = Copier(core.registers, KeySpace.OBJECTS, HealingSettings())
    # Bodies are dated by the hybrid clock, which may be far from the wall clock.
    begun_hybrid_ms = core.clock.tick().hlc - (core.runtime.wall_ms() - begun_ms)
    with trio.move_on_after(_SEARCH_SECONDS), suppress(ClusterError):
        drives_of = core.layout_drives.drives_of
        if await is_refilling(core):
            return True
        return await has_untried_repairs(copier, drives_of, failed, begun_hybrid_ms)
    return False


async def _name_keys(core: Core, rows: Iterable[bytes]) -> list[api.RepairedKey]:
    """Leaves out the rows of deleted buckets, and those that belong to no object."""
    owners = {owner_row(RowKey(row)) for row in rows if row >= AFTER_SYSTEM}
    if not owners:
        return []
    names = {bucket.bucket_id: bucket.name for bucket in await core.store.list_buckets()}
    keys = {
        api.RepairedKey(names[bucket_of(row)], object_key(row).decode(errors="replace"))
        for row in owners
        if bucket_of(row) in names and not is_shared(row)
    }
    if any(map(is_shared, owners)):
        keys.add(api.RepairedKey("", ""))
    return sorted(keys)


VERDICT_OPERATIONS = (
    AdminOperation(api.GetScrubVerdict, _get_verdict),
    AdminOperation(api.GetNodeRepairs, _get_node_repairs),
)
