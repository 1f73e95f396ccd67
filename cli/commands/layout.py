"""`storectl layout`: shows and changes which drives form which erasure sets."""

from pathlib import Path

import click

from cli.client import call_node
from cli.commands.options import JSON, STATE
from cli.output import topology as output
from cli.output.console import show
from cluster.admin.api import layout as api

_ERASURE = click.option(
    "--erasure",
    metavar="K+M",
    default="",
    help="The erasure code of the new sets, such as 8+4. The default is that of the first sets.",
)


@click.group()
def layout() -> None:
    """Show the erasure sets, and form new ones from free drives."""


@layout.command("show")
@STATE
@JSON
def layout_show(*, state: Path | None, as_json: bool) -> None:
    """Show the erasure sets with their nodes, the system set, and the free drives."""
    show(call_node(state, api.GetLayout()), output.print_layout, as_json=as_json)


@layout.command("plan")
@_ERASURE
@STATE
@JSON
def layout_plan(*, erasure: str, state: Path | None, as_json: bool) -> None:
    """Show which sets the free drives can form, without changing anything."""
    show(call_node(state, api.PlanLayout(erasure)), output.print_growth_plan, as_json=as_json)


@layout.command("apply")
@_ERASURE
@STATE
@JSON
def layout_apply(*, erasure: str, state: Path | None, as_json: bool) -> None:
    """Form the sets that `layout plan` shows.

    Sets never form automatically. A set cannot be removed once it is in use, which on a busy cluster takes seconds.
    """
    show(call_node(state, api.ApplyLayout(erasure)), output.print_growth, as_json=as_json)


@layout.command("auto")
@click.argument("wanted", metavar="on|off", type=click.Choice(["on", "off"]))
@STATE
@JSON
def layout_auto(*, wanted: str, state: Path | None, as_json: bool) -> None:
    """Keep nodes of version 1.0 from forming sets automatically.

    Later versions never do, so `on` is refused. Use `layout apply` instead.
    """
    done = call_node(state, api.SetAutoGrowth(auto_grow=wanted == "on"))
    show(done, output.print_auto_growth, as_json=as_json)


@layout.command("remove")
@click.argument("names", metavar="SET|POOL...", nargs=-1, required=True)
@STATE
@JSON
def layout_remove(*, names: tuple[str, ...], state: Path | None, as_json: bool) -> None:
    """Remove sets that no bucket has used yet.

    Their drives become free.
    """
    show(call_node(state, api.RemoveSets(names)), output.print_removed_sets, as_json=as_json)


@layout.command("history")
@STATE
@JSON
def layout_history(*, state: Path | None, as_json: bool) -> None:
    """Show the last hundred changes of the layout."""
    show(call_node(state, api.ListLayoutHistory()), output.print_history, as_json=as_json)
