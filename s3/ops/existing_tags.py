"""Finds the tags that objects have, for policies that ask for them (s3:ExistingObjectTag)."""

from collections.abc import Mapping

from cluster.base.errors import NotFoundError
from cluster.objects.model import Bucket, Version
from s3.errors import S3Error
from s3.object_meta import decode
from s3.policies.language import object_arn
from s3.request import Context, S3Request
from s3.translate import RETRY_AFTER


async def existing_tags(
    context: Context, bucket: Bucket, key: bytes, version_id: bytes | None
) -> Mapping[str, Mapping[str, str]]:
    """Reads the tags of an object, and returns them by its ARN; nothing where it does not exist."""
    try:
        found = await context.objects.get(bucket, key, version_id)
    except NotFoundError:  # the operation tells
        return {}
    return {object_arn(bucket.name, key): decode(found.version.attributes).tags}


def require_same_tags(request: S3Request, bucket: Bucket, key: bytes, version: Version) -> None:
    """Refuses a version that has come in place of the one whose tags the policies have seen.

    Raises S3Error ServiceUnavailable: the request is to be sent again.
    """
    seen = request.identity.grants.tags
    if seen is None:
        return
    if seen.get(object_arn(bucket.name, key), {}) != decode(version.attributes).tags:
        reason = "the object's tags were changed after the request was authorized"
        raise S3Error("ServiceUnavailable", headers=RETRY_AFTER, reason=reason)
