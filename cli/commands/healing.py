"""`storectl heal` and `storectl scrub`: control the background work that repairs and verifies data."""

import math
from pathlib import Path

import click

from cli import exits
from cli.client import call_node
from cli.commands.options import JSON, STATE, absolute_drive
from cli.exits import fail
from cli.output.console import paragraph, show
from cli.output.healing import print_background_state, print_repairs, print_scrubs
from cluster.admin.api import healing as api


@click.group()
def heal() -> None:
    """Show the repair queue, and pause, resume or throttle background work."""


@heal.command("status")
@STATE
@JSON
def heal_status(*, state: Path | None, as_json: bool) -> None:
    """Show the missing shards of each drive, and any unreadable objects."""
    show(call_node(state, api.GetRepairStatus()), print_repairs, as_json=as_json)


@heal.command("pause")
@STATE
@JSON
def heal_pause(*, state: Path | None, as_json: bool) -> None:
    """Pause repair and scrubbing on all nodes. The pause lasts across restarts."""
    show(call_node(state, api.PauseBackgroundWork()), print_background_state, as_json=as_json)


@heal.command("resume")
@STATE
@JSON
def heal_resume(*, state: Path | None, as_json: bool) -> None:
    """Resume repair and scrubbing on all nodes."""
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
@STATE
@JSON
def scrub_start(*, drive: str, state: Path | None, as_json: bool) -> None:
    """Verify the data of all drives, or of DRIVE, now.

    The scrub runs as fast as client traffic allows. Without this command, each drive is scrubbed once within `healing.scrub_days`.
    """

    def print_start(done: api.BackgroundState) -> None:
        paragraph("the scrub has been started: `storectl scrub status` shows its progress")
        if done.paused:
            print_background_state(done)

    show(call_node(state, api.StartScrub(absolute_drive(drive))), print_start, as_json=as_json)


@scrub.command("status")
@STATE
@JSON
def scrub_status(*, state: Path | None, as_json: bool) -> None:
    """Show the progress, expected end and findings of each drive's scrub."""
    show(call_node(state, api.GetScrubStatus()), print_scrubs, as_json=as_json)
