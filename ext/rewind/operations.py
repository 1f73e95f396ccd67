"""Handles the admin operations that plan and carry out a rewind, with the S3 permissions of their caller."""

from collections.abc import AsyncIterator, Awaitable, Callable, Hashable
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Any

import attrs
import trio
from msgspec.structs import replace

from cluster.admin.api import rewind as api
from cluster.admin.api.base import AdminError
from cluster.admin.service import AdminContext, AdminOperation
from cluster.base.errors import NotFoundError
from cluster.base.fair_budget import fixed_budget, holding
from cluster.base.requesters import on_behalf_of
from cluster.base.supervision import Background
from cluster.objects.model import Bucket, Rewind, Snapshot, Snapshots
from cluster.objects.snapshot_names import readable_name
from ext.admitted_listing import admit_listing
from ext.rewind.dates import calibrate_dates
from ext.rewind.deleted_versions import find_deleted_versions
from ext.rewind.opening import Targets, list_notes
from ext.rewind.pages import Rewinder
from ext.rewind.safeguard import explain_no_safeguard, take_safeguard
from s3.delegation import DelegatedS3
from s3.service import requester_of

_MAX_PAGES = 8  # at a time, since each keeps a listing in memory
_WAIT_SECONDS = 20.0  # for which a request waits for its page; well below the timeouts of clients
_KEEP_SECONDS = 60.0  # for which a finished page waits for its request
_TICK_SECONDS = 0.002  # separates a reading of the clocks from the writes before and after it

type _Request = api.PlanRewind | api.RewindBucket


def rewind_operations(find_s3: Callable[[], DelegatedS3]) -> list[AdminOperation[Any]]:
    """Returns the operations. `find_s3` is called only while the node serves."""
    rewinds = _Rewinds(find_s3)
    return [
        AdminOperation(api.PlanRewind, rewinds.plan),
        AdminOperation(api.RewindBucket, rewinds.rewind),
        AdminOperation(api.GetDeletedVersions, find_deleted_versions),
    ]


class _Rewinds:
    """The rewinds of one node."""

    def __init__(self, find_s3: Callable[[], DelegatedS3]) -> None:
        self._find_s3 = find_s3
        self._running = RunningPages()
        self._slots = fixed_budget(_MAX_PAGES)

    @asynccontextmanager
    async def _rewinding(
        self, context: AdminContext, request: _Request, to_ms: int, planned: int
    ) -> AsyncIterator[tuple[Rewinder, Rewind]]:
        s3 = self._find_s3()
        named = await _find_named(context, request)
        rewind = _describe(request, named, to_ms, planned)
        admitted = await admit_listing(s3, context, request.bucket, rewind.prefix, "versions")
        bucket = await admitted.access.bucket(request.bucket)
        _check_named(request, bucket, named)

        async def admit_snapshot() -> None:
            assert named is not None
            await admit_listing(s3, context, readable_name(bucket, named), rewind.prefix, "objects")

        if request.snapshot:
            await admit_snapshot()
        find_deleted = partial(find_deleted_versions, context)
        targets = Targets(s3.context, bucket, calibrate_dates(context.node.core), find_deleted)
        with on_behalf_of(requester_of(admitted.identity, admitted.head, admitted.route)):
            async with holding(self._slots, seconds=_WAIT_SECONDS):
                if request.undo and named is not None:
                    target = await targets.open_undo(named, admit_snapshot)
                else:
                    target = await targets.open(rewind)
                yield Rewinder(s3.context, admitted, bucket, target), rewind

    async def plan(self, context: AdminContext, request: api.PlanRewind) -> api.RewindPlan:
        """See PlanRewind."""
        times = [request.to_ms is not None, request.ago_seconds is not None]
        if sum([*times, bool(request.snapshot), bool(request.undo)]) != 1:
            raise AdminError(400, "give one of snapshot, undo, to_ms and ago_seconds")
        core = context.node.core
        await trio.sleep(_TICK_SECONDS)
        now_ms = core.runtime.wall_ms()
        planned = core.clock.tick().hlc
        await trio.sleep(_TICK_SECONDS)
        to_ms = request.to_ms or 0
        if request.ago_seconds is not None:
            to_ms = max(0, now_ms - 1000 * request.ago_seconds)
        async with self._rewinding(context, request, to_ms, planned) as (rewinder, rewind):
            notes = list_notes(rewinder.bucket, rewind)
            refusal = await explain_no_safeguard(
                core.store.context, rewinder.bucket, is_root=context.caller.is_root
            )
            if refusal and rewind.generation is not None:
                raise AdminError(409, f"the rewind could not be undone, because {refusal}")
            page = await rewinder.plan(request.after)
        undo_snapshot = None if refusal else api.name_undo_snapshot(planned)
        return api.RewindPlan(page, rewind.to_ms, now_ms, planned, notes, undo_snapshot)

    async def _run_page(self, context: AdminContext, request: api.RewindBucket) -> api.RewindPage:
        if request.snapshot and request.undo:
            raise AdminError(400, "give either snapshot or undo")
        async with self._rewinding(context, request, request.to_ms, request.planned) as (
            rewinder,
            rewind,
        ):
            if rewind.to_ms != request.to_ms:
                raise AdminError(
                    409, "the snapshot with that name is not the one of `to_ms`: make a new plan"
                )
            is_needed = request.needs_snapshot or rewind.generation is not None
            store = context.node.store.context
            safeguard = partial(
                take_safeguard,
                store,
                request.bucket,
                rewind,
                is_needed=is_needed,
                is_root=context.caller.is_root,
            )
            return await rewinder.run(
                request.after, request.planned, safeguard, accepts_gaps=request.accepts_gaps
            )

    async def rewind(self, context: AdminContext, request: api.RewindBucket) -> api.RewindPage:
        """See RewindBucket."""
        name = context.caller.label, context.caller.access_key, request
        work = partial(self._run_page, context, request)
        page = await self._running.wait_for(name, work, context.node.core.detached_tasks)
        return api.RewindPage([], 0, request.after) if page is None else page


