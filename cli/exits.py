"""The exit statuses of storectl, on which scripts may rely."""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, NoReturn

from cli.output.text import print_line
from cluster.base.errors import ClusterError, ConfigError, UnavailableError
from cluster.state.durable_files import UNSUPPORTED_ADVICE, is_disk_error, is_unsupported

OK = 0
FAILED = 1  # the command was understood, but has failed
USAGE = 2  # the command line is wrong (click's own status)
CONFIG = 3  # a setting, directory, key or policy cannot be used; the message says what to do
UNREACHABLE = 4  # no node answers at that state directory or endpoint
NOT_FOUND = 5  # the named user, key or object does not exist
UNAVAILABLE = 6  # the cluster cannot answer now: a quorum is lost, or a required node is down
FORBIDDEN = 7  # the credential is invalid, or is not allowed the operation
_DISK_ADVICE = (
    "Check that the disks of the state directory and of the drives work, and have free space"
)


def fail(message: str, status: int) -> NoReturn:
    """Ends the command with a message, in which control characters are escaped."""
    print_line(f"storectl: {message}", file=sys.stderr)
    sys.exit(status)


def require_linux() -> None:
    """Ends a command that runs a node or opens its drives, unless the system is Linux."""
    if not sys.platform.startswith("linux"):
        fail(
            'a node and its drives need Linux, so run this in the container image (see "Try it" in the README)',
            CONFIG,
        )


@contextmanager
def exit_on_error() -> Iterator[None]:
    """Ends the process with a message if a starting node raises an error that the operator has to resolve."""
    failure: tuple[str, int] | None = None
    try:
        yield
    except* ConfigError as group:
        failure = _first_message(group), CONFIG
    except* UnavailableError as group:
        failure = f"the store cannot be opened: {_first_message(group)}", UNAVAILABLE
    except* ClusterError as group:
        failure = f"{_first_message(group)}. See the troubleshooting guide", FAILED
    except* OSError as group:
        if group.subgroup(lambda error: isinstance(error, OSError) and is_unsupported(error)):
            failure = f"{_first_message(group)}. {UNSUPPORTED_ADVICE}", CONFIG
        elif group.subgroup(lambda error: isinstance(error, OSError) and is_disk_error(error)):
            failure = f"{_first_message(group)}. {_DISK_ADVICE}", FAILED
        else:
            failure = _first_message(group), FAILED
    # Debian 12's Python wraps an exit from within `except*` in a group, and the process ends with a traceback.
    if failure is not None:
        fail(*failure)


def _first_message(group: BaseExceptionGroup[Any]) -> str:
    error: BaseException = group
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return str(error)
