"""Commands about the layout: which drives form which sets."""

from pathlib import Path

import click

from cli import render_topology
from cli.asking import ask, show, tell
from cli.options import JSON, STATE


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
@STATE
@JSON
def layout_plan(*, state: Path | None, as_json: bool) -> None:
    """What the free drives would form now, and what the next set lacks. Changes nothing."""
    show(ask(state, "/layout/plan"), render_topology.plan, as_json=as_json)


@layout.command("apply")
@STATE
@JSON
def layout_apply(*, state: Path | None, as_json: bool) -> None:
    """Form what `plan` shows now. The cluster does it by itself when no drives have come for ten seconds."""
    show(tell(state, "/layout/apply"), render_topology.applied, as_json=as_json)


@layout.command("history")
@STATE
@JSON
def layout_history(*, state: Path | None, as_json: bool) -> None:
    """How the layout came to be what it is: the last hundred changes."""
    show(ask(state, "/layout/history"), render_topology.history, as_json=as_json)
