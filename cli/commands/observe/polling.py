"""Repeats the requests of a live command across a restart of its node, or a brief loss of the quorum."""

import sys
import time
from pathlib import Path

from cli.client import call_node, describe_silence, send_request
from cli.output.text import print_line
from cluster.admin.api.base import AdminError, AdminRequest

_RETRY_SECONDS = 1.0


def poll_node[R](state: Path | None, request: AdminRequest[R]) -> R:
    """Like call_node, but waits for a node that does not answer or is unavailable, and says so once."""
    is_reported = False
    while True:
        try:
            return send_request(state, request)
        except OSError as error:
            problem = describe_silence(state, error)
        except AdminError as error:
            if error.status != 503:
                return call_node(state, request)  # which ends the command if it is refused again
            problem = str(error)
        if not is_reported:
            is_reported = True
            print_note(f"{problem}; still trying")
        time.sleep(_RETRY_SECONDS)  # noqa: TID251 - a command has no event loop


def note_silent_nodes(before: list[str], now: list[str]) -> list[str]:
    """Says which nodes do not answer, if that has changed. Returns `now`."""
    if now != before:
        print_note(f"no answer from {', '.join(now)}" if now else "all nodes answer")
    return now


def print_note(text: str) -> None:
    """Prints a line about the command itself on standard error."""
    print_line(f"storectl: {text}", file=sys.stderr, flush=True)
