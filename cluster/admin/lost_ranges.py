"""Tells the operator which ranges of keys the drives have lost with pages of their indexes, and gives them up."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress

import trio

from cluster.admin.api.healing import LostKeys
from cluster.base.errors import ClusterError, ConfigError, QuorumError
from cluster.base.ids import RowKey
from cluster.drives.drive import ANSWERING, DriveStatus
from cluster.engine.index.losses import LostRange
from cluster.engine.rows.lost_rows import LostRows
from cluster.healing.anti_entropy.lost_ranges import can_refill, refill_page
from cluster.healing.settings import HealingSettings
from cluster.layout.document import Layout
from cluster.layout.partitions import SYSTEM
from cluster.node.core import Core
from cluster.objects.model import BucketSummary
from cluster.objects.sharing.spaces import find_spaces
from cluster.objects.snapshots.changes import with_loss
from cluster.register.keys import AFTER_SYSTEM, end_of, object_key, object_row, spills_span
from cluster.register.shared import SpacePart

_NAMING_SECONDS = 3.0
_SALVAGE = "copy the data into a new store, with a client or with `storectl salvage`"


def warn_of_lost_ranges(layout: Layout, drives: Sequence[DriveStatus]) -> Iterator[str]:
    """Yields a warning for each drive that has lost ranges. Pure."""
    for drive in drives:
        if not drive.lost_ranges:
            continue
        effect = (
            "It gets that back as soon as enough other drives can supply it"
            if layout.n > 1
            else "No other drive has it, so requests for these keys fail"
        )
        yield (
            f"drive {drive.drive.hex()[:8]} ({drive.path}) has lost the metadata of some keys to a damaged sector. "
            f"{effect}: see `storectl heal status`"
        )


async def is_refilling(core: Core) -> bool:
    """Returns whether a drive in service has a lost range that the other drives can supply now."""
    placed = {ref.drive for ref in core.layout.all_drives()}
    for status in await core.drive_statuses():
        if status.drive not in placed or status.state not in ANSWERING:
            continue
        for start, stop in status.lost_ranges:
            if await can_refill(core.registers, status.drive, start, stop):
                return True
    return False


async def list_lost_keys(core: Core) -> list[LostKeys]:
    """Returns the lost ranges of all drives, bucket by bucket."""
    drives = await core.drive_statuses()
    ranges = [(status.drive.hex(), *span) for status in drives for span in status.lost_ranges]
    bucket_prefixes: dict[str, RowKey] = {}
    with trio.move_on_after(_NAMING_SECONDS), suppress(ClusterError):
        buckets = await core.store.list_buckets()
        bucket_prefixes = {bucket.name: object_row(bucket.bucket_id, b"") for bucket in buckets}
    return [keys for lost in ranges for keys in _describe_range(bucket_prefixes, *lost)]


def _describe_range(
    bucket_prefixes: Mapping[str, RowKey], drive: str, start: RowKey, stop: RowKey
) -> list[LostKeys]:
    """Describes the lost rows from `start` to `stop` as a range of keys in each bucket that they overlap.

    `bucket_prefixes` has, by the name of each bucket, the prefix of its objects' rows. A last entry stands for the rows
    of no bucket, unless the whole range lies within one.
    """

    def name_key(prefix: RowKey, row: RowKey) -> str:
        """Returns the key at one end of the range, or an empty string if that end lies outside the bucket."""
        return object_key(row).decode(errors="replace") if row.startswith(prefix) else ""

    lost_keys = [
        LostKeys(drive, "objects", name, name_key(prefix, start), name_key(prefix, stop))
        for name, prefix in bucket_prefixes.items()
        if start < end_of(prefix) and prefix < stop
    ]
    if not any(prefix <= start and stop <= end_of(prefix) for prefix in bucket_prefixes.values()):
        lost_keys.append(LostKeys(drive, "system" if start < AFTER_SYSTEM else "other"))
    return lost_keys


async def give_up_ranges(core: Core, drive: LostRows, *, force: bool) -> None:
    """Ends the lost ranges of a drive, with whatever the other drives have left of them.

    Raises:
        ConfigError: The drive has no lost range, or one remains whose rows protect other data.
        UnavailableError: A drive that may have the rows does not answer. `force` ignores those that are down.
        DriveError: The drive has failed.
    """
    if not drive.losses().ranges:
        raise ConfigError("the drive has no lost keys")
    # The system records come first, because the buckets are read from them below.
    while lost := _find_range(drive, lambda lost: lost.start < AFTER_SYSTEM):
        if len(core.registers.members_of(SYSTEM).readers) == 1:
            raise ConfigError(
                f"lost records of buckets, users or keys cannot be given up: {_SALVAGE}"
            )
        await _end_page(core, drive, lost, force=force)
    # The referrers of deduplicated data keep it from being collected, so a range that may hold some must remain.
    buckets = await core.store.list_buckets()
    spaces = {space for bucket in buckets for space in find_spaces(bucket)}
    referrer_prefixes = [SpacePart.REFERRERS.bucket(space) for space in spaces]
    expendable = {
        lost.number
        for lost in drive.losses().ranges
        if lost.start >= AFTER_SYSTEM
        and not any(
            lost.start < end_of(prefix) and prefix < lost.stop for prefix in referrer_prefixes
        )
    }
    for bucket in buckets:
        if bucket.uses_snapshots and _overlaps(bucket, drive.losses().ranges):
            await core.store.context.buckets.change_snapshots(bucket, lambda old, _: with_loss(old))
    while lost := _find_range(drive, lambda lost: lost.number in expendable):
        await _end_page(core, drive, lost, force=force)
    if drive.losses().ranges:
        raise ConfigError(
            f"a range remains, without which deduplicated data that is in use could be deleted: {_SALVAGE}"
        )


def _overlaps(bucket: BucketSummary, ranges: Sequence[LostRange]) -> bool:
    """Returns whether versions of a bucket may lie in one of these ranges."""
    objects = object_row(bucket.bucket_id, b"")
    spans = (objects, end_of(objects)), spills_span(bucket.bucket_id)
    return any(lost.start < stop and start < lost.stop for start, stop in spans for lost in ranges)


def _find_range(drive: LostRows, is_wanted: Callable[[LostRange], bool]) -> LostRange | None:
    return next(filter(is_wanted, drive.losses().ranges), None)


async def _end_page(core: Core, drive: LostRows, lost: LostRange, *, force: bool) -> None:
    """Refills the next page of a lost range from a quorum or, failing that, from whatever the other drives have.

    With `force`, it does not wait for the drives that are down.
    """
    try:
        await refill_page(core.registers, HealingSettings(), drive, lost)
    except QuorumError:
        without = core.layout_drives.find_down() if force else ()
        await refill_page(
            core.registers, HealingSettings(), drive, lost, gives_up=True, without=without
        )
