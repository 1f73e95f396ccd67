"""Runs the checks of a release one at a time, and records the commit and the result of each.

A proof or a test that has passed on the present product code is skipped, so an interrupted run can simply be started
again. After a fix, name the proofs that it can affect; the others keep their results. The exit status is 0 if all
chosen proofs have passed on the present product code. Some need root, and all need the machine to themselves.
"""

import argparse
import fcntl
import os
import subprocess
import sys
import time
from pathlib import Path

from tests.proofs.progress import VARIABLE, Progress
from tests.proofs.record import Outcome, Record, Result

LOGS = Path(".cache/proofs")
# The arguments of make. The short ones come first, because a fix can make it necessary to run earlier ones again.
PROOFS = {
    "upgrade": ["long", "WORKERS=0", "CASES=test_previous_release"],
    "postgres": ["postgres"],
    "chaos": ["chaos"],
    "fuzz": ["fuzz", "SECONDS=60"],
    "sim": ["sim"],
    "long": ["long"],
    "load": ["load"],
    "disks": ["disks"],
    "interop": ["interop"],
    "kubernetes": ["kubernetes"],
    "soak": ["soak"],
}
# These variables would make a target run less than all of its tests.
_SELECTORS = {"MAKEFLAGS", "CASES", "EFFORT", "MINUTES", "SOURCE", "TARGET", "PYTEST_ADDOPTS"}


def main() -> int:
    """Runs the proofs in the working directory, and returns the exit status."""
    parser = argparse.ArgumentParser(prog="python -m tests.proofs", description=__doc__)
    parser.add_argument("--show", action="store_true", help="only show the recorded results")
    parser.add_argument("names", nargs="*", help=" ".join(PROOFS))
    options = parser.parse_args()
    names = options.names or list(PROOFS)
    if unknown := [name for name in names if name not in PROOFS]:
        parser.error(f"unknown: {' '.join(unknown)}. There are {' '.join(PROOFS)}")
    record = Record(Path())
    if not options.show:
        _run_missing(record, names)
    for name in PROOFS:
        print(_describe(record, name))
    return int(not all(map(record.has_passed, names)))


def _run_missing(record: Record, names: list[str]) -> None:
    LOGS.mkdir(parents=True, exist_ok=True)
    with (LOGS / "lock").open("w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            sys.exit("the proofs are running already")
        for name in names:
            if not record.has_passed(name):
                result = _run(record, name)
                record.add(name, result)
                print(f"      {result.outcome}", flush=True)


def _run(record: Record, name: str) -> Result:
    if (commit := record.find_commit()) is None:
        sys.exit("a result must belong to a commit; commit your changes first")
    progress = Progress(LOGS.absolute() / f"{name}.progress")
    if not any(map(record.has_same_product, progress.read("commit"))):
        progress.begin(commit)
    environment = {key: value for key, value in os.environ.items() if key not in _SELECTORS}
    log, began = LOGS / f"{name}.txt", time.monotonic()
    print(f"{time.strftime('%H:%M')} running {name}, with its output in {log}", flush=True)
    with log.open("w") as output:
        status = subprocess.call(
            ["make", "--no-print-directory", *PROOFS[name]],
            env=environment | {VARIABLE: str(progress.path)},
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
        )
    if record.find_commit() != commit:
        progress.begin(commit)
        sys.exit(f"the checkout has changed while {name} ran, so its result is not recorded")
    minutes = (time.monotonic() - began) / 60
    failures = progress.read("failed") or ({commit} if status else set())
    earlier = record.results.get(name)
    if earlier is not None and record.has_same_product(earlier.commit):
        minutes, failures = minutes + earlier.minutes, failures.union(earlier.failures)
    date = time.strftime("%Y-%m-%d")
    outcome: Outcome = "passed when repeated" if failures else "passed"
    if status:
        outcome = "failed"
    return Result(commit, outcome, date, round(minutes, 1), tuple(sorted(failures)))


def _describe(record: Record, name: str) -> str:
    if (result := record.results.get(name)) is None:
        return f"{name:12}not run"
    line = f"{name:12}{result.outcome:22}{result.commit}  {result.date}  {result.minutes:g} minutes"
    if not record.has_same_product(result.commit):
        line += "  (the product has changed since)"
    return line + "".join(f"\n{'':12}has failed: {failure}" for failure in result.failures)


if __name__ == "__main__":
    sys.exit(main())
