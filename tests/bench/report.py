"""Formats the results and their targets as JSON lines and as a table, without any I/O."""

import json
from collections.abc import Sequence

import attrs

from tests.bench.aims import AIMS, MORE_IS_BETTER, aim_text

COLUMNS = (
    "row", "case", "ops", "mib_s", "p50_ms", "p99_ms", "cpu_us", "disk_kib", "own_kib", "rss_mib",
    "seconds", "share", "ratio", "baseline", "aim", "verdict",
)  # fmt: skip


@attrs.frozen(kw_only=True)
class Row:
    """One line of the table. None means that the case does not measure the value.

    `ops` and `mib_s` are per second. `cpu_us` (of the server), `disk_kib` (of the whole machine) and `own_kib` (of the
    server) are per operation. `rss_mib` is the server's peak, and `seconds` is the startup time. `ratio` is relative to
    `baseline`. `share` is the storage process's fraction of the event loops' CPU time.
    """

    row: str  # CASE.WHAT, a key of AIMS; only CASE where it failed
    case: str  # a readable description of the case
    ops: float | None = None
    mib_s: float | None = None
    p50_ms: float | None = None
    p99_ms: float | None = None
    cpu_us: float | None = None
    disk_kib: float | None = None
    own_kib: float | None = None
    rss_mib: float | None = None
    seconds: float | None = None
    share: float | None = None
    ratio: float | None = None
    baseline: str = ""
    note: str = ""  # what a reader of the JSON line should know
    error: str = ""  # why there are no figures

    def __attrs_post_init__(self) -> None:
        assert self.error or all(getattr(self, column) is not None for column in AIMS[self.row])

    @property
    def missed(self) -> list[str]:
        """The columns that do not reach their bound."""
        return [
            column for column, bound in AIMS[self.row].items() if not self._is_in(column, bound)
        ]

    def _is_in(self, column: str, bound: float) -> bool:
        value = getattr(self, column)
        return bool(value >= bound if column in MORE_IS_BETTER else value <= bound)

    @property
    def verdict(self) -> str:
        """The result of comparing the figures with the target."""
        if self.error:
            return f"FAILED: {self.error}"
        if not AIMS[self.row]:
            return ""
        return f"missed: {', '.join(self.missed)}" if self.missed else "reached"

    @property
    def aim(self) -> str:
        """The aim, in words."""
        return aim_text(self.row)


def json_line(row: Row) -> str:
    """Returns the row as a line of JSON."""
    cells = {column: getattr(row, column) for column in (*COLUMNS, "note")}
    return json.dumps(cells, ensure_ascii=False)


def table(rows: Sequence[Row]) -> str:
    """Returns the rows as a Markdown table."""
    lines = ["| " + " | ".join(COLUMNS) + " |", "|" + "---|" * len(COLUMNS)]
    for row in rows:
        cells = [getattr(row, column) for column in COLUMNS]
        shown = ("" if cell is None else str(cell).replace("|", "\\|") for cell in cells)
        lines.append("| " + " | ".join(shown) + " |")
    return "\n".join(lines)
