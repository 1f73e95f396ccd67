"""Prints a JSON line for each row, and then a table of results and targets. With --base, it compares two commits.

With the project's first version as the base, it shows all promised floors of speed and memory. With 671d32b, it shows
the limits on the CPU time of HTTPS and of a cluster. With --peer, it compares storectl with another store.

Every case has its own nodes. The exit status is 1 if a case could not finish. A missed target is only reported.
"""

import argparse
import itertools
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
    bursts,
    cases,
    chores,
    cleanup,
    cluster,
    delay,
    feed,
    footprint,
    gateways,
    hard_disks,
    heavy,
    limping,
    machine_sizes,
    overload,
    overview,
    paired,
    permissions,
    postgres,
    repair,
    scale,
    transport,
    versus,
)
from tests.bench.aims import CPU_AIMS, CPU_LIMITS, FIRST_VERSION, FLOORS, FORMER_DATA_PATH
from tests.bench.baselines import measure_baselines
from tests.bench.core import Bench
from tests.bench.report import Row, table
from tests.support.disks.store import Shape
from tests.support.e2e.network_namespaces import enter_network_namespace
from tests.support.e2e.process_usage import OtherWork

SCRATCH = Path(".cache") / "bench"
CASES = {
    "small": cases.small,
    "index": cases.index,
    "middle": cases.middle,
    "large": cases.large,
    "https": cases.https,
    "streamed": cases.streamed,
    "list": cases.listing,
    "memory": cases.memory,
    "permissions": permissions.permissions,
    "feed": feed.feed,
    "gateways": gateways.gateways,
    "chores": chores.chores,
    "idle": footprint.idle,
    "start": footprint.start,
    "rebuild": repair.rebuild,
    "rebuild-small": repair.rebuild_small,
    "recode": repair.recode,
    "return": repair.drive_returns,
    "restart": heavy.restart,
    "big": heavy.big,
    "transport": transport.transport,
    "cluster": cluster.cluster,
    "delay": delay.delay,
    "written-4k": cases.amplification_4k,
    "written-64k": cases.amplification_64k,
    "written-16m": cases.amplification_16m,
    "postgres": postgres.postgres,
    "space": cleanup.space,
    "deletions": cleanup.deletions,
    "scale": scale.scale,
}
ONLY_BY_NAME = {"postgres", "space", "deletions", "scale"}  # the last three take up to an hour each
COMPARED = [
    "small",
    "middle",
    "large",
    "streamed",
    "list",
]  # these reveal most changes within ten minutes
WITH_NETWORK = {"cluster", "transport"}  # they need the MTU of an ordinary network
WITH_CPU_LIMITS = ["https", "cluster", "middle"]
WITH_OWN_FLOORS = ["gateways", "list", "memory"]  # which need no other commit


def _make_parser():
    parser = argparse.ArgumentParser(prog="python -m tests.bench", description=__doc__)
    parser.add_argument("--quick", action="store_true", help="less of everything")
    other = parser.add_mutually_exclusive_group()
    other.add_argument("--base", metavar="COMMIT", help="compare with that commit, in turn")
    other.add_argument("--peer", metavar="minio|COMMIT", help="compare deployments, in turn")
    parser.add_argument("--minutes", type=float, default=10, help="of a comparison (default: 10)")
    parser.add_argument("--pairs", type=int, help="run so many pairs, however long that takes")
    parser.add_argument(
        "--chart", type=Path, help="measure and draw the README's chart; needs root"
    )
    parser.add_argument(
        "--disks", choices=["xfs", "ext4", "btrfs"], help="for --peer: on model disks; needs root"
    )
    parser.add_argument("--nodes", type=int, choices=[1, 3], default=1, help="for --disks")
    parser.add_argument(
        "--ssds", type=int, choices=[0, 3, 6], default=0, help="for --disks: they hold our indexes"
    )
    parser.add_argument("--bursts", action="store_true", help="for --base: CPU time of requests")
    parser.add_argument("--workers", type=int, default=1, help="for --bursts (default: 1)")
    parser.add_argument("--overload", action="store_true", help="with full links or no spare CPU")
    parser.add_argument("--limping", action="store_true", help="beside a slow drive; needs root")
    parser.add_argument(
        "--sizes", action="store_true", help="for --peer=minio: at rest, and on large machines"
    )
    names = f"{' '.join(CASES)}; with --peer: {' '.join(versus.SETUPS)}"
    names += f", or single cells as SETUP:REQUEST,REQUEST of {' '.join(versus.REQUESTS)}"
    names += "; with --bursts: SETUP:REQUEST,REQUEST for any size, as in put-30k or get-30k-alone"
    names += f"; with --disks: {' '.join(hard_disks.CASES)}"
    names += f"; with --overload: {' '.join(overload.CASES)}"
    names += f"; with --limping: {' '.join(limping.CASES)}"
    names += f"; with --sizes: {' '.join(machine_sizes.CASES)}"
    parser.add_argument("cases", nargs="*", metavar="case", help=names)
    return parser


