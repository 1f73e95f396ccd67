"""Handles the admin operations on replication: status, resync and verify."""

from collections import defaultdict
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import Any

import msgspec
import trio
from msgspec.structs import replace

from cluster.admin.api import replication as api
from cluster.admin.service import AdminContext
from cluster.base.errors import NotFoundError, UnavailableError
from cluster.base.supervision import run_together
from cluster.feed.model import FeedBacklog, SubscriberUnavailableError
from cluster.objects.model import Bucket, VersionPosition, version_text
from ext.replication.keys import ReplicationRoute
from ext.replication.queues import (
    ReplicationScan,
    lag_seconds,
    request_scan,
)
from ext.replication.replicator import Replicator
from ext.replication.verification import verify_key
from s3.buckets.replication import read_replication_backlog, scan_queue
from s3.remote import RemoteError

_MAX_FAILING_KEYS = 20
_VERIFIED_PAGE = 200  # versions; those of the last key are all compared
_VERIFIED_AT_ONCE = 16  # keys
_VERIFY_SECONDS = 75.0  # less than a command waits
_INCOMPLETE = "the last PutBucketReplication has not been completed: repeat it"


class _Destination(msgspec.Struct, frozen=True):
    """What the status needs of a route. A route holds all settings of its bucket, which can be large."""

    bucket: str
    label: str
    queue: str
    is_starting: bool


async def _get_status(
    replicator: Replicator, context: AdminContext, request: api.GetReplicationStatus
) -> list[api.DestinationStatus]:
    """Returns the status of each destination. A forwarded request asks only for the problems seen here."""
    core = context.node.core
    destinations: list[_Destination] = []
    if request.bucket:
        destinations += _list_destinations(replicator, await core.store.get_bucket(request.bucket))
    else:
        async for bucket in core.store.iterate_buckets():
            destinations += _list_destinations(replicator, bucket)

    async def report_here() -> list[api.DestinationStatus]:
        failures = replicator.attempts.failures()
        return [_problems_of(destination, replicator, failures) for destination in destinations]

    if context.caller.via or not destinations:
        return await report_here()
    backlog = await read_replication_backlog(core.feed.backlog)
    answers, _ = await context.ask_nodes(request, report_here)
    reports = defaultdict[tuple[str, str], list[api.DestinationStatus]](list)
    for answer in answers.values():
        for report in answer:
            reports[report.bucket, report.destination].append(report)
    statuses = [
        _summarize(destination, backlog, reports[destination.bucket, destination.label])
        for destination in destinations
    ]
    if reason := core.outbound.explain("replication"):
        return [replace(status, problem=reason, high_water_ms=None) for status in statuses]
    return statuses


def _list_destinations(replicator: Replicator, bucket: Bucket) -> list[_Destination]:
    return [
        _Destination(
            bucket=bucket.name,
            label=route.label,
            queue=route.queue,
            is_starting=any(
                rule.enabled and rule.since is None for rule in route.replication.rules
            ),
        )
        for route in replicator.routes_of(bucket)
    ]


def _summarize(
    destination: _Destination, backlog: FeedBacklog, reports: Sequence[api.DestinationStatus]
) -> api.DestinationStatus:
    """Returns the status of a destination, from the length of its queues and the problems that the nodes report."""
    writes = backlog.of(destination.queue).changes
    scans = backlog.of(scan_queue(destination.queue)).changes
    problems = []
    failing_keys = {}
    if writes or scans:  # otherwise another node has succeeded since the reported failures
        problems = [report.problem for report in reports if report.problem]
        failing_keys = {
            failing.key: failing for report in reports for failing in report.failing_keys
        }
    if destination.is_starting:
        problems.append(_INCOMPLETE)
    return api.DestinationStatus(
        bucket=destination.bucket,
        destination=destination.label,
        as_of_ms=backlog.as_of_ms,
        backlog=writes,
        lag_seconds=lag_seconds(backlog, destination.queue),
        scan_backlog=scans,
        high_water_ms=None
        if scans or destination.is_starting
        else backlog.high_water_ms(destination.queue),
        problem=problems[0] if problems else None,
        failing_keys=list(failing_keys.values())[:_MAX_FAILING_KEYS],
    )


