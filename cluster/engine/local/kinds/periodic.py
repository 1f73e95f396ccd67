"""Runs the periodic jobs of a drive. An error in a job may take the drive out of service but never stops the node."""

from collections.abc import Awaitable, Callable, Sequence
from typing import TypeAlias

import apsw
import attrs
import trio

from cluster.base.runtime import Runtime
from cluster.base.supervision import run_isolated
from cluster.drives.disk_errors import DiskErrorKind
from cluster.drives.drive import ANSWERING, DriveError, DriveState
from cluster.engine.local.health import DriveHealth
from cluster.engine.local.settings import DriveSettings
from cluster.engine.os_errors import (
    ErrorClass,
    classify_error,
    describe_index_error,
    is_write_error,
)
from cluster.engine.running_calls import RunningCalls
from cluster.state.locations import DriveLocation

Job: TypeAlias = Callable[[], Awaitable[None]]


@attrs.define
class PeriodicJobs:
    """The runner of one drive's jobs, which also watches the drive's calls for one that hangs."""

    _root: DriveLocation
    _health: DriveHealth
    _running: RunningCalls
    _runtime: Runtime
    _settings: DriveSettings

    async def run(self, jobs: Sequence[tuple[float, Job]]) -> None:
        """Repeats each job with its period in seconds, until the drive leaves service or the call is cancelled.

        A job with nothing to do should block until it has work, so that an idle node uses no CPU time.
        """
        watch_seconds = min(self._settings.guard_seconds, self._settings.hung_seconds / 6)
        async with trio.open_nursery() as nursery:
            for seconds, job in [(watch_seconds, self._find_hung_calls), *jobs]:
                nursery.start_soon(self._repeat, seconds, job)

    async def _repeat(self, seconds: float, job: Job) -> None:
        while self._health.state in ANSWERING:
            # The jitter keeps the drives of a node from checkpointing at the same moment.
            await trio.sleep(seconds * (0.75 + self._runtime.rng.random() / 2))
            await self._run_job(job)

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
                        reason = f"the drive's files: {error}"
                    else:
                        reason = describe_index_error(error, "checked")
                    kind = DiskErrorKind.WRITE if is_write_error(error) else DiskErrorKind.READ
                    self._health.fail(reason, kind)

        name = f"{job.__qualname__} of {self._root}"
        await run_isolated(work, task=name, emit=self._runtime.emit)

    async def _find_hung_calls(self) -> None:
        """Takes the drive out of service if a system call has hung, since such a call never reports an error."""
        self.judge_call(*self._running.oldest(trio.current_time()))

    def judge_call(self, seconds: float, what: str) -> None:
        """Takes the drive out of service if a call that has been running for `seconds` counts as hung."""
        if seconds > self._settings.hung_seconds:
            reason = f"{what} hung for more than {self._settings.hung_seconds:g} seconds"
            self._health.take_out(DriveState.HUNG, reason)
