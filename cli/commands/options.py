"""Options and prompts that several commands share."""

import re
from collections.abc import Callable
from pathlib import Path
from typing import Any

import click

from cli import exits
from cli.exits import fail

STATE = click.option(
    "--state",
    envvar="STORECTL_STATE",
    type=click.Path(path_type=Path, readable=False),  # the commands give better advice than click
    help="The node's state directory (or STORECTL_STATE).",
)
JSON = click.option("--json", "as_json", is_flag=True, help="Print the result as JSON.")
CONFIG_FILE = click.option(
    "--config", "config_file", type=click.Path(path_type=Path), help="A TOML file with settings."
)
YES = click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
NO_WAIT = click.option(
    "--no-wait",
    is_flag=True,
    help="Return as soon as the work has begun. It continues in the background, even across restarts.",
)
TARGET_NODE = click.option(
    "--node", default="", metavar="NODE", help="Act on this node instead of the node of --state."
)

_SIZE_SHIFTS = {"": 0, "K": 10, "M": 20, "G": 30, "T": 40, "P": 50}


def confirm(*, yes: bool) -> None:
    """Asks for confirmation unless `yes` is set. Ends the command if the operator declines or cannot be asked."""
    try:
        if not yes and not click.confirm("Continue?", err=True):
            fail("nothing was changed", exits.FAILED)
    except click.Abort:
        fail("nothing was changed; use --yes to skip the confirmation", exits.USAGE)


def absolute_drive(name: str) -> str:
    """Makes the path of a drive absolute, and leaves the id of a drive unchanged."""
    return str(Path(name).absolute()) if "/" in name or (name and Path(name).is_dir()) else name


def quota_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Gives a command the options `size`, `objects` and `unlimited`, which it passes to `check_quota_options`."""
    for option in (
        click.option("--none", "unlimited", is_flag=True, help="Remove the quota."),
        click.option("--objects", type=click.IntRange(1), help="The maximum number of objects."),
        click.option("--bytes", "size", callback=_parse_size, help="The maximum size, such as 10G or 1.5T."),
    ):  # fmt: skip
        command = option(command)
    return command


def check_quota_options(size: int, objects: int | None, *, unlimited: bool) -> tuple[int, int]:
    """Returns the limits of bytes and objects, where 0 is no limit. Ends the command if the options conflict."""
    if unlimited == bool(size or objects):
        fail("give --bytes, --objects or both to set a quota, or --none to remove it", exits.USAGE)
    return size, objects or 0


def _parse_size(_context: click.Context, _option: click.Parameter, text: str | None) -> int:
    if text is None:
        return 0
    found = re.fullmatch(r"([0-9]{1,15}(?:\.[0-9]{1,3})?)([KMGTP]?)(?:i?B)?", text, re.IGNORECASE)
    if found is None:
        raise click.BadParameter(f"{text!r} is not a size such as 500, 10G or 1.5TiB")
    return int(float(found[1]) * (1 << _SIZE_SHIFTS[found[2].upper()]))
