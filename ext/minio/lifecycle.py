"""Accepts MinIO's additions to lifecycle rules. Once they are stored, they apply without the extension."""

from functools import partial

import attrs
from msgspec.structs import replace

from ext.minio.dialect.answers import with_handler
from s3.buckets.lifecycle import LifecycleRule, parse_days, parse_lifecycle, parse_rule
from s3.buckets.settings import settings_of
from s3.errors import S3Error
from s3.ops.bucket_settings import MAX_LIFECYCLE_BYTES, write_lifecycle
from s3.protocol.documents import SCHEMAS, ElementSchema, parse_boolean
from s3.protocol.messages import Response
from s3.protocol.xml import Element
from s3.request import Context, S3Request, find_bucket, parse_large_body

_ALL_VERSIONS = "ExpiredObjectAllVersions"
_OF_MARKER = "DelMarkerExpiration"
_NONCURRENT = "NoncurrentVersionExpiration"
_KEPT = "NewerNoncurrentVersions"
_FORMERLY_KEPT = "MaxNoncurrentVersions"  # what older clients call _KEPT


def _extended(schema: ElementSchema, name: str, *path: str) -> ElementSchema:
    """Returns a schema that also has the element at this path."""
    child = schema.children.get(name, ElementSchema())
    children = {**schema.children, name: _extended(child, *path) if path else child}
    return attrs.evolve(schema, children=children)


def _lifecycle_schema() -> ElementSchema:
    schema = SCHEMAS["LifecycleConfiguration"]
    for path in ("Expiration", _ALL_VERSIONS), (_OF_MARKER, "Days"), (_NONCURRENT, _FORMERLY_KEPT):
        schema = _extended(schema, "Rule", *path)
    return schema


MINIO_LIFECYCLE_SCHEMA = _lifecycle_schema()


def _parse_minio_rule(node: Element, number: int) -> LifecycleRule:
    rule = parse_rule(node, number)
    noncurrent = node.child(_NONCURRENT)
    kept = rule.old_kept or parse_days(noncurrent, _FORMERLY_KEPT) or 0
    if noncurrent.all(_KEPT) and noncurrent.all(_FORMERLY_KEPT):
        raise S3Error("MalformedXML", f"{_FORMERLY_KEPT} is another name for {_KEPT}.")
    rule = replace(
        rule,
        old_kept=kept,
        old_days=0 if kept and rule.old_days is None else rule.old_days,
        all_versions=parse_boolean(node.child("Expiration").get(_ALL_VERSIONS), _ALL_VERSIONS),
        marker_days=parse_days(node.child(_OF_MARKER), "Days"),
    )
    if rule.all_versions is not None and rule.days is None:
        raise S3Error("InvalidArgument", f"{_ALL_VERSIONS} needs Days.")
    if rule.marker_days and (rule.tags or rule.above is not None or rule.below is not None):
        raise S3Error("InvalidRequest", f"{_OF_MARKER} cannot be specified with tags or sizes.")
    return rule


parse_minio_lifecycle = partial(
    parse_lifecycle, schema=MINIO_LIFECYCLE_SCHEMA, parse=_parse_minio_rule
)


async def _put_lifecycle(context: Context, request: S3Request) -> Response:
    body = await request.body().read_all(MAX_LIFECYCLE_BYTES)
    rules = await parse_large_body(context, parse_minio_lifecycle, body)
    has_lock = settings_of(await find_bucket(request)).lock.enabled
    if has_lock and any(rule.all_versions or rule.marker_days for rule in rules):
        raise S3Error(
            "InvalidArgument",
            f"A bucket with Object Lock cannot have {_ALL_VERSIONS} or {_OF_MARKER}. Use {_NONCURRENT}.",
        )
    return await write_lifecycle(context, request, rules)


MINIO_PUT_LIFECYCLE = with_handler("PutBucketLifecycle", _put_lifecycle)
