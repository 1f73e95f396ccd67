"""Follows a drive that is being filled, and tells the operator how far it is."""

import sys
import time
from collections import deque
from collections.abc import Callable
from pathlib import Path
from typing import Any

import attrs
import click

from cli import exits
from cli.asking import ask
from cli.exits import fail
from cli.output.table import paragraph

_LOOK_SECONDS = 1.0
_STALLED_LOOKS = 10  # with the same number of missing shards: then the command asks why
_LINE_SECONDS = 30.0  # between two lines where the output is no terminal


@attrs.define
class Filling:
    """What the last looks at a drive have shown. Times are in seconds, of any clock. Pure."""

    started: float
    seen: tuple[float, int] | None = None  # the first count of missing shards, and when

    def describe(self, row: dict[str, Any], now: float) -> str:
        """One line about the drive."""
        if row["state"] in {"hung", "faulty", "missing", "exhausted", "wrong"}:
            return f"waits: the new drive is {row['state']}: {row['reason']}"
        if row["state"] == "coming":
            return "waits for its place"
        if not row["votes"]:
            return f"copies the records ({_duration(now - self.started)})"
        left = row["heal_debt"]
        if left is None:
            return "finds out which shards it lacks"
        if self.seen is None or left > self.seen[1]:
            self.seen = now, left
        begun, most = self.seen
        rate = (most - left) / (now - begun) if now > begun else 0.0
        if rate <= 0:
            return f"{left:,} shards are missing"
        return f"{left:,} shards are missing; {rate:,.0f} a second, about {_duration(left / rate)} left"


def follow_filling(state: Path | None, drive: str, *, quiet: bool) -> bool:
    """Waits until a drive votes and has all shards of its position. False: the operator has left it to itself."""
    filling, debts = Filling(_now()), deque[int | None](maxlen=_STALLED_LOOKS)

    def look() -> str | None:
        row = next((one for one in ask(state, "/drives") if one["drive"] == drive), None)
        if row is None or row["state"] in {"free", "leaving"}:
            fail(
                "the drive has no place any more: `storectl layout history` shows why", exits.FAILED
            )
        debts.append(row["heal_debt"])
        if debts[-1] and debts.count(debts[-1]) == _STALLED_LOOKS:
            debts.clear()
            _fail_for_lost_data(state)
        return None if row["is_complete"] else filling.describe(row, _now())

    return follow(look, "the new drive has all its data", quiet=quiet)


def _fail_for_lost_data(state: Path | None) -> None:
    if ask(state, "/heal")["lost"]:
        fail(
            "some objects are beyond repair now: `storectl heal status` names them. The new drive gets all other data "
            "by itself. It is complete when their drives are back, or they are deleted",
            exits.FAILED,
        )


def follow(look: Callable[[], str | None], end: str, *, quiet: bool) -> bool:
    """Shows what `look` says, again and again, until it returns None. False: Ctrl-C has ended it before."""
    started, last_line = _now(), 0.0
    is_terminal = not quiet and sys.stdout.isatty()
    try:
        while (line := look()) is not None:
            if is_terminal:
                click.echo(f"\r\033[K{line}", nl=False)
            elif not quiet and _now() - last_line >= _LINE_SECONDS:
                last_line = _now()
                click.echo(line)
            time.sleep(_LOOK_SECONDS)  # noqa: TID251 - a command has no event loop
    except KeyboardInterrupt:
        if not quiet:
            click.echo()
            paragraph("It goes on by itself: `storectl drive list` shows how far it is.")
        return False
    if not quiet:
        click.echo("\r\033[K" if is_terminal else "", nl=False)
        paragraph(f"done after {_duration(_now() - started)}: {end}")
    return True


def _now() -> float:
    return time.monotonic()  # noqa: TID251 - a command has no event loop


def _duration(seconds: float) -> str:
    if seconds < 100:
        return f"{seconds:.0f} s"
    if seconds < 6000:
        return f"{seconds / 60:.0f} min"
    return f"{seconds / 3600:.1f} h"
