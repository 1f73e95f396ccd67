"""The runs that a bucket of a backup keeps as snapshots: their names, and which ones stay. There is no I/O here.

A run that has copied all of a bucket ends with the snapshot `run-NUMBER`. If the next run finds none, it first keeps
whatever the bucket has as `before-run-NUMBER`. So no run deletes or replaces a version that no snapshot has.
"""

from collections.abc import Sequence
from itertools import groupby
from typing import NamedTuple

from cli.output.text import format_time
from cluster.admin.api.snapshots import SnapshotInfo

_COMPLETE = "run-"
_DAY_MS = 86_400_000


class Retention(NamedTuple):
    """A backup keeps its last `runs`, and the first of each of the last `days` that have one, in UTC."""

    runs: int
    days: int


def name_complete(run: int) -> str:
    """Returns the name of the snapshot after a run that has copied all of a bucket."""
    return f"{_COMPLETE}{run}"


def name_incomplete(run: int) -> str:
    """Returns the name of the snapshot of what a run has found, if no complete run has left that."""
    return f"before-{_COMPLETE}{run}"


def list_runs(snapshots: Sequence[SnapshotInfo]) -> list[SnapshotInfo]:
    """Returns those snapshots of a bucket that keep runs."""
    return [snapshot for snapshot in snapshots if snapshot.kind == "backup"]


def is_complete(run: SnapshotInfo) -> bool:
    """Returns whether a run shows exactly what its original had at one moment."""
    return run.name.startswith(_COMPLETE)


def describe_run(run: SnapshotInfo | None) -> str:
    """Names a run for people. None stands for what the backup has now."""
    if run is None:
        return "what the backup has now"
    return f"{run.name} of {format_time(run.created_ms)} UTC"


def find_as_of(runs: Sequence[SnapshotInfo], time_ms: int) -> SnapshotInfo | None:
    """Returns the last complete run that has ended by a time, if there is one."""
    earlier = [run for run in runs if is_complete(run) and run.created_ms <= time_ms]
    return earlier[-1] if earlier else None


def list_outdated(runs: Sequence[SnapshotInfo], retention: Retention) -> list[SnapshotInfo]:
    """Returns the runs to remove. Incomplete ones never take the place of complete ones."""
    complete = [run for run in runs if is_complete(run)]
    staying = _list_staying(complete, retention)
    staying += [run for run in _list_staying(runs, retention) if not is_complete(run)]
    return [run for run in runs if run not in staying]


def _list_staying(runs: Sequence[SnapshotInfo], retention: Retention) -> list[SnapshotInfo]:
    days = groupby(runs, lambda run: run.created_ms // _DAY_MS)
    firsts = [next(of_day) for _, of_day in days]
    return [*runs[::-1][: retention.runs], *firsts[::-1][: retention.days]]
