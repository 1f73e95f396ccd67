"""Handles the operations on background work: repair and scrubbing."""

from collections.abc import Sequence
from functools import partial

from msgspec.structs import asdict, replace

from cluster.admin.api import healing as api
from cluster.admin.api.drives import DriveInfo
from cluster.admin.known_drives import describe_drives, find_known_drive, known_drives
from cluster.admin.lost_ranges import give_up_ranges, is_refilling, list_lost_keys
from cluster.admin.service import AdminContext, AdminOperation
from cluster.admin.tier_reports import describe_tier_scrubs, list_lost_copies, read_tier_health
from cluster.admin.unreadable import find_unreadable
from cluster.base.errors import ConfigError, QuorumError, UnavailableError
from cluster.base.ids import UploadId
from cluster.drives.drive import ANSWERING, DriveError
from cluster.drives.scrub_window import parse_scrub_window
from cluster.drives.throttle import BackgroundSettings
from cluster.engine.local.kinds.indexed_drive import IndexedDrive
from cluster.healing.repair.damaged_body import find_written_off
from cluster.healing.repair.giving_up import GivingUp
from cluster.node.running import Node
from cluster.register.version_ids import version_of_text

_SEARCH_SECONDS = 10.0


async def _get_repair_status(context: AdminContext, _: api.GetRepairStatus) -> api.RepairReport:
    return await describe_repairs(context.node)


async def describe_repairs(node: Node) -> api.RepairReport:
    """See GetRepairStatus."""
    core = node.core
    drives = await drives_in_use(node)
    counts = [drive.missing_shards for drive in drives]
    lost, is_complete = await find_unreadable(core, _SEARCH_SECONDS, with_shards=any(counts))
    tiers = await read_tier_health(core)
    has_lost_ranges = any(drive.lost_ranges for drive in drives)
    # This comes first, so that a range which is restored meanwhile is not listed as lost for good.
    is_restoring_keys = has_lost_ranges and await is_refilling(core)
    return api.RepairReport(
        **asdict(describe_background(core.background.switch.settings)),
        missing_shards=None if None in counts else sum(count or 0 for count in counts),
        drives=[
            api.DriveRepairs(
                drive.drive, drive.node, drive.node_name, drive.path, drive.missing_shards
            )
            for drive in drives
        ],
        lost=lost,
        lost_keys=await list_lost_keys(core) if has_lost_ranges else (),
        is_restoring_keys=is_restoring_keys,
        are_all_lost_shown=is_complete,
        lost_copies=await list_lost_copies(core, tiers or {}),
        lost_copy_count=None if tiers is None else sum(tier.lost_count for tier in tiers.values()),
    )


async def drives_in_use(node: Node) -> list[DriveInfo]:
    """Describes the drives that hold a position, or are taking one over or handing one over."""
    drives = describe_drives(node, node.layout, await node.core.drive_statuses())
    return [
        drive for drive in drives if drive.set is not None or drive.state in {"coming", "leaving"}
    ]


async def _give_up(context: AdminContext, request: api.GiveUpObject) -> None:
    """Deletes an unreadable version, part of an upload, or record of either, as the request names it."""
    core = context.node.core
    version = request.version_id.strip()
    upload = request.upload_id.strip()
    is_part_half_named = bool(upload) != bool(request.part)
    names_one_thing = bool(version) != bool(upload or request.metadata)
    if is_part_half_named or not names_one_thing:
        raise ConfigError(
            "name a version, a part of an upload, or the metadata, as `storectl heal status` lists it"
        )
    bucket = await core.store.get_bucket(request.bucket)
    if bucket.view is not None:
        raise ConfigError(f"{bucket.name} is a snapshot: name its bucket, {bucket.own_name}")
    written_off = find_written_off(core.layout, core.layout_drives.find_dropped())
    giving_up = GivingUp(core.store, bucket, request.key.encode(), written_off)
    ref = (
        giving_up.part_ref(UploadId(bytes.fromhex(upload)), request.part)
        if upload
        else giving_up.key_ref
    )
    if request.metadata:
        await giving_up.delete_record(ref)
    elif upload:
        await giving_up.delete_part(ref)
    else:
        await giving_up.delete_version(version_of_text(version) or None)


async def _give_up_keys(context: AdminContext, request: api.GiveUpKeys) -> None:
    """Gives up the ranges of keys that a drive has lost with pages of its index. It runs on the drive's node."""
    node = context.node
    named = find_known_drive(await known_drives(node), request.drive, node.core.me)
    if named.ref.node != node.core.me:
        await context.forward(named.ref.node, api.GiveUpKeys(named.ref.drive.hex(), request.force))
        return
    drive = node.slots.by_id.get(named.ref.drive)
    if drive is None or drive.lost_rows is None:
        raise ConfigError(f"{named.name} is out of service: {named.status.reason}")
    try:
        await give_up_ranges(node.core, drive.lost_rows, force=request.force)
    except QuorumError as error:
        raise UnavailableError(
            "a drive that may have the metadata does not answer: bring it back, or use --force if it is lost"
        ) from error
    except DriveError as error:
        raise UnavailableError(f"{named.name} has failed: {error}") from error


