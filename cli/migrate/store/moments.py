"""Holds a temporary snapshot for as long as a copy needs it."""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial

import trio

from cli.migrate.store.client import StoreSide
from cluster.admin.api.backup import ExtendSnapshot, TakeCopySnapshot
from cluster.admin.api.snapshots import RemoveSnapshot, SnapshotInfo
from cluster.base.supervision import run_together
from s3.remote import RemoteError

_LEASE_SECONDS = 3600  # after which the snapshot of a killed command ends by itself
_RENEWAL_SECONDS = 600.0
_REMOVAL_SECONDS = 10.0
CANNOT_TAKE = "the store cannot take snapshots until it runs this version, and `storectl cluster upgrade` has been run"


async def take_moment(side: StoreSide, bucket: str, name: str) -> SnapshotInfo | str:
    """Takes a temporary snapshot, which `side` can then read, or returns why it cannot. Raises RemoteError."""
    if side.description.progress is None:
        return CANNOT_TAKE
    try:
        snapshot = await side.call(TakeCopySnapshot(bucket, name, _LEASE_SECONDS))
    except RemoteError as error:
        if error.is_general:
            raise
        return str(error)
    side.act_as_owner(snapshot.readable_as, side.buckets[bucket])
    return snapshot


async def hold_during(
    side: StoreSide, snapshot: SnapshotInfo, work: Callable[[], Awaitable[None]]
) -> None:
    """Runs `work`, and keeps a snapshot of `take_moment` from ending meanwhile. Raises the errors of `work`."""

    async def renew() -> None:
        with suppress(RemoteError):  # reads of a snapshot that has ended fail, too
            await side.call(ExtendSnapshot(snapshot.bucket, snapshot.name, _LEASE_SECONDS))

    await repeat_during(work, renew, _RENEWAL_SECONDS)


async def release(side: StoreSide, snapshot: SnapshotInfo) -> None:
    """Removes a snapshot of `take_moment`, even after a cancellation. If that fails, its lease ends it."""
    with trio.move_on_after(_REMOVAL_SECONDS, shield=True), suppress(RemoteError):
        await side.call(RemoveSnapshot(snapshot.bucket, snapshot.name))


async def read_one_moment(
    side: StoreSide, bucket: str, work: Callable[[str], Awaitable[None]]
) -> str:
    """Runs `work` with the name under which one moment of a bucket can be read, or else with that of the bucket.

    Returns why no snapshot could be taken, or "". Raises RemoteError.
    """
    snapshot = await take_moment(side, bucket, "being-copied")
    if isinstance(snapshot, str):
        await work(bucket)
        return snapshot
    try:
        await hold_during(side, snapshot, partial(work, snapshot.readable_as))
    finally:
        await release(side, snapshot)  # noqa: ASYNC102 - it shields itself
    return ""


async def repeat_during(
    work: Callable[[], Awaitable[None]], chore: Callable[[], Awaitable[None]], seconds: float
) -> None:
    """Runs `work`, and `chore` at intervals until that has ended. An error of either ends both."""
    scope = trio.CancelScope()

    async def repeat() -> None:
        with scope:
            while True:
                await trio.sleep(seconds)
                await chore()

    async def finish() -> None:
        await work()
        scope.cancel()

    await run_together(repeat, finish)
