"""The runs that a bucket of a backup keeps as snapshots: their names, and which ones stay. There is no I/O here.

A run that has copied all of a bucket ends with the snapshot `run-NUMBER`. If the next run finds none, it first keeps
whatever the bucket has as `before-run-NUMBER`. So no run deletes or replaces a version that no snapshot has.
"""

from collections.abc import Sequence
from typing import NamedTuple

from cli.output.text import format_time
from cluster.admin.api.snapshots import SnapshotInfo
from cluster.base.errors import ConfigError

_COMPLETE = "run-"
NOW = "now"  # the name for what the backup has now, which is no snapshot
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


def describe_completeness(run: SnapshotInfo) -> str:
    """Says for people whether a run is complete."""
    if not is_complete(run):
        return "no"
    return "it has lost objects since" if run.has_losses else "yes"


def format_end(run: SnapshotInfo) -> str:
    """Returns when a run has ended, rounded up and in UTC, so that --as-of finds the run by this text."""
    return f"{format_time(run.created_ms + 999)}Z"


def describe_run(run: SnapshotInfo | None) -> str:
    """Names a run for people. None stands for what the backup has now."""
    if run is None:
        return "what the backup has now, which may not be one moment"
    return f"{run.name} of {format_end(run)}"


def find_as_of(runs: Sequence[SnapshotInfo], time_ms: int) -> SnapshotInfo | None:
    """Returns the last complete run that has ended by a time, if there is one."""
    earlier = [run for run in runs if is_complete(run) and run.created_ms <= time_ms]
    return earlier[-1] if earlier else None


def find_default(bucket: str, runs: Sequence[SnapshotInfo]) -> SnapshotInfo | None:
    """Returns the last complete run, or None if there is none, so that what the backup has now must do.

    One later run may have been cut short, as by the loss of the store. Raises ConfigError if more have failed, because
    the complete one may then be much older than what they have copied.
    """
    complete = [run for run in runs if is_complete(run)]
    if complete and runs[-1] != complete[-1]:
        raise ConfigError(
            f"nothing was changed, because the runs after {describe_run(complete[-1])} have not copied all of bucket "
            f"{bucket}. Add `--as-of 0s` for the last complete run, or `--run {NOW}` for all that the backup has now"
        )
    return complete[-1] if complete else None


def list_outdated(runs: Sequence[SnapshotInfo], retention: Retention) -> list[SnapshotInfo]:
    """Returns the runs to remove. Incomplete ones never take the place of complete ones."""
    complete = [run for run in runs if is_complete(run)]
    staying = _list_staying(complete, retention)
    staying += [run for run in _list_staying(runs, retention) if not is_complete(run)]
    return [run for run in runs if run not in staying]


def _list_staying(runs: Sequence[SnapshotInfo], retention: Retention) -> list[SnapshotInfo]:
    """A run that is dated after the last one has had a wrong clock, and takes the place of no other day."""
    firsts = {run.created_ms // _DAY_MS: run for run in reversed(runs)}
    past = sorted((day for day in firsts if day <= runs[-1].created_ms // _DAY_MS), reverse=True)
    days = firsts.keys() - past[retention.days :]
    return [*runs[::-1][: retention.runs], *(firsts[day] for day in days)]
