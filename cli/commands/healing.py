"""`storectl heal`: controls the background work that repairs data."""

import math
import sys
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import click

from cli import exits
from cli.client import call_node
from cli.commands.options import JSON, STATE, YES, absolute_drive, confirm
from cli.exits import fail
from cli.output.console import WorkLeft, follow_progress, paragraph, print_warning, show
from cli.output.healing import (
    describe_repairs_left,
    print_background_state,
    print_repairs,
)
from cluster.admin.api import healing as api
from cluster.admin.api.drives import DriveInfo
from cluster.admin.api.status import GetClusterStatus


@click.group()
def heal() -> None:
    """Show the repair queue, give up lost objects, and pause, resume or throttle background work."""


@heal.command("status")
@click.option("--wait", is_flag=True, help="First wait until no shard is known to be missing.")
@STATE
@JSON
def heal_status(*, wait: bool, state: Path | None, as_json: bool) -> None:
    """Show the missing shards of each drive, any unreadable objects, and the lost copies of tiers."""
    if wait:
        wait_for_work(partial(_poll_repairs, state), "the repair queues are empty", quiet=as_json)
    show(call_node(state, api.GetRepairStatus()), print_repairs, as_json=as_json)


@heal.command("give-up")
@click.argument("bucket")
@click.argument("key")
@click.option("--version-id", default="", metavar="ID", help="The version; null if it has no id.")
@click.option("--upload-id", default="", metavar="ID", help="The open upload of the part.")
@click.option("--part", default=0, metavar="NUMBER", help="The part of that upload.")
@click.option("--metadata", is_flag=True, help="All versions of a key whose metadata is corrupt.")
@YES
@STATE
@JSON
def heal_give_up(*, yes: bool, state: Path | None, as_json: bool, **fields: Any) -> None:
    """Permanently delete an object that is damaged beyond repair, even if it is locked.

    `storectl heal status` lists such objects with the options that identify them. The command is refused if the data
    can be read or repaired, or if a drive that may have it does not answer.
    """
    if not yes:
        print_warning(
            "This deletes the intact ranges of the data too, also from snapshots, and regardless of any retention or "
            "legal hold."
        )
    confirm(yes=yes)
    request = api.GiveUpObject(**fields)
    call_node(state, request)
    show(request, lambda _: paragraph("the damaged data has been given up"), as_json=as_json)


@heal.command("give-up-keys")
@click.argument("drive")
@click.option("--force", is_flag=True, help="Ignore drives that are out of service.")
@YES
@STATE
@JSON
def heal_give_up_keys(
    *, drive: str, force: bool, yes: bool, state: Path | None, as_json: bool
) -> None:
    """Accept the loss of the keys whose metadata a drive cannot get back.

    `storectl heal status` lists them. Afterwards they can be listed and written again. The command is refused while a
    drive that may have their metadata does not answer.
    """
    if not yes:
        print_warning(
            "This permanently deletes the objects whose metadata no other drive has, regardless of object lock. Others "
            "may return to an earlier state."
        )
    confirm(yes=yes)
    request = api.GiveUpKeys(absolute_drive(drive), force)
    call_node(state, request)
    show(request, lambda _: paragraph("the lost keys have been given up"), as_json=as_json)


@heal.command("pause")
@STATE
@JSON
def heal_pause(*, state: Path | None, as_json: bool) -> None:
    """Pause repair, scrubbing and moves of data on all nodes. The pause lasts across restarts.

    A store of one drive also keeps replaced data meanwhile, so that a file copy of any length has every key.
    """
    show(call_node(state, api.PauseBackgroundWork()), print_background_state, as_json=as_json)


@heal.command("resume")
@STATE
@JSON
def heal_resume(*, state: Path | None, as_json: bool) -> None:
    """Resume repair, scrubbing and moves of data on all nodes."""
    show(call_node(state, api.ResumeBackgroundWork()), print_background_state, as_json=as_json)


@heal.command("speed")
@click.argument("speed", metavar="MIB_PER_SECOND|max")
@STATE
@JSON
def heal_speed(*, speed: str, state: Path | None, as_json: bool) -> None:
    """Throttle background work on each drive.

    With `max` there is no fixed limit, but background work still yields to client traffic.
    """
    try:
        rate = None if speed == "max" else float(speed)
    except ValueError:
        rate = math.nan
    if rate is not None and not 0 < rate < math.inf:
        fail(f"the speed must be a positive number of MiB/s, or max, not {speed!r}", exits.CONFIG)
    done = call_node(state, api.ThrottleBackgroundWork(rate))
    show(done, print_background_state, as_json=as_json)


def wait_for_work(poll: Callable[[], WorkLeft | None], end: str, *, quiet: bool) -> None:
    """Like `follow_progress`, but ends the command after Ctrl-C."""
    if not follow_progress(poll, end, quiet=quiet):
        sys.exit(exits.FAILED)


def _poll_repairs(state: Path | None) -> WorkLeft | None:
    """Ends the command if the repair cannot finish without the operator."""
    status = call_node(state, GetClusterStatus())
    drives = [drive for drive in status.drives if drive.set is not None]
    if status.unreadable.objects or _has_lost_keys(state, drives):
        fail("some objects cannot be repaired now: `storectl heal status` lists them", exits.FAILED)
    left = describe_repairs_left(status.missing_shards, drives)
    if left is not None:
        refuse_pause(call_node(state, api.GetScrubStatus()))
    return left


def _has_lost_keys(state: Path | None, drives: Sequence[DriveInfo]) -> bool:
    """Returns whether drives have lost metadata that no other can supply, not even one that is away now."""
    are_all_present = all(drive.missing_shards is not None for drive in drives)
    if not (are_all_present and any(drive.lost_ranges for drive in drives)):
        return False
    report = call_node(state, api.GetRepairStatus())
    return bool(report.lost_keys) and not report.is_restoring_keys


def refuse_pause(report: api.ScrubReport, status: int = exits.FAILED) -> None:
    """Ends a command that would wait for work that is paused."""
    if report.paused:
        fail("background work is paused: `storectl heal resume` lets it continue", status)
