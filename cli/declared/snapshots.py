"""Plans and exports the snapshot schedules of a declaration: the one for all buckets, and those of single ones."""

from pathlib import Path

from msgspec import UNSET
from msgspec.structs import astuple, replace

from cli.client import send_request
from cli.declared.model import Declaration, DeclaredSchedule, ScheduleOrOff
from cli.declared.steps import DeclarationPlan, diff, given
from cli.snapshot_schedules import OFF, find_own_schedule, may_remove_snapshots
from cluster.admin.api.base import AdminError
from cluster.admin.api.snapshots import ListSnapshots, SetSnapshotSchedule, SnapshotSchedule
from cluster.base.errors import ConfigError
from cluster.objects.model import Schedule
from cluster.objects.snapshots.schedules import check_schedule

_FIELD = "snapshot_schedule"
_FOR_ALL = "schedule for all buckets"  # the subject of its step
_WARNING = "! the scheduled snapshots that this schedule does not keep are removed for good"


def with_schedules(state: Path | None, exported: Declaration) -> Declaration:
    """Adds the schedules to an export, unless the node is too old for them, or the caller may not list them."""
    try:
        listing = send_request(state, ListSnapshots())
    except AdminError as error:
        if error.status in {403, 404}:
            return exported
        raise
    buckets = dict(given(exported.buckets, {}))
    for one in listing.buckets:
        if one.schedule is not None and (bucket := buckets.get(one.bucket)) is not None:
            buckets[one.bucket] = replace(bucket, snapshot_schedule=_as_declared(one.schedule))
    for_all = UNSET if listing.schedule == OFF else _as_declared(listing.schedule)
    return replace(exported, buckets=buckets, snapshot_schedule=for_all)


def plan_schedules(plan: DeclarationPlan, declaration: Declaration) -> None:
    """Adds the steps that change schedules, after those that create buckets. Raises ConfigError.

    A bucket gets its own schedule before the one for all buckets changes, and loses it only afterwards. So it never
    follows a schedule that is neither its old nor its new one.
    """
    of_buckets = {
        name: _parse(f"bucket {name}", bucket.snapshot_schedule)
        for name, bucket in given(declaration.buckets, {}).items()
        if bucket is not None and bucket.snapshot_schedule is not UNSET
    }
    if not of_buckets and declaration.snapshot_schedule is UNSET:
        return
    listing = send_request(plan.state, ListSnapshots())
    for_all = listing.schedule
    if declaration.snapshot_schedule is not UNSET:
        for_all = _parse(_FOR_ALL, declaration.snapshot_schedule) or OFF
        plan.declare_value(_FOR_ALL, _FIELD, for_all)

    def change(bucket: str, new: SnapshotSchedule | None) -> None:
        old = find_own_schedule(listing, bucket) if bucket else listing.schedule
        if new == old:
            return
        # With `apply.file`, the step for all buckets may be left out, so a bucket may come to follow either schedule.
        followed = [listing.schedule, for_all] if new is None else [new]
        is_destructive = any(may_remove_snapshots(listing, bucket, one) for one in followed)
        details = diff(_FIELD, old and _as_declared(old), new and _as_declared(new))
        if is_destructive:
            details.append(_WARNING)
        subject = f"bucket {bucket}" if bucket else _FOR_ALL
        request = SetSnapshotSchedule(bucket, new)
        plan.add(
            "change", subject, request, *details, fields=[_FIELD], is_destructive=is_destructive
        )

    for name, schedule in of_buckets.items():
        if schedule is not None:
            change(name, schedule)
    change("", for_all)
    for name, schedule in of_buckets.items():
        if schedule is None:
            change(name, None)


def _parse(subject: str, declared: ScheduleOrOff | None) -> SnapshotSchedule | None:
    """Returns a declared schedule as the admin API takes it. Raises ConfigError."""
    if declared is None:
        return None
    if not isinstance(declared, DeclaredSchedule):
        return OFF
    counts = astuple(declared)
    if not any(counts):
        raise ConfigError(f"{subject}: {_FIELD} needs a count above 0, or the value `off`")
    try:
        check_schedule(Schedule(*counts))
    except ConfigError as error:
        raise ConfigError(f"{subject}: {error}") from error
    return SnapshotSchedule(*counts)


def _as_declared(schedule: SnapshotSchedule) -> ScheduleOrOff:
    if schedule == OFF:
        return "off"
    return DeclaredSchedule(hourly=schedule.hourly, daily=schedule.daily, weekly=schedule.weekly)
