"""Prints the output of `layout plan` and `layout code`."""

from collections.abc import Mapping

from cli.output.console import paragraph, print_warning, short_id, table
from cli.output.text import format_size, plural
from cluster.admin.api.layout_plan import CodePlan, LayoutPlan, Outlook


def print_layout_plan(plan: LayoutPlan) -> None:
    """Prints the store before and after, what each drive will hold, and what to buy next."""
    _print_outlooks({"now": plan.before, "afterwards": plan.after})
    cells = [
        (
            short_id(drive.drive) if drive.drive else "new",
            drive.node_name,
            *map(format_size, (drive.capacity, drive.stored_bytes, drive.full_bytes)),
        )
        for drive in plan.drives
    ]
    table(("drive", "node", "size", "will hold", "when the store is full"), cells)
    paragraph(f"About {format_size(plan.moved_bytes)} will move.")
    if any(drive.stored_bytes > drive.capacity for drive in plan.drives):
        paragraph("the present data would not fit", label="warning: ", colour="yellow")
    if (advice := plan.buy_next) is not None:
        place = f"node {advice.node_name}" if advice.node_name else "a new machine"
        if advice.zone != "":
            place += f" in zone {advice.zone}" if advice.zone else " in a new zone"
        paragraph(
            f"Some space cannot be used. A drive of {format_size(advice.capacity)} in {place} would add "
            f"{format_size(advice.gain_bytes)} of usable space."
        )


def print_code_plan(plan: CodePlan) -> None:
    """Prints the store before, during and after a change of the erasure code."""
    outlooks = {f"now ({plan.code_before})": plan.before}
    if plan.on_the_way != plan.after:
        outlooks["on the way"] = plan.on_the_way
    outlooks[f"afterwards ({plan.code})"] = plan.after
    _print_outlooks(outlooks)
    if plan.new_drives:
        paragraph(f"The store begins to use {plural(plan.new_drives, 'new drive')}.")
    paragraph(
        f"Up to {format_size(plan.rewritten_bytes)} will be rewritten, while clients continue to work."
    )
    for warning in plan.warnings:
        print_warning(warning)


def _print_outlooks(columns: Mapping[str, Outlook]) -> None:
    outlooks = columns.values()
    shares_disks = any(
        outlook.tolerates_disks not in {None, outlook.tolerates_drives} for outlook in outlooks
    )
    drives = [str(outlook.tolerates_drives) for outlook in outlooks]
    losses = [("drives that may fail", *drives)]
    if shares_disks:
        losses = [
            ("disks that may fail", *(str(outlook.tolerates_disks) for outlook in outlooks)),
            ("directories that may fail", *drives),
        ]
    rows = [
        ("usable space", *(format_size(outlook.usable_bytes) for outlook in outlooks)),
        *losses,
        ("machines that may fail", *(str(outlook.tolerates_machines) for outlook in outlooks)),
    ]
    if all(outlook.tolerates_zones is not None for outlook in outlooks):
        rows.append(
            ("zones that may fail", *(str(outlook.tolerates_zones) for outlook in outlooks))
        )
    table(("store", *columns), rows)
    if shares_disks:
        paragraph(
            "Some drives are directories on the same disk, so they fail together. So do those whose indexes share one."
        )
