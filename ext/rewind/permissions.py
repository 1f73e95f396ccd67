"""Checks that a caller could make the changes of a rewind with CopyObject and DeleteObject, too."""

from cluster.objects.model import NULL_VERSION, Absent, Bucket, ETagIn, Precondition, Version
from ext.rewind.changes import KeyChange, object_of
from ext.rewind.restoring import restored_meta
from s3.authorization.arguments import acl_arguments, condition_arguments, encryption_arguments
from s3.buckets.ownership import bucket_owner_id, check_acl
from s3.buckets.settings import settings_of
from s3.errors import S3Error
from s3.objects.encrypted import digest_cipher
from s3.ops.copying import CopySource
from s3.ops.new_objects import CREATES, NewObject
from s3.protocol.messages import Headers
from s3.request import Context, Need, S3Request


async def authorize_change(
    context: Context, request: S3Request, bucket: Bucket, change: KeyChange
) -> None:
    """Raises S3Error if the policies or the bucket's settings refuse the change of a key. Raises ClusterError."""
    wanted = change.wanted
    # The change is conditional, so it satisfies a policy that demands that.
    current = object_of(change.head)
    condition: Precondition = Absent() if current is None else ETagIn(etags=(current.etag,))
    arguments = condition_arguments([condition])
    if wanted is None:
        needs = [Need("s3:DeleteObject", bucket.name, change.key, arguments=arguments)]
    else:
        # A snapshot has the wanted version as its current one.
        version_id = None if change.source.view else wanted.version_id or NULL_VERSION
        source = CopySource(bucket=change.source.name, key=change.key, version_id=version_id)
        await request.access.bucket(source.bucket)
        _require_readable(request, source, wanted, bucket)
        new = await _check_new_object(context, request, bucket, wanted)
        target = Need("s3:PutObject", bucket.name, change.key)
        needs = new.needs(target, CREATES | arguments | source.arguments)
    for need in needs:
        if not await request.access.may(need):
            raise _not_allowed(need)


def _require_readable(
    request: S3Request, source: CopySource, version: Version, bucket: Bucket
) -> None:
    needs = [source.need]
    if restored_meta(bucket, version).tags:
        needs.append(source.need.reading("Tagging"))
    for need in needs:
        if not request.access.allows(need, version.attributes):
            raise _not_allowed(need)


async def _check_new_object(
    context: Context, request: S3Request, bucket: Bucket, version: Version
) -> NewObject:
    """Describes the copy of a version. Raises S3Error if the bucket refuses it now, or if it could not be read."""
    meta = restored_meta(bucket, version)
    settings = settings_of(bucket)
    no_headers = Headers(())
    check_acl(settings, meta.acl, bucket_owner_id(bucket))
    settings.encryption.choose(meta.encryption, no_headers)  # the bucket may block SSE-C
    await digest_cipher(context, meta.encryption, no_headers, needs_key=False)  # or its key be gone
    arguments = encryption_arguments(meta.encryption)
    if meta.storage_class:
        arguments["s3:x-amz-storage-class"] = meta.storage_class
    if meta.acl is None:
        return NewObject(meta, arguments)
    arguments |= acl_arguments(meta.acl, None, request.identity.owner)
    return NewObject(meta, arguments, ["s3:PutObjectAcl"])


def _not_allowed(need: Need) -> S3Error:
    return S3Error("AccessDenied", f"you are not allowed {need.action} on it")
