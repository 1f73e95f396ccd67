"""Helpers of all commands: call the node, show its answer to people or as JSON, or end with an exit status."""

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

from cli import client as admin_client, exits
from cli.exits import fail

_STATUSES = {400: exits.CONFIG, 404: exits.NOT_FOUND, 503: exits.UNAVAILABLE}


def ask(state: Path | None, path: str, /, **query: str) -> Any:
    """Reads from the node. Ends the command if the node refuses or does not answer."""
    return _call(state, lambda folder: admin_client.read_from_node(folder, path, **query))


def tell(state: Path | None, path: str, /, **arguments: str) -> Any:
    """Changes something at the node. Ends the command like `ask`."""
    return _call(state, lambda folder: admin_client.change_at_node(folder, path, **arguments))


def _call(state: Path | None, call: Callable[[Path], Any]) -> Any:
    if state is None:
        fail("name the node by --state DIR or STORECTL_STATE", exits.USAGE)
    try:
        return call(state)
    except admin_client.AdminError as error:
        fail(str(error), _STATUSES.get(error.status, exits.FAILED))
    except (OSError, ValueError) as error:
        fail(f"no node answers at {state}: {error}", exits.UNREACHABLE)


def show(content: Any, render: Callable[[Any], None], *, as_json: bool) -> None:
    """Shows an answer to people, or prints it as JSON for scripts."""
    if as_json:
        print(json.dumps(content, indent=2))
    else:
        render(content)
