"""Runs the periodic jobs of a drive. An error in a job may take the drive out of service but never stops the node."""

from collections.abc import Awaitable, Callable, Sequence
from typing import NamedTuple

import apsw
import attrs
import trio

from cluster.base.runtime import Runtime
from cluster.base.supervision import run_isolated
from cluster.base.wakeups import seconds_to_beat
from cluster.drives.disk_errors import DiskErrorKind
from cluster.drives.drive import ANSWERING, DriveError, DriveState
from cluster.engine.index.group_commit import GroupCommit
from cluster.engine.local.health import DriveHealth
from cluster.engine.local.settings import DriveSettings
from cluster.engine.os_errors import (
    ErrorClass,
    StorageFailure,
    classify_error,
    explain_index_error,
    is_write_error,
)
from cluster.engine.running_calls import RunningCalls
from cluster.state.locations import DriveLocation

type Job = Callable[[], Awaitable[None]]
_HUNG_POLLS = 3  # within the time after which a call counts as hung


class Follower(NamedTuple):
    """A job that runs after commits, at most once in `seconds`, and at each beat while the drive is at rest."""

    seconds: float
    job: Job
    is_busy: Callable[[], bool] = lambda: False  # whether it keeps that pace even without commits


@attrs.define
class PeriodicJobs:
    """The runner of one drive's jobs, which also watches the drive's calls for one that hangs."""

    _root: DriveLocation
    _health: DriveHealth
    _commits: GroupCommit
    _running: RunningCalls
    _runtime: Runtime
    _settings: DriveSettings

    async def run(
        self, guard: Job, followers: Sequence[Follower], jobs: Sequence[tuple[float, Job]]
    ) -> None:
        """Runs the jobs until the drive leaves service or the call is cancelled.

        `guard` runs at each beat. All drives share the beat, so an idle node wakes once in `guard_seconds` for them.
        Each of `jobs` is repeated after its pause in seconds, and should block until it has work.
        """
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._watch_calls)
            nursery.start_soon(self._repeat_at_beats, guard)
            for follower in followers:
                nursery.start_soon(self._follow_commits, follower)
            for seconds, job in jobs:
                nursery.start_soon(self._repeat, seconds, job)

    async def _repeat(self, seconds: float, job: Job) -> None:
        while self._health.state in ANSWERING:
            await self._pause(seconds)
            await self._run_job(job)

    async def _repeat_at_beats(self, job: Job) -> None:
        await trio.sleep(self._settings.guard_seconds)  # opening the drive has just checked it
        while self._health.state in ANSWERING:
            await self._run_job(job)
            await trio.sleep(seconds_to_beat(self._settings.guard_seconds))

    async def _follow_commits(self, follower: Follower) -> None:
        """Runs a follower. The drive is at rest once it has committed nothing for a whole `guard_seconds`."""
        guard_seconds = self._settings.guard_seconds
        followed_batch = 0
        is_at_rest = False
        while self._health.state in ANSWERING:
            if not is_at_rest or follower.is_busy():
                await self._pause(follower.seconds)
            if not follower.is_busy():
                seconds = seconds_to_beat(guard_seconds) if is_at_rest else guard_seconds
                with trio.move_on_after(seconds):
                    await self._commits.wait_beyond(followed_batch)
            is_at_rest = followed_batch == self._commits.durable
            followed_batch = self._commits.durable
            await self._run_job(follower.job)

    async def _pause(self, seconds: float) -> None:
        """Sleeps for about this long. The jitter keeps the drives of a node from checkpointing at the same moment."""
        await trio.sleep(seconds * (0.75 + self._runtime.rng.random() / 2))

    async def _run_job(self, job: Job) -> None:
        """Runs one job once. A disk error takes the drive out of service, whereas a bug is only reported."""

        async def work() -> None:
            try:
                await job()
            except DriveError:
                return  # the index was busy, or the drive is out of service
            except (OSError, apsw.Error) as error:
                if classify_error(error) is ErrorClass.BROKEN:
                    if isinstance(error, OSError):
                        failure = StorageFailure(f"the drive's files: {error}")
                    else:
                        failure = explain_index_error(error, "checked")
                    kind = DiskErrorKind.WRITE if is_write_error(error) else DiskErrorKind.READ
                    self._health.fail(failure, kind)

        name = f"{job.__qualname__} of {self._root}"
        await run_isolated(work, task=name, emit=self._runtime.emit)

    async def _watch_calls(self) -> None:
        """Takes the drive out of service if a system call has hung, since such a call never reports an error."""
        age = 0.0
        while self._health.state in ANSWERING:
            hung_seconds = self._settings.hung_seconds
            period = min(self._settings.guard_seconds, hung_seconds / _HUNG_POLLS)
            await trio.sleep(min(seconds_to_beat(period), max(hung_seconds - age, 0.0)))
            age, what = self._running.oldest(trio.current_time(), unseen_seconds=period)
            self.judge_call(age, what)

    def judge_call(self, seconds: float, what: str) -> None:
        """Takes the drive out of service if a call that has been running for `seconds` counts as hung."""
        if seconds >= self._settings.hung_seconds:
            reason = f"{what} hung for more than {self._settings.hung_seconds:g} seconds"
            self._health.take_out(DriveState.HUNG, reason)
