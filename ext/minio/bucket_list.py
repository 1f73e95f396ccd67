"""ListBuckets as MinIO answers it: a user without s3:ListAllMyBuckets sees the buckets that it may use."""

from functools import partial

from s3.errors import S3Error
from s3.operations import SERVICE, S3Operation
from s3.ops.buckets import bucket_list_response, find_own_buckets
from s3.protocol.messages import Response
from s3.request import Context, Need, Parsed, S3Request

_LIST_ALL = "s3:ListAllMyBuckets"
# The actions that make a bucket appear, with the values of their condition keys.
_REVEALING = {
    _LIST_ALL: {},
    "s3:ListBucket": {"s3:prefix": "", "s3:delimiter": "/"},
    "s3:GetBucketLocation": {},
}


async def _list_buckets(context: Context, request: S3Request) -> Response:
    own_buckets = await find_own_buckets(context, request, partial(_is_shown, request))
    if not (own_buckets or request.query.pairs or request.access.allows(Need(_LIST_ALL, ""))):
        raise S3Error("AccessDenied")
    return await bucket_list_response(context, request, own_buckets)


def _is_shown(request: S3Request, bucket: str) -> bool:
    """As on MinIO, only the caller's own policies decide, and not that of the bucket."""
    return any(
        request.access.allows(Need(action, bucket, arguments=arguments))
        for action, arguments in _REVEALING.items()
    )


MINIO_LIST_BUCKETS = S3Operation[Parsed](
    "ListBuckets", "GET", SERVICE, action=_LIST_ALL, admits=tuple(_REVEALING), run=_list_buckets
)
