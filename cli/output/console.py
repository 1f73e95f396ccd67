"""Prints paragraphs, tables, progress bars and JSON on standard output.

On a terminal, rich fits the output to the window and colours it. In a pipe, nothing is wrapped or coloured,
and rich is not even imported, which saves scripts a tenth of a second for each command. Text is always escaped, and
reaches rich only as `Text`, so that no name can be read as markup or as a control sequence.
"""

import json
import sys
import time
from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple

import msgspec
lazy from rich.console import Console
lazy from rich.progress import BarColumn, Progress, TextColumn, TimeRemainingColumn
lazy from rich.table import Column, Table
lazy from rich.text import Text

from cli.output.text import escaped, format_duration

_STATE_COLOURS = {
    "green": ("active", "up"),
    "yellow": (
        "readonly",
        "out_of_space",
        "rebuilding",
        "coming",
        "leaving",
        "maintenance",
        "unknown",
    ),
    "red": (
        "hung",
        "faulty",
        "missing",
        "exhausted",
        "wrong",
        "lost",
        "disabled",
        "DOWN",
        "NO",
        "NEVER",
        "OUT OF SPACE",
    ),
}
_COLOURS = {word: colour for colour, words in _STATE_COLOURS.items() for word in words}
_POLL_SECONDS = 1.0
_LINE_SECONDS = 30.0  # between two lines of progress in a pipe


def show[T](content: T, print_for_people: Callable[[T], None], *, as_json: bool) -> None:
    """Prints a response for people, or as JSON."""
    if as_json:
        print_json(content)
    else:
        print_for_people(content)


def print_json(content: object) -> None:
    """Prints messages and plain data as JSON."""
    print(json.dumps(msgspec.to_builtins(content), indent=2))


def short_id(text: str) -> str:
    """Returns the first eight digits of an id, by which commands accept a drive."""
    return text[:8]


def paragraph(text: str, *, label: str = "", colour: str = "") -> None:
    """Prints a paragraph after a coloured label, such as "warning: "."""
    if not sys.stdout.isatty():
        print(label + escaped(text))
        return
    Console().print(Text.assemble((label, colour), escaped(text)))


def print_warning(text: str) -> None:
    """Prints a warning that is part of a command's output."""
    paragraph(text, label="warning: ", colour="yellow")


def warn(text: str) -> None:
    """Prints a warning on standard error, where it does not disturb a script that reads the output."""
    print(f"storectl: warning: {escaped(text)}", file=sys.stderr)


def table(names: Sequence[str], rows: Iterable[Sequence[object]]) -> None:
    """Prints a table. On a terminal, well-known states are coloured, and the last column is wrapped if necessary."""
    cells = [[escaped(str(cell)) for cell in row] for row in rows]
    if not sys.stdout.isatty():
        widths = [max(map(len, column)) for column in zip(names, *cells, strict=True)]
        for row in (names, *cells):
            print("  ".join(map(str.ljust, row, widths, strict=False)).rstrip())
        return
    columns = [Column(Text(escaped(name)), no_wrap=True, overflow="fold") for name in names[:-1]]
    grid = Table(
        *columns,
        Column(Text(escaped(names[-1])), overflow="fold", min_width=12),
        box=None,
        pad_edge=False,
    )
    for row in cells:
        grid.add_row(*(Text(cell, _COLOURS.get(cell, "")) for cell in row))
    Console().print(grid, crop=False)


class WorkLeft(NamedTuple):
    """The state of long-running work. `units` is the amount that remains, or None if that is not known."""

    description: str
    units: int | None = None


def follow_progress(
    poll: Callable[[], WorkLeft | None],
    end: str,
    *,
    quiet: bool,
    shown_by: str = "storectl drive list",
) -> bool:
    """Polls once a second until `poll` returns None, and then prints `end`. Returns False after Ctrl-C.

    A terminal shows a progress bar and the estimated remaining time. A pipe gets a line every 30 seconds.
    """
    is_live = not quiet and sys.stdout.isatty()
    columns = TextColumn("{task.description}", markup=False), BarColumn(), TimeRemainingColumn()
    progress = Progress(*columns, transient=True, disable=not is_live, speed_estimate_period=300)
    progress.add_task("", total=None)
    (task,) = progress.tasks
    next_line = 0.0
    started = progress.get_time()
    try:
        with progress:
            while (work := poll()) is not None:
                if work.units is not None:
                    total = max(task.total or 0, task.completed + work.units)
                    progress.update(task.id, total=total, completed=total - work.units)
                progress.update(task.id, description=escaped(work.description))
                if not quiet and not is_live and progress.get_time() >= next_line:
                    next_line = progress.get_time() + _LINE_SECONDS
                    seconds = task.time_remaining
                    estimate = f"; about {format_duration(seconds)} left" if seconds else ""
                    print(task.description + estimate, flush=True)
                time.sleep(_POLL_SECONDS)  # noqa: TID251 - a command has no event loop
    except KeyboardInterrupt:
        if not quiet:
            paragraph(f"The work continues in the background: `{shown_by}` shows its progress.")
        return False
    if not quiet:
        paragraph(f"done after {format_duration(progress.get_time() - started)}: {end}")
    return True
