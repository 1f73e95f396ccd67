"""Adds, lists and removes tiers."""

import re
from contextlib import suppress

from msgspec.structs import replace

from cluster.admin.api import tiers as api
from cluster.admin.tier_reports import describe_tier_scrub
from cluster.base.errors import ClusterError, ConfigError, ExistsError, NotEmptyError, NotFoundError
from cluster.node.coordinator import Coordinator
from cluster.node.core import Core
from cluster.objects.tier_health import TierHealth, health_of_tiers
from cluster.register.tiering import TaskKind, TaskQueue
from ext.remotes.registry import REMOTES
from ext.tier.registry import TIERS, TierEntry
from ext.tier.storage import RemoteTiers
from ext.tier.tasks import read_tasks, remove_task, settle
from s3.buckets.key_pages import KeyPages
from s3.buckets.settings import settings_of
from s3.objects.metadata import STANDARD
from s3.protocol.names import is_bucket_name

_NAME = re.compile(r"[A-Z][A-Z0-9_-]{0,31}")
# Some servers would normalise other prefixes, or refuse them.
_PREFIX = re.compile(r"([A-Za-z0-9_=-][A-Za-z0-9._=-]*/)*")
_MAX_PREFIX = 512


async def list_tiers(core: Core) -> list[api.TierInfo]:
    """See ListTiers. Raises UnavailableError."""
    tiers = []
    health = await health_of_tiers(core.registers).read()
    for name, entry in (await core.registries.of(TIERS).read()).items():
        tasks, _ = await read_tasks(
            core.registers, name, TaskQueue.CLEANUP, limit=api.MOST_TASKS_COUNTED
        )
        tier = entry.settings
        scrub = describe_tier_scrub(core, name, health.get(name, TierHealth()))
        tiers.append(api.TierInfo(name, tier.location, bool(tier.removal), len(tasks), scrub))
    return tiers


async def add_tier(
    core: Coordinator, storage: RemoteTiers, name: str, location: api.TierLocation
) -> None:
    """See AddTier. It also ends an interrupted removal. Raises ConfigError, ExistsError, NotFoundError."""
    if not _NAME.fullmatch(name) or name in {STANDARD, "REDUCED_REDUNDANCY"}:
        raise ConfigError(
            "the name of a tier has up to 32 capital letters, digits, _ and -, and is not STANDARD or "
            "REDUCED_REDUNDANCY"
        )
    if not is_bucket_name(location.bucket):
        raise ConfigError(f"{location.bucket!r} is not the name of a bucket")
    if len(location.prefix) > _MAX_PREFIX or not _PREFIX.fullmatch(location.prefix):
        raise ConfigError("a prefix looks like 'cold/' or 'a/b/', with letters, digits and ._=-")

    def add(old: TierEntry | None) -> TierEntry:
        if old is not None and old.location != location:
            raise ExistsError(f"tier {name} exists, and its location cannot be changed")
        return TierEntry(location)

    tiers = core.registries.of(TIERS)
    remotes = core.registries.of(REMOTES)
    known = (await tiers.read()).get(name)
    if known is not None:
        add(known.settings)  # refuses another location before anything is written
    await remotes.find(location.remote)
    await storage.test(name, location)
    await remotes.hold(location.remote, _holder(name))
    await tiers.update(name, add)


async def remove_tier(core: Coordinator, name: str, *, force: bool) -> None:
    """See RemoveTier. Raises NotFoundError, NotEmptyError, UnavailableError.

    The tier is closed first. Every upload that was still admitted has a task by then, which is only removed when a
    version refers to the copy, or the copy is deleted. A version that stops referring to it leaves a task again. If
    there are no tasks, then no versions, and then again no tasks, the tier therefore has no copies.
    """
    tiers = core.registries.of(TIERS)
    attempt = core.runtime.rng.randbytes(16)
    if name not in await tiers.read():
        await _release_remotes(core, name)  # in case an earlier attempt ended before that
        raise NotFoundError("tier", name)

    def close(old: TierEntry | None) -> TierEntry:
        if old is None:
            raise NotFoundError("tier", name)
        return replace(old, removal=attempt)

    def reopen(old: TierEntry | None) -> TierEntry | None:
        return replace(old, removal=b"") if old is not None and old.removal == attempt else old

    def drop(old: TierEntry | None) -> None:
        if old is not None and old.removal != attempt:
            raise NotEmptyError(f"tier {name} was changed during its removal: try again")

    await _require_no_rules(core, name)
    await tiers.update(name, close)
    try:
        await _require_no_tasks(core, name, force=force)
        await _require_no_versions(core, name)
        await _require_no_tasks(core, name, force=force)
        await _require_no_rules(core, name)  # reading all keys may have taken hours
    except ClusterError:
        with suppress(ClusterError):  # `tier list` shows it, and `tier add` repairs it
            await tiers.update(name, reopen)
        raise
    await tiers.update(name, drop)
    await health_of_tiers(core.registers).update(
        lambda old: {tier: health for tier, health in old.items() if tier != name}
    )
    await _release_remotes(core, name)
    for queue in TaskQueue:
        await _empty_queue(core, name, queue)


async def _empty_queue(core: Coordinator, name: str, queue: TaskQueue) -> None:
    while True:
        tasks, _ = await read_tasks(core.registers, name, queue, limit=256)
        if not tasks:
            return
        for queued in tasks:
            await remove_task(core.registers, queued.ref)


async def _require_no_rules(core: Coordinator, name: str) -> None:
    async for bucket in core.store.iterate_buckets():
        if any(name in rule.storage_classes for rule in settings_of(bucket).lifecycle):
            raise NotEmptyError(f"a lifecycle rule of bucket {bucket.name} names the tier {name}")


async def _require_no_versions(core: Coordinator, name: str) -> None:
    async for bucket in core.store.iterate_buckets():
        pages = KeyPages(core.store, bucket)
        with suppress(NotFoundError):  # the bucket was deleted
            while pages.has_more:
                for key, versions in await pages.read():
                    if any(version.tiered and version.tiered.tier == name for version in versions):
                        raise NotEmptyError(
                            f"tier {name} holds the data of versions, such as one of {bucket.name}/{key.decode()}: "
                            "delete them, or move them to another tier"
                        )


async def _require_no_tasks(core: Coordinator, name: str, *, force: bool) -> None:
    """Raises NotEmptyError if there is a task. With `force`, only if it guards an upload that may still succeed."""
    start = None
    while True:
        tasks, start = await read_tasks(
            core.registers, name, TaskQueue.CLEANUP, limit=256, start=start
        )
        if tasks and not force:
            raise NotEmptyError(
                f"tier {name} has copies that have yet to be deleted: wait until `storectl tier list` shows no "
                "pending cleanups, or leave them on the remote with --force"
            )
        for queued in tasks:
            is_upload = queued.task.kind is TaskKind.UPLOAD
            if is_upload and not await settle(core.registers, queued.task):
                raise NotEmptyError(
                    f"an upload to tier {name} may still be running: try again after its time limit"
                )
        if start is None:
            return


async def _release_remotes(core: Coordinator, name: str) -> None:
    remotes = core.registries.of(REMOTES)
    for remote, entry in (await remotes.read()).items():
        if _holder(name) in entry.holders:
            await remotes.release(remote, _holder(name))


def _holder(name: str) -> str:
    return f"tier {name}"
