"""Prints snapshots and their schedules."""

from collections.abc import Sequence

from msgspec.structs import asdict

from cli.output.console import paragraph, table
from cli.output.text import format_size, format_time, plural
from cluster.admin.api.snapshots import (
    BucketSnapshots,
    SnapshotInfo,
    SnapshotList,
    SnapshotSchedule,
    SnapshotSummary,
)


def print_created(created: Sequence[SnapshotInfo]) -> None:
    """Prints the output of `snapshot create`."""
    if not created:
        paragraph("no snapshot was taken")
    for snapshot in created:
        paragraph(
            f"snapshot {snapshot.name} of bucket {snapshot.bucket} taken, readable as s3://{snapshot.readable_as}"
        )


def print_snapshots(listing: SnapshotList) -> None:
    """Prints the output of `snapshot list`."""
    rows = [
        (
            snapshot.bucket,
            snapshot.name,
            format_time(snapshot.created_ms),
            _describe_kind(snapshot),
            snapshot.readable_as,
        )
        for bucket in listing.buckets
        for snapshot in bucket.snapshots
    ]
    if rows:
        table(("bucket", "name", "taken (UTC)", "kind", "readable as"), rows)
    else:
        paragraph("there are no snapshots")
    for bucket in listing.buckets:
        if details := _list_details(bucket):
            paragraph(f"bucket {bucket.bucket}: {'; '.join(details)}")
    paragraph(f"schedule for all buckets: {describe_schedule(listing.schedule)}")


def _describe_kind(snapshot: SnapshotInfo) -> str:
    if snapshot.expires_ms is None:
        return snapshot.kind
    return f"until {format_time(snapshot.expires_ms)}"


def _list_details(bucket: BucketSnapshots) -> list[str]:
    details = []
    if bucket.snapshots or bucket.kept_bytes:
        details.append(f"{format_size(bucket.kept_bytes)} only in snapshots")
    if bucket.is_freeing_space:
        details.append("the space of removed snapshots is being freed")
    if bucket.schedule is not None:
        details.append(f"its own schedule: {describe_schedule(bucket.schedule)}")
    return details


def describe_schedule(schedule: SnapshotSchedule) -> str:
    """Returns a text such as "24 hourly, 7 daily"."""
    kinds = [f"{count} {kind}" for kind, count in asdict(schedule).items() if count]
    return ", ".join(kinds) or "none"


def print_snapshot_summary(summary: SnapshotSummary | None) -> None:
    """Prints the line of the status about snapshots, if there are any."""
    if summary is not None and (summary.count or summary.kept_bytes):
        paragraph(
            f"{plural(summary.count, 'snapshot')} of {plural(summary.buckets, 'bucket')}, with "
            f"{format_size(summary.kept_bytes)} only in snapshots"
        )
