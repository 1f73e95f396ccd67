"""`storectl snapshot`: takes, lists, schedules and removes the snapshots of buckets."""

from pathlib import Path

import click

from cli import exits
from cli.client import call_node, send_request
from cli.commands.options import JSON, STATE, YES, confirm
from cli.exits import fail
from cli.output.console import paragraph, print_warning, show
from cli.output.snapshots import describe_schedule, print_created, print_snapshots
from cli.output.text import format_time, plural
from cli.snapshot_schedules import find_own_schedule, may_remove_snapshots
from cluster.admin.api import snapshots as api
from cluster.admin.api.base import AdminError
from cluster.admin.api.buckets import ListAllBuckets

_COUNT = click.IntRange(min=0)


@click.group()
def snapshot() -> None:
    """Keep moments of buckets, which no S3 request can change or remove."""


@snapshot.command("create")
@click.argument("bucket", required=False)
@click.argument("name", required=False)
@click.option("--all", "of_all", is_flag=True, help="Take one of each bucket. Give only NAME.")
@STATE
@JSON
def snapshot_create(
    *, bucket: str | None, name: str | None, of_all: bool, state: Path | None, as_json: bool
) -> None:
    """Take a snapshot of BUCKET, which copies nothing.

    Without NAME, it is named by the time. S3 clients read it as a bucket of its own, whose name is printed.
    """
    if not of_all:
        if bucket is None:
            raise click.UsageError("name a bucket, or give --all")
        created = call_node(state, api.CreateSnapshot(bucket, name or ""))
        show(created, lambda taken: print_created([taken]), as_json=as_json)
        return
    if name is not None:
        raise click.UsageError("with --all, give only the name of the snapshots")
    _create_for_all(state, bucket or "", as_json=as_json)


def _create_for_all(state: Path | None, name: str, *, as_json: bool) -> None:
    """Goes on after a bucket that is refused, so that the others are protected."""
    created = []
    refusals = []
    for listed in call_node(state, ListAllBuckets()):
        try:
            created.append(send_request(state, api.CreateSnapshot(listed.bucket, name)))
        except (AdminError, OSError) as error:
            refusals.append(f"{listed.bucket}: {error}")
    show(created, print_created, as_json=as_json)
    if refusals:
        reasons = "; ".join(refusals)
        fail(f"no snapshot was taken of {plural(len(refusals), 'bucket')}: {reasons}", exits.FAILED)


@snapshot.command("list")
@click.argument("bucket", default="")
@STATE
@JSON
def snapshot_list(*, bucket: str, state: Path | None, as_json: bool) -> None:
    """Show the snapshots of all buckets or of BUCKET, their schedules, and the space that only they hold."""
    show(call_node(state, api.ListSnapshots(bucket)), print_snapshots, as_json=as_json)


@snapshot.command("remove")
@click.argument("bucket")
@click.argument("name", required=False)
@click.option("--all", "of_all", is_flag=True, help="Remove all snapshots of BUCKET.")
@YES
@STATE
def snapshot_remove(
    *, bucket: str, name: str | None, of_all: bool, yes: bool, state: Path | None
) -> None:
    """Remove a snapshot for good. Its space returns in the background."""
    if of_all == (name is not None):
        raise click.UsageError("name a snapshot, or give --all")
    names = [name] if yes and name is not None else _confirm_removal(state, bucket, name, yes=yes)
    for removed in names:
        call_node(state, api.RemoveSnapshot(bucket, removed))
        paragraph(f"snapshot {removed} of bucket {bucket} removed")


def _confirm_removal(state: Path | None, bucket: str, name: str | None, *, yes: bool) -> list[str]:
    """Returns the name if the bucket has such a snapshot, or for None those of all its snapshots."""
    (listed,) = call_node(state, api.ListSnapshots(bucket)).buckets
    chosen = [taken for taken in listed.snapshots if name in {None, taken.name}]
    if not chosen:
        wanted = "snapshots" if name is None else f"snapshot {name!r}"
        fail(f"bucket {bucket} has no {wanted}: see `storectl snapshot list`", exits.FAILED)
    if not yes:
        print_warning(
            f"This permanently deletes what only {plural(len(chosen), 'snapshot')} of bucket {bucket} still has, back "
            f"to {format_time(chosen[0].created_ms)} UTC."
        )
        confirm(yes=False)
    return [taken.name for taken in chosen]


@snapshot.command("schedule")
@click.argument("bucket", required=False)
@click.option(
    "--all", "of_all", is_flag=True, help="For all buckets without their own, also future ones."
)
@click.option("--hourly", type=_COUNT, default=0, help="Keep the first of so many hours.")
@click.option("--daily", type=_COUNT, default=0, help="Keep the first of so many days.")
@click.option("--weekly", type=_COUNT, default=0, help="Keep the first of so many weeks.")
@click.option("--off", is_flag=True, help="Take no more snapshots, and keep those that exist.")
@click.option("--inherit", is_flag=True, help="Let BUCKET follow the schedule for all buckets.")
@YES
@STATE
def snapshot_schedule(
    *,
    bucket: str | None,
    of_all: bool,
    off: bool,
    inherit: bool,
    yes: bool,
    state: Path | None,
    **counts: int,
) -> None:
    """Take snapshots of BUCKET, or of all buckets, from now on.

    The first is taken within seconds. Periods are in UTC, and only those that have a snapshot count. The options
    replace the whole schedule, and the command asks before it keeps fewer snapshots of some kind.
    """
    wanted = api.SnapshotSchedule(**counts)
    if of_all == bool(bucket):
        raise click.UsageError("name a bucket, or give --all")
    if sum((any(counts.values()), off, inherit)) != 1 or (inherit and of_all):
        raise click.UsageError(
            "give --hourly, --daily and --weekly as needed, or --off, or for one bucket --inherit"
        )
    listing = call_node(state, api.ListSnapshots(bucket or ""))
    old = find_own_schedule(listing, bucket or "") or listing.schedule
    new = listing.schedule if inherit else wanted
    if not yes and may_remove_snapshots(listing, bucket or "", new):
        print_warning(
            f"The schedule so far: {describe_schedule(old)}. The scheduled snapshots that the new one does not keep "
            "are removed for good."
        )
        confirm(yes=False)
    call_node(state, api.SetSnapshotSchedule(bucket or "", None if inherit else wanted))
    scope = f"bucket {bucket}" if bucket else "all buckets without their own"
    paragraph(f"schedule of {scope}: {describe_schedule(new)}")
