"""Ends a command with a message and the exit status of its error."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from cli import exits
from cli.exits import fail
from cluster.base.errors import ConfigError, UnavailableError


@contextmanager
def exit_on_error() -> Iterator[None]:
    """Ends the process where the block of a starting node raises an error that the operator has to solve."""
    found: tuple[str, int] | None = None
    try:
        yield
    except* ConfigError as group:
        found = _first(group), exits.CONFIG
    except* UnavailableError as group:
        found = f"the store cannot be opened: {_first(group)}", exits.UNAVAILABLE
    except* OSError as group:
        found = _first(group), exits.FAILED
    # Debian 12's Python puts an exit from within `except*` into a group, and the process ends with a traceback.
    if found is not None:
        fail(*found)


def _first(group: BaseExceptionGroup[Any]) -> str:
    error: BaseException = group
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return str(error)
