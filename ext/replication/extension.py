"""The built-in extension `replication`. Its machinery is imported when a bucket first needs it."""

import importlib
from collections.abc import Collection, Sequence
from functools import partial
from typing import Any

import trio

import ext.replication.reports  # noqa: F401 - it registers the meters
from cluster.admin.api import replication as api
from cluster.admin.api.base import AdminRequest
from cluster.admin.service import AdminContext, AdminOperation
from cluster.base.errors import UnavailableError
from cluster.base.supervision import Background, Emit
from cluster.feed.model import ObjectChange
from cluster.node.running import Node
from cluster.objects.model import Bucket
from ext.api import Extension
from ext.metrics.collector import collector_of
from ext.replication.configuration import replication_operations
from ext.replication.overflow import replication_queue_owners
from ext.replication.queues import ReplicationScan, request_scan
from ext.site import SiteOfProcess
from s3.buckets.replication import QUEUE_PREFIX
lazy from ext.replication.operations import HANDLERS
lazy from ext.replication.replicator import Replicator

_ADMIN_REQUESTS = (api.GetReplicationStatus, api.ResyncReplication, api.VerifyReplication)


def setup_replication() -> Extension:
    """Returns the extension."""
    process = _Process()
    return Extension(
        s3_operations=replication_operations(process.begin_rules),
        admin_operations=[AdminOperation[Any](kind, process.answer) for kind in _ADMIN_REQUESTS],
        requires=["remotes"],
        task=process.run,
        process_task=process.site.attach,
    )


class _Process:
    """The state of the extension in one process."""

    def __init__(self) -> None:
        self.site = SiteOfProcess()
        self._running: tuple[Node, Background] | None = None
        self._replicator: Replicator | None = None

    async def begin_rules(self, bucket: Bucket, scan_queues: Sequence[str]) -> int:
        core = (await self.site.find()).core
        # The bucket's drives have just raised this clock above every write that the rules have missed.
        since = core.clock.tick().hlc
        for queue in scan_queues:
            await request_scan(core, bucket, queue, ReplicationScan())
        return since

    async def run(self, node: Node, emit: Emit) -> None:
        try:
            async with trio.open_nursery() as nursery:
                self._running = node, Background(nursery, emit)
                node.core.feed.add_owners(replication_queue_owners(node.core))
                await self.site.find()
                await node.core.feed.serve(QUEUE_PREFIX, self._deliver)
        finally:
            replicator = self._replicator
            self._replicator = None
            self._running = None
            if replicator is not None:
                with trio.move_on_after(1, shield=True):
                    await replicator.links.aclose()

    async def answer(self, context: AdminContext, request: AdminRequest[Any]) -> Any:
        replicator = await self._load()
        return await HANDLERS[type(request)](replicator, context, request)

    async def _deliver(
        self, subscriber: str, changes: Sequence[ObjectChange]
    ) -> Collection[ObjectChange]:
        replicator = await self._load()
        return await replicator.deliver(subscriber, changes)

    async def _load(self) -> Replicator:
        site = await self.site.find()
        if self._replicator is None:  # in a thread, so that the node keeps answering its peers
            await site.context.offload(partial(importlib.import_module, "httpcore2"))
        if self._running is None:
            raise UnavailableError("the replicator of this node is not running")
        if self._replicator is None:
            node, background = self._running
            self._replicator = Replicator(node, site.context, background, site.emit)
            collector_of(node).add_source("replication", self._replicator.read_gauges)
        return self._replicator
