"""Prints the output of `layout plan`."""

from cli.output.console import paragraph, short_id, table
from cli.output.text import format_size
from cluster.admin.api.layout_plan import LayoutPlan


def print_layout_plan(plan: LayoutPlan) -> None:
    """Prints the store before and after, what each drive will hold, and what to buy next."""
    both = plan.before, plan.after
    shares_disks = any(one.tolerates_disks not in {None, one.tolerates_drives} for one in both)
    drives = [str(one.tolerates_drives) for one in both]
    losses = [("drives that may fail", *drives)]
    if shares_disks:
        losses = [
            ("disks that may fail", *(str(one.tolerates_disks) for one in both)),
            ("directories that may fail", *drives),
        ]
    rows = [
        ("usable space", *(format_size(one.usable_bytes) for one in both)),
        *losses,
        ("machines that may fail", *(str(one.tolerates_machines) for one in both)),
    ]
    table(("store", "now", "afterwards"), rows)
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
    if shares_disks:
        paragraph("Some drives are directories on the same disk, so they fail together.")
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
