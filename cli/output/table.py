"""Prints tables and paragraphs. On a terminal they fit its width; in a pipe nothing is cut, coloured or wrapped."""

import shutil
import sys
import textwrap
from collections.abc import Sequence

import click

from cli.output.escaping import escaped

_GAP = "  "
_LEAST = 16  # characters of the last column, however narrow the terminal is


def short_id(text: str) -> str:
    """Shortens a long id on a terminal."""
    return text[:8] if _width() else text


def paragraph(text: str, *, mark: str = "", colour: str | None = None) -> None:
    """Prints a paragraph after a `mark` in colour."""
    width = _width()
    first, *others = _wrapped(f"{mark}{escaped(text)}", width, indent=2 if mark else 0)
    click.echo(click.style(first[: len(mark)], fg=colour) + first[len(mark) :])
    for line in others:
        click.echo(line)


def table(
    names: Sequence[str], rows: Sequence[Sequence[object]], *, colours: dict[str, str] | None = None
) -> None:
    """Prints columns as wide as their cells. The last one may be wrapped, or cut from the left (a path)."""
    cells = [[escaped(str(cell)) for cell in row] for row in rows]
    widths = [max(map(len, column)) for column in zip(names, *cells, strict=True)][:-1]
    before = sum(width + len(_GAP) for width in widths)
    width = max(_width() - before, _LEAST) if _width() else 0
    click.echo(click.style(_line(widths, names), bold=True))
    for row in cells:
        first, *others = _wrapped(row[-1], width)
        click.echo(_line(widths, [*row[:-1], first], colours))
        for line in others:
            click.echo(" " * before + line)


def _line(
    widths: Sequence[int], cells: Sequence[str], colours: dict[str, str] | None = None
) -> str:
    shown = []
    for cell, width in zip(cells, [*widths, 0], strict=True):
        colour = (colours or {}).get(cell)
        shown.append((click.style(cell, fg=colour) if colour else cell) + " " * (width - len(cell)))
    return _GAP.join(shown).rstrip()


def _wrapped(text: str, width: int, *, indent: int = 0) -> list[str]:
    """Splits a text to lines of at most `width` characters (0: no limit).

    A word that is too long loses its beginning, because the end of a path matters most.
    """
    if not width:
        return [text]
    lines = textwrap.wrap(
        text, width, subsequent_indent=" " * indent, break_long_words=False, break_on_hyphens=False
    )
    return [line if len(line) <= width else f"…{line[1 - width :]}" for line in lines] or [""]


def _width() -> int:
    """Returns the width of the terminal; 0: there is none."""
    return shutil.get_terminal_size().columns if sys.stdout.isatty() else 0
