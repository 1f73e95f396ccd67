"""Restores: local shards that a tiered version has for some days, in addition to its copy on the tier.

A request only marks the version. The worker of its RESTORE task downloads the data, and drops it when it has expired.
"""

import enum
from collections.abc import Callable, Mapping
from contextlib import aclosing
from functools import partial

import attrs
from msgspec.structs import replace

from cluster.base.clock import MAX_HLC
from cluster.base.errors import UnavailableError
from cluster.base.ids import data_id_hlc
from cluster.healing.settings import healing_ref
from cluster.metadata.register_client import RegisterRef
from cluster.objects.context import StoreContext
from cluster.objects.model import BodySummary, Bucket, Cause, Object, PutRequest
from cluster.objects.read.get import StoredObject, choose_version
from cluster.objects.read.source import object_source
from cluster.objects.read.tiered import verify_copy
from cluster.objects.spill.registers import change_version, locate_version, resolve_version
from cluster.objects.tier_format import pack_outlines
from cluster.objects.tier_storage import TIER_OPERATIONS
from cluster.objects.write.moved_shards import require_in_place
from cluster.objects.write.sharded_put import note_commit, store_shards
from cluster.register.keys import object_key
from cluster.register.records import (
    PARTS_IN_RECORD,
    BodyId,
    Part,
    PartOutline,
    Tiered,
    Version,
    make_part_list,
)
from cluster.register.tiering import LocalData, SetTiered, TaskKind, TierTask
from ext.tier.tasks import find_referrer, settle

# Returns the wall time in milliseconds at which data expires that is restored now for this many days.
ExpiryOf = Callable[[int], int]

_MAX_TRIES = 8  # retries are needed if a restore ends or expires during the request


class RestoreOutcome(enum.Enum):
    """The answer to a request for a restore."""

    STARTED = enum.auto()
    IN_PROGRESS = enum.auto()  # an earlier request is still being served
    EXTENDED = enum.auto()  # the version was restored already, and has a new expiry
    NOT_TIERED = enum.auto()


@attrs.frozen
class RestoreRequest:
    """A request to restore a version, or the current version if `version_id` is None, for some days."""

    key: bytes
    version_id: bytes | None
    days: int
    expiry_of: ExpiryOf
    cause: Cause


async def request_restore(
    context: StoreContext, bucket: Bucket, request: RestoreRequest
) -> tuple[RestoreOutcome, Version]:
    """Durably marks a version to be restored. Raises the errors of Objects.get."""
    return await context.buckets.retry_after_fence(bucket, partial(_mark, context, request))


async def _mark(
    context: StoreContext, request: RestoreRequest, bucket: Bucket
) -> tuple[RestoreOutcome, Version]:
    registers = context.registers
    ref = context.key_ref(bucket, request.key)
    version_id = await resolve_version(registers, ref, request.version_id)
    for _ in range(_MAX_TRIES):
        _, state = await locate_version(registers, ref, version_id)
        version = choose_version(state, version_id)
        tiered = version.tiered
        if tiered is None:
            return RestoreOutcome.NOT_TIERED, version
        if tiered.restore_days:
            return RestoreOutcome.IN_PROGRESS, version
        if version.is_cold:
            outcome = RestoreOutcome.STARTED
            wanted = replace(tiered, restore_days=request.days)
        else:
            outcome = RestoreOutcome.EXTENDED
            wanted = replace(tiered, restored_until_ms=request.expiry_of(request.days))
        now_ms = context.clock.tick().hlc
        task = TierTask(
            TaskKind.RESTORE,
            tiered.tier,
            tiered.copy_id,
            ref.row,
            0,  # reserved
            version.version_id,
            now_ms + registers.op_ttl_ms,
            bucket.name,
        )
        # A restored version has a task, which finds a later expiry by itself.
        if version.is_cold or wanted.restored_until_ms < tiered.restored_until_ms:
            await registers.add_tier_task(task, now_ms)
        mutation = _change(version, wanted, task.until_ms)
        announce = context.announce(bucket, request.key, request.cause)
        result = await change_version(registers, ref, version.version_id, mutation, (), announce)
        if result.wrote:
            return outcome, version
    raise UnavailableError("the object changes faster than a restore can be requested")


