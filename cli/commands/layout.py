"""`storectl layout`: shows which drives form which erasure sets."""

from pathlib import Path

import click

from cli.client import call_node
from cli.commands.options import JSON, STATE, YES, absolute_drive, confirm
from cli.output import topology as output
from cli.output.console import paragraph, show
from cli.output.layout_plan import print_layout_plan
from cli.output.text import parse_size
from cluster.admin.api import layout as api
from cluster.admin.api.layout_plan import ImaginedDrive, PlanLayout


@click.group()
def layout() -> None:
    """Show where data is placed, and plan to add or remove drives."""


@layout.command("show")
@STATE
@JSON
def layout_show(*, state: Path | None, as_json: bool) -> None:
    """Show the erasure sets with their nodes, the system set, and the drives that hold no objects."""
    show(call_node(state, api.GetLayout()), output.print_layout, as_json=as_json)


@layout.command("plan")
@click.option(
    "--add", multiple=True, metavar="NODE:SIZE", help="Assume a further drive, such as store4:4TB."
)
@click.option("--remove", multiple=True, metavar="DRIVE", help="Assume that this drive is retired.")
@STATE
@JSON
def layout_plan(
    *, add: tuple[str, ...], remove: tuple[str, ...], state: Path | None, as_json: bool
) -> None:
    """Show the usable space and the tolerance with all drives in use, or with other drives.

    Nothing is changed. A NODE that does not exist stands for a new machine.
    """
    request = PlanLayout(tuple(map(_parse_drive, add)), tuple(map(absolute_drive, remove)))
    show(call_node(state, request), print_layout_plan, as_json=as_json)


def _parse_drive(text: str) -> ImaginedDrive:
    node, _, size = text.rpartition(":")
    if not node:
        raise click.BadParameter(
            f"{text!r} is not NODE:SIZE, such as store4:4TB", param_hint="--add"
        )
    try:
        return ImaginedDrive(node, parse_size(size))
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint="--add") from error


@layout.command("apply")
@YES
@STATE
@JSON
def layout_apply(*, yes: bool, state: Path | None, as_json: bool) -> None:
    """Begin to move data to all new drives now.

    A store with parity does this by itself. One without parity waits for this command, because each further drive makes
    a loss of data more likely. So does a store whose usable space a small new machine would greatly reduce.
    """
    if not as_json:
        paragraph("All new drives get their share of the data, while clients continue to work.")
    confirm(yes=yes)
    text = "the new drives are being filled: `storectl layout show` shows the progress"
    show(call_node(state, api.ApplyLayout()), lambda _: paragraph(text), as_json=as_json)


@layout.command("history")
@STATE
@JSON
def layout_history(*, state: Path | None, as_json: bool) -> None:
    """Show the last hundred changes of the layout."""
    show(call_node(state, api.ListLayoutHistory()), output.print_history, as_json=as_json)
