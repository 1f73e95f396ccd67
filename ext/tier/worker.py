"""Works off the tasks of the tiers: deletes the copies that no version refers to, and restores data.

Every node reads the tasks that are due, and runs its share. It is safe for two nodes to run the same task.
"""

from collections.abc import Awaitable, Callable, Collection
from contextlib import suppress
from functools import partial

import attrs
import msgspec
import trio

from cluster.base.activity import ActivitySignal, ActivityWatch
from cluster.base.errors import ClusterError, CorruptError
from cluster.base.ids import DataId, RowKey
from cluster.base.supervision import keep_all_running
from cluster.objects.context import StoreContext
from cluster.objects.tier_storage import TIER_OPERATIONS
from cluster.register.tiering import TaskKind, TaskQueue, TierTask
from ext.tier.restore import Restorer
from ext.tier.tasks import QueuedTask, find_referrer, read_tasks, remove_task, settle

_PAGE = 256
_FAILURES_IN_A_PASS = 8  # a tier that fails this often is left alone until the next pass
_AT_ONCE = {TaskQueue.CLEANUP: 16, TaskQueue.RESTORE: 2}


class TierTaskFailed(msgspec.Struct, frozen=True, kw_only=True):
    """Event: a copy on a tier could not be deleted or read. This is tried again, except to restore a corrupt one."""

    tier: str
    queue: str
    copy: str
    reason: str


@attrs.frozen(kw_only=True)
class TaskSettings:
    """The intervals of the worker.

    Attributes:
        poll_seconds: Between passes over the queues.
        grace_seconds: How long a copy that is no longer needed is kept for reads that are running.
        retry_seconds: The delay of a task that has failed.
    """

    poll_seconds: float = 5.0
    grace_seconds: float = 900.0
    retry_seconds: float = 30.0


@attrs.define
class _Pass:
    """One pass over a queue of one tier."""

    failures: int = 0


@attrs.frozen(kw_only=True)
class TierWorker:
    """The worker of one node.

    Attributes:
        list_tiers: Returns the names of all tiers. Raises ClusterError.
        is_mine: Returns whether this node is responsible for the work item with a number.
        may_delete: Returns whether copies on the tiers are this store's to delete.
        activity: Ends the rest of a store that has no tiers.
        wait_running: Waits while background work or garbage collection is paused.
    """

    context: StoreContext
    restorer: Restorer
    settings: TaskSettings
    list_tiers: Callable[[], Awaitable[Collection[str]]]
    is_mine: Callable[[int], bool]
    may_delete: Callable[[], bool]
    activity: ActivitySignal
    wait_running: Callable[[], Awaitable[None]]
    _busy: set[tuple[TaskQueue, DataId]] = attrs.field(init=False, factory=set)

    async def run(self) -> None:
        """Runs until cancelled."""
        services = {f"tier {queue.value}": partial(self._serve, queue) for queue in TaskQueue}
        await keep_all_running(services, self.context.runtime.emit)

    async def _serve(self, queue: TaskQueue) -> None:
        slots = trio.Semaphore(_AT_ONCE[queue])
        watch = ActivityWatch(self.activity)
        async with trio.open_nursery() as nursery:  # a long task outlives its pass
            while True:
                jitter = 0.75 + self.context.runtime.rng.random() / 2
                await trio.sleep(self.settings.poll_seconds * jitter)
                if queue is TaskQueue.CLEANUP and not self.may_delete():
                    continue  # no copies are made either, so the existing ones bound the queue
                with suppress(ClusterError):  # no quorum now
                    tiers = await self.list_tiers()
                    for tier in tiers:
                        await self._start_due(tier, queue, slots, nursery)
                    if not tiers:
                        await watch.rest()

    async def _start_due(
        self, tier: str, queue: TaskQueue, slots: trio.Semaphore, nursery: trio.Nursery
    ) -> None:
        registers = self.context.registers
        this_pass = _Pass()
        grace_seconds = self.settings.grace_seconds if queue is TaskQueue.CLEANUP else 0
        due_ms = registers.clock.tick().hlc - int(grace_seconds * 1000)
        start: RowKey | None = None
        while True:
            page, start = await read_tasks(
                registers, tier, queue, limit=_PAGE, due_ms=due_ms, start=start
            )
            for queued in page:
                copy_id = queued.task.copy_id
                if this_pass.failures >= _FAILURES_IN_A_PASS:
                    return
                is_running = (queue, copy_id) in self._busy
                if not is_running and self.is_mine(int.from_bytes(copy_id[-4:])):
                    await self.wait_running()
                    await slots.acquire()
                    self._busy.add((queue, copy_id))
                    nursery.start_soon(self._run_task, queued, slots, this_pass)
            if start is None:
                return

    async def _run_task(self, queued: QueuedTask, slots: trio.Semaphore, this_pass: _Pass) -> None:
        registers = self.context.registers
        task = queued.task
        try:
            again_ms = await self._attempt(task, this_pass)
            with suppress(ClusterError):  # the task stays, and runs again
                if again_ms is None:
                    await remove_task(registers, queued.ref)
                elif again_ms != 0:
                    # The time is part of a task's name, so a delay replaces the task with a later one.
                    await registers.add_tier_task(task, registers.clock.tick().hlc + again_ms)
                    await remove_task(registers, queued.ref)
        finally:
            self._busy.discard((task.queue, task.copy_id))
            slots.release()

    async def _attempt(self, task: TierTask, this_pass: _Pass) -> int | None:
        """Returns in how many milliseconds the task must run again, where 0 is the next pass, or None if it is done."""
        try:
            if task.kind is TaskKind.RESTORE:
                return await self.restorer.run(task)
            is_done = await clean_up(self.context, task)
            return None if is_done else 0
        except ClusterError as error:
            this_pass.failures += 1
            queue = task.queue.value
            copy = task.copy_id.hex()
            TIER_OPERATIONS.add(1, (task.tier, queue, "failed"))
            self.context.runtime.emit(
                TierTaskFailed(tier=task.tier, queue=queue, copy=copy, reason=str(error))
            )
            rest_ms = 0
            if isinstance(error, CorruptError) and task.kind is TaskKind.RESTORE:
                with suppress(ClusterError):
                    rest_ms = await self.restorer.handle_corruption(task)
            return max(rest_ms, int(self.settings.retry_seconds * 1000))


async def clean_up(context: StoreContext, task: TierTask) -> bool:
    """Deletes the copy of an UPLOAD or RELEASE task unless it is needed (I25). Returns False if it is too early to say.

    A copy is referenced at most once. If the step that the task guards has taken effect, the outcome is therefore
    final. Otherwise that step must be ruled out first. Raises ClusterError.
    """
    registers = context.registers
    is_upload = task.kind is TaskKind.UPLOAD
    is_needed = await find_referrer(registers, task) is not None
    has_taken_effect = is_needed if is_upload else not is_needed
    if not has_taken_effect:
        if not await settle(registers, task):
            return False
        is_needed = await find_referrer(registers, task) is not None
    if not is_needed:
        await context.tiers.storage.delete(task.tier, task.copy_id, may_be_partial=is_upload)
        TIER_OPERATIONS.add(1, (task.tier, "cleanup", "ok"))
    return True
