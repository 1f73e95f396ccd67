"""Commands about the layout: which drives form which sets."""

from pathlib import Path

import click

from cli.asking import ask, show, tell
from cli.options import JSON, STATE
from cli.output import topology as render_topology

_ERASURE = click.option(
    "--erasure",
    metavar="K+M",
    default="",
    help="Erasure code of the new sets, for example 8+4. Default: that of the first sets.",
)


@click.group()
def layout() -> None:
    """Look at which drives form which sets, and let free drives form new ones."""


@layout.command("show")
@STATE
@JSON
def layout_show(*, state: Path | None, as_json: bool) -> None:
    """The sets with their nodes, the system set, and drives that have no place yet."""
    show(ask(state, "/layout"), render_topology.layout_table, as_json=as_json)


@layout.command("plan")
@_ERASURE
@STATE
@JSON
def layout_plan(*, erasure: str, state: Path | None, as_json: bool) -> None:
    """What the free drives would form now, and what the next set lacks. Changes nothing."""
    show(ask(state, "/layout/plan", erasure=erasure), render_topology.plan, as_json=as_json)


@layout.command("apply")
@_ERASURE
@STATE
@JSON
def layout_apply(*, erasure: str, state: Path | None, as_json: bool) -> None:
    """Form what `plan` shows now.

    Unless `layout auto` is off, the cluster forms sets with the default code by itself, ten seconds after the last
    drive was added.
    """
    show(tell(state, "/layout/apply", erasure=erasure), render_topology.applied, as_json=as_json)


@layout.command("auto")
@click.argument("wanted", metavar="on|off", type=click.Choice(["on", "off"]))
@STATE
@JSON
def layout_auto(*, wanted: str, state: Path | None, as_json: bool) -> None:
    """Whether free drives form sets without `layout apply`. It is on in a new cluster.

    Turn it off before you add drives or nodes, to review the plan, to choose another erasure code, or to keep spares.
    """
    show(tell(state, "/layout/auto", auto=wanted), render_topology.auto_grow, as_json=as_json)


@layout.command("remove")
@click.argument("names", metavar="SET|POOL...", nargs=-1, required=True)
@STATE
@JSON
def layout_remove(*, names: tuple[str, ...], state: Path | None, as_json: bool) -> None:
    """Remove sets that no bucket has used yet, and turn automatic growth off. Their drives become free."""
    done = tell(state, "/layout/remove", names=" ".join(names))
    show(done, render_topology.removed, as_json=as_json)


@layout.command("history")
@STATE
@JSON
def layout_history(*, state: Path | None, as_json: bool) -> None:
    """How the layout came to be what it is: the last hundred changes."""
    show(ask(state, "/layout/history"), render_topology.history, as_json=as_json)
