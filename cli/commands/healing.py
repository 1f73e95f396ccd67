"""Commands about upkeep: the repair of shards, and the check of all stored data."""

from pathlib import Path

import click

from cli.asking import ask, show, tell
from cli.options import JSON, STATE
from cli.output import healing as render_upkeep


@click.group()
def heal() -> None:
    """See what has to be repaired; pause, resume and slow down upkeep on all nodes."""


@heal.command("status")
@STATE
@JSON
def heal_status(*, state: Path | None, as_json: bool) -> None:
    """Show which drives lack shards, and whether upkeep may run."""
    show(ask(state, "/heal"), render_upkeep.heal_table, as_json=as_json)


@heal.command("pause")
@STATE
@JSON
def heal_pause(*, state: Path | None, as_json: bool) -> None:
    """Stop repairs and checks on all nodes, until `resume`. Restarts do not end the pause."""
    show(tell(state, "/heal/pause"), render_upkeep.orders, as_json=as_json)


@heal.command("resume")
@STATE
@JSON
def heal_resume(*, state: Path | None, as_json: bool) -> None:
    """Let repairs and checks go on."""
    show(tell(state, "/heal/resume"), render_upkeep.orders, as_json=as_json)


@heal.command("speed")
@click.argument("speed", metavar="MIB_PER_SECOND|max")
@STATE
@JSON
def heal_speed(*, speed: str, state: Path | None, as_json: bool) -> None:
    """Limit what upkeep reads and writes on each drive. With `max` it takes what clients leave."""
    show(tell(state, "/heal/speed", mib_per_second=speed), render_upkeep.orders, as_json=as_json)


@click.group()
def scrub() -> None:
    """Have all stored data checked now, and see how old the oldest check is."""


@scrub.command("start")
@STATE
@JSON
def scrub_start(*, state: Path | None, as_json: bool) -> None:
    """Check all data on all drives now, as fast as clients allow. Without this it takes `healing.scrub_days`."""
    show(tell(state, "/scrub/start"), render_upkeep.scrub_started, as_json=as_json)


@scrub.command("status")
@STATE
@JSON
def scrub_status(*, state: Path | None, as_json: bool) -> None:
    """Show for each drive how far its check is, when it ends, and what it has found."""
    show(ask(state, "/scrub"), render_upkeep.scrub_table, as_json=as_json)
