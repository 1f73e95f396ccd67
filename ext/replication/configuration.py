"""PutBucketReplication, GetBucketReplication and DeleteBucketReplication."""

from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any

import trio
from msgspec.structs import replace

from cluster.objects.model import Bucket, Versioning
from cluster.register.changes import Resubscribe
from ext.remotes.registry import REMOTES, may_replicate
from ext.replication.documents import REMOTE_ARN, parse_replication, replication_xml
from ext.replication.queues import subscribe_to_writes
from s3.buckets.replication import (
    QUEUE_PREFIX,
    REPLICATION,
    USE_REMOTE,
    Replication,
    ReplicationRule,
    scan_queue,
    write_queue,
)
from s3.buckets.settings import BucketSettings, change_settings
from s3.errors import S3Error, invalid_argument
from s3.operations import BUCKET, S3Operation
from s3.ops.updates import write_settings
from s3.protocol.messages import Response
from s3.protocol.xml import xml_response
from s3.request import Context, Need, S3Request, find_bucket, parse_large_body

_MAX_BYTES = 256 * 1024
_TICK_SECONDS = 0.002  # after which both the wall clock and the hybrid clock show a later time
# Enqueues a scan for existing objects in each of these queues, and returns the hybrid time.
BeginRules = Callable[[Bucket, Sequence[str]], Awaitable[int]]


def replication_operations(begin: BeginRules) -> Sequence[S3Operation[Any]]:
    """Returns the three operations."""
    operation = partial(S3Operation[Any], target=BUCKET, query="replication")
    read = "s3:GetReplicationConfiguration"
    change = "s3:PutReplicationConfiguration"
    return [
        operation("GetBucketReplication", "GET", action=read, run=_get),
        operation("PutBucketReplication", "PUT", action=change, run=partial(_put, begin)),
        operation("DeleteBucketReplication", "DELETE", action=change, run=_delete),
    ]


async def _put(begin: BeginRules, context: Context, request: S3Request) -> Response:
    """PutBucketReplication. The destination is not contacted, so that rules can be changed while it is down.

    The first change of the bucket subscribes to its writes. The second records from when on that was so. Until then a
    rule counts as new, so a client that repeats a failed request also repeats the scan for existing objects.
    """
    body = await request.body().read_all(_MAX_BYTES)
    if not await request.access.may(Need(USE_REMOTE, request.bucket)):
        raise S3Error("AccessDenied", f"Replicating with the key of a remote needs {USE_REMOTE}.")
    new = await parse_large_body(context, parse_replication, body)
    bucket = await find_bucket(request)
    if not bucket.names_versions:
        raise S3Error(
            "InvalidRequest",
            "Versioning must be 'Enabled' on the bucket to apply a replication configuration",
        )
    await _check_remote(context, bucket, new)

    def store(settings: BucketSettings) -> BucketSettings:
        old = REPLICATION.within(settings)
        former = find_former_rules(old, new)
        return REPLICATION.set_to(replace(carry_over(old, new), former=former))(settings)

    bucket = await context.objects.change_bucket(
        bucket, change_settings(store), subscribe_to_writes(bucket, new)
    )
    if not bucket.names_versions:  # a concurrent request has suspended it
        bucket = await context.objects.set_versioning(bucket, Versioning.ENABLED)
    stored = REPLICATION.of(bucket)
    if stored is not None:  # otherwise a concurrent request has deleted it
        await _start_new_rules(begin, context, bucket, stored)
    return Response(status=200)


