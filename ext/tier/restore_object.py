"""RestoreObject, which asks for a local copy of a tiered version for some days.

Source: "RestoreObject", Amazon S3 API Reference. Unlike in S3, a version can be read without it.
"""

from collections.abc import Awaitable, Callable
from functools import partial

from cluster.objects.model import Bucket, Version
from ext.tier.restore import ExpiryOf, RestoreOutcome, RestoreRequest
from s3.buckets.lifecycle import due_at
from s3.errors import S3Error, invalid_argument
from s3.objects.causes import CauseName, caused_by
from s3.operations import OBJECT, S3Operation
from s3.protocol.documents import parse_document
from s3.protocol.messages import Response
from s3.protocol.unsupported import BODY_CHECKSUMS
from s3.protocol.version_ids import version_headers
from s3.request import Context, Parsed, S3Request, find_bucket, parse_count

# `request_restore`, bound to the object store of the process.
RequestRestore = Callable[[Bucket, RestoreRequest], Awaitable[tuple[RestoreOutcome, Version]]]

_MAX_BODY_BYTES = 16 * 1024
_MAX_DAYS = 30_000  # as in S3
_SPEEDS = frozenset({None, "Standard", "Bulk", "Expedited"})  # all are served alike


class RestoreObject(Parsed, frozen=True):
    """The arguments of RestoreObject."""

    days: int


def restore_operation(restore: RequestRestore) -> S3Operation[RestoreObject]:
    """Returns the operation."""
    return S3Operation(
        "RestoreObject",
        "POST",
        OBJECT,
        query="restore",
        action="s3:RestoreObject",
        version_action="s3:RestoreObject",
        parse=_parse,
        accepts=BODY_CHECKSUMS | {"versionId"},
        run=partial(_restore_object, restore),
    )


def restore_expiry(context: Context) -> ExpiryOf:
    """Returns the function that dates the end of a restore. As in S3, that is rounded up to midnight (UTC)."""
    return lambda days: int(due_at(context.now(), days, context.day_seconds) * 1000)


async def _parse(_context: Context, request: S3Request) -> RestoreObject:
    body = await request.body().read_all(_MAX_BODY_BYTES)
    if not body:
        raise S3Error("MissingRequestBodyError")
    root = parse_document(body, "RestoreRequest")
    text = root.get("Days")
    speeds = {root.get("Tier"), root.child("GlacierJobParameters").get("Tier")}
    if text is None or not speeds <= _SPEEDS:
        raise S3Error("MalformedXML")
    days = parse_count(text, "Days")
    if not 1 <= days <= _MAX_DAYS:
        raise invalid_argument("Days", text, f"Days must be between 1 and {_MAX_DAYS}.")
    return RestoreObject(days, needs=[request.target])


async def _restore_object(
    restore: RequestRestore,
    context: Context,
    request: S3Request,
    parsed: RestoreObject,
) -> Response:
    bucket = await find_bucket(request)
    await request.access.find_version(request.target)  # it hides from some callers what is missing
    cause = caused_by(CauseName.RESTORE_REQUESTED, request)
    asked = RestoreRequest(
        request.key, request.target.version_id, parsed.days, restore_expiry(context), cause
    )
    outcome, version = await restore(bucket, asked)
    if outcome is RestoreOutcome.NOT_TIERED:
        raise S3Error("InvalidObjectState")
    if outcome is RestoreOutcome.IN_PROGRESS:
        raise S3Error("RestoreAlreadyInProgress")
    status = 202 if outcome is RestoreOutcome.STARTED else 200
    return Response(status=status, headers=version_headers(bucket, version))
