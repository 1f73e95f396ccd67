"""Decides which snapshots a schedule takes, and which ones have had their time. Performs no I/O.

A schedule keeps the first snapshot of each of the last so many hours, days and weeks, in UTC. Only periods that have a
snapshot count, and they are ordered by generation, not by date. So a downtime ends no snapshot, and a clock that jumps
costs one period, however far it jumps.
"""

from collections.abc import Iterator, Sequence
from itertools import groupby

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
    """Returns whether a period of the schedule has begun since its last snapshot."""
    scheduled = _list_scheduled(taken)
    if not scheduled:
        return bool(schedule)
    last_ms = scheduled[-1].created_ms
    return any(
        _period_of(now_ms, length_ms) != _period_of(last_ms, length_ms)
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
            wanted.update(_list_firsts(scheduled, length_ms)[-count:])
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


def _list_firsts(snapshots: Sequence[Snapshot], length_ms: int) -> list[Snapshot]:
    periods = groupby(snapshots, lambda snapshot: _period_of(snapshot.created_ms, length_ms))
    return [next(of_period) for _, of_period in periods]


def _period_of(time_ms: int, length_ms: int) -> int:
    return (time_ms - _FIRST_MONDAY_MS) // length_ms
