"""The commands of `storectl node` that talk to a running node: joining, maintenance, retirement and removal."""

import math
import random
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Literal

import click
from msgspec import UNSET

from cli import exits
from cli.client import call_node
from cli.commands.options import JSON, NO_WAIT, STATE, TARGET_NODE, YES, confirm, duration_option
from cli.exits import fail
from cli.output.console import WorkLeft, follow_progress, paragraph, print_json, show, warn
from cli.output.drives import print_node_retirement
from cli.output.text import format_time, print_line
from cli.output.topology import print_nodes
from cluster.admin.api import nodes as api

_MAINTENANCE_SECONDS = 60.0
_RETRY_SECONDS = 1.0
_WAIT = click.option("--wait", is_flag=True, help="Wait without a limit until the node can stop.")


@click.command("token")
@click.option(
    "--uses", type=int, default=1, show_default=True, help="How many nodes may join with it."
)
@duration_option("--expires", "How long it is valid, such as 30m, 12h or 2d.", "1h")
@STATE
def node_token(*, uses: int, expires: int, state: Path | None) -> None:
    """Print a token with which new nodes can join.

    Keep it as secret as a password until it expires.
    """
    print_line(call_node(state, api.CreateJoinToken(uses, expires)).token)


@click.command("list")
@STATE
@JSON
def node_list(*, state: Path | None, as_json: bool) -> None:
    """List the nodes with their states, connections and clock offsets."""
    show(call_node(state, api.ListNodes()), print_nodes, as_json=as_json)


@click.command("accept-clock")
@TARGET_NODE
@STATE
@JSON
def node_accept_clock(*, node: str, state: Path | None, as_json: bool) -> None:
    """Confirm that a node's clock is right after a jump or a downtime.

    The node then uses the new time at once to expire objects and uploads, and to end retention periods. Otherwise it
    waits for as long as the jump or the downtime. If all nodes wait, confirm a majority, and the others follow.
    """
    clock = call_node(state, api.AcceptClock(node))
    if clock.doubt:
        fail(clock.doubt, exits.CONFIG)
    text = f"the node trusts its clock, which shows {format_time(clock.wall_ms)} UTC"
    show(clock, lambda _: paragraph(text), as_json=as_json)


def _find_nodes(state: Path | None, typed: str) -> tuple[list[str], str]:
    """Returns the id of the named node or the ids of all nodes of the named machine, and the name to show."""
    rows = call_node(state, api.FindNodes(typed))
    name = rows[0].name if len(rows) == 1 else typed
    return [str(row.node) for row in rows], name


@click.command("remove")
@click.argument("name", metavar="NODE")
@YES
@STATE
@JSON
def node_remove(*, name: str, yes: bool, state: Path | None, as_json: bool) -> None:
    """Remove a node from the cluster permanently.

    NODE is a name from `node list`, a peer address, an id, or the name of a machine. The command is refused while the
    node's drives hold data: use `node retire` first.
    """
    nodes, name = _find_nodes(state, name)
    listed = ", ".join(call_node(state, api.PlanNodeRemoval(node)).name for node in nodes)
    if not as_json:
        paragraph(f"This removes {listed} permanently. To join again, a node needs empty drives.")
    confirm(yes=yes)
    done = [call_node(state, api.RemoveNode(node)) for node in nodes]
    show(done, lambda _: paragraph(f"node {name} is no longer a member"), as_json=as_json)


@click.command("revoke")
@click.argument("name", metavar="NODE")
@YES
@click.option("--force", is_flag=True, help="Do not check whether objects would be lost.")
@STATE
@JSON
def node_revoke(*, name: str, yes: bool, force: bool, state: Path | None, as_json: bool) -> None:
    """Shut a stolen node out at once, and rebuild its data later.

    The node may be running. It can never return, and rotations no longer wait for it. The command is refused if the
    other nodes would have no quorum. NODE is a name from `node list`, a peer address, an id, or the name of a machine.
    """
    plan = call_node(state, api.PlanNodeRevocation(name, force))
    listed = ", ".join(plan.names)
    if not as_json:
        paragraph(f"This shuts {listed} out permanently. To join again, a node needs empty drives.")
        if plan.holds_data:
            paragraph("The store survives fewer failures, or none, until that data is rebuilt.")
        paragraph(
            "Join tokens, and the cluster secrets of the remaining members, will admit no more nodes. Make the next "
            "cluster secret afterwards, because the store cannot refuse one that only a revoked node has used."
        )
    for warning in plan.warnings:
        warn(warning)
    confirm(yes=yes)
    text = (
        f"The cluster now refuses {listed}. Next, replace the secrets with `storectl key rotate --root` and "
        "`storectl cluster rotate master-key authority --backup FILE`."
    )
    show(call_node(state, api.RevokeNode(name, force)), lambda _: paragraph(text), as_json=as_json)