@attrs.frozen
class Restorer:
    """Does what RESTORE tasks call for.

    `max_put_ms` is that of the age rule (I8), and limits a restore's duration. `restored` and `expired` are the causes
    of its two changes in the change feed.
    """

    _context: StoreContext
    _expiry_of: ExpiryOf
    _max_put_ms: int
    _restored: Cause
    _expired: Cause

    async def run(self, task: TierTask) -> int | None:
        """Returns in how many milliseconds the task must run again, or None if it is done. Raises ClusterError."""
        context = self._context
        referrer = await find_referrer(context.registers, task)
        if referrer is not None and _is_at_rest(referrer.version):
            if not await settle(context.registers, task):
                return 0  # the request may still be under way
            referrer = await find_referrer(context.registers, task)
        if referrer is None or _is_at_rest(referrer.version):
            return None
        holder, version = referrer
        assert version.tiered is not None
        stored = StoredObject(context, holder, version, {})
        if version.is_cold:
            await self._download(task, stored.as_cold(), version.tiered)
            return 0
        left_ms = version.tiered.restored_until_ms - context.runtime.wall_ms()
        if left_ms > 0:
            return left_ms
        is_dropped = await self._drop(task, stored, version.tiered)
        return None if is_dropped else 0

    async def handle_corruption(self, task: TierTask) -> int:
        """Withdraws the request for a restore that cannot succeed. Raises ClusterError.

        Returns the milliseconds for which the task should rest. The copy of a restored version is checked again only
        after a day, because each check downloads it.
        """
        referrer = await find_referrer(self._context.registers, task)
        if referrer is None:
            return 0
        version = referrer.version
        assert version.tiered is not None
        if version.tiered.restore_days:
            await self._commit(task, _change(version, replace(version.tiered, restore_days=0)))
        if version.is_cold:
            return 0
        return self._expiry_of(1) - self._context.runtime.wall_ms()

    async def _download(self, task: TierTask, cold: Object, tiered: Tiered) -> None:
        context = self._context
        begun = context.layout()
        ref = healing_ref(task.owner)
        parts = []
        offset = 0
        context.registers.members_for(ref).require_free_space()
        for outline in await cold.parts():
            parts.append(await self._store_part(ref, cold, offset, outline))
            offset += outline.size
        context.clock.advance_past(tiered.changed)
        intro = context.clock.tick()
        listed = tuple(replace(part, intro=intro) for part in parts)
        if len(listed) > PARTS_IN_RECORD:
            body, bodies = make_part_list(listed)
            local = LocalData(body, ())
        else:
            bodies = {}
            local = LocalData(None, listed)
        until_ms = self._expiry_of(tiered.restore_days)
        mutation = _change(
            cold.version,
            replace(tiered, parts=(), restore_days=0, restored_until_ms=until_ms),
            data_id_hlc(listed[0].data_id) + self._max_put_ms,
            local,
        )
        check = partial(require_in_place, context, ref.row, begun, listed)
        is_done = await self._commit(task, mutation, self._restored, bodies, check)
        TIER_OPERATIONS.add(is_done, (task.tier, "restore", "ok"))

    async def _store_part(
        self, ref: RegisterRef, cold: Object, offset: int, outline: PartOutline
    ) -> Part:
        summary = BodySummary(etag=outline.etag, attributes=outline.attributes)
        async with aclosing(await object_source(cold, offset, offset + outline.size)) as source:
            request = PutRequest(source=source, summarize=lambda _: summary)
            part, _ = await store_shards(self._context, ref, request, bytearray(), outline.number)
            note_commit(self._context, ref, part)
        return part

    async def _drop(self, task: TierTask, stored: StoredObject, tiered: Tiered) -> bool:
        """Drops the expired shards, unless the tier is down or any frame of the copy is missing or corrupt."""
        await verify_copy(self._context, stored.version)
        body_id = BodyId(self._context.draw_data_id())
        outlines, body, bodies = pack_outlines(stored.version, tuple(await stored.parts()), body_id)
        cold = replace(tiered, parts=outlines, restored_until_ms=0)
        return await self._commit(
            task, _change(stored.version, cold, local=LocalData(body)), self._expired, bodies
        )

    async def _commit(
        self,
        task: TierTask,
        mutation: SetTiered,
        cause: Cause | None = None,
        bodies: Mapping[BodyId, bytes] | None = None,
        check: Callable[[], None] | None = None,
    ) -> bool:
        context = self._context
        key = object_key(task.owner)

        async def commit(bucket: Bucket) -> bool:
            ref = context.key_ref(bucket, key)
            announce = None if cause is None else context.announce(bucket, key, cause)
            if ref.row != task.owner:
                return False  # another bucket has taken the name
            done = await change_version(
                context.registers,
                ref,
                task.version_id,
                mutation,
                (),
                announce,
                bodies=bodies,
                revise=check,
            )
            return done.wrote

        bucket = await context.buckets.get(task.bucket)
        return await context.buckets.retry_after_fence(bucket, commit)


def _is_at_rest(version: Version) -> bool:
    """Returns whether a tiered version neither has a restore nor waits for one."""
    return version.is_cold and version.tiered is not None and not version.tiered.restore_days


def _change(
    version: Version, tiered: Tiered, until_ms: int = MAX_HLC, local: LocalData | None = None
) -> SetTiered:
    return SetTiered(
        version_ballot=version.version_ballot,
        since=tiered.changed,
        until_ms=until_ms,
        tiered=tiered,
        local=local,
    )
