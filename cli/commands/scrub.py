"""`storectl scrub`: controls the background work that verifies data, and gives its verdict."""

import math
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path

import click
from msgspec.structs import asdict

from cli import exits
from cli.client import call_node, send_request
from cli.commands.healing import refuse_pause, wait_for_work
from cli.commands.options import JSON, STATE, absolute_drive
from cli.exits import fail
from cli.output.console import WorkLeft, paragraph, show
from cli.output.healing import print_scrub_window, print_scrubs
from cli.output.scrub_verdict import JudgedScrub, print_verdict
from cluster.admin.api import healing as api
from cluster.admin.api.base import AdminError
from cluster.admin.api.drives import GetDrive
from cluster.admin.api.scrub_verdict import GetScrubVerdict, ScrubVerdict

_UNDECIDED = frozenset({"scrubbing", "repairing"})
_POLLS_WITHOUT_QUORUM = 10


@click.group()
def scrub() -> None:
    """Verify stored data against its checksums."""


@scrub.command("start")
@click.argument("drive", default="")
@click.option(
    "--wait", is_flag=True, help="Wait for the scrub and its repairs, and give a verdict."
)
@STATE
@JSON
def scrub_start(*, drive: str, wait: bool, state: Path | None, as_json: bool) -> None:
    """Verify the data of all drives, or of DRIVE, now.

    The scrub runs as fast as client traffic allows. Without this command, each drive is scrubbed once within
    `healing.scrub_days`. Unless DRIVE is given, it also checks that every copy on a tier exists, and verifies a share
    of them.

    With --wait, the status is 1 if data is lost, and 6 if some could not be verified.
    """

    def print_start(done: api.BackgroundState) -> None:
        if done.paused:
            paragraph(
                "the scrub begins when `storectl heal resume` ends the pause of background work"
            )
        else:
            paragraph("the scrub has been started: `storectl scrub status` shows its progress")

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
    poll_scrubs = partial(_poll_scrubs, state, before, _QuorumWait())
    wait_for_work(poll_scrubs, "the scrub has ended", quiet=as_json)
    tiers = call_node(state, api.GetScrubStatus()).tiers
    may_have_tiers = tiers is None or len(tiers) > 0  # None: unknown without a quorum
    if may_have_tiers and not drive:
        poll_tiers = partial(_poll_tiers, state, _QuorumWait())
        wait_for_work(poll_tiers, "the scrub of the tiers has ended", quiet=as_json)
    verdict = _wait_for_verdict(state, only or "", quiet=as_json)
    report = call_node(state, api.GetScrubStatus())
    judged = JudgedScrub(**asdict(report), verdict=verdict)
    show(judged, partial(_print_judged, drive=drive), as_json=as_json)
    if verdict.outcome == "lost":
        fail("data is lost", exits.FAILED)
    if verdict.outcome == "incomplete":
        fail("not all data could be verified", exits.UNAVAILABLE)


@scrub.command("status")
@STATE
@JSON
def scrub_status(*, state: Path | None, as_json: bool) -> None:
    """Show the progress, expected end and findings of each drive's scrub, and the verdict so far."""
    report = call_node(state, api.GetScrubStatus())
    verdict = None
    with suppress(AdminError, OSError):  # the progress needs neither a quorum nor that permission
        verdict = send_request(state, GetScrubVerdict())
    show(JudgedScrub(**asdict(report), verdict=verdict), _print_judged, as_json=as_json)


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


class _QuorumWait:
    """Lets a wait outlast a short loss of the quorum, and ends the command if the loss goes on."""

    def __init__(self) -> None:
        self._polls = 0

    def note_poll(self, *, is_blocked: bool) -> None:
        self._polls = self._polls + 1 if is_blocked else 0
        if self._polls >= _POLLS_WITHOUT_QUORUM:
            fail(
                "the scrub cannot end without a quorum: see `storectl cluster status`",
                exits.UNAVAILABLE,
            )


def _poll_scrubs(
    state: Path | None, before: Mapping[str, int | None], quorum: _QuorumWait
) -> WorkLeft | None:
    """`before` has the start of each drive's previous pass. Drives that report no progress are left out."""
    report = call_node(state, api.GetScrubStatus())
    unbegun = {row.drive for row in report.drives if row.begun_ms == before.get(row.drive)}
    left = {
        row.drive: 1.0 if row.drive in unbegun else 1 - row.progress
        for row in report.drives
        if row.drive in before and row.progress is not None
    }
    if not left:
        fail("none of the drives is in service: see `storectl drive list`", exits.UNAVAILABLE)
    shares = [share for share in left.values() if share]
    if not shares:
        return None
    refuse_pause(report, exits.UNAVAILABLE)
    # A node needs the quorum to learn of the request, but not to go on with a scrub that it has begun.
    quorum.note_poll(is_blocked=report.tiers is None and not unbegun.isdisjoint(left))
    return WorkLeft(f"drives that are being scrubbed: {len(shares)}", math.ceil(1000 * sum(shares)))


def _poll_tiers(state: Path | None, quorum: _QuorumWait) -> WorkLeft | None:
    """A tier whose scrub cannot continue is not waited for."""
    report = call_node(state, api.GetScrubStatus())
    quorum.note_poll(is_blocked=report.tiers is None)
    if report.tiers is None:
        return WorkLeft("waiting for a quorum")
    running = [tier for tier in report.tiers if tier.is_running and not tier.problem]
    if not running:
        return None
    refuse_pause(report, exits.UNAVAILABLE)
    return WorkLeft(f"checked copies on tiers: {sum(tier.copies for tier in report.tiers):,}")


def _wait_for_verdict(state: Path | None, drive: str, *, quiet: bool) -> ScrubVerdict:
    """Waits until each repair has succeeded or failed."""
    verdict = call_node(state, GetScrubVerdict(drive))

    def poll() -> WorkLeft | None:
        nonlocal verdict
        verdict = call_node(state, GetScrubVerdict(drive))
        if verdict.outcome not in _UNDECIDED:
            return None
        refuse_pause(call_node(state, api.GetScrubStatus()), exits.UNAVAILABLE)
        return WorkLeft(f"{verdict.outcome}; repaired keys: {len(verdict.repaired):,}")

    if verdict.outcome in _UNDECIDED:
        wait_for_work(poll, "the repairs have ended", quiet=quiet)
    return verdict


def _print_judged(report: JudgedScrub, drive: str = "") -> None:
    print_scrubs(report)
    if report.verdict is not None:
        print_verdict(report.verdict, drive)