def describe_background(settings: BackgroundSettings | None) -> api.BackgroundState:
    """Describes the settings of background work, which are None until the node has read them."""
    if settings is None:
        return api.BackgroundState(paused=None, mib_per_second=None)
    return api.BackgroundState(
        paused=settings.is_paused,
        mib_per_second=settings.mib_per_second or None,
        scrub_window=None if settings.scrub_window is None else str(settings.scrub_window),
    )


async def _pause_or_resume(
    context: AdminContext, request: api.PauseBackgroundWork | api.ResumeBackgroundWork
) -> api.BackgroundState:
    change = partial(replace, is_paused=isinstance(request, api.PauseBackgroundWork))
    return describe_background(await context.node.core.background.change(change))


async def _throttle(
    context: AdminContext, request: api.ThrottleBackgroundWork
) -> api.BackgroundState:
    change = partial(replace, mib_per_second=request.mib_per_second or 0.0)
    return describe_background(await context.node.core.background.change(change))


async def _start_scrub(context: AdminContext, request: api.StartScrub) -> api.BackgroundState:
    """Starts a scrub of the named drive, or of the whole store by raising a counter that all nodes watch."""
    node = context.node
    control = context.node.core.background
    if not request.drive:
        settings = await control.change(
            lambda old: replace(old, scrub_request=old.scrub_request + 1)
        )
        return describe_background(settings)
    named = find_known_drive(await known_drives(node), request.drive, node.core.me)
    if named.ref.node != node.core.me:
        return await context.forward(named.ref.node, api.StartScrub(named.ref.drive.hex()))
    drive = node.slots.by_id.get(named.ref.drive)
    if not isinstance(drive, IndexedDrive) or drive.state not in ANSWERING:
        raise ConfigError(
            f"{named.name} is out of service, so it cannot be scrubbed: {named.status.reason}"
        )
    drive.start_scrub()
    return describe_background(control.switch.settings)


async def _get_scrub_window(context: AdminContext, _: api.GetScrubWindow) -> api.ScrubHours:
    settings = await context.node.core.background.read()
    return api.ScrubHours(describe_background(settings).scrub_window)


async def _set_scrub_window(context: AdminContext, request: api.SetScrubWindow) -> api.ScrubHours:
    core = context.node.core
    window = None
    if request.window is not None:
        window = parse_scrub_window(request.window)
    settings = await core.background.change(partial(replace, scrub_window=window))
    return api.ScrubHours(describe_background(settings).scrub_window)


async def _get_scrub_status(context: AdminContext, _: api.GetScrubStatus) -> api.ScrubReport:
    core = context.node.core
    drives = await drives_in_use(context.node)
    return api.ScrubReport(
        **asdict(summarize_scrubs(drives, core.runtime.wall_ms())),
        **asdict(describe_background(core.background.switch.settings)),
        drives=[
            api.DriveScrub(
                drive.drive, drive.node, drive.node_name, drive.path, **asdict(drive.scrub)
            )
            for drive in drives
        ],
        tiers=await describe_tier_scrubs(core),
    )


def summarize_scrubs(drives: Sequence[DriveInfo], now_ms: int) -> api.ScrubSummary:
    """Summarizes the scrubs of those drives that belong to erasure sets."""
    scrubs = [drive.scrub for drive in drives if drive.set is not None]
    checked = [scrub.checked_ms for scrub in scrubs if scrub.checked_ms is not None]
    shares = [scrub.progress for scrub in scrubs if scrub.progress is not None]
    progress = min(shares, default=None)
    if progress == 1 and len(shares) < len(scrubs):
        progress = None  # the drives that do not answer may not have finished
    return api.ScrubSummary(
        now_ms=now_ms,
        checked_ms=min(checked, default=None) if len(checked) == len(scrubs) else None,
        progress=progress,
        end_ms=max((scrub.end_ms for scrub in scrubs if scrub.end_ms is not None), default=None),
        corruptions=sum(scrub.corruptions or 0 for scrub in scrubs),
    )


HEALING_OPERATIONS = (
    AdminOperation(api.GetRepairStatus, _get_repair_status),
    AdminOperation(api.GiveUpObject, _give_up),
    AdminOperation(api.GiveUpKeys, _give_up_keys),
    AdminOperation(api.PauseBackgroundWork, _pause_or_resume),
    AdminOperation(api.ResumeBackgroundWork, _pause_or_resume),
    AdminOperation(api.ThrottleBackgroundWork, _throttle),
    AdminOperation(api.GetScrubStatus, _get_scrub_status),
    AdminOperation(api.StartScrub, _start_scrub),
    AdminOperation(api.GetScrubWindow, _get_scrub_window),
    AdminOperation(api.SetScrubWindow, _set_scrub_window),
)
