"""The built-in extension `tier`, which connects the object store to its tiers, and runs their background work."""

from collections.abc import Awaitable, Callable
from contextlib import aclosing
from functools import partial

import attrs
import trio

from cluster.admin.api import tiers as api
from cluster.admin.service import AdminContext, AdminOperation
from cluster.base.errors import ClusterError, NotFoundError, UnavailableError
from cluster.base.supervision import Background, Emit, keep_all_running
from cluster.node.running import Node
from cluster.objects.model import Bucket, Version
from cluster.register.age_rule import MAX_PUT_MS
from ext.api import Extension
from ext.site import S3PortSite
from ext.tier.definitions import add_tier, list_tiers, remove_tier
from ext.tier.registry import TIERS, TierSettings
from ext.tier.restore import RestoreOutcome, Restorer, RestoreRequest, request_restore
from ext.tier.restore_object import restore_expiry, restore_operation
from ext.tier.scan import BucketScan, Transitions
from ext.tier.scrubber import TierScrubber, TierScrubSettings
from ext.tier.storage import RemoteTiers
from ext.tier.worker import TaskSettings, TierWorker
from s3.objects.causes import CauseName, caused_by

_WAIT_SECONDS = 30.0  # for a job, before its request is answered


def setup_tier(settings: TierSettings) -> Extension:
    """Returns the extension."""
    process = _Process(settings)
    return Extension(
        s3_operations=[restore_operation(process.restore)],
        admin_operations=[
            AdminOperation(api.ListTiers, lambda context, _: list_tiers(context.node.core)),
            AdminOperation(api.AddTier, process.add_tier),
            AdminOperation(api.RemoveTier, process.remove_tier),
            AdminOperation(api.RunTransitions, process.run_transitions),
        ],
        process_task=process.connect,
        task=process.run,
    )


@attrs.define
class _Job[T]:
    """Work that a request has begun, and that may take longer than a request can wait."""

    subject: T
    _ended: trio.Event = attrs.field(init=False, factory=trio.Event)
    _error: Exception | None = attrs.field(init=False, default=None)

    def start(self, nursery: Background, work: Callable[[], Awaitable[None]]) -> None:
        nursery.start_soon(self._run, work)

    @property
    def is_running(self) -> bool:
        return not self._ended.is_set()

    @property
    def has_failed(self) -> bool:
        return self._error is not None

    async def _run(self, work: Callable[[], Awaitable[None]]) -> None:
        try:
            await work()
        except Exception as error:
            self._error = error
            if not isinstance(error, ClusterError):
                raise
        finally:
            self._ended.set()

    async def wait(self) -> None:
        """Waits for the end, but not for long. Raises the error of the work."""
        with trio.move_on_after(_WAIT_SECONDS):
            await self._ended.wait()
        if self._error is not None:
            raise self._error


class _Process:
    """The state of the extension in one process."""

    site: S3PortSite
    _storage: RemoteTiers

    def __init__(self, settings: TierSettings) -> None:
        self._settings = settings
        self._is_connected = trio.Event()
        self._transitions: Transitions | None = None
        self._scans: dict[str, _Job[BucketScan]] = {}  # the latest that was requested, by bucket
        self._removals: dict[str, _Job[None]] = {}

    async def connect(self, site: S3PortSite, has_stopped: trio.Event) -> None:
        """Lets the object store of this process reach the tiers for as long as it serves."""
        self.site = site
        self._storage = RemoteTiers(site.core, self._settings.part_mib << 20)
        site.core.store.context.tiers.connect(self._storage)
        self._is_connected.set()
        async with aclosing(self._storage):
            await has_stopped.wait()

    async def run(self, node: Node, emit: Emit) -> None:
        """Runs the background work of a node."""
        await self._is_connected.wait()
        context = node.store.context
        settings = self._settings
        worker = TierWorker(
            context=context,
            restorer=Restorer(
                context,
                restore_expiry(self.site.context),
                MAX_PUT_MS,
                caused_by(CauseName.RESTORED),
                caused_by(CauseName.RESTORE_EXPIRED),
            ),
            settings=TaskSettings(
                poll_seconds=settings.poll_seconds,
                grace_seconds=settings.grace_seconds,
                retry_seconds=settings.retry_seconds,
            ),
            list_tiers=node.core.registries.of(TIERS).all,
            is_mine=node.is_assigned,
            may_delete=lambda: not node.core.outbound.is_off("tiers"),
            activity=node.core.activity,
            wait_running=node.core.wait_until_expiry_runs,
        )
        scrubber = TierScrubber(
            node.store,
            node.core.background.switch,
            TierScrubSettings(
                period_seconds=settings.scrub_days * 86_400,
                verified_bytes=int(settings.verify_gib * (1 << 30)),
                poll_seconds=settings.poll_seconds,
                retry_seconds=settings.retry_seconds,
            ),
            partial(node.is_assigned, 0),
        )
        services = {
            "tier tasks": worker.run,
            "transitions": self._transitions_of(node).run,
            "tier scrub": scrubber.run,
        }
        await keep_all_running(services, emit)

    def _transitions_of(self, node: Node) -> Transitions:
        if self._transitions is None:
            self._transitions = Transitions(node, self._settings, self.site.context.day_seconds)
        return self._transitions

    async def restore(
        self, bucket: Bucket, request: RestoreRequest
    ) -> tuple[RestoreOutcome, Version]:
        """See `request_restore`."""
        return await request_restore(self.site.core.store.context, bucket, request)

    async def add_tier(self, context: AdminContext, request: api.AddTier) -> None:
        """Handles AddTier."""
        await add_tier(context.node.core, self._storage, request.tier, request.location)

    async def remove_tier(
        self, context: AdminContext, request: api.RemoveTier
    ) -> api.RemovalProgress:
        """Handles RemoveTier. Success is never taken from an earlier job, which may have been about an earlier tier."""
        node = context.node
        job = self._removals.get(request.tier)
        if job is None or not (job.is_running or (request.join and job.has_failed)):
            job = _Job(None)
            self._removals[request.tier] = job
            work = partial(remove_tier, node.core, request.tier, force=request.force)
            job.start(node.store.context.nursery, work)
        try:
            await job.wait()
        except NotFoundError:
            if not request.join:  # otherwise the removal has ended between two requests
                raise
        return api.RemovalProgress(not job.is_running)

    async def run_transitions(
        self, context: AdminContext, request: api.RunTransitions
    ) -> api.TransitionProgress:
        """Handles RunTransitions."""
        node = context.node
        await node.store.get_bucket(request.bucket)
        node.core.outbound.require("tiers")
        if node.core.is_expiry_paused:
            raise UnavailableError(
                "background work or garbage collection is paused, and with it all transitions"
            )
        job = self._scans.get(request.bucket)
        if job is None or not (request.join or job.is_running):
            job = _Job(BucketScan(request.bucket))
            self._scans[request.bucket] = job
            work = partial(self._transitions_of(node).scan_bucket, job.subject)
            job.start(node.store.context.nursery, work)
        await job.wait()
        return job.subject.progress
