"""PutBucketProvenance, by which `storectl migrate` records in a bucket what it is the copy of (ADR 43)."""

import re

import msgspec

from s3.buckets.extension_settings import ExtensionSetting
from s3.errors import invalid_argument
from s3.objects.imports import PROVENANCE_QUERY
from s3.ops.updates import write_settings
from s3.protocol.messages import Response
from s3.request import Context, S3Request

_FORMAT = re.compile(r"[0-9A-Za-z=&-]{1,512}")  # it is returned in a header


class StoredProvenance(msgspec.Struct, frozen=True, array_like=True):
    """A text that only `storectl migrate` interprets."""

    text: str


PROVENANCE_SETTING = ExtensionSetting("provenance", StoredProvenance)


async def put_bucket_provenance(context: Context, request: S3Request) -> Response:
    """PutBucketProvenance."""
    text = request.query.get(PROVENANCE_QUERY) or ""
    if not _FORMAT.fullmatch(text):
        message = "The value must have 1 to 512 letters, digits and =&-."
        raise invalid_argument(PROVENANCE_QUERY, text, message)
    change = PROVENANCE_SETTING.set_to(StoredProvenance(text))
    return await write_settings(context, request, change, 204)
