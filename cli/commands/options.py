"""Options and prompts that several commands share."""

import re
from collections.abc import Callable, Mapping
from datetime import datetime
from functools import partial
from pathlib import Path
from typing import IO, Any

import click
from click.core import ParameterSource

from cli import exits
from cli.exits import exit_on_error, fail
from cli.output.text import parse_size
from cli.target import (
    announce_found_node,
    choose_or_find_state,
    choose_state,
    is_remote,
    remote_options,
)
from cluster.base.errors import ConfigError
from cluster.base.presence import is_dir, is_visible
from cluster.state import input_files
from cluster.state.pem_files import read_pem, select_authorities
lazy from cluster.state.locations import is_url, parse_location

_state_option = partial(
    click.option,
    "--state",
    envvar="STORECTL_STATE",
    type=click.Path(path_type=Path, readable=False),  # the commands give better advice than click
    help="The node's state directory (or STORECTL_STATE).",
)
LOCAL_STATE = _state_option()  # for a command that cannot run remotely
JSON = click.option("--json", "as_json", is_flag=True, help="Print the result as JSON.")
CONFIG_FILE = click.option(
    "--config", "config_file", type=click.Path(path_type=Path), help="A TOML file with settings."
)
INDEX_DIRECTORIES = click.option(
    "--index-directories",
    multiple=True,
    metavar="DIR",
    help="Where the indexes that were moved off these drives are now. May be repeated.",
)
YES = click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
NO_WAIT = click.option(
    "--no-wait",
    is_flag=True,
    help="Return as soon as the work has begun. It continues in the background, even across restarts.",
)
TARGET_NODE = click.option(
    "--node", default="", metavar="NODE", help="Act on this node instead of the one that is asked."
)

TEXT_FILE = click.File("rb")
TRUST = click.option(
    "--trust",
    type=TEXT_FILE,
    help="A PEM file with the certificate authorities to trust, instead of those of the system.",
)
_DATE = re.compile(r"[0-9]{4}-[0-9]{2}-[0-9]{2}([T ][0-9]{2}:.*)?")
_TIME_UNITS = {"s": 1, "m": 60, "h": 3600, "d": 86400}


def STATE[F: Callable[..., Any]](command: F) -> F:  # noqa: N802 - it is used like the other options
    """Gives a command the parameter `state`, which is None if the command addresses a remote node.

    The options for that are accepted here, too, but only `storectl --help` lists them.
    """
    text = "The node's state directory (or STORECTL_STATE). The default is that of your only running node."
    return remote_options(hidden=True)(
        _state_option(callback=choose_or_find_state, help=text)(command)
    )


def NAMED_STATE[F: Callable[..., Any]](command: F) -> F:  # noqa: N802 - it is used like the other options
    """Like STATE, for a command that must not fall back on the node that happens to be running."""
    return remote_options(hidden=True)(_state_option(callback=choose_state)(command))


def confirm(*, yes: bool, outcome: str = "nothing was changed") -> None:
    """Asks for confirmation unless `yes` is set. Fails with `outcome` if the operator declines or cannot be asked."""
    announce_found_node()
    try:
        if not yes and not click.confirm("Continue?", err=True):
            fail(outcome, exits.FAILED)
    except click.Abort:
        fail(f"{outcome}; use --yes to skip the confirmation", exits.USAGE)


def read_json(file: IO[bytes] | None) -> str:
    """Returns the text of an option's file of JSON, or "" if it was not given. Ends the command for an unusable one."""
    with exit_on_error():
        return "" if file is None else input_files.read_json_text(file)


def read_secret(file: IO[bytes] | None) -> str:
    """Like `read_json`, for a secret."""
    with exit_on_error():
        return "" if file is None else input_files.read_secret_file(file)


def read_certificates(file: IO[bytes] | None) -> str:
    """Like `read_json`, for certificates. It refuses a private key, since even a refused request is logged."""
    if file is None:
        return ""
    with exit_on_error():
        pem = read_pem(file, "CERTIFICATE")
        if "PRIVATE KEY" in pem:
            raise ConfigError(f"{file.name} must contain certificates in PEM, and no key")
        return select_authorities(pem, file)


