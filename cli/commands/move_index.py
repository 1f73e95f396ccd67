"""`storectl drive move-index`: moves the indexes of drives to SSDs, and back."""

import time
from pathlib import Path

import click

from cli.client import call_node
from cli.commands.options import JSON, STATE, TARGET_NODE, YES, absolute_drive, confirm
from cli.output.console import paragraph, print_warning, show
from cli.output.text import format_size
from cluster.admin.api.indexes import IndexMoves, MoveIndexes, PlanIndexMoves

_POLL_SECONDS = 1.0


@click.command("move-index")
@click.argument("names", nargs=-1, metavar="[DRIVE]...")
@TARGET_NODE
@click.option(
    "--to", default="", metavar="DIR", help="Use only this one of node.index_directories."
)
@click.option("--back", is_flag=True, help="Move the indexes back to their drives.")
@click.option(
    "--force",
    is_flag=True,
    help="Accept that the loss of one SSD loses data, or that requests fail while an index is copied.",
)
@YES
@STATE
@JSON
def drive_move_index(
    *,
    names: tuple[str, ...],
    node: str,
    to: str,
    back: bool,
    force: bool,
    yes: bool,
    state: Path | None,
    as_json: bool,
) -> None:
    """Move the indexes of drives to the SSDs in node.index_directories, or back.

    Without DRIVE, it moves those of all drives of one node. One drive at a time leaves service while its index is
    copied, and only when the store can do without it. If the command is interrupted, run it again.
    """
    if to and state:  # the paths of a remote node are passed on as they are
        to = str(Path(to).absolute())
    fields = (tuple(map(absolute_drive, names)), node, to, back, force)
    plan = call_node(state, PlanIndexMoves(*fields))
    shown = ""
    if not as_json:
        _print_plan(plan)
    if plan.moves or plan.activity:
        confirm(yes=yes)
    while activity := call_node(state, MoveIndexes(*fields)).activity:
        if activity == shown:
            time.sleep(_POLL_SECONDS)  # noqa: TID251 - a command has no event loop
        elif not as_json:
            paragraph(activity)
        shown = activity
    show(plan, lambda _: paragraph("The indexes are in place."), as_json=as_json)


def _print_plan(plan: IndexMoves) -> None:
    if plan.activity:
        paragraph(f"An earlier command is still {plan.activity}. This one continues afterwards.")
    for move in plan.moves:
        target = move.directory or "its drive"
        paragraph(f"The index of {move.path} ({format_size(move.size_bytes)}) moves to {target}.")
    if plan.moved_bytes:
        paragraph(f"About {format_size(plan.moved_bytes)} of shards first move between the drives.")
    for warning in plan.warnings:
        print_warning(warning)
