"""Records in a bucket what it is the copy of, and whether clients have changed or deleted it since (ADR 43)."""

import re
from functools import partial

from cluster.objects.model import Bucket
from s3.buckets.ownership import bucket_owner_id
from s3.buckets.provenance import (
    BACKUP,
    CLOSED,
    PROVENANCE_SETTING,
    StoredProvenance,
    admits_only_root,
    is_unused_copy,
    with_first_use,
)
from s3.buckets.settings import BucketSettings, change_settings
from s3.errors import S3Error, invalid_argument
from s3.objects.imports import PROVENANCE_QUERY
from s3.ops.updates import write_settings
from s3.protocol.messages import OWN_USER_AGENT, Response
from s3.request import Context, Identity, S3Request

_FORMAT = re.compile(r"[0-9A-Za-z=&-]{1,512}")  # it is returned in a header


def parse_provenance(text: str, identity: Identity) -> StoredProvenance:
    """Returns the provenance that a caller wants to store. Raises S3Error."""
    if not _FORMAT.fullmatch(text):
        message = "The value must have 1 to 512 letters, digits and =&-."
        raise invalid_argument(PROVENANCE_QUERY, text, message)
    provenance = StoredProvenance(text)
    if (provenance.has_field(BACKUP) or provenance.has_field(CLOSED)) and not identity.is_root_key:
        raise S3Error("AccessDenied", "Only the root key can mark a bucket as a backup.")
    return provenance


async def put_bucket_provenance(context: Context, request: S3Request) -> Response:
    """PutBucketProvenance."""
    provenance = parse_provenance(request.query.get(PROVENANCE_QUERY) or "", request.identity)

    def change(settings: BucketSettings) -> BucketSettings:
        stored = provenance.replacing(PROVENANCE_SETTING.within(settings))
        return PROVENANCE_SETTING.set_to(stored)(settings)

    return await write_settings(context, request, change, 204)


async def note_first_use(context: Context, request: S3Request, bucket: Bucket) -> None:
    """Records in a copy that a client is about to change its objects, unless that is known. Raises ClusterError."""
    if is_unused_copy(bucket) and request.headers.raw(b"user-agent") != OWN_USER_AGENT:
        change = partial(with_first_use, now_ms=int(1000 * context.now()))
        await context.objects.change_bucket(bucket, change_settings(change))


async def note_deleted_copy(context: Context, bucket: Bucket) -> None:
    """Records that a bucket is about to be deleted, if it is the copy of a migration. Raises ClusterError."""
    provenance = PROVENANCE_SETTING.of(bucket)
    if context.deleted_copies is None or provenance is None or admits_only_root(bucket):
        return
    await context.deleted_copies.record(bucket_owner_id(bucket), bucket.name, provenance.text)
