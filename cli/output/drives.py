"""Prints drives, and the plans for replacing and retiring them."""

from collections.abc import Callable

from cli.output.console import WorkLeft, paragraph, print_warning, short_id, table
from cli.output.text import format_count, format_size, format_time, plural
from cli.output.topology import names_machines
from cluster.admin.api import drives as api
from cluster.admin.api.nodes import NodeRetirement

# The columns of the list of drives, each with the function that makes its cell.
_COLUMNS: dict[str, Callable[[api.DriveInfo], str]] = {
    "drive": lambda row: short_id(row.drive),
    "node": lambda row: row.node_name,
    "machine": lambda row: row.machine.removeprefix("machine "),
    "state": lambda row: row.state,
    "size": lambda row: format_size(row.total_bytes),
    "used": lambda row: _format_share(row.used_bytes, row.total_bytes),
    "free": lambda row: format_size(row.free_bytes),
    "repair": lambda row: format_count(row.missing_shards),
    "errors r/w/c": lambda row: _count_errors(row.disk_errors),
    "path": lambda row: row.path,
    "index": lambda row: row.index.directory if row.index else "-",
}


def print_drives(rows: list[api.DriveInfo], *, is_summary: bool = False) -> None:
    """Prints the output of `drive list`. The summary in `cluster status` shows free space instead of sizes."""
    rows = sorted(rows, key=lambda row: row.node_name)
    names = _choose_columns(rows, is_summary=is_summary)
    table(names, [[_COLUMNS[name](row) for name in names] for row in rows])


def _choose_columns(rows: list[api.DriveInfo], *, is_summary: bool) -> list[str]:
    """Leaves out the columns that say nothing about these drives, so that the table fits into a terminal."""
    has_several_nodes = len({row.node for row in rows}) > 1
    is_shown = {
        "node": has_several_nodes,
        "machine": names_machines(rows) and not is_summary,
        "size": not is_summary,
        "used": not (is_summary and has_several_nodes),
        "free": is_summary,
        "errors r/w/c": any(row.disk_errors and row.disk_errors.last for row in rows),
        "index": any(row.index for row in rows),
    }
    return [name for name in _COLUMNS if is_shown.get(name, True)]


def _count_errors(errors: api.DiskErrorCounts | None) -> str:
    return "-" if errors is None else f"{errors.read}/{errors.write}/{errors.checksum}"


def _format_share(part: int | None, whole: int | None) -> str:
    return f"{(part or 0) / whole:.0%}" if whole else "-"


def print_drive(drive: api.DriveInfo) -> None:
    """Prints the output of `drive info`."""
    scrub = drive.scrub
    state = drive.state + (f": {drive.reason}" if drive.reason else "")
    rows = [("node", drive.node_name), ("path", drive.path)]
    if drive.device:
        rows.append(("device", drive.device))
    rows += [
        ("state", state),
        ("size", format_size(drive.total_bytes)),
        ("free", format_size(drive.free_bytes)),
        ("shards to repair", format_count(drive.missing_shards)),
        ("scrub progress", "unknown" if scrub.progress is None else f"{scrub.progress:.0%}"),
        (
            "verified since",
            "-" if scrub.checked_ms is None else f"{format_time(scrub.checked_ms)} UTC",
        ),
        ("corruptions found", format_count(scrub.corruptions)),
    ]
    if errors := drive.disk_errors:
        counts = f"{errors.read:,} read, {errors.write:,} write, {errors.checksum:,} checksum"
        advice = "; growing, so replace the disk" if errors.is_growing else ""
        rows.append(("disk errors", counts + advice))
        if errors.last_ms is not None:
            rows.append(("last error", f"{format_time(errors.last_ms)} UTC, {errors.last}"))
    if index := drive.index:
        rows.append(
            ("index", f"in {index.directory}, which has {format_size(index.free_bytes)} free")
        )
        rows.append(("errors there r/w/c", _count_errors(index.disk_errors)))
    table(("drive", drive.drive), rows)