@click.command("retire")
@click.argument("name", metavar="NODE")
@YES
@NO_WAIT
@click.option("--stop", is_flag=True, help="Stop the retirement. It can be started again later.")
@click.option(
    "--force", is_flag=True, help="Accept that the store survives fewer failures afterwards."
)
@STATE
@JSON
def node_retire(
    *,
    name: str,
    yes: bool,
    no_wait: bool,
    stop: bool,
    force: bool,
    state: Path | None,
    as_json: bool,
) -> None:
    """Move all data of a node to the other nodes.

    Clients continue to work meanwhile. A node that is permanently lost is replaced in
    the same way. Afterwards, remove the node with `node remove`. NODE is a name from `node list`, a peer address, an
    id, or the name of a machine.
    """
    nodes, name = _find_nodes(state, name)
    if stop:
        kept = [call_node(state, api.CancelNodeRetirement(node)) for node in nodes]
        show(kept, lambda _: paragraph(f"node {name} keeps its remaining drives"), as_json=as_json)
        return
    is_machine = len(nodes) > 1
    plans = [call_node(state, api.PlanNodeRetirement(node, is_machine, force)) for node in nodes]
    if not as_json:
        print_node_retirement(name, plans)
    confirm(yes=yes)
    progress = [call_node(state, api.RetireNode(node, force)) for node in nodes]

    def poll() -> WorkLeft | None:
        progress[:] = [
            call_node(state, api.PlanNodeRetirement(node, force=force)) for node in nodes
        ]
        if not all(plan.is_draining or plan.is_empty for plan in progress):
            fail("the retirement has been cancelled", exits.FAILED)
        if count := sum(plan.positions for plan in progress):
            return WorkLeft(f"pieces of data left on node {name}: {count}", count)
        is_empty = all(plan.is_empty for plan in progress)
        return None if is_empty else WorkLeft("rebuilding the last drives", 0)

    if not no_wait:
        end = f"node {name} is no longer needed. Stop it if it is running, then run: storectl node remove {name}"
        follow_progress(poll, end, quiet=as_json)
    if as_json:
        print_json(progress)


def _timeout(default: float) -> Callable[[Callable[..., None]], Callable[..., None]]:
    return click.option(
        "--timeout",
        type=click.FloatRange(min=0),
        metavar="SECONDS",
        help=f"Give up after this time.  [default: {default:g}; no limit with --wait]",
    )


@click.command("ok-to-stop")
@click.argument("name", metavar="[NODE]", default="")
@click.option("--zone", metavar="ZONE", default="", help="Check all nodes of this zone together.")
@_WAIT
@_timeout(0)
@STATE
@JSON
def node_ok_to_stop(
    *, name: str, zone: str, wait: bool, timeout: float | None, state: Path | None, as_json: bool
) -> None:
    """Check that all objects stay readable and writable without a node.

    The exit status is 1 if they do not. NODE is a name from `node list`, a peer address, an id, or the name of a
    machine; the default is the node that is asked. Nothing is changed or reserved, so before a restart use `node
    maintenance on`, which makes the same check.
    """
    seconds = _choose_timeout(timeout, wait=wait, default=0)
    verdict = _retry(lambda: call_node(state, api.CheckNodeStop(name, zone or UNSET)), seconds)
    subject = f"node {verdict.name}"
    if zone:
        subject = f"zone {zone}"
    elif len(verdict.names) > 1:
        subject = f"machine {name} ({', '.join(verdict.names)})"
    show(verdict, lambda _: paragraph(_describe(verdict, subject)), as_json=as_json)
    if not verdict.ok:
        sys.exit(exits.FAILED)


@click.command("maintenance")
@click.argument("wanted", metavar="on|off", type=click.Choice(["on", "off"]))
@TARGET_NODE
@_WAIT
@_timeout(_MAINTENANCE_SECONDS)
@click.option("--force", is_flag=True, help="Do not check whether a stop would fail requests.")
@STATE
@JSON
def node_maintenance(
    *,
    wanted: Literal["on", "off"],
    node: str,
    wait: bool,
    timeout: float | None,
    force: bool,
    state: Path | None,
    as_json: bool,
) -> None:
    """Prepare a node for a stop that fails no request.

    The exit status is 1 if that is not possible. In maintenance the node continues to serve, but /-/ready answers 503,
    new objects are stored without its drives, and other nodes do not count on it. `off` or a restart ends maintenance.
    """
    is_checked = wanted == "on" and not force
    if not is_checked and (wait or timeout is not None):
        fail("--wait and --timeout can only be used with `on`, and not with --force", exits.USAGE)
    seconds = _choose_timeout(timeout, wait=wait, default=_MAINTENANCE_SECONDS)
    verdict = _retry(lambda: call_node(state, api.SetMaintenance(wanted, force, node)), seconds)
    subject = f"node {verdict.name}"
    if not verdict.ok:
        refusal = _describe(verdict, subject)
        again = "" if verdict.is_permanent else "--wait waits until it can; "
        fail(f"{refusal}. {again}--force begins maintenance anyway", exits.FAILED)
    can_stop = f": {subject} can be stopped" if is_checked else ""
    show(verdict, lambda _: paragraph(f"maintenance is {wanted}{can_stop}"), as_json=as_json)


def _choose_timeout(timeout: float | None, *, wait: bool, default: float) -> float:
    """Returns the seconds to keep trying, given the options --timeout and --wait."""
    if timeout is not None:
        return timeout
    return math.inf if wait else default


def _retry[V: api.StopVerdict](attempt: Callable[[], V], seconds: float) -> V:
    """Repeats an attempt until it succeeds, can never succeed, or the time is up. Returns its last verdict."""
    deadline = time.monotonic() + seconds  # noqa: TID251 - a command has no event loop
    reason = ""
    while True:
        verdict = attempt()
        if verdict.ok or verdict.is_permanent or time.monotonic() >= deadline:  # noqa: TID251
            return verdict
        if verdict.reason != reason:
            reason = verdict.reason
            print_line(f"waiting: {reason}", file=sys.stderr, flush=True)
        # The jitter keeps two nodes that have asked at the same moment from colliding again.
        time.sleep(_RETRY_SECONDS * random.uniform(0.5, 1.5))  # noqa: TID251, S311


def _describe(verdict: api.StopVerdict, subject: str) -> str:
    if verdict.ok:
        remark = f": {verdict.reason}" if verdict.reason else ""
        return f"{subject} can be stopped{remark}"
    when = "" if verdict.is_permanent else " now"
    return f"{subject} cannot be stopped{when} without failing requests: {verdict.reason}"
