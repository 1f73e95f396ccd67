"""PutBucketWebsite, GetBucketWebsite and DeleteBucketWebsite."""

from collections.abc import Sequence
from typing import Any

from ext.website.rules import Website, parse_website, website_xml
from s3.buckets.extension_settings import ExtensionSetting
from s3.errors import S3Error
from s3.operations import BUCKET, S3Operation
from s3.ops.updates import write_settings
from s3.protocol.messages import Response
from s3.protocol.xml import xml_response
from s3.request import Context, S3Request, find_bucket, parse_fairly

WEBSITE = ExtensionSetting("website", Website)
_MAX_DOCUMENT_BYTES = 64 * 1024


async def _get(_context: Context, request: S3Request) -> Response:
    website = WEBSITE.of(await find_bucket(request))
    if website is None:
        raise S3Error("NoSuchWebsiteConfiguration", BucketName=request.bucket)
    return xml_response("WebsiteConfiguration", website_xml(website))


async def _put(context: Context, request: S3Request) -> Response:
    body = await request.body().read_all(_MAX_DOCUMENT_BYTES)
    website = await parse_fairly(context, parse_website, body)
    return await write_settings(context, request, WEBSITE.set_to(website), 200)


async def _delete(context: Context, request: S3Request) -> Response:
    return await write_settings(context, request, WEBSITE.set_to(None), 204)


WEBSITE_OPERATIONS: Sequence[S3Operation[Any]] = [
    S3Operation(name, method, BUCKET, query="website", action=f"s3:{name}", run=run)
    for name, method, run in (
        ("GetBucketWebsite", "GET", _get),
        ("PutBucketWebsite", "PUT", _put),
        ("DeleteBucketWebsite", "DELETE", _delete),
    )
]