async def _find_named(context: AdminContext, request: _Request) -> Snapshot | None:
    """Returns the snapshot that a request names, if it exists. The caller has not been admitted yet."""
    if name := request.snapshot or request.undo:
        with suppress(NotFoundError):
            bucket = await context.node.store.get_bucket(request.bucket)
            return (bucket.snapshots or Snapshots()).find(name)
    return None


def _describe(request: _Request, named: Snapshot | None, to_ms: int, planned: int) -> Rewind:
    """Returns what a request does. An undo concerns the keys of the rewind that it undoes."""
    rewind = Rewind(
        planned=planned,
        prefix=request.prefix,
        is_one_key=request.is_one_key,
        only_adds=request.only_adds,
        to_ms=to_ms,
    )
    if named is None:
        return rewind
    if request.undo and named.rewind is not None:
        rewind = replace(named.rewind, planned=planned, only_adds=False)
    return replace(rewind, generation=named.generation, to_ms=named.created_ms)


def _check_named(request: _Request, bucket: Bucket, named: Snapshot | None) -> None:
    """Raises AdminError or NotFoundError unless the request has named a bucket and a snapshot that it can use."""
    if bucket.view is not None:
        raise AdminError(400, f"{bucket.name} is a snapshot: name its bucket, {bucket.own_name}")
    name = request.snapshot or request.undo
    if name and named not in (bucket.snapshots or Snapshots()).taken:
        if request.undo:
            raise AdminError(
                404,
                f"there is no snapshot {name}: that rewind has changed nothing, or its snapshot has ended or was "
                "removed",
            )
        raise NotFoundError("snapshot", name)
    if request.undo and (named is None or named.rewind is None):
        raise AdminError(
            400, f"the snapshot {name} was not taken by a rewind, so there is nothing to undo"
        )
    if request.undo and (request.prefix or request.is_one_key or request.only_adds):
        raise AdminError(
            400, "an undo concerns all keys that the rewind has changed, so give no prefix"
        )


@attrs.define
class _RunningPage:
    is_done: trio.Event = attrs.field(factory=trio.Event)
    is_fetched: trio.Event = attrs.field(factory=trio.Event)
    outcome: api.RewindPage | Exception | None = None


class RunningPages:
    """The pages on which this node is working. They outlive their requests, because one copy can take hours."""

    def __init__(self) -> None:
        self._pages: dict[Hashable, _RunningPage] = {}

    async def wait_for(
        self, name: Hashable, work: Callable[[], Awaitable[api.RewindPage]], background: Background
    ) -> api.RewindPage | None:
        """Starts the work unless it is running, and returns its result or raises its error. None means "not yet"."""
        page = self._pages.get(name)
        if page is None:
            page = _RunningPage()
            self._pages[name] = page
            background.start_soon(self._run, name, page, work)
        with trio.move_on_after(_WAIT_SECONDS):
            await page.is_done.wait()
        if page.outcome is not None:
            self._forget(name, page)
        if isinstance(page.outcome, Exception):
            raise page.outcome
        return page.outcome

    async def _run(
        self, name: Hashable, page: _RunningPage, work: Callable[[], Awaitable[api.RewindPage]]
    ) -> None:
        try:
            page.outcome = await work()
        except Exception as error:  # noqa: BLE001 - the request raises it
            page.outcome = error
        page.is_done.set()
        with trio.move_on_after(_KEEP_SECONDS):
            await page.is_fetched.wait()
        self._forget(name, page)

    def _forget(self, name: Hashable, page: _RunningPage) -> None:
        if not page.is_fetched.is_set():
            page.is_fetched.set()
            del self._pages[name]
