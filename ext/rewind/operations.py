"""Handles the admin operations that plan and carry out a rewind, with the S3 permissions of their caller."""

from collections.abc import AsyncIterator, Awaitable, Callable, Hashable
from contextlib import asynccontextmanager
from functools import partial
from typing import Any

import attrs
import trio

from cluster.admin.api import rewind as api
from cluster.admin.api.base import AdminError
from cluster.admin.service import AdminContext, AdminOperation
from cluster.base.fair_budget import fixed_budget, holding
from cluster.base.requesters import on_behalf_of
from cluster.base.supervision import Background
from ext.admitted_listing import admit_listing
from ext.rewind.dates import calibrate_dates
from ext.rewind.deleted_versions import find_deleted_versions
from ext.rewind.pages import Rewinder, open_rewinder
from s3.delegation import DelegatedS3
from s3.service import requester_of

_MAX_PAGES = 8  # at a time, since each keeps a listing in memory
_WAIT_SECONDS = 20.0  # for which a request waits for its page; well below the timeouts of clients
_KEEP_SECONDS = 60.0  # for which a finished page waits for its request
_TICK_SECONDS = 0.002  # separates a reading of the clocks from the writes before and after it


def rewind_operations(find_s3: Callable[[], DelegatedS3]) -> list[AdminOperation[Any]]:
    """Returns the operations. `find_s3` is called only while the node serves."""
    running = RunningPages()
    slots = fixed_budget(_MAX_PAGES)

    @asynccontextmanager
    async def rewinding(
        context: AdminContext, bucket: str, prefix: str, to_ms: int
    ) -> AsyncIterator[Rewinder]:
        s3 = find_s3()
        request = await admit_listing(s3, context, bucket, prefix, "versions")
        date_of_hybrid = calibrate_dates(context.node.core)
        find_deleted = partial(find_deleted_versions, context)
        with on_behalf_of(requester_of(request.identity, request.head, request.route)):
            async with holding(slots, seconds=_WAIT_SECONDS):
                yield await open_rewinder(
                    s3.context, request, prefix, to_ms, date_of_hybrid, find_deleted
                )

    async def plan(context: AdminContext, request: api.PlanRewind) -> api.RewindPlan:
        if (request.to_ms is None) == (request.ago_seconds is None):
            raise AdminError(400, "give either to_ms or ago_seconds")
        core = context.node.core
        await trio.sleep(_TICK_SECONDS)
        now_ms = core.runtime.wall_ms()
        planned = core.clock.tick().hlc
        await trio.sleep(_TICK_SECONDS)
        to_ms = request.to_ms or 0
        if request.ago_seconds is not None:
            to_ms = max(0, now_ms - 1000 * request.ago_seconds)
        async with rewinding(context, request.bucket, request.prefix, to_ms) as rewinder:
            page = await rewinder.plan(request.after)
            return api.RewindPlan(page, to_ms, now_ms, planned, rewinder.list_notes())

    async def run_page(context: AdminContext, request: api.RewindBucket) -> api.RewindPage:
        async with rewinding(context, request.bucket, request.prefix, request.to_ms) as rewinder:
            return await rewinder.run(request.after, request.planned)

    async def rewind(context: AdminContext, request: api.RewindBucket) -> api.RewindPage:
        name = context.caller.label, context.caller.access_key, request
        work = partial(run_page, context, request)
        page = await running.wait_for(name, work, context.node.core.detached_tasks)
        return api.RewindPage([], 0, request.after) if page is None else page

    return [
        AdminOperation(api.PlanRewind, plan),
        AdminOperation(api.RewindBucket, rewind),
        AdminOperation(api.GetDeletedVersions, find_deleted_versions),
    ]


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
