"""`storectl replication`: watch, repair and check the replication of buckets."""

from collections.abc import Sequence
from functools import partial
from pathlib import Path

import click

from cli import exits
from cli.client import call_node
from cli.commands.options import JSON, NO_WAIT, STATE
from cli.exits import fail
from cli.output.console import (
    WorkLeft,
    follow_progress,
    paragraph,
    print_json,
    print_warning,
    show,
    table,
)
from cli.output.text import format_duration, format_time, plural
from cluster.admin.api import replication as api

_DESTINATION = click.option(
    "--destination", default="", metavar="REMOTE/BUCKET", help="Only this one of its destinations."
)
_REPLICAS = click.option(
    "--replicas",
    is_flag=True,
    help="Include the versions that BUCKET has received by replication, as for a restore.",
)


@click.group()
def replication() -> None:
    """Watch, repair and check the replication of buckets.

    The rules of a bucket are set with `aws s3api put-bucket-replication`, or with `storectl apply`.
    """


@replication.command("status")
@click.argument("bucket", default="")
@click.option(
    "--wait", is_flag=True, help="First wait until everything that was written so far has arrived."
)
@STATE
@JSON
def replication_show_status(*, bucket: str, wait: bool, state: Path | None, as_json: bool) -> None:
    """Show the backlog and the lag of each destination.

    Everything that was written before the time in the last column is in the destination.
    """
    request = api.GetReplicationStatus(bucket)
    if wait:
        _wait(state, request, quiet=as_json)
    destinations = call_node(state, request)
    if bucket and not destinations:
        fail(f"the bucket {bucket} has no enabled replication rule", exits.NOT_FOUND)
    show(destinations, _print_status, as_json=as_json)


@replication.command("resync")
@click.argument("bucket")
@_DESTINATION
@_REPLICAS
@NO_WAIT
@STATE
def replication_resync(
    *, bucket: str, destination: str, replicas: bool, no_wait: bool, state: Path | None
) -> None:
    """Ask the destinations of BUCKET what they have, and send what they lack.

    That includes versions which were deleted there. Nothing is deleted in a destination.
    """
    started = call_node(state, api.ResyncReplication(bucket, destination, replicas))
    paragraph(f"the resync of {bucket} to {', '.join(started)} has begun")
    if not no_wait:
        _wait(state, api.GetReplicationStatus(bucket), started, quiet=False)


@replication.command("verify")
@click.argument("bucket")
@_DESTINATION
@_REPLICAS
@STATE
@JSON
def replication_verify(
    *, bucket: str, destination: str, replicas: bool, state: Path | None, as_json: bool
) -> None:
    """Check that the destinations of BUCKET have every version that its rules cover.

    It compares the order, sizes, ETags, tags, retention and legal holds, and which version of a key is current. It
    changes nothing. The exit status is 1 if something is missing or differs, which includes versions that are still on
    their way.
    """
    compared = 0
    differing = 0
    differences: list[api.ReplicaDifference] = []
    after: str | None = ""
    while after is not None:
        page = call_node(state, api.VerifyReplication(bucket, destination, replicas, after))
        compared += page.versions
        differing += len(page.differences)
        after = page.resume
        if as_json:
            differences += page.differences
            continue
        for difference in page.differences:
            paragraph(
                f"{difference.destination}: {difference.key} ({difference.version_id}) {difference.problem}"
            )
    if as_json:
        print_json({"versions": compared, "differences": differences})
    else:
        paragraph(f"{plural(compared, 'version')} compared, {plural(differing, 'difference')}")
    raise SystemExit(exits.FAILED if differing else exits.OK)


def _wait(
    state: Path | None, request: api.GetReplicationStatus, only: Sequence[str] = (), *, quiet: bool
) -> None:
    """Waits until the high-water marks have passed the present. Ends the command at Ctrl-C."""
    ask = partial(call_node, state, request)
    now_ms = max((status.as_of_ms for status in ask()), default=0)
    if not now_ms:
        return

    def poll() -> WorkLeft | None:
        awaited = [status for status in ask() if not only or status.destination in only]
        behind = [status for status in awaited if (status.high_water_ms or 0) < now_ms]
        if not behind:
            return None
        count = sum(status.backlog + status.scan_backlog for status in behind)
        reasons = [status.problem for status in behind if status.problem]
        reasons += [f"{key.key}: {key.reason}" for status in behind for key in status.failing_keys]
        return WorkLeft("; ".join([f"{plural(count, 'change')} waiting", *reasons[:1]]))

    end = "the destinations have caught up"
    if not follow_progress(poll, end, quiet=quiet, shown_by="storectl replication status"):
        raise SystemExit(exits.FAILED)


def _print_status(rows: Sequence[api.DestinationStatus]) -> None:
    table(
        ("bucket", "destination", "backlog", "lag", "complete until (UTC)"),
        (
            (
                row.bucket,
                row.destination,
                row.backlog + row.scan_backlog,
                format_duration(row.lag_seconds),
                format_time(row.high_water_ms) if row.high_water_ms else "(scanning)",
            )
            for row in rows
        ),
    )
    for row in rows:
        if row.problem:
            print_warning(f"{row.bucket} to {row.destination}: {row.problem}")
        for key in row.failing_keys:
            print_warning(f"{row.bucket}/{key.key} to {row.destination}: {key.reason}")