def _problems_of(
    destination: _Destination,
    replicator: Replicator,
    failures: Sequence[tuple[tuple[str, bytes], str]],
) -> api.DestinationStatus:
    keys = [
        api.FailingKey(key.decode(), reason)
        for (queue, key), reason in failures
        if queue == destination.queue
    ]
    return api.DestinationStatus(
        bucket=destination.bucket,
        destination=destination.label,
        as_of_ms=0,
        backlog=0,
        lag_seconds=0,
        scan_backlog=0,
        high_water_ms=None,
        problem=replicator.links.problem_of(destination.queue) or None,
        failing_keys=keys[:_MAX_FAILING_KEYS],
    )


async def _resync(
    replicator: Replicator, context: AdminContext, request: api.ResyncReplication
) -> list[str]:
    routes = await _find_routes(replicator, context, request.bucket, request.destination)
    context.node.core.outbound.require("replication")
    scan = ReplicationScan(is_resync=True, with_replicas=request.replicas)
    for route in routes:
        await request_scan(context.node.core, route.bucket, scan_queue(route.queue), scan)
    return [route.label for route in routes]


async def _verify(
    replicator: Replicator, context: AdminContext, request: api.VerifyReplication
) -> api.VerifiedPage:
    routes = await _find_routes(replicator, context, request.bucket, request.destination)
    start = VersionPosition(request.after.encode() + b"\0" if request.after else b"")
    page = await context.node.core.store.list_versions(
        routes[0].bucket,
        prefix=b"",
        delimiter=b"",
        start=start,
        limit=_VERIFIED_PAGE,
        skips_corrupt=True,
    )
    keys = list(dict.fromkeys(entry.key for entry in page.entries))
    waiting = ((route, key) for route in routes for key in keys)
    compared = [
        api.ReplicaDifference(
            route.label, key.decode(), "", "cannot be compared: its metadata is corrupt"
        )
        for route in routes
        for key in page.skipped
    ]

    async def work() -> None:
        for route, key in waiting:
            describe = partial(api.ReplicaDifference, route.label, key.decode())
            try:
                destination = await replicator.links.open(route)
                verdicts = await verify_key(route, destination, key, with_replicas=request.replicas)
            except (RemoteError, SubscriberUnavailableError) as error:
                if not isinstance(error, RemoteError) or error.is_transient:
                    raise UnavailableError(f"{route.label}: {error}") from error
                compared.append(describe("", f"cannot be compared: {error}"))
            else:
                compared.extend(
                    describe(version_text(source.version.version_id), problem)
                    for source, problem in verdicts
                )

    with trio.move_on_after(_VERIFY_SECONDS):
        await run_together(*[work] * _VERIFIED_AT_ONCE)
        differences = [result for result in compared if result.problem]
        differences.sort(key=lambda difference: difference.key)
        resume = None if page.resume is None else keys[-1].decode()
        return api.VerifiedPage(len(compared), differences, resume)
    raise UnavailableError(f"the destination has not answered within {_VERIFY_SECONDS:.0f} seconds")


async def _find_routes(
    replicator: Replicator, context: AdminContext, bucket: str, destination: str
) -> list[ReplicationRoute]:
    routes = replicator.routes_of(await context.node.core.store.get_bucket(bucket))
    routes = [route for route in routes if destination in {"", route.label}]
    if not routes:
        raise NotFoundError("replication", f"from {bucket} to {destination or 'anywhere'}")
    return routes


HANDLERS: Mapping[type, Callable[[Replicator, AdminContext, Any], Awaitable[Any]]] = {
    api.GetReplicationStatus: _get_status,
    api.ResyncReplication: _resync,
    api.VerifyReplication: _verify,
}
