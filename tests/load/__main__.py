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

from tests.load.cells import CELLS, Cell, find_problems
from tests.load.experiment import run_cell
from tests.load.page import HEADER, PAGE, render_row, with_row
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
    parser.add_argument("cells", nargs="*", default=["*"], help="such as 3-full or '5-cpu-*'")
    options = parser.parse_args()
    known, chosen = {str(cell): cell for cell in CELLS}, {}
    for pattern in options.cells:
        if not (names := fnmatch.filter(known, pattern)):
            parser.error(f"no cell matches {pattern}. There are {' '.join(known)}")
        chosen |= {name: known[name] for name in names}

    enter_network_namespace()
    _SCRATCH.mkdir(parents=True, exist_ok=True)
    mount("scratch", _SCRATCH, "tmpfs", "mode=700")
    print(HEADER, end="", flush=True)
    failed = [
        name for name, cell in chosen.items() if not _check(cell, options.seconds, options.source)
    ]
    if failed:
        print(f"\nThese cells have failed, and their logs are in {LOGS}: {' '.join(failed)}")
    return 1 if failed else 0


def _check(cell: Cell, seconds: float, source: Path | None) -> bool:
    """Runs and reports a cell, and returns whether it has passed."""
    root, kept, began = _SCRATCH / str(cell), LOGS / str(cell), time.monotonic()
    try:
        result = run_cell(cell, root, seconds, source)
    except Exception:  # the other cells are still of interest
        traceback.print_exc()
        result = None
    row = render_row(cell, result)
    print(f"{row} {time.monotonic() - began:.0f} s", flush=True)
    if source is None:
        PAGE.write_text(with_row(PAGE.read_text(), row))
    has_passed = result is not None and not find_problems(cell, result)
    shutil.rmtree(kept, ignore_errors=True)
    if not has_passed:
        shutil.copytree(root, kept, ignore=shutil.ignore_patterns("state", "*drive*", "*.token"))
    shutil.rmtree(root)
    return has_passed


if __name__ == "__main__":
    sys.exit(main())
