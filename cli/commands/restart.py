"""Commands for restarts: ask whether a node can stop without failing requests, and prepare it for that."""

import math
import random
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import click

from cli import exits
from cli.asking import ask, show, tell
from cli.exits import fail
from cli.options import JSON, STATE

_MAINTENANCE_SECONDS = 60.0
_POLL_SECONDS = 1.0
_WAIT = click.option("--wait", is_flag=True, help="Wait until the node can stop, however long.")


def _timeout(default: float) -> Callable[[Callable[..., None]], Callable[..., None]]:
    return click.option(
        "--timeout",
        type=click.FloatRange(min=0),
        metavar="SECONDS",
        help=f"Give up after this time.  [default: {default:g}; no limit with --wait]",
    )


@click.command("ok-to-stop")
@click.argument("name", metavar="[NODE]", default="")
@_WAIT
@_timeout(0)
@STATE
@JSON
def node_ok_to_stop(
    *, name: str, wait: bool, timeout: float | None, state: Path | None, as_json: bool
) -> None:
    """Check that all objects stay readable and writable without a node. The exit status is 1 if they do not.

    NODE is a name from `node list`, a peer address, or an id; by default the node of --state. Nothing is changed or
    reserved: before a restart use `node maintenance on`, which makes the same check.
    """
    seconds = timeout if timeout is not None else math.inf if wait else 0
    answer = _poll(lambda: ask(state, "/node/ok-to-stop", node=name), seconds)
    show(answer, lambda _: print(_describe(answer)), as_json=as_json)
    if not answer["ok"]:
        sys.exit(exits.FAILED)


@click.command("maintenance")
@click.argument("wanted", metavar="on|off", type=click.Choice(["on", "off"]))
@_WAIT
@_timeout(_MAINTENANCE_SECONDS)
@click.option("--force", is_flag=True, help="Do not check whether a stop would fail requests.")
@STATE
@JSON
def node_maintenance(
    *,
    wanted: str,
    wait: bool,
    timeout: float | None,
    force: bool,
    state: Path | None,
    as_json: bool,
) -> None:
    """Prepare this node for a stop that fails no request. Refused, with exit status 1, if that is not possible.

    In maintenance the node serves on, but /-/ready answers 503, new objects do without its drives, and other nodes know
    that they cannot count on it. `off` or a restart ends it.
    """
    if (wanted == "off" or force) and (wait or timeout is not None):
        fail("--wait and --timeout go only with `on`, and not with --force", exits.USAGE)
    seconds = timeout if timeout is not None else math.inf if wait else _MAINTENANCE_SECONDS
    arguments = {"maintenance": wanted, "force": "yes" if force else "no"}
    answer = _poll(lambda: tell(state, "/node/maintenance", **arguments), seconds)
    if not answer["ok"]:
        again = "" if answer["is_permanent"] else "--wait waits until it can; "
        fail(f"{_describe(answer)}. {again}--force begins maintenance anyway", exits.FAILED)
    can_stop = f": node {answer['name']} can be stopped" if wanted == "on" and not force else ""
    show(answer, lambda _: print(f"maintenance is {wanted}{can_stop}"), as_json=as_json)


def _poll(attempt: Callable[[], Any], seconds: float) -> Any:
    """Repeats an attempt until it succeeds, cannot ever succeed, or the time is up. Returns its last answer."""
    deadline, told = time.monotonic() + seconds, ""  # noqa: TID251 - no event loop runs in this command
    while True:
        answer = attempt()
        if answer["ok"] or answer["is_permanent"] or time.monotonic() >= deadline:  # noqa: TID251
            return answer
        if answer["reason"] != told:
            told = answer["reason"]
            print(f"waiting: {told}", file=sys.stderr, flush=True)
        # At random, so that two nodes that have asked at the same moment do not meet again.
        time.sleep(_POLL_SECONDS * random.uniform(0.5, 1.5))  # noqa: TID251, S311


def _describe(answer: dict[str, Any]) -> str:
    if answer["ok"]:
        return f"node {answer['name']} can be stopped"
    when = "" if answer["is_permanent"] else " now"
    return f"node {answer['name']} cannot be stopped{when} without failing requests: {answer['reason']}"
