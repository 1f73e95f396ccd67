"""Commands about nodes: let others join, see who is there, and take one out."""

import re
from pathlib import Path

import click

from cli import exits
from cli.asking import ask, show, tell
from cli.commands.drive_progress import follow
from cli.commands.drives import NO_WAIT, YES, confirm
from cli.exits import fail
from cli.options import JSON, STATE
from cli.output import topology as render_topology
from cli.output.drives import leaving, node_retirement

_UNITS = {"s": 1, "m": 60, "h": 3600, "d": 86400}


@click.command("token")
@click.option(
    "--uses", type=int, default=1, show_default=True, help="How many nodes may join with it."
)
@click.option(
    "--expires", default="1h", show_default=True, metavar="TIME", help="For example 30m, 12h or 2d."
)
@STATE
def node_token(*, uses: int, expires: str, state: Path | None) -> None:
    """Print a token that lets new nodes join, and nothing else. Keep it as secret as a password until it expires."""
    match = re.fullmatch(r"(\d+)([smhd])", expires)
    if match is None:
        fail(f"--expires {expires}: write a number and s, m, h or d", exits.USAGE)
    seconds = int(match[1]) * _UNITS[match[2]]
    print(tell(state, "/node/token", uses=str(uses), seconds=str(seconds))["token"])


@click.command("list")
@STATE
@JSON
def node_list(*, state: Path | None, as_json: bool) -> None:
    """The nodes as the asked one sees them: whether they answer, and how far their clocks are ahead."""
    show(ask(state, "/nodes"), render_topology.nodes, as_json=as_json)


@click.command("accept-clock")
@STATE
@JSON
def node_accept_clock(*, state: Path | None, as_json: bool) -> None:
    """Confirm that this node's clock is right after it has jumped.

    The node then expires objects and uploads again, and ends retention periods, by the new time.
    """
    done = tell(state, "/node/accept-clock")
    if doubt := done["doubt"]:
        fail(doubt, exits.CONFIG)
    show(done, render_topology.accepted_clock, as_json=as_json)


@click.command("remove")
@click.argument("name", metavar="NODE")
@YES
@STATE
@JSON
def node_remove(*, name: str, yes: bool, state: Path | None, as_json: bool) -> None:
    """Take a node out of the cluster for good. Refused while its drives are in sets.

    NODE is a name from `node list`, a peer address, or an id.
    """
    listed = ", ".join(row["name"] for row in ask(state, "/node/remove", node=name))
    if not as_json:
        print(f"This removes {listed} for good. To join again, a node needs empty drives.")
    confirm(yes=yes)
    done = tell(state, "/node/remove", node=name)
    show(done, lambda _: print(f"node {name} is no longer a member"), as_json=as_json)


@click.command("retire")
@click.argument("name", metavar="NODE")
@YES
@NO_WAIT
@click.option(
    "--stop", is_flag=True, help="Move nothing more away; the same command without it goes on."
)
@STATE
@JSON
def node_retire(
    *, name: str, yes: bool, no_wait: bool, stop: bool, state: Path | None, as_json: bool
) -> None:
    """Empty a node: the places of its drives move to free drives of others, one after the other.

    Clients go on. A node that is dead is replaced in the same way. Then `node remove` takes it out. NODE is a name
    from `node list`, a peer address, or an id.
    """
    nodes = [str(row["node"]) for row in ask(state, "/node", node=name)]
    if stop:
        left = [tell(state, "/node/keep", node=one) for one in nodes]
        show(left, lambda _: print(f"node {name} keeps what it has"), as_json=as_json)
        return
    planned = [ask(state, "/node/retire", node=one) for one in nodes]
    if not as_json:
        leaving(name, planned)
    confirm(yes=yes)
    left = [tell(state, "/node/retire", node=one) for one in nodes]

    def look() -> str | None:
        nonlocal left
        left = [ask(state, "/node/retire", node=one) for one in nodes]
        return next((node_retirement(one) for one in left if not one["is_empty"]), None)

    if not no_wait:
        follow(
            look,
            f"nothing needs node {name} any more. Stop it, if it runs, then: storectl node remove {name}",
            quiet=as_json,
        )
    if as_json:
        show(left, lambda _: None, as_json=True)
