"""Runs the checks of a release one at a time, and records the commit and the result of each.

A proof or a test that has passed on the present product code is skipped, so an interrupted run can simply be started
again. The exit status is 0 if all chosen proofs have passed. Some need root, and all need the machine to themselves.

A change of the product outdates all results. With --carry, those that it cannot affect stay valid.
"""

import argparse
import fcntl
import os
import subprocess
import sys
import time
from pathlib import Path

import msgspec

from tests.proofs.progress import VARIABLE, Progress
from tests.proofs.record import PRODUCT, Carry, Outcome, Record, Result

LOGS = Path(".cache/proofs")
# The arguments of make. The short ones come first, because a fix of the product can outdate earlier results.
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
# A change of these paths is never carried over. For the other proofs, a person judges what their subject is.
_SUBJECTS = {"sim": ("cluster",), "long": PRODUCT}
# These variables would make a target run less than all of its tests.
_SELECTORS = {"MAKEFLAGS", "CASES", "EFFORT", "MINUTES", "SOURCE", "TARGET", "PYTEST_ADDOPTS"}


def main() -> int:
    """Runs the proofs in the working directory, and returns the exit status."""
    parser = argparse.ArgumentParser(prog="python -m tests.proofs", description=__doc__)
    action = parser.add_mutually_exclusive_group()
    action.add_argument("--show", action="store_true", help="only show the recorded results")
    action.add_argument(
        "--carry", metavar="REASON", help="record why the changes cannot affect the named proofs"
    )
    parser.add_argument("names", nargs="*", help=" ".join(PROOFS))
    options = parser.parse_args()
    if options.carry is not None and not (options.carry.strip() and options.names):
        parser.error("--carry needs a reason, and the names of the proofs")
    names = options.names or list(PROOFS)
    if unknown := [name for name in names if name not in PROOFS]:
        parser.error(f"unknown: {' '.join(unknown)}. There are {' '.join(PROOFS)}")
    record = Record(Path())
    if options.carry:
        for name in names:
            _carry(record, name, options.carry)
    elif not options.show:
        _run_missing(record, names)
    for name in PROOFS:
        print(_describe(record, name))
    return int(not all(map(record.has_passed, names)))


def _carry(record: Record, name: str, reason: str) -> None:
    """Makes an outdated result hold for the checkout."""
    commit = _find_commit(record)
    if (state := record.state_of(name)) != "outdated":
        sys.exit(f"only an outdated result can be carried over, and that of {name} is: {state}")
    result = record.results[name]
    if result.outcome == "failed":
        sys.exit(f"{name} has failed, so it must run again")
    if name in _SUBJECTS and record.has_changed(result.commit, *_SUBJECTS[name]):
        sys.exit(f"{name} must run again after every change of {', '.join(_SUBJECTS[name])}")
    carry = Carry(result.commits[-1], commit, reason)
    record.add(name, msgspec.structs.replace(result, carries=(*result.carries, carry)))


def _find_commit(record: Record) -> str:
    if (commit := record.find_commit()) is None:
        sys.exit("a result must belong to a commit; commit your changes first")
    return commit


def _run_missing(record: Record, names: list[str]) -> None:
    LOGS.mkdir(parents=True, exist_ok=True)
    with (LOGS / "lock").open("w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            sys.exit("the proofs are running already")
        for name in names:
            if not record.has_passed(name):
                record.add(name, _run(record, name))
                print(f"      {record.state_of(name)}", flush=True)


def _run(record: Record, name: str) -> Result:
    commit = _find_commit(record)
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
    if record.state_of(name) == "failed":
        earlier = record.results[name]
        minutes, failures = minutes + earlier.minutes, failures.union(earlier.failures)
    date = time.strftime("%Y-%m-%d")
    outcome: Outcome = "passed when repeated" if failures else "passed"
    if status:
        outcome = "failed"
    return Result(commit, outcome, date, round(minutes, 1), tuple(sorted(failures)))


def _describe(record: Record, name: str) -> str:
    line = f"{name:12}{record.state_of(name)}"
    if result := record.results.get(name):
        line = f"{line:34}{result.commit}  {result.date}  {result.minutes:g} minutes"
        line += "".join(f"\n{'':12}has failed: {failure}" for failure in result.failures)
        for carry in result.carries:
            line += f"\n{'':12}carried from {carry.since} to {carry.until}: {carry.reason}"
    return line


if __name__ == "__main__":
    sys.exit(main())
