"""PutBucketLogging and GetBucketLogging, and the identity that writes a bucket's log.

A log is written by the account that owns the logged bucket, with ordinary PutObject requests. The bucket of another
account therefore receives it only while its policy or its ACL allows that.
"""

from collections.abc import Sequence
from typing import Any

from msgspec.structs import replace

from cluster.base.access_clock import PossibleTime
from cluster.base.errors import NotFoundError
from cluster.objects.model import Bucket
from ext.access_log.batches import LogSource
from ext.access_log.target import LogTarget, logging_xml, parse_logging
from s3.authorization.access import RequestAccess
from s3.authorization.arguments import acl_arguments
from s3.authorization.facts import RequestFacts
from s3.buckets.extension_settings import ExtensionSetting
from s3.buckets.lookup import BucketLookup
from s3.buckets.ownership import bucket_owner_id
from s3.errors import S3Error
from s3.operations import BUCKET, S3Operation
from s3.ops.new_objects import CREATES
from s3.ops.updates import write_settings
from s3.policies.acl import CANNED
from s3.policies.language import EVERYTHING
from s3.protocol.messages import UNKNOWN_CLIENT, Headers, Response
from s3.protocol.xml import xml_response
from s3.request import DEFAULT_S3_REGION, Context, Identity, Need, Parsed, S3Request, find_bucket

LOGGING = ExtensionSetting("logging", LogTarget)
LOG_WRITER = "access log"  # stands for its access key; no real one can have a space
LOG_ACL = "bucket-owner-full-control"
_MAX_DOCUMENT_BYTES = 16 * 1024


def log_source(bucket: Bucket) -> LogSource:
    """Returns what the log of a bucket needs to know of it."""
    return LogSource(bucket.bucket_id, bucket.name, bucket.owner, bucket_owner_id(bucket))


def log_writer(source: LogSource) -> Identity:
    """Returns the identity that writes the log of a bucket."""
    return Identity(
        access_key=LOG_WRITER,
        owner=source.owner,
        owner_id=source.owner_id,
        grants=EVERYTHING,
    )


def log_partition(context: Context, source: LogSource) -> str:
    """Returns the part of a partitioned key that names the logged bucket."""
    return f"{source.owner}/{context.region or DEFAULT_S3_REGION}/{source.name}"


class _PutLogging(Parsed, frozen=True):
    target: LogTarget | None


async def _parse_put(context: Context, request: S3Request) -> _PutLogging:
    """Also requires s3:PutObject on the target. Otherwise a user could write there with the rights of the account."""
    target = parse_logging(await request.body().read_all(_MAX_DOCUMENT_BYTES))
    if target is None:
        return _PutLogging(None, needs=[request.target])
    need = _need_to_write(context, await find_bucket(request), target)
    return _PutLogging(target, needs=[request.target, need])


async def _put(context: Context, request: S3Request, parsed: _PutLogging) -> Response:
    target = None
    if parsed.target is not None:
        target = await _bind_target(context, request, parsed.target)
    return await write_settings(context, request, LOGGING.set_to(target), 200)


async def _bind_target(context: Context, request: S3Request, target: LogTarget) -> LogTarget:
    """Returns the target with the id of its owner. Raises S3Error unless the log could be written now."""
    try:
        target_bucket = await request.access.bucket(target.bucket)
    except NotFoundError:
        raise S3Error("InvalidTargetBucketForLogging", TargetBucket=target.bucket) from None
    bucket = await find_bucket(request)
    now = context.now()
    facts = RequestFacts(
        identity=log_writer(log_source(bucket)),
        verified=request.verified,
        head=replace(
            request.head,
            headers=Headers(()),
            remote=UNKNOWN_CLIENT,
            scheme="https",
            tls="",
            is_relayed=False,
        ),
        region=context.region,
        received=now,
        now=PossibleTime.exactly(now),
    )
    need = _need_to_write(context, bucket, target)
    writer_access = RequestAccess(context, BucketLookup(context.objects), facts, need)
    if not await writer_access.may(need):
        message = f"The target bucket does not allow s3:PutObject to the account {bucket.owner}."
        raise S3Error("InvalidTargetBucketForLogging", message, TargetBucket=target.bucket)
    return replace(target, owner_id=bucket_owner_id(target_bucket))


def _need_to_write(context: Context, bucket: Bucket, target: LogTarget) -> Need:
    now = context.now()
    partition = log_partition(context, log_source(bucket))
    key = target.key(partition, event_time=now, now=now, unique="0" * 16)
    arguments = CREATES | acl_arguments(CANNED[LOG_ACL], LOG_ACL, bucket.owner)
    return Need("s3:PutObject", target.bucket, key.encode(), arguments=arguments)


async def _get(_context: Context, request: S3Request) -> Response:
    return xml_response("BucketLoggingStatus", logging_xml(LOGGING.of(await find_bucket(request))))


LOGGING_OPERATIONS: Sequence[S3Operation[Any]] = (
    S3Operation(
        "GetBucketLogging", "GET", BUCKET, query="logging", action="s3:GetBucketLogging", run=_get
    ),
    S3Operation(
        "PutBucketLogging",
        "PUT",
        BUCKET,
        query="logging",
        action="s3:PutBucketLogging",
        parse=_parse_put,
        run=_put,
    ),
)
