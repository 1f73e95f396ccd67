"""Runs the sweep of loads that docs/reference/load.md describes, and updates that page after each cell.

It needs root. The exit status is 1 if a cell has failed.
"""

import argparse
import fnmatch
import shutil
import sys
import time
import traceback
from pathlib import Path

from tests.load.bystander import BYSTANDER_CELLS, BystanderCell, compare_stores
from tests.load.cells import CELLS, Cell, find_problems
from tests.load.experiment import run_cell
from tests.load.page import (
    BYSTANDER_HEADER,
    HEADER,
    PAGE,
    render_bystander_row,
    render_row,
    with_row,
)
from tests.support.checkout import ROOT
from tests.support.disks.namespace import mount
from tests.support.e2e.network_namespaces import enter_network_namespace

LOGS = ROOT / ".cache/load"
_SCRATCH = LOGS / "scratch"


def main() -> int:
    """Runs the chosen cells, and returns the exit status."""
    parser = argparse.ArgumentParser(prog="python -m tests.load", description=__doc__)
    parser.add_argument("--seconds", type=float, default=12, help="of each load (default: 12)")
    parser.add_argument("--source", type=Path, help="run that checkout, and leave the page alone")
    parser.add_argument("cells", nargs="*", default=["*"], help="such as 3-full or '*-beside-*'")
    options = parser.parse_args()
    known, chosen = {str(cell): cell for cell in (*CELLS, *BYSTANDER_CELLS)}, {}
    for pattern in options.cells:
        if not (names := fnmatch.filter(known, pattern)):
            parser.error(f"no cell matches {pattern}. There are {' '.join(known)}")
        chosen |= {name: known[name] for name in names}

    enter_network_namespace()
    _SCRATCH.mkdir(parents=True, exist_ok=True)
    mount("scratch", _SCRATCH, "tmpfs", "mode=700")
    failed = []
    for header, kind in (HEADER, Cell), (BYSTANDER_HEADER, BystanderCell):
        if cells := [cell for cell in chosen.values() if isinstance(cell, kind)]:
            print(f"\n{header}", end="", flush=True)
        failed += [str(cell) for cell in cells if not _check(cell, options.seconds, options.source)]
    if failed:
        print(f"\nThese cells have failed, and their logs are in {LOGS}: {' '.join(failed)}")
    return 1 if failed else 0


def _check(cell: Cell | BystanderCell, seconds: float, source: Path | None) -> bool:
    """Runs and reports a cell, and returns whether it has passed."""
    kept = LOGS / str(cell)
    began = time.monotonic()
    if isinstance(cell, Cell):
        root = _SCRATCH / str(cell)
        result = _try(run_cell, cell, root, seconds, source)
        row = render_row(cell, result)
        has_passed = result is not None and not find_problems(cell, result)
    else:
        root = LOGS / "running"  # on a real disk, because callers also share its syncs
        shutil.rmtree(root, ignore_errors=True)
        comparison = _try(compare_stores, cell, root, seconds, source)
        row = render_bystander_row(cell, comparison)
        has_passed = comparison is not None and not comparison.find_problems()
    print(f"{row} {time.monotonic() - began:.0f} s", flush=True)
    if source is None:
        PAGE.write_text(with_row(PAGE.read_text(), row))
    shutil.rmtree(kept, ignore_errors=True)
    if not has_passed:
        shutil.copytree(root, kept, ignore=shutil.ignore_patterns("state", "*drive*", "*.token"))
    shutil.rmtree(root)
    return has_passed


def _try(experiment, *arguments):
    """Returns the result of the experiment, or None if it has raised an error."""
    try:
        return experiment(*arguments)
    except Exception:  # the other cells are still of interest
        traceback.print_exc()
        return None


if __name__ == "__main__":
    sys.exit(main())
