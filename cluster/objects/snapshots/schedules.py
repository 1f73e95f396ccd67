"""Decides which snapshots a schedule takes, and which ones have had their time. Performs no I/O.

A schedule keeps the first snapshot of each of the last so many hours, days and weeks, in UTC. Only periods that have a
snapshot count, so a downtime ends none. A wrong clock ends none either: a snapshot with an earlier date counts as the
oldest, and one with a date that has not certainly come yet stays without being counted.
"""

from collections.abc import Iterator, Sequence

from cluster.base.errors import ConfigError
from cluster.objects.model import Schedule, Snapshot, SnapshotKind

MAX_SCHEDULED = 500  # of one bucket, which leaves as many for other snapshots
_HOUR_MS = 3_600_000
_DAY_MS = 24 * _HOUR_MS
_WEEK_MS = 7 * _DAY_MS
_FIRST_MONDAY_MS = 4 * _DAY_MS


def check_schedule(schedule: Schedule) -> None:
    """Raises ConfigError if a schedule would keep too many snapshots."""
    if schedule.hourly + schedule.daily + schedule.weekly > MAX_SCHEDULED:
        raise ConfigError(f"a schedule may keep at most {MAX_SCHEDULED} snapshots in all")


def is_due(schedule: Schedule, taken: Sequence[Snapshot], now_ms: int) -> bool:
    """Returns whether the present hour, day or week of the schedule has no snapshot yet."""
    scheduled = _list_scheduled(taken)
    return any(
        _period_of(now_ms, length_ms) not in _find_firsts(scheduled, length_ms)
        for length_ms, _ in _list_rules(schedule)
    )


def list_ended(schedule: Schedule, taken: Sequence[Snapshot], earliest_ms: int) -> list[Snapshot]:
    """Returns the snapshots to remove, given the earliest time that it can be.

    Without a schedule, the scheduled snapshots stay. So does one to which a rewind has returned, until its undo ends.
    """
    ended = [
        snapshot
        for snapshot in taken
        if snapshot.kind is SnapshotKind.TEMPORARY and snapshot.expires_ms <= earliest_ms
    ]
    if schedule:
        scheduled = _list_scheduled(taken)
        wanted = set[Snapshot]()
        for length_ms, count in _list_rules(schedule):
            firsts = _find_firsts(scheduled, length_ms)
            present = _period_of(earliest_ms, length_ms)
            begun = sorted(period for period in firsts if period <= present)
            staying = firsts.keys() - begun[:-count]
            wanted.update(firsts[period] for period in staying)
        ended += [snapshot for snapshot in scheduled if snapshot not in wanted]
    targets = {
        snapshot.rewind.generation
        for snapshot in taken
        if snapshot.rewind and snapshot not in ended
    }
    return [snapshot for snapshot in ended if snapshot.generation not in targets]


def _list_scheduled(taken: Sequence[Snapshot]) -> list[Snapshot]:
    return [snapshot for snapshot in taken if snapshot.kind is SnapshotKind.SCHEDULED]


def _list_rules(schedule: Schedule) -> Iterator[tuple[int, int]]:
    """Yields the length of each kind of period that the schedule uses, and how many of them it keeps."""
    lengths = {_HOUR_MS: schedule.hourly, _DAY_MS: schedule.daily, _WEEK_MS: schedule.weekly}
    return ((length_ms, count) for length_ms, count in lengths.items() if count)


def _find_firsts(snapshots: Sequence[Snapshot], length_ms: int) -> dict[int, Snapshot]:
    """Returns the first snapshot of each period that has one."""
    return {_period_of(taken.created_ms, length_ms): taken for taken in reversed(snapshots)}


def _period_of(time_ms: int, length_ms: int) -> int:
    return (time_ms - _FIRST_MONDAY_MS) // length_ms
