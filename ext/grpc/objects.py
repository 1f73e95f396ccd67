"""The methods of the service Objects. Each translates its messages to an S3 operation, and the response back.

A method gets its first request, and returns its last response unless it has sent that itself. It raises S3Error,
ClusterError, or BodyError if the client has left.
"""

from collections.abc import Awaitable, Callable, Mapping
from datetime import datetime
from email.utils import parsedate_to_datetime
from typing import Any
from urllib.parse import quote, unquote

from ext.grpc.exchange import GrpcExchange, headers_of
from ext.grpc.schema import PROTO
from ext.grpc.uploads import condition_headers, put_from_stream
from ext.grpc.watching import watch_for_call
from s3.delegation import send_body
from s3.errors import S3Error
from s3.objects.metadata import STANDARD
from s3.protocol.names import check_bucket_name

_VERSION_ID = "x-amz-version-id"
_USER_METADATA = "x-amz-meta-"


async def _list_buckets(exchange: GrpcExchange, request: Any) -> Any:
    query = _given({"continuation-token": request.page_token}).items()
    _, page = await exchange.ask(exchange.s3_call("GET", query=query))
    buckets = [
        PROTO.Bucket(
            name=entry.findtext("{*}Name"),
            create_time=datetime.fromisoformat(entry.findtext("{*}CreationDate", "")),
        )
        for entry in page.iterfind("{*}Buckets/{*}Bucket")
    ]
    token = page.findtext("{*}ContinuationToken")
    return PROTO.ListBucketsResponse(buckets=buckets, next_page_token=token)


async def _create_bucket(exchange: GrpcExchange, request: Any) -> Any:
    await exchange.ask(exchange.s3_call("PUT", request.bucket))
    return PROTO.CreateBucketResponse()


async def _delete_bucket(exchange: GrpcExchange, request: Any) -> Any:
    await exchange.ask(exchange.s3_call("DELETE", request.bucket))
    return PROTO.DeleteBucketResponse()


async def _get(exchange: GrpcExchange, request: Any) -> None:
    headers = condition_headers(request.if_match) | _range_header(request.offset, request.length)
    response = await exchange.start(
        exchange.s3_call(
            "GET", request.bucket, request.key, query=_version_query(request), headers=headers
        )
    )
    size = len(response.body) if isinstance(response.body, bytes) else response.length
    description = PROTO.GetResponse(object=_describe(request.key, headers_of(response), size))
    has_begun = False

    async def send(data: bytes) -> None:
        nonlocal has_begun
        if not has_begun:
            has_begun = True
            await exchange.send(description)
        if data:
            await exchange.send(PROTO.GetResponse(data=data))

    await send_body(response, send)


async def _head(exchange: GrpcExchange, request: Any) -> Any:
    call = exchange.s3_call("HEAD", request.bucket, request.key, query=_version_query(request))
    response = await exchange.start(call)
    response.end(received=0, sent=0, is_complete=True)
    return PROTO.HeadResponse(object=_describe(request.key, headers_of(response), response.length))


async def _delete(exchange: GrpcExchange, request: Any) -> Any:
    query = _version_query(request)
    conditions = condition_headers(request.if_match)
    headers, _ = await exchange.ask(
        exchange.s3_call("DELETE", request.bucket, request.key, query=query, headers=conditions)
    )
    is_marker = headers.get("x-amz-delete-marker") == "true"
    return PROTO.DeleteResponse(version_id=headers.get(_VERSION_ID), delete_marker=is_marker)


async def _copy(exchange: GrpcExchange, request: Any) -> Any:
    check_bucket_name(request.source_bucket)  # a slash would shift the key
    source = f"{request.source_bucket}/{quote(request.source_key)}"
    if request.source_version_id:
        source += f"?versionId={quote(request.source_version_id, safe='')}"
    given = condition_headers(request.if_match, if_absent=request.if_absent)
    given["x-amz-copy-source"] = source
    headers, result = await exchange.ask(
        exchange.s3_call("PUT", request.bucket, request.key, headers=given)
    )
    etag = result.findtext("{*}ETag", "").strip('"')
    return PROTO.CopyResponse(etag=etag, version_id=headers.get(_VERSION_ID))


async def _list(exchange: GrpcExchange, request: Any) -> Any:
    query = {
        "list-type": "2",
        "encoding-type": "url",
        "prefix": request.prefix,
        "delimiter": request.delimiter,
        "start-after": request.start_after,
        "max-keys": str(request.page_size or ""),
        "continuation-token": request.page_token,
    }
    call = exchange.s3_call("GET", request.bucket, query=_given(query).items())
    _, page = await exchange.ask(call)
    objects = [
        PROTO.Object(
            key=unquote(entry.findtext("{*}Key", "")),
            size=int(entry.findtext("{*}Size", "")),
            etag=entry.findtext("{*}ETag", "").strip('"'),
            modify_time=datetime.fromisoformat(entry.findtext("{*}LastModified", "")),
            storage_class=entry.findtext("{*}StorageClass"),
        )
        for entry in page.iterfind("{*}Contents")
    ]
    prefixes = [
        unquote(prefix.text or "") for prefix in page.iterfind("{*}CommonPrefixes/{*}Prefix")
    ]
    token = page.findtext("{*}NextContinuationToken")
    return PROTO.ListResponse(objects=objects, prefixes=prefixes, next_page_token=token)


OBJECT_METHODS: Mapping[str, Callable[[GrpcExchange, Any], Awaitable[Any]]] = {
    "ListBuckets": _list_buckets,
    "CreateBucket": _create_bucket,
    "DeleteBucket": _delete_bucket,
    "Put": put_from_stream,
    "Get": _get,
    "Head": _head,
    "Delete": _delete,
    "Copy": _copy,
    "List": _list,
    "Watch": watch_for_call,
}


def _given(values: Mapping[str, str]) -> dict[str, str]:
    """Leaves out the empty values, which stand for absent fields in proto3."""
    return {name: value for name, value in values.items() if value}


def _version_query(request: Any) -> list[tuple[str, str]]:
    return [("versionId", request.version_id)] if request.version_id else []


def _range_header(offset: int, length: int) -> dict[str, str]:
    if offset < 0:
        if length:
            raise S3Error("InvalidArgument", "A negative offset cannot be combined with a length.")
        return {"range": f"bytes={offset}"}
    if length:
        return {"range": f"bytes={offset}-{offset + length - 1}"}
    return {"range": f"bytes={offset}-"} if offset else {}


def _describe(key: str, headers: Mapping[str, str], length: int | None) -> Any:
    """Returns the Object for the response to a GET or a HEAD, which has `length` bytes."""
    total = headers.get("content-range", "").rpartition("/")[2]
    return PROTO.Object(
        key=key,
        size=int(total) if total else length,
        etag=headers["etag"].strip('"'),
        modify_time=parsedate_to_datetime(headers["last-modified"]),
        storage_class=headers.get("x-amz-storage-class", STANDARD),
        version_id=headers.get(_VERSION_ID),
        content_type=headers.get("content-type"),
        metadata={
            name.removeprefix(_USER_METADATA): value
            for name, value in headers.items()
            if name.startswith(_USER_METADATA)
        },
    )
