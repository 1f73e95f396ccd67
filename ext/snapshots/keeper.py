"""Follows the schedules of snapshots, ends the temporary ones, and frees the space of those that were removed.

One node of those that are up does this for the whole cluster. Every step is a compare-and-set of a bucket's record, so
it does no harm if two nodes believe for a while that it is their turn.
"""

from collections.abc import Callable
from contextlib import suppress

import attrs
import msgspec
import trio
from msgspec.structs import replace

from cluster.base.activity import ActivityWatch
from cluster.base.errors import ClusterError, ConfigError, ExistsError, NotFoundError
from cluster.base.supervision import keep_all_running, run_for_each
from cluster.base.wakeups import Wakeup
from cluster.drives.throttle import Priority
from cluster.layout.levels import FIFTH_LEVEL
from cluster.node.running import Node
from cluster.objects.model import Bucket, BucketSummary, Schedule, Snapshot, SnapshotKind, Snapshots
from cluster.objects.snapshots.overview import SnapshotSurvey, overview_document
from cluster.objects.snapshots.schedules import is_due, list_ended
from cluster.objects.snapshots.taking import free_space, name_by_time, remove_snapshots
from ext.snapshots.operations import find_again
from ext.snapshots.taking import take_checked

_PASS_SECONDS = 2.0  # the least pause between two passes over the buckets
# The pause grows by these for each bucket, so that the passes take less than a hundredth of a core.
_LISTED_SECONDS = 0.002
_VISITED_SECONDS = 0.05
_LONGEST_PAUSE_SECONDS = 600.0
_BUCKETS_AT_ONCE = 4


class SnapshotEnded(msgspec.Struct, frozen=True):
    """Event: a schedule no longer keeps a snapshot, or a temporary one has expired."""

    bucket: str
    snapshot: str


@attrs.define
class _Pass:
    """What a pass has found so far."""

    schedule: Schedule  # for all buckets
    with_snapshots: list[Bucket] = attrs.field(factory=list)
    problems: dict[str, str] = attrs.field(factory=dict)  # by bucket


class SnapshotKeeper:
    """The background work on snapshots, while `run` is running."""

    def __init__(self, node: Node, emit: Callable[[object], None]) -> None:
        self._node = node
        self._core = node.core
        self._store = node.store
        self._emit = emit
        self._unpruned: dict[str, BucketSummary] = {}  # the buckets that have space to free
        self._has_unpruned = Wakeup()

    async def run(self) -> None:
        """Runs until cancelled. Freeing space may take hours, and must not delay the next snapshot."""
        tasks = {"snapshot schedules": self._repeat_passes, "snapshot space": self._free_space}
        await keep_all_running(tasks, self._emit)

    async def _repeat_passes(self) -> None:
        watch = ActivityWatch(self._core.activity)
        pause = _PASS_SECONDS
        while True:
            await trio.sleep(pause)
            if self._node.layout.feature_level >= FIFTH_LEVEL and self._node.is_assigned(0):
                with suppress(ClusterError):  # no quorum now
                    pause = min(await self._pass_over_buckets(), _LONGEST_PAUSE_SECONDS)
            await watch.rest()

    async def _pass_over_buckets(self) -> float:
        """Takes and removes the snapshots that are due. Returns the seconds until the next pass."""
        document = overview_document(self._core.registers)
        overview = await document.read()
        summaries = await self._store.list_buckets()
        found = _Pass(overview.schedule)
        wanted = [summary for summary in summaries if summary.uses_snapshots or overview.schedule]
        await run_for_each(wanted, lambda summary: self._visit(found, summary), _BUCKETS_AT_ONCE)
        counts = await self._store.usage(found.with_snapshots)
        taken = [len((bucket.snapshots or Snapshots()).taken) for bucket in found.with_snapshots]
        survey = SnapshotSurvey(
            snapshots=sum(taken),
            buckets=sum(map(bool, taken)),
            kept_bytes=sum(count.kept_bytes for count in counts),
            unprotected=len(found.problems),
            problem=found.problems[min(found.problems)] if found.problems else "",
        )
        if survey != overview.survey:
            await document.update(lambda old: replace(old, survey=survey))
        return _PASS_SECONDS + len(summaries) * _LISTED_SECONDS + len(wanted) * _VISITED_SECONDS

    async def _visit(self, found: _Pass, summary: BucketSummary) -> None:
        """Follows the schedule of one bucket. Its failure does not keep the others from their snapshots."""
        try:
            await self._follow_schedule(found, summary)
        except ClusterError as error:
            found.problems[summary.name] = f"bucket {summary.name}: {error}"

    async def _follow_schedule(self, found: _Pass, summary: BucketSummary) -> None:
        bucket = await find_again(self._store, summary)
        if bucket is None:
            return
        own = (bucket.snapshots or Snapshots()).schedule
        schedule = found.schedule if own is None else own
        with suppress(NotFoundError):
            try:
                bucket = await self._take_if_due(bucket, schedule)
            except ConfigError as error:
                found.problems[bucket.name] = str(error)
            bucket = await self._remove_ended(bucket, schedule)
        snapshots = bucket.snapshots or Snapshots()
        if snapshots.may_keep_versions:
            found.with_snapshots.append(bucket)
        if snapshots.unpruned:
            self._unpruned[bucket.name] = summary
            self._has_unpruned.set()

    async def _take_if_due(self, bucket: Bucket, schedule: Schedule) -> Bucket:
        now_ms = self._core.runtime.wall_ms()
        if is_due(schedule, (bucket.snapshots or Snapshots()).taken, now_ms):
            wanted = Snapshot(0, name_by_time("auto-", now_ms), now_ms, SnapshotKind.SCHEDULED)
            with suppress(ExistsError):  # another node has just taken it
                bucket, _ = await take_checked(
                    self._store.context, bucket, wanted, may_rename=False
                )
        return bucket

    async def _remove_ended(self, bucket: Bucket, schedule: Schedule) -> Bucket:
        """Removes nothing while the clock is in doubt, or while lifecycle rules would not either."""
        core = self._core
        verdict = core.clock_verdict()
        earliest_ms = verdict.earliest_ms(core.runtime.wall_ms())
        if verdict.doubt or earliest_ms is None or core.is_expiry_paused:
            return bucket
        ended = list_ended(schedule, (bucket.snapshots or Snapshots()).taken, earliest_ms)
        if not ended:
            return bucket
        bucket = await remove_snapshots(self._store.context, bucket, ended)
        for snapshot in ended:
            self._emit(SnapshotEnded(bucket.name, snapshot.name))
        return bucket

    async def _free_space(self) -> None:
        """Prunes one bucket after the other. After a failure, the next pass names the bucket again."""
        while True:
            await self._has_unpruned.wait()
            while self._unpruned:
                summary = self._unpruned.pop(next(iter(self._unpruned)))
                await self._core.wait_until_expiry_runs()
                with suppress(ClusterError):
                    if (bucket := await find_again(self._store, summary)) is not None:
                        await free_space(self._store.context, bucket, self._pause)

    async def _pause(self, begun: float) -> None:
        await self._core.background.switch.throttle().pause(Priority.CLEANUP, begun)
        await self._core.wait_until_expiry_runs()
