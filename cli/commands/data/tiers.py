"""`storectl tier`: the storage classes whose data is kept on a remote."""

from collections.abc import Sequence
from pathlib import Path

import click

from cli import exits
from cli.client import call_node
from cli.commands.options import JSON, STATE
from cli.exits import fail
from cli.output.console import paragraph, show, table, warn
from cli.output.text import format_count, format_size, plural
from cluster.admin.api import tiers as api


@click.group()
def tier() -> None:
    """Define the storage classes to which lifecycle rules move data."""


@tier.command("add")
@click.argument("name")
@click.option("--remote", required=True, help="The remote that stores the data.")
@click.option("--bucket", required=True, help="An existing bucket of that remote.")
@click.option("--prefix", default="", help="A directory in that bucket, such as 'cold/'.")
@STATE
def tier_add(*, name: str, remote: str, bucket: str, prefix: str, state: Path | None) -> None:
    """Add the storage class NAME, such as COLD or GLACIER.

    The command writes, reads and deletes a test object first. The location of a tier cannot be changed later.
    """
    location = api.TierLocation(remote=remote, bucket=bucket, prefix=prefix)
    call_node(state, api.AddTier(name, location))
    paragraph(f"tier {name} added; lifecycle rules can name it as their storage class")


@tier.command("list")
@STATE
@JSON
def tier_list(*, state: Path | None, as_json: bool) -> None:
    """List the tiers, and how many of their copies may have to be deleted, or are lost."""
    show(call_node(state, api.ListTiers()), _print_tiers, as_json=as_json)


@tier.command("run")
@click.argument("bucket")
@STATE
def tier_run(*, bucket: str, state: Path | None) -> None:
    """Carry out the transitions of a bucket that are due, without waiting for the daily scan.

    The node continues if the command is interrupted. The exit status is 1 if a version could not be moved.
    """
    done = call_node(state, api.RunTransitions(bucket))
    while not done.is_finished:
        paragraph(f"{_describe_moved(done)} so far")
        done = call_node(state, api.RunTransitions(bucket, join=True))
    paragraph(_describe_moved(done))
    if done.problem:
        fail(f"not all versions were moved: {done.problem}", exits.FAILED)


@tier.command("remove")
@click.argument("name")
@click.option(
    "--force", is_flag=True, help="Leave the copies that have yet to be deleted on the remote."
)
@STATE
def tier_remove(*, name: str, force: bool, state: Path | None) -> None:
    """Remove a tier that no version and no lifecycle rule uses.

    This lists the versions of all buckets, which can take hours. The node continues if the command is interrupted. If
    the node stops, the tier stays readable but takes no new data, until the command is run again.
    """
    done = call_node(state, api.RemoveTier(name, force))
    if not done.is_finished:
        paragraph(
            "still looking for versions on the tier; if this is interrupted, run the command again"
        )
    while not done.is_finished:
        done = call_node(state, api.RemoveTier(name, force, join=True))
    paragraph(f"tier {name} removed")


def _describe_moved(progress: api.TransitionProgress) -> str:
    return f"moved {plural(progress.versions, 'version')} ({format_size(progress.bytes)})"


def _print_tiers(tiers: Sequence[api.TierInfo]) -> None:
    table(
        ("tier", "remote", "bucket", "prefix", "pending cleanups", "lost copies"),
        (
            (
                f"{row.tier} (being removed)" if row.is_being_removed else row.tier,
                row.location.remote,
                row.location.bucket,
                row.location.prefix or "-",
                f"{row.cleanups:,}{'+' if row.cleanups >= api.MOST_TASKS_COUNTED else ''}",
                format_count(None if row.scrub is None else row.scrub.lost),
            )
            for row in tiers
        ),
    )
    for row in tiers:
        if row.scrub is not None:
            for warning in row.scrub.warnings:
                warn(warning)
    being_removed = [row.tier for row in tiers if row.is_being_removed]
    for name in being_removed:
        warn(
            f"tier {name} takes no new data: finish its removal with `storectl tier remove {name}`, or keep it by "
            "repeating its `storectl tier add`"
        )