def name_drive(drive: api.DriveInfo | api.ReadmittedDrive) -> str:
    """Returns the name of a drive in a sentence, with its path if that is known."""
    path = f" ({drive.path})" if "/" in drive.path else ""
    return f"drive {drive.drive[:8]}{path}"


def print_replacement_plans(plans: api.ReplacementPlans, *, may_lose_data: bool) -> None:
    """Prints what `drive replace` is about to do."""
    for refusal in plans.refused:
        paragraph(refusal.reason, label="not possible: ", colour="yellow")
    for plan in plans.planned:
        _print_replacement_plan(plan)
    if any(plan.old.state in {"missing", "hung"} for plan in plans.planned):
        paragraph(
            "If an old disk is merely unmounted or unplugged, put it back instead: it returns to service within "
            "seconds. After this command, that may no longer be possible."
        )
    if may_lose_data:
        paragraph("objects may be lost permanently", label="warning: ", colour="red")


def _print_replacement_plan(plan: api.ReplacementPlan) -> None:
    old = plan.old
    reason = f": {old.reason}" if old.reason else ""
    paragraph(f"{name_drive(old)} of node {old.node_name} is {old.state}{reason}")
    where = f" of node {plan.node_name}" if plan.node != old.node else ""
    if plan.new is not None:
        new = f"The unused {name_drive(plan.new)}{where}"
    elif plan.renews_index:
        new = f"The directory {plan.directory} gets a new index, keeps the shard files of large objects, and"
    else:
        new = f"The empty directory {plan.directory}{where}"
    risk = "Its data has been rebuilt on the other drives already."
    if old.set is not None:
        risk = _describe_risk(plan.tolerates_drives, plan.tolerates_drives_then)
    paragraph(f"{new} takes its place. {risk}")
    if old.removal_warning and not plan.renews_index:
        print_warning(old.removal_warning)
    if plan.warning:
        print_warning(plan.warning)


def _describe_risk(now: int, then: int) -> str:
    if then < 0:  # after a forced recovery
        return (
            "The affected data regains its redundancy when all its lost drives have been replaced."
        )
    if now < 0:
        return f"The affected data cannot be written until the new drive votes, and can then lose {_losses(then)}."
    return f"Until the rebuild has ended, the affected data can lose {_losses(now)}; afterwards {then}."


def _losses(count: int) -> str:
    return plural(count, "more drive") if count else "no other drive"


def describe_rebuild(drive: api.DriveInfo) -> WorkLeft:
    """Describes the stage of a new drive's rebuild."""
    if drive.state in {"hung", "faulty", "missing", "exhausted", "wrong"}:
        return WorkLeft(f"waiting, because the new drive is {drive.state}: {drive.reason}")
    if drive.state == "coming":
        return WorkLeft("waiting for the new drive to get its position")
    if not drive.votes:
        return WorkLeft("copying object metadata")
    if not drive.missing_shards:
        return WorkLeft("looking for missing shards")
    return WorkLeft(f"shards to rebuild: {drive.missing_shards:,}", drive.missing_shards)


def print_drive_retirement(plan: api.DriveRetirement) -> None:
    """Prints what `drive retire` is about to do."""
    old = plan.old
    name = name_drive(plan.old)
    if plan.has_begun:
        paragraph(f"{name} is already being retired")
    elif not plan.moves:
        paragraph(f"{name} holds no objects, so it is removed from node {old.node_name} at once")
    else:
        paragraph(
            f"The data of {name} moves to the other drives. It serves that data until they have all of it."
        )
    if old.removal_warning:
        print_warning(old.removal_warning)


def print_node_retirement(name: str, plans: list[NodeRetirement]) -> None:
    """Prints what `node retire` is about to do. There is one plan for each node that the name stands for."""
    positions = sum(plan.positions for plan in plans)
    paragraph(
        f"The data of node {name} moves to the other nodes."
        if positions
        else f"Node {name} holds no objects."
    )
    risks = [
        (degraded.tolerates, degraded.tolerates_then)
        for plan in plans
        for degraded in plan.degraded_sets
    ]
    if risks:
        paragraph(_describe_risk(*min(risks)))
    elif positions:
        paragraph("Its drives serve their data until the others have all of it.")
