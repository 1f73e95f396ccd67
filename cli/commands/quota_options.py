"""The options of the commands that set quotas, and what these do."""

import re
from collections.abc import Callable
from pathlib import Path
from typing import Any

import click

from cli import exits
from cli.asking import tell
from cli.exits import fail

_UNITS = {"": 0, "K": 10, "M": 20, "G": 30, "T": 40, "P": 50}


def _parse_size(_context: click.Context, _option: click.Parameter, text: str | None) -> int:
    """Parses bytes such as 500, 10G or 1.5TiB."""
    if text is None:
        return 0
    found = re.fullmatch(r"([0-9]{1,15}(?:\.[0-9]{1,3})?)([KMGTP]?)(?:i?B)?", text, re.IGNORECASE)
    if found is None:
        raise click.BadParameter(f"{text!r} is no size such as 500, 10G or 1.5TiB")
    return int(float(found[1]) * (1 << _UNITS[found[2].upper()]))


def quota_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Gives a command the options `size`, `objects` and `is_free`."""
    for option in (
        click.option("--none", "is_free", is_flag=True, help="No limit any more."),
        click.option("--objects", type=click.IntRange(1), default=None, help="Most objects."),
        click.option("--bytes", "size", callback=_parse_size, help="Most bytes: 10G, 1.5T."),
    ):
        command = option(command)
    return command


def set_quota(
    kind: str, name: str, size: int, objects: int | None, *, is_free: bool, state: Path | None
) -> None:
    """Sets or ends the quota of a bucket, an account or a user."""
    if is_free == bool(size or objects):
        fail("say how much: --bytes, --objects or both; or --none", exits.USAGE)
    tell(state, f"/{kind}/quota", **{kind: name}, bytes=str(size), objects=str(objects or 0))
    print(f"{kind} {name} has {'no quota' if is_free else 'a quota'} now")
