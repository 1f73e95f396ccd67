"""PutReplicaAttributes, by which changes of tags, retention and legal holds arrive (docs/formats/imports.md)."""

from msgspec.structs import replace

from cluster.objects.model import NULL_VERSION, Version
from s3.authorization.arguments import hold_arguments, retention_arguments, tag_arguments
from s3.buckets.settings import settings_of
from s3.errors import S3Error
from s3.objects.causes import CauseName, caused_by
from s3.objects.imports import (
    CHANGED,
    IMPORTED_VERSION,
    MAY_IMPORT_TAGS,
    change_times_of_headers,
    order_of_headers,
)
from s3.objects.lock import MAY_BYPASS, lock_of_headers, may_change_lock
from s3.objects.merging import merge_changes
from s3.objects.metadata import ObjectMeta, decode, encode
from s3.objects.tags import parse_tagging_header
from s3.protocol.messages import Response
from s3.protocol.version_ids import version_headers
from s3.request import Context, Need, Parsed, S3Request, find_bucket

ATTRIBUTE_HEADERS = frozenset(
    {
        IMPORTED_VERSION,
        CHANGED,
        "x-amz-tagging",
        "x-amz-object-lock-mode",
        "x-amz-object-lock-retain-until-date",
        "x-amz-object-lock-legal-hold",
    }
)
_EARLIEST = 0.0  # a time at which no retention period is over


class PutReplicaAttributes(Parsed, frozen=True):
    """The arguments of PutReplicaAttributes. `sent` has only tags, a lock, and the times of their changes."""

    order: bytes
    sent: ObjectMeta


async def parse_replica_attributes(_context: Context, request: S3Request) -> PutReplicaAttributes:
    """Parses PutReplicaAttributes. Raises S3Error."""
    headers = request.headers
    sent = ObjectMeta(
        tags=parse_tagging_header(headers.get(b"x-amz-tagging") or "", is_imported=True),
        lock=lock_of_headers(headers, _EARLIEST),
        changed=change_times_of_headers(headers),
    )
    order, _ = order_of_headers(headers)
    return PutReplicaAttributes(order, sent, needs=[request.target])


async def put_replica_attributes(
    context: Context, request: S3Request, parsed: PutReplicaAttributes
) -> Response:
    """PutReplicaAttributes."""
    bucket = await find_bucket(request)
    sent = parsed.sent
    if (sent.lock.mode or sent.lock.hold) and not settings_of(bucket).lock.enabled:
        raise S3Error("InvalidRequest", "Bucket is missing Object Lock Configuration")

    def merge(stored: Version) -> bytes:
        attributes = stored.attributes
        version_id = stored.version_id or NULL_VERSION
        now = context.earliest_now()
        own = decode(attributes)
        merged = merge_changes(own, sent, now)
        for need in _needs(request.target, version_id, own, merged, now):
            request.access.check_version(need, attributes)
        return attributes if merged == own else encode(merged)

    version = await context.objects.merge_attributes(
        bucket, request.key, parsed.order, merge, cause=caused_by(CauseName.REPLICA, request)
    )
    return Response(status=200, headers=version_headers(bucket, version))


def _needs(
    target: Need, version_id: bytes, own: ObjectMeta, merged: ObjectMeta, now: float
) -> list[Need]:
    """Lists the permissions to replace `own` by `merged`, which include those of the ordinary operations.

    A later time needs them too, as it blocks other changes.
    """
    old = own.lock
    new = merged.lock
    needs = []
    if (merged.tags, merged.changed.tags_ms) != (own.tags, own.changed.tags_ms):
        tagging = replace(target, existing=True).given(tag_arguments(merged.tags))
        needs.append(replace(tagging, action=MAY_IMPORT_TAGS))
        needs.append(replace(tagging, action="s3:PutObjectVersionTagging", version_id=version_id))
    if (new.hold, merged.changed.hold_ms) != (old.hold, own.changed.hold_ms):
        hold = replace(target, action="s3:PutObjectLegalHold")
        needs.append(hold.given(hold_arguments(is_on=new.hold)))
    is_same = (new.mode, new.until_ms) == (old.mode, old.until_ms)
    if not is_same or merged.changed.retention_ms != own.changed.retention_ms:
        retention = target.given(retention_arguments(new.mode, new.until_ms))
        needs.append(replace(retention, action="s3:PutObjectRetention"))
        if not may_change_lock(old, new, now, may_bypass=False):
            needs.append(replace(retention, action=MAY_BYPASS))
    return needs
