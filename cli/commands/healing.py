"""`storectl heal` and `storectl scrub`: control the background work that repairs and verifies data."""

import math
import sys
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path
from typing import Any

import click

from cli import exits
from cli.client import call_node
from cli.commands.options import JSON, STATE, YES, absolute_drive, confirm
from cli.exits import fail
from cli.output.console import WorkLeft, follow_progress, paragraph, print_warning, show, warn
from cli.output.healing import (
    describe_repairs_left,
    print_background_state,
    print_repairs,
    print_scrub_window,
    print_scrubs,
)
from cluster.admin.api import healing as api
from cluster.admin.api.drives import GetDrive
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
        _wait(partial(_poll_repairs, state), "the repair queues are empty", quiet=as_json)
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
            "This deletes the intact ranges of the data too, regardless of any retention or legal hold."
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


@click.group()
def scrub() -> None:
    """Verify stored data against its checksums."""


@scrub.command("start")
@click.argument("drive", default="")
@click.option("--wait", is_flag=True, help="Wait until the scrub has ended, and show its findings.")
@STATE
@JSON
def scrub_start(*, drive: str, wait: bool, state: Path | None, as_json: bool) -> None:
    """Verify the data of all drives, or of DRIVE, now.

    The scrub runs as fast as client traffic allows. Without this command, each drive is scrubbed once within
    `healing.scrub_days`. Unless DRIVE is given, it also checks that every copy on a tier exists, and verifies a share
    of them.
    """

    def print_start(done: api.BackgroundState) -> None:
        paragraph("the scrub has been started: `storectl scrub status` shows its progress")
        if done.paused:
            print_background_state(done)

    drive = absolute_drive(drive)
    if not wait:
        show(call_node(state, api.StartScrub(drive)), print_start, as_json=as_json)
        return
    only = call_node(state, GetDrive(drive)).drive if drive else None
    rows = call_node(state, api.GetScrubStatus()).drives
    before = {row.drive: row.begun_ms for row in rows if only in {None, row.drive}}
    if not before:
        fail(f"{drive} holds no objects, so it has no data to verify", exits.CONFIG)
    call_node(state, api.StartScrub(drive))
    _wait(partial(_poll_scrubs, state, before), "the scrub has ended", quiet=as_json)
    tiers = call_node(state, api.GetScrubStatus()).tiers
    may_have_tiers = tiers is None or len(tiers) > 0  # None: unknown without a quorum
    if may_have_tiers and not drive:
        _wait(partial(_poll_tiers, state), "the scrub of the tiers has ended", quiet=as_json)
    report = call_node(state, api.GetScrubStatus())
    show(report, print_scrubs, as_json=as_json)
    reporting = {row.drive for row in report.drives if row.progress is not None}
    for row in rows:
        if row.drive in before.keys() - reporting:
            warn(
                f"the scrub of {row.path} on {row.node_name} has no result, because that drive has left service: "
                "see `storectl drive list` and the node's log"
            )
    if not drive and any(tier.problem for tier in report.tiers or ()):
        fail("not all tiers could be scrubbed", exits.UNAVAILABLE)


@scrub.command("status")
@STATE
@JSON
def scrub_status(*, state: Path | None, as_json: bool) -> None:
    """Show the progress, expected end and findings of each drive's scrub."""
    show(call_node(state, api.GetScrubStatus()), print_scrubs, as_json=as_json)


@scrub.command("window")
@click.argument("hours", metavar="[HOURS|always]", required=False)
@STATE
@JSON
def scrub_window(*, hours: str | None, state: Path | None, as_json: bool) -> None:
    """Show or set the hours in which drives are scrubbed.

    HOURS are in UTC, as in 22:00-06:00 or "Sat,Sun 00:00-24:00". Outside them, an idle store lets its disks sleep.
    With `always`, the scrub is spread evenly over `healing.scrub_days`.
    """
    if hours is None:
        setting = call_node(state, api.GetScrubWindow())
    else:
        setting = call_node(state, api.SetScrubWindow(None if hours == "always" else hours))
    show(setting, lambda answer: print_scrub_window(answer.window), as_json=as_json)


def _wait(poll: Callable[[], WorkLeft | None], end: str, *, quiet: bool) -> None:
    if not follow_progress(poll, end, quiet=quiet):
        sys.exit(exits.FAILED)


def _poll_repairs(state: Path | None) -> WorkLeft | None:
    """Ends the command if the repair cannot finish without the operator."""
    status = call_node(state, GetClusterStatus())
    drives = [drive for drive in status.drives if drive.set is not None]
    has_lost_keys = not status.has_parity and any(drive.lost_ranges for drive in drives)
    if status.unreadable.objects or has_lost_keys:
        fail("some objects cannot be repaired now: `storectl heal status` lists them", exits.FAILED)
    left = describe_repairs_left(status.missing_shards, drives)
    if left is not None:
        _refuse_pause(call_node(state, api.GetScrubStatus()))
    return left


def _poll_scrubs(state: Path | None, before: Mapping[str, int | None]) -> WorkLeft | None:
    """`before` has the start of each drive's previous pass. Drives that report no progress are left out."""
    report = call_node(state, api.GetScrubStatus())
    left = [
        1.0 if row.begun_ms == before[row.drive] else 1 - row.progress
        for row in report.drives
        if row.drive in before and row.progress is not None
    ]
    if not left:
        fail("none of the drives is in service: see `storectl drive list`", exits.UNAVAILABLE)
    if not any(left):
        return None
    _refuse_pause(report)
    description = f"drives that are being scrubbed: {sum(share != 0 for share in left)}"
    return WorkLeft(description, math.ceil(1000 * sum(left)))


def _poll_tiers(state: Path | None) -> WorkLeft | None:
    """A tier whose scrub cannot continue is not waited for."""
    report = call_node(state, api.GetScrubStatus())
    if report.tiers is None:
        return WorkLeft("waiting for a quorum")
    running = [tier for tier in report.tiers if tier.is_running and not tier.problem]
    if not running:
        return None
    _refuse_pause(report)
    return WorkLeft(f"checked copies on tiers: {sum(tier.copies for tier in report.tiers):,}")


def _refuse_pause(report: api.ScrubReport) -> None:
    if report.paused:
        fail("background work is paused: `storectl heal resume` lets it continue", exits.FAILED)
