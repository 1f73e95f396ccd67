"""Writes results into the table at the end of docs/reference/load.md."""

from tests.load.cells import CELLS, Cell, Result, find_problems
from tests.support.checkout import ROOT

PAGE = ROOT / "docs/reference/load.md"
HEADER = (
    "| cell | MiB/s | failed | SlowDown | status names | destroyed | lost | verdict |\n"
    "|---|---:|---|---:|---|---|---:|---|\n"
)


def render_row(cell: Cell, result: Result | None) -> str:
    """Returns the line of the table for a cell. It has no result if it could not finish."""
    if result is None:
        return f"| `{cell}` | | | | | | | did not finish |"

    def describe(machine):
        return "the slow machine" if machine == cell.slow_machine else "a machine"

    named = sorted(f"{describe(machine)} as {word}" for machine, word in result.named.items())
    columns = [
        f"`{cell}`",
        f"{result.mib_per_second:.3g}",
        ", ".join(f"{count} {kind}" for kind, count in sorted(result.failures.items())) or "0",
        str(result.slow_downs),
        ", ".join(named) or "nothing",
        "none" if result.destroyed is None else describe(result.destroyed),
        f"{result.lost} of {result.acknowledged}",
        ", ".join(find_problems(cell, result)) or "ok",
    ]
    return f"| {' | '.join(columns)} |"


def with_row(page: str, row: str) -> str:
    """Returns the page with this row instead of any earlier one of the same cell."""
    text, table = page.split(HEADER)
    rows = {line.split("`")[1]: line for line in [*table.splitlines(), row]}
    return text + HEADER + "".join(f"{rows[name]}\n" for name in map(str, CELLS) if name in rows)
