"""Reads the queues of a tier's tasks, and finds the versions that the tasks are about (cluster.register.tiering)."""

from contextlib import suppress
from typing import NamedTuple

import msgspec

from cluster.base.errors import StaleBucketError
from cluster.base.ids import RowKey
from cluster.healing.settings import healing_ref
from cluster.metadata.register_client import RegisterClient, RegisterRef
from cluster.metadata.scan import Scanner, Span
from cluster.objects.spill.registers import locate_version
from cluster.objects.tier_health import LostCopy
from cluster.register.keys import system_row
from cluster.register.mutations import DeleteVersion, find_version
from cluster.register.records import Version
from cluster.register.tiering import TaskQueue, TierTask, decode_task, queue_position


class QueuedTask(msgspec.Struct, frozen=True):
    """A task, and its register."""

    ref: RegisterRef
    task: TierTask


class TierReferrer(NamedTuple):
    """The version that refers to a copy on a tier, and the register that holds that version."""

    holder: RegisterRef
    version: Version


async def read_tasks(
    registers: RegisterClient,
    tier: str,
    queue: TaskQueue,
    *,
    limit: int,
    due_ms: int | None = None,
    start: RowKey | None = None,
) -> tuple[list[QueuedTask], RowKey | None]:
    """Returns a page of a queue, oldest first, and the `start` of the next page, if any. Raises QuorumError.

    With `due_ms`, it has only the tasks that are due at that hybrid time.
    """
    stop = system_row(queue_position(tier, queue, due_ms) + b"~")
    span = Span(start=start or system_row(queue_position(tier, queue)), stop=stop, bucket_epoch=0)
    rows, cursor = await Scanner(registers).scan(span, limit)
    tasks = [
        QueuedTask(RegisterRef(row.row), decode_task(row.state.versions[0]))
        for row in rows
        if row.state is not None
    ]
    if cursor is None or cursor >= stop:
        return tasks, None
    return tasks, cursor


async def remove_task(registers: RegisterClient, ref: RegisterRef) -> None:
    """Removes a task, if it exists. Raises the errors of RegisterClient.commit."""
    await registers.commit(ref, DeleteVersion())


async def find_referrer(
    registers: RegisterClient, task: TierTask | LostCopy
) -> TierReferrer | None:
    """Returns the version that refers to a task's copy in a chosen state, and its register. Raises ClusterError."""
    try:
        holder, state = await locate_version(registers, healing_ref(task.owner), task.version_id)
    except StaleBucketError:  # background work gets this only for deleted buckets
        return None
    version = find_version(state, task.version_id)
    if version is None or version.tiered is None or version.tiered.copy_id != task.copy_id:
        return None
    return TierReferrer(holder, version)


async def settle(registers: RegisterClient, task: TierTask) -> bool:
    """Ensures that the step that a task guards has taken effect or never will. Returns False if that is too early.

    The registers that may hold the version are rewritten at a ballot after `until_ms`. This decides a proposal that
    only a minority has accepted, and makes later ones void. Raises ClusterError.
    """
    if registers.clock.tick().hlc <= task.until_ms:
        return False
    ref = healing_ref(task.owner)
    with suppress(StaleBucketError):  # the bucket is deleted
        await registers.confirm(ref, rewrite=True)
        holder, _ = await locate_version(registers, ref, task.version_id)
        if holder != ref:
            await registers.confirm(holder, rewrite=True)
    return True
