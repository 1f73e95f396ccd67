"""Prints the state of repair and scrubbing."""

from collections.abc import Iterable, Sequence

from cli.output.console import WorkLeft, paragraph, print_warning, short_id, table
from cli.output.text import format_count, format_duration, format_size, print_line
from cluster.admin.api.drives import DriveInfo, ScrubProgress
from cluster.admin.api.healing import (
    BackgroundState,
    LostKeys,
    RepairReport,
    ScrubReport,
    ScrubSummary,
)
from cluster.admin.api.tiers import TierScrub


def print_background_state(state: BackgroundState | ScrubReport) -> None:
    """Prints whether background work is running, and its limit."""
    rate = state.mib_per_second
    limit = "as fast as client traffic allows"
    if rate is not None:
        limit = f"at most {rate:g} MiB/s on each drive"
    if state.paused is None:
        paragraph("background work is waiting, because this node has not read its settings yet")
    elif state.paused:
        paragraph(f"background work is paused on all nodes (when it is resumed: {limit})")
    else:
        paragraph(f"background work is running, {limit}")


def print_repairs(report: RepairReport) -> None:
    """Prints the output of `heal status`."""
    print_background_state(report)
    _print_missing_shards(report)
    _print_unreadable(report)
    _print_lost_keys(report)
    _print_lost_copies(report)


def _print_missing_shards(report: RepairReport) -> None:
    if report.missing_shards == 0:
        paragraph("no shard is known to be missing or corrupt")
        return
    why = ", because some drives do not answer" if report.missing_shards is None else ""
    paragraph(f"missing or corrupt shards: {format_count(report.missing_shards)}{why}")
    drives = [
        (short_id(row.drive), row.node_name, format_count(row.missing_shards), row.path)
        for row in report.drives
        if row.missing_shards != 0
    ]
    table(("drive", "node", "to repair", "path"), drives)


def _print_unreadable(report: RepairReport) -> None:
    if report.lost:
        print_line()
        print_warning(
            "The following objects cannot be read now, because too few of their shards can be reached, or their "
            "metadata is corrupt. If no drive that has them can return, delete them, or run "
            "`storectl heal give-up BUCKET KEY OPTIONS`, which also works under object lock and in snapshots."
        )
        lost = [
            (
                f"{row.shards} of {row.needed}",
                row.bucket,
                f"{row.key} (in a snapshot)" if row.only_in_snapshots else row.key,
                ", ".join(row.holds_up) or "-",
                row.options,
            )
            for row in report.lost
        ]
        table(("shards", "bucket", "key", "holds up", "options"), lost)
    if not report.are_all_lost_shown:
        paragraph("There may be more unreadable objects, because the search was cut short.")


def _print_lost_keys(report: RepairReport) -> None:
    if report.lost_keys:
        print_line()
        print_warning(
            "Drives have lost the metadata of the following keys to damaged sectors. If enough other drives have it, "
            "clients notice nothing, and it is restored within seconds. Otherwise requests for these keys fail, until "
            "you accept the loss with `storectl heal give-up-keys DRIVE`."
        )
        rows = [
            (short_id(lost.drive), lost.bucket or "-", _name_keys(lost))
            for lost in report.lost_keys
        ]
        table(("drive", "bucket", "keys"), rows)


def _name_keys(lost: LostKeys) -> str:
    if lost.kind == "system":
        return "records of buckets, users or access keys"
    if lost.kind == "other":
        return "parts of uploads, old versions, or keys of unknown buckets"
    # A key followed by a zero byte is the smallest key after it.
    bounds = []
    if lost.start.endswith("\0"):
        bounds.append(f"after {lost.start[:-1]!r}")
    elif lost.start:
        bounds.append(f"from {lost.start!r}")
    if lost.stop.endswith("\0"):
        bounds.append(f"up to {lost.stop[:-1]!r}")
    elif lost.stop:
        bounds.append(f"before {lost.stop!r}")
    return ", ".join(bounds) or "all"