async def _start_new_rules(
    begin: BeginRules, context: Context, bucket: Bucket, stored: Replication
) -> None:
    """Requests the scans that the rules without a `since` need, and then records from when on they are in force."""
    starting = [rule for rule in stored.rules if rule.enabled and rule.since is None]
    scanned = sorted({rule.bucket for rule in starting if rule.existing})
    wall_ms = int(context.now() * 1000)
    queues = [scan_queue(write_queue(bucket, stored, destination)) for destination in scanned]
    since = await begin(bucket, queues)
    rules = tuple(
        replace(rule, since=since, since_wall_ms=wall_ms) if rule in starting else rule
        for rule in stored.rules
    )

    def start(settings: BucketSettings) -> BucketSettings:
        if REPLICATION.within(settings) != stored:  # the later request completes its own
            return settings
        return REPLICATION.set_to(replace(stored, rules=rules))(settings)

    if starting:
        await context.objects.change_bucket(bucket, change_settings(start))
        await trio.sleep(_TICK_SECONDS)  # the next request must not count as older than the rules


async def _check_remote(context: Context, bucket: Bucket, new: Replication) -> None:
    """Raises the same S3Error for a remote that does not exist as for one that the bucket may not use."""
    remote = (await context.find_registered(REMOTES.name, REMOTES.settings)).get(new.remote)
    for destination in sorted({rule.bucket for rule in new.rules}):
        if remote is None or not may_replicate(remote, bucket, destination):
            raise invalid_argument(
                "Role",
                REMOTE_ARN + new.remote,
                f"No remote of this name lets the account replicate to the bucket {destination}. An "
                "administrator can allow that with `storectl remote add`.",
            )


def carry_over(old: Replication | None, new: Replication) -> Replication:
    """Returns `new`, in which the rules of each destination keep their `since` if they still select the same versions.

    Rules for one destination can hide each other, so they are compared together.
    """
    if old is None or old.remote != new.remote:
        return new
    kept: dict[str, ReplicationRule] = {}
    for destination in new.destinations:
        before = _in_force(old, destination)
        after = _in_force(new, destination)
        if _select_alike(before, after):
            for old_rule, rule in zip(before, after, strict=True):
                kept[rule.rule_id] = replace(
                    rule, since=old_rule.since, since_wall_ms=old_rule.since_wall_ms
                )
    rules = tuple(kept.get(rule.rule_id, rule) for rule in new.rules)
    return replace(new, rules=rules)


def find_former_rules(old: Replication | None, new: Replication) -> tuple[ReplicationRule, ...]:
    """Returns the rules that precede those of `new`, so that the versions that wait under them keep their status.

    What a scan for existing objects has not sent is not inherited, because that scan ends with its rules.
    """
    if old is None or old.remote != new.remote:
        return ()
    former: list[ReplicationRule] = []
    for destination in new.destinations:
        before = _in_force(old, destination)
        after = _in_force(new, destination)
        if _select_alike(before, after):
            former += (rule for rule in old.former if rule.bucket == destination)
        else:
            former += (replace(rule, existing=None) for rule in before)
    return tuple(former)


def _in_force(replication: Replication, destination: str) -> Sequence[ReplicationRule]:
    rules = (rule for rule in replication.rules if rule.enabled and rule.bucket == destination)
    return sorted(rules, key=lambda rule: rule.priority or 0)


def _select_alike(before: Sequence[ReplicationRule], after: Sequence[ReplicationRule]) -> bool:
    return [_selection(rule) for rule in before] == [_selection(rule) for rule in after]


def _selection(rule: ReplicationRule) -> tuple[object, ...]:
    kms_objects = rule.kms_objects is not False
    return rule.prefix or "", rule.tags, rule.sends_markers, bool(rule.existing), kms_objects


async def _get(_context: Context, request: S3Request) -> Response:
    """GetBucketReplication."""
    replication = REPLICATION.of(await find_bucket(request))
    if replication is None:
        raise S3Error("ReplicationConfigurationNotFoundError", BucketName=request.bucket)
    return xml_response("ReplicationConfiguration", replication_xml(replication))


async def _delete(context: Context, request: S3Request) -> Response:
    """DeleteBucketReplication. Changes that are still waiting are dropped."""
    change = REPLICATION.set_to(None)
    nothing = Resubscribe(QUEUE_PREFIX, ())
    return await write_settings(context, request, change, 204, resubscribe=nothing)
