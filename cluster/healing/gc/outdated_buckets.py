"""Brings bucket records up to date with their fences after a forced recovery has undone writes to the system set.

A fence is raised only after the record that calls for it has been chosen. If that record is lost but the fence
survives, the drives refuse every request for the bucket forever. The fences are read before the records, so a record
that lags behind its fence was really rolled back, and is not merely in the middle of a change.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial

import trio
from msgspec.structs import replace

from cluster.base.errors import NotFoundError, PreconditionError, UnavailableError
from cluster.base.ids import BucketId
from cluster.base.supervision import run_for_each
from cluster.healing.gc.fences import read_fences
from cluster.healing.row_repair import Copier
from cluster.healing.settings import HealingSettings
from cluster.layout.partitions import KeySpace
from cluster.metadata.register_client import RegisterClient
from cluster.objects.buckets.records import (
    begin_era,
    read_bucket,
    read_era,
    record_ref,
    scan_buckets,
    write_bucket,
)
from cluster.register.eras import EVERY_BUCKET, next_bucket_epoch, pack_bucket_epoch
from cluster.register.mutations import DeleteVersion, HeadIs

_STEP_SECONDS = 20.0  # per step; the total has no limit, because it grows with the buckets
_RETRY_SECONDS = 0.2
_AT_ONCE = 64  # buckets


async def retry_while_unavailable[T](step: Callable[[], Awaitable[T]]) -> T:
    """Retries a step until it succeeds. After 20 seconds, raises UnavailableError with the last failure's reason."""
    reason = "the drives do not answer"
    with trio.move_on_after(_STEP_SECONDS):
        while True:
            try:
                return await step()
            except UnavailableError as error:
                reason = str(error)
                await trio.sleep(_RETRY_SECONDS)
    raise UnavailableError(reason)


async def catch_up_with_fences(registers: RegisterClient) -> None:
    """Raises the epochs of buckets and the era to their fences, and removes the records of deleted buckets.

    Raises UnavailableError if a step makes no progress for 20 seconds, for example because a drive does not answer.
    """
    epochs, dead = await retry_while_unavailable(partial(_collect_fences, registers))

    async def raise_era() -> None:
        era_fence = epochs.get(EVERY_BUCKET, 0)
        while pack_bucket_epoch(await read_era(registers), 0) < era_fence:
            await begin_era(registers)

    async def catch_up(name: str) -> None:
        with suppress(NotFoundError, PreconditionError):  # a client has changed it meanwhile
            record, version_ballot = await read_bucket(registers, name)
            fence = epochs.get(record.bucket_id, 0)
            unchanged = HeadIs(version_ballot=version_ballot)
            if record.bucket_id in dead:
                await registers.commit(
                    record_ref(registers, name), DeleteVersion(), expect=(unchanged,)
                )
                return
            # A deletion that is in progress has rightly fenced the bucket one epoch ahead of its record.
            expected_fence = next_bucket_epoch(record.epoch) if record.deleting else record.epoch
            if fence > expected_fence:
                current = replace(record, epoch=fence, deleting=False)
                await write_bucket(registers, name, current, unchanged)

    await retry_while_unavailable(raise_era)
    names = await retry_while_unavailable(partial(scan_buckets, registers)) if epochs else []
    steps = [partial(catch_up, name) for name, _ in names]
    await run_for_each(steps, retry_while_unavailable, _AT_ONCE)


async def _collect_fences(registers: RegisterClient) -> tuple[dict[BucketId, int], set[BucketId]]:
    """Returns each bucket's highest fence on any readable drive, and the buckets that any of them marks as dead."""
    epochs = dict[BucketId, int]()
    dead = set[BucketId]()
    cover = registers.directory.of_key_space(KeySpace.OBJECTS)
    drives = [cover.drives[index] for index in cover.voted]
    for fences in await read_fences(Copier(registers, KeySpace.OBJECTS, HealingSettings()), drives):
        if fences is None:
            raise UnavailableError("a drive does not answer")
        for fence in fences:
            epochs[fence.bucket] = max(epochs.get(fence.bucket, 0), fence.bucket_epoch)
        dead.update(fence.bucket for fence in fences if fence.dead)
    return epochs, dead