def absolute_drive(name: str) -> str:
    """Makes the path of a drive absolute. Leaves the id of a drive, and a path on a remote node, unchanged.

    A URL loses its credentials, which must not reach the audit log. Ends the command if it is malformed.
    """
    if is_url(name):
        try:
            return str(parse_location(name))
        except ConfigError as error:
            fail(str(error), exits.USAGE)
    if is_remote():
        return name
    is_path = "/" in name or (name != "" and is_visible(Path(name)) and is_dir(Path(name)))
    return str(Path(name).absolute()) if is_path else name


def quota_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Gives a command the options `size`, `objects` and `unlimited`, which it passes to `check_quota_options`."""
    for option in (
        click.option("--none", "unlimited", is_flag=True, help="Remove the quota."),
        click.option("--objects", type=click.IntRange(1), help="The maximum number of objects."),
        click.option(
            "--bytes",
            "size",
            callback=parse_size_option,
            help="The maximum size, such as 10GiB or 1.5TB.",
        ),
    ):
        command = option(command)
    return command


def check_quota_options(size: int, objects: int | None, *, unlimited: bool) -> tuple[int, int]:
    """Returns the limits of bytes and objects, where 0 is no limit. Ends the command if the options conflict."""
    if unlimited == bool(size or objects):
        fail("give --bytes, --objects or both to set a quota, or --none to remove it", exits.USAGE)
    return size, objects or 0


def duration_option[F: Callable[..., Any]](
    name: str, text: str, default: str | None = None
) -> Callable[[F], F]:
    """Returns an option that takes a time such as 30m, and gives the command its seconds."""
    return click.option(
        name,
        default=default,
        show_default=True,
        metavar="TIME",
        callback=_parse_duration,
        help=text,
    )


def _parse_duration(
    _context: click.Context, _option: click.Parameter, text: str | None
) -> int | None:
    if text is None:
        return None
    if (seconds := parse_duration(text)) is None:
        raise click.BadParameter(f"{text!r}: give a number followed by s, m, h or d")
    return seconds


def parse_duration(text: str) -> int | None:
    """Converts a time such as 30m to seconds, or returns None if the text has another form."""
    match = re.fullmatch(r"([0-9]{1,9})([smhd])", text)
    return None if match is None else int(match[1]) * _TIME_UNITS[match[2]]


def parse_local_date(text: str) -> int:
    """Converts an ISO 8601 date, by default in the local time zone, to milliseconds since 1970. Raises ValueError."""
    if not _DATE.fullmatch(text):
        raise ValueError("give an age such as 2h, or a date such as '2026-03-01 14:30'")
    when = datetime.fromisoformat(text)
    if when.timestamp() != when.replace(fold=1).timestamp():
        raise ValueError("the clocks were changed at this time, so add an offset such as +01:00")
    return max(0, round(when.timestamp() * 1_000_000) // 1000)


def parse_size_option(_context: click.Context, _option: click.Parameter, text: str | None) -> int:
    """Converts the text of an option, such as 10G, to bytes. An absent option gives 0."""
    if text is None:
        return 0
    try:
        return parse_size(text)
    except ValueError as error:
        raise click.BadParameter(str(error)) from error


def require_repeated(is_restricting: Mapping[str, bool], subject: str) -> None:
    """Ends a command that replaces all settings of `subject` if it would drop a restriction that it does not mention.

    `is_restricting` says, for parameters of the command, whether their value in force differs from the default.
    """
    context = click.get_current_context()
    for parameter in context.command.params:
        name = parameter.name or ""
        is_omitted = context.get_parameter_source(name) is ParameterSource.DEFAULT
        if is_omitted and is_restricting.get(name):
            option = " or ".join([*parameter.opts, *parameter.secondary_opts])
            fail(
                f"nothing was changed, because {subject} would lose its {option}: repeat that option, with its present "
                "value or a new one",
                exits.USAGE,
            )