def _print_lost_copies(report: RepairReport) -> None:
    if report.lost_copy_count is None:
        paragraph("whether tiers have lost copies is unknown until the cluster has a quorum")
    if not report.lost_copy_count:
        return
    print_line()
    paragraph(f"missing or corrupt copies on tiers: {report.lost_copy_count:,}")
    print_warning(
        "The following versions cannot be read unless they are restored. Put the copies back on the remote, and run "
        "`storectl scrub start`. If that is impossible, upload the objects again, and delete these versions."
    )
    rows = [
        (lost.tier, lost.bucket, lost.key, lost.version_id, lost.copy)
        for lost in report.lost_copies
    ]
    table(("tier", "bucket", "key", "version", "copy"), rows)
    if report.lost_copy_count > len(rows):
        paragraph("The node that scrubs the tiers has logged each of the others as TierCopyLost.")


def describe_repairs_left(
    missing_shards: int | None, drives: Sequence[DriveInfo]
) -> WorkLeft | None:
    """Describes what these drives still have to repair, or returns None if that is nothing."""
    if damaged := [drive for drive in drives if drive.lost_ranges]:
        return WorkLeft(f"restoring the lost metadata of drive {damaged[0].drive[:8]}")
    if missing_shards == 0 and all(drive.is_complete for drive in drives):
        return None
    if silent := [drive for drive in drives if drive.missing_shards is None]:
        return WorkLeft(f"waiting for drive {silent[0].drive[:8]}, which is {silent[0].state}")
    if not missing_shards:  # a new or returning drive is still finding out what it lacks
        return WorkLeft("looking for missing shards")
    return WorkLeft(f"missing shards: {missing_shards}", missing_shards)


def print_scrubs(report: ScrubReport) -> None:
    """Prints the output of `scrub status`."""
    if report.paused is not False:
        print_background_state(report)
    paragraph(describe_scrub_age(report, report.drives))
    cells = [
        (
            short_id(row.drive),
            row.node_name,
            "unknown" if row.progress is None else f"{row.progress:.0%}",
            _format_interval(report.now_ms, row.end_ms),
            _format_interval(row.checked_ms, report.now_ms),
            format_count(row.corruptions),
            row.path,
        )
        for row in report.drives
    ]
    table(("drive", "node", "done", "ends in", "oldest", "corrupt", "path"), cells)
    if report.scrub_window:
        print_scrub_window(report.scrub_window)
    if needed := [row.needed_seconds or 0 for row in report.drives if row.is_window_too_short]:
        print_warning(
            f"The scrub of a drive needs about {format_duration(max(2, *needed))}, and the window is not open for that "
            "long in every period of healing.scrub_days. Widen it with `storectl scrub window`, or raise that setting."
        )
    for tier in report.tiers or ():
        paragraph(format_tier_scrub(tier, report.now_ms))
        for warning in tier.warnings:
            print_warning(warning)


def _format_interval(start_ms: int | None, end_ms: int | None) -> str:
    if start_ms is None or end_ms is None:
        return "-"
    return format_duration((end_ms - start_ms) / 1000)


def print_scrub_window(window: str | None) -> None:
    """Prints when drives are scrubbed."""
    paragraph(f"the scrub window is {window} UTC" if window else "the scrub may run at any time")


def format_tier_scrub(scrub: TierScrub, now_ms: int) -> str:
    """Returns one line about when the copies of a tier were last checked."""
    done = f"copies: {scrub.copies:,}, verified: {format_size(scrub.verified_bytes)}"
    if scrub.is_running and not scrub.problem:
        return f"tier {scrub.tier} is being scrubbed ({done})"
    if scrub.checked_ms is None:
        return f"tier {scrub.tier} has not been scrubbed yet"
    age = format_duration(max(2, (now_ms - scrub.checked_ms) / 1000))
    line = f"tier {scrub.tier} was scrubbed within the last {age}"
    return line if scrub.is_running else f"{line} ({done})"


def describe_scrub_age(scrub: ScrubSummary, drives: Iterable[ScrubProgress]) -> str:
    """Returns one line about when all data was last verified. `drives` are those that `scrub` summarizes."""
    if scrub.checked_ms is not None:
        age = format_duration(max(2, (scrub.now_ms - scrub.checked_ms) / 1000))
        return f"all data was scrubbed within the last {age}"
    if scrub.progress is None or any(drive.progress is None for drive in drives):
        return "the time of the last complete scrub is unknown until all drives answer"
    return f"not all data has been scrubbed yet: the first scrub is at {scrub.progress:.0%}"