def main(arguments):
    """Runs the benchmarks, and returns the exit status."""
    parser = _make_parser()
    options = parser.parse_args(arguments)
    if (options.disks or options.chart or options.sizes) and options.peer != "minio":
        parser.error("--disks, --chart and --sizes need --peer=minio")
    if options.limping and (options.base or options.peer not in {None, "minio"}):
        parser.error("--limping compares only with --peer=minio")
    if options.bursts and not options.base:
        parser.error("--bursts needs --base")
    known = hard_disks.CASES if options.disks else versus.SETUPS if options.peer else CASES
    if options.overload:
        known = overload.CASES
    elif options.limping:
        known = limping.CASES
    elif options.sizes:
        known = machine_sizes.CASES
    find = versus.choose_setup if known is versus.SETUPS else known.__contains__
    if options.bursts:
        known, find = bursts.USUAL, bursts.is_case
    unknown = [name for name in options.cases if not find(name)]
    if unknown:
        parser.error(f"unknown: {' '.join(unknown)}. There are {' '.join(known)}")
    commit = None if options.peer == "minio" else options.base or options.peer
    try:
        if commit is not None:  # the network namespace, which follows, reaches no package index
            paired.install_pins(commit)
    except paired.UnknownCommitError as error:
        parser.error(str(error))
    has_network_case = not options.cases or not WITH_NETWORK.isdisjoint(options.cases)
    compares_deployments = options.peer or options.overload or options.limping or options.bursts
    if compares_deployments or has_network_case:
        enter_network_namespace()
    # A terminated run must remove its gigabytes, too.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(128 + signal.SIGTERM))
    SCRATCH.mkdir(parents=True, exist_ok=True)
    scratch = Path(tempfile.mkdtemp(dir=SCRATCH)).absolute()
    try:
        pairs = _count_pairs(options.pairs, options.minutes)
        if compares_deployments:
            return int(_compare_deployments(options, options.cases or list(known), scratch, pairs))
        if options.base is not None:
            usual = WITH_CPU_LIMITS if options.base.startswith(FORMER_DATA_PATH) else COMPARED
            status = _compare(options.cases or usual, scratch, options.base, pairs)
            if options.base.startswith(FIRST_VERSION) and not options.cases:
                status |= _run(WITH_OWN_FLOORS, scratch, quick=options.quick)
            return status
        chosen = options.cases or [name for name in CASES if name not in ONLY_BY_NAME]
        return _run(chosen, scratch, quick=options.quick)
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


def _count_pairs(wanted, minutes):
    """Yields 1, 2, … up to `wanted`. If that is None, it goes on while another pair fits into the time."""
    began = time.monotonic()
    for number in itertools.count(1):
        yield number
        is_late = (time.monotonic() - began) * (1 + 1 / number) >= minutes * 60
        if is_late if wanted is None else number >= wanted:
            return


def _compare_deployments(options, chosen, scratch, pairs):
    """Returns whether a case has failed."""
    bench = Bench(scratch, {}, options.quick, seconds=0.3 if options.quick else 3.0)
    if options.chart:
        return overview.measure_and_draw(options.chart, bench, options.pairs or 3)
    if options.bursts:
        count = options.pairs or 15
        bursts.compare(chosen, options.base, bench, pairs=count, workers=options.workers)
        return False
    if options.sizes:
        machine_sizes.compare(chosen, bench, pairs)
        return False
    if options.limping:
        limping.compare(chosen, pairs, with_minio=bool(options.peer), is_quick=options.quick)
        return False
    if options.overload:
        _, has_failed = overload.compare(chosen, options.peer or options.base, scratch, pairs)
    elif options.disks:
        shape = Shape(options.disks, options.nodes, ssds=options.ssds)
        _, has_failed = hard_disks.compare(chosen, shape, pairs, is_quick=options.quick)
    else:
        _, has_failed = versus.compare(chosen, options.peer, bench, pairs)
    return has_failed


def _compare(chosen, scratch, commit, pairs):
    """Runs each case on both commits back to back, alternating which goes first."""
    source = scratch / "base"
    name = paired.check_out(commit, source)
    base, failed, found = _baselines(scratch, 1.0), [], []
    others = OtherWork()
    order = [("base", source), ("here", None)]
    for number in pairs:
        rows = {"base": {}, "here": {}}
        order.reverse()  # the first run's writeback must not always affect the same side
        for case in chosen:
            for side, its_source in order:
                print(f"pair {number}: {case}, {side}", flush=True)
                bench = Bench(scratch, base, quick=True, seconds=2.0, source=its_source)
                failed += run_cases(bench, [case])
                rows[side] |= {row.row: row for row in bench.rows}
        found.append(paired.Pair(**rows))
    floors = FLOORS if name.startswith(FIRST_VERSION) else {}
    cpu_limits = CPU_LIMITS | CPU_AIMS if name.startswith(FORMER_DATA_PATH) else {}
    summary = paired.summary(found, floors, cpu_limits)
    print(f"\nbase: {name}. {paired.legend(len(found), others.share())}\n\n{summary}")
    return 1 if failed else 0


def run_cases(bench, chosen):
    """Runs all chosen cases, and returns the names of those that failed."""
    failed = []
    for name in chosen:
        try:
            CASES[name](bench)
        except Exception as error:
            # The other cases still run, and the exit status reports this failure.
            failed.append(name)
            traceback.print_exc()
            bench.add(Row(row=name, case=name, error=_in_a_line(error)))
    return failed


def _in_a_line(error):
    return f"{type(error).__name__}: {error}".splitlines()[0]


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
