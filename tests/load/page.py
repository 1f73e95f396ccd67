"""Writes results into the tables of docs/reference/load.md."""

import itertools

from tests.load.bystander import BYSTANDER_CELLS, BystanderCell, Comparison
from tests.load.cells import CELLS, Cell, Result, find_problems
from tests.support.checkout import ROOT

PAGE = ROOT / "docs/reference/load.md"
HEADER = (
    "| cell | MiB/s | failed | SlowDown | status names | destroyed | lost | verdict |\n"
    "|---|---:|---|---:|---|---|---:|---|\n"
)
BYSTANDER_HEADER = (
    "| cell | hostile requests | median GET, s | longest GET, s | ratio | longest upload, s | ratio | verdict |\n"
    "|---|---:|---:|---:|---:|---:|---:|---|\n"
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


def render_bystander_row(cell: BystanderCell, comparison: Comparison | None) -> str:
    """Returns the line of the table for a cell with a hostile caller. It has no comparison if it could not finish."""
    if comparison is None:
        return f"| `{cell}` | | | | | | | did not finish |"
    ours, minio = comparison.ours, comparison.minio
    columns = [
        f"`{cell}`",
        f"{ours.hostile_requests} / {minio.hostile_requests}",
        f"{ours.median_get_seconds:.3f} / {minio.median_get_seconds:.3f}",
        f"{ours.longest_get_seconds:.3f} / {minio.longest_get_seconds:.3f}",
        f"{comparison.get_ratio:.1f}",
        f"{ours.longest_upload_seconds:.1f} / {minio.longest_upload_seconds:.1f}",
        f"{comparison.upload_ratio:.1f}",
        ", ".join(comparison.find_problems()) or "ok",
    ]
    return f"| {' | '.join(columns)} |"


def with_row(page: str, row: str) -> str:
    """Returns the page with this row instead of any earlier one of the same cell."""
    header, cells = HEADER, CELLS
    if _name_of(row) in map(str, BYSTANDER_CELLS):
        header, cells = BYSTANDER_HEADER, BYSTANDER_CELLS
    before, rest = page.split(header)
    old_rows = list(itertools.takewhile(lambda line: line.startswith("|"), rest.splitlines(True)))
    after = rest.removeprefix("".join(old_rows))
    rows = {_name_of(line): line for line in [*old_rows, f"{row}\n"]}
    return before + header + "".join(rows.get(str(cell), "") for cell in cells) + after


def _name_of(row: str) -> str:
    return row.split("`")[1]
