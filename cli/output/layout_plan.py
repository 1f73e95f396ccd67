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
            short_id(one.drive) if one.drive else "new",
            one.node_name,
            *map(format_size, (one.capacity, one.stored_bytes, one.full_bytes)),
        )
        for one in plan.drives
    ]
    table(("drive", "node", "size", "will hold", "when the store is full"), cells)
    paragraph(f"About {format_size(plan.moved_bytes)} will move.")
    if any(one.stored_bytes > one.capacity for one in plan.drives):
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
    on_the_way = {"on the way": plan.on_the_way} if plan.on_the_way != plan.after else {}
    before = f"now ({plan.code_before})"
    after = f"afterwards ({plan.code})"
    _print_outlooks({before: plan.before, **on_the_way, after: plan.after})
    if plan.new_drives:
        paragraph(f"The store begins to use {plural(plan.new_drives, 'new drive')}.")
    paragraph(
        f"Up to {format_size(plan.rewritten_bytes)} will be rewritten, while clients continue to work."
    )
    for warning in plan.warnings:
        print_warning(warning)


def _print_outlooks(columns: Mapping[str, Outlook]) -> None:
    outlooks = columns.values()
    shares_disks = any(one.tolerates_disks not in {None, one.tolerates_drives} for one in outlooks)
    drives = [str(one.tolerates_drives) for one in outlooks]
    losses = [("drives that may fail", *drives)]
    if shares_disks:
        losses = [
            ("disks that may fail", *(str(one.tolerates_disks) for one in outlooks)),
            ("directories that may fail", *drives),
        ]
    rows = [
        ("usable space", *(format_size(one.usable_bytes) for one in outlooks)),
        *losses,
        ("machines that may fail", *(str(one.tolerates_machines) for one in outlooks)),
    ]
    if all(one.tolerates_zones is not None for one in outlooks):
        rows.append(("zones that may fail", *(str(one.tolerates_zones) for one in outlooks)))
    table(("store", *columns), rows)
    if shares_disks:
        paragraph(
            "Some drives are directories on the same disk, so they fail together. So do those whose indexes share one."
        )
