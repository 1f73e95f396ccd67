"""One JSON line a row, then a table of figures, aims and verdicts; or, with --base, the ratios of two commits.

With the project's first version as the base, it shows all floors of speed and memory that the project has promised.

Every case has nodes of its own. The exit status is 1 where a case could not be run to its end; a missed aim is a
finding.
"""

import argparse
import json
import os
import shutil
import signal
import sys
import tempfile
import time
import traceback
from pathlib import Path

from tests.bench import (
    cases,
    cleanup,
    cluster,
    footprint,
    gateways,
    heavy,
    paired,
    permissions,
    repair,
    transport,
)
from tests.bench.aims import FIRST_VERSION, FLOORS
from tests.bench.baselines import measure_baselines
from tests.bench.core import Bench
from tests.bench.measure import OtherWork
from tests.bench.report import Row, table

SCRATCH = Path(".cache") / "bench"
CASES = {
    "small": cases.small,
    "index": cases.index,
    "middle": cases.middle,
    "large": cases.large,
    "streamed": cases.streamed,
    "list": cases.listing,
    "memory": cases.memory,
    "permissions": permissions.permissions,
    "gateways": gateways.gateways,
    "idle": footprint.idle,
    "start": footprint.start,
    "rebuild": repair.rebuild,
    "rebuild-small": repair.rebuild_small,
    "return": repair.drive_returns,
    "restart": heavy.restart,
    "big": heavy.big,
    "transport": transport.transport,
    "cluster": cluster.cluster,
    "written-4k": cases.amplification_4k,
    "written-64k": cases.amplification_64k,
    "written-16m": cases.amplification_16m,
    "space": cleanup.space,
    "deletions": cleanup.deletions,
}
ONLY_BY_NAME = {"space", "deletions"}  # up to an hour each
COMPARED = [
    "small",
    "middle",
    "large",
    "streamed",
    "list",
]  # what shows most changes in ten minutes
WITH_OWN_FLOORS = ["gateways", "list", "memory"]  # which need no other commit


def main(arguments):
    """The exit status."""
    parser = argparse.ArgumentParser(prog="python -m tests.bench", description=__doc__)
    parser.add_argument("--quick", action="store_true", help="less of everything")
    parser.add_argument("--base", metavar="COMMIT", help="compare with that commit, in turn")
    parser.add_argument("--minutes", type=float, default=10, help="for --base (default: 10)")
    parser.add_argument("cases", nargs="*", metavar="case", help=" ".join(CASES))
    options = parser.parse_args(arguments)
    unknown = [name for name in options.cases if name not in CASES]
    if unknown:
        parser.error(f"unknown: {' '.join(unknown)}. There are {' '.join(CASES)}")
    # A terminated run must remove its gigabytes, too.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(128 + signal.SIGTERM))
    SCRATCH.mkdir(parents=True, exist_ok=True)
    scratch = Path(tempfile.mkdtemp(dir=SCRATCH)).absolute()
    try:
        if options.base is not None:
            chosen = options.cases or COMPARED
            status = _compare(chosen, scratch, commit=options.base, minutes=options.minutes)
            if options.base.startswith(FIRST_VERSION) and not options.cases:
                status |= _run(WITH_OWN_FLOORS, scratch, quick=options.quick)
            return status
        chosen = options.cases or [name for name in CASES if name not in ONLY_BY_NAME]
        return _run(chosen, scratch, quick=options.quick)
    except paired.UnknownCommitError as error:
        parser.error(str(error))
    finally:
        shutil.rmtree(scratch)


def _baselines(scratch, seconds):
    base = measure_baselines(scratch, seconds)
    shown = {name: round(value, 1) for name, value in base.items()}
    print(json.dumps({"baselines": shown, "load": os.getloadavg()}), flush=True)
    return base


def _run(chosen, scratch, *, quick):
    seconds = 2.0 if quick else 5.0
    bench = Bench(scratch, _baselines(scratch, seconds), quick, seconds)
    failed = run_cases(bench, chosen)
    print("\n" + table(bench.rows))
    return 1 if failed else 0


def _compare(chosen, scratch, *, commit, minutes):
    """Run each case on both commits, one right after the other and each first in turn; once, and as often as time allows."""
    began = time.monotonic()
    source = scratch / "base"
    name = paired.check_out(commit, source)
    pins = paired.other_pins(*(Path(at, paired.REQUIREMENTS).read_text() for at in (source, ".")))
    if pins:
        print(f"{name} asks for {', '.join(pins)}: it runs with this environment's versions")
    base, failed, found = _baselines(scratch, 1.0), [], []
    others = OtherWork()
    order = [("base", source), ("here", None)]
    while not found or (time.monotonic() - began) * (1 + 1 / len(found)) < minutes * 60:
        rows = {"base": {}, "here": {}}
        order.reverse()  # what the first run leaves to the disk must not always meet the same side
        for case in chosen:
            for side, its_source in order:
                print(f"pair {len(found) + 1}: {case}, {side}", flush=True)
                bench = Bench(scratch, base, quick=True, seconds=2.0, source=its_source)
                failed += run_cases(bench, [case])
                rows[side] |= {row.row: row for row in bench.rows}
        found.append(paired.Pair(**rows))
    summary = paired.summary(found, FLOORS if name.startswith(FIRST_VERSION) else {})
    print(f"\nbase: {name}. {paired.legend(len(found), others.share())}\n\n{summary}")
    return 1 if failed else 0


def run_cases(bench, chosen):
    """Run the cases, whatever becomes of each; the names of those that could not be run to their end."""
    failed = []
    for name in chosen:
        try:
            CASES[name](bench)
        except Exception as error:
            # The other cases still have something to say; the exit status tells of this one.
            failed.append(name)
            traceback.print_exc()
            bench.add(Row(row=name, case=name, error=_in_a_line(error)))
    return failed


def _in_a_line(error):
    return f"{type(error).__name__}: {error}".splitlines()[0]


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
