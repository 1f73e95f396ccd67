"""DeleteObjects: deletes up to 1,000 keys, some at a time. The answer, with status 200, has an outcome for each key."""

from collections.abc import Callable, Mapping, Sequence

import msgspec
import trio

from cluster.base.errors import ClusterError
from cluster.objects.model import Bucket, Precondition, Version
from s3.conditions import match, size_condition, time_condition
from s3.documents import parse_boolean, parse_document
from s3.errors import S3Error
from s3.messages import Response
from s3.names import check_key
from s3.ops.object_lock import remove
from s3.policies.language import object_arn
from s3.request import Context, S3Request, find_bucket, parse_long
from s3.translate import Subject, translate
from s3.versions import parse_version_id, version_text
from s3.xml import Element, element, xml_response

DELETE, DELETE_VERSION = "s3:DeleteObject", "s3:DeleteObjectVersion"
_MAX_KEYS = 1000
_MAX_BODY_BYTES = 2 << 20
_AT_A_TIME = 128
_TURN_SECONDS = 0.001  # of checking permissions, before other requests go on
_CONDITIONS: Mapping[str, Callable[[str, str], Precondition]] = {
    "ETag": lambda text, _: match(text),
    "Size": size_condition,
    "LastModifiedTime": time_condition,
}


class _Entry(msgspec.Struct, frozen=True, kw_only=True):
    key: str
    version_id: str | None
    conditions: Mapping[str, str]  # by the name of their element


def parse_delete(body: bytes) -> tuple[list[_Entry], bool]:
    """Parses the keys, and whether the answer leaves out successes. Raises S3Error."""
    root = parse_document(body, "Delete")
    entries = [_parse_entry(node) for node in root.all("Object")]
    if not entries or len(entries) > _MAX_KEYS:
        raise S3Error("MalformedXML")
    return entries, bool(parse_boolean(root.get("Quiet"), "Quiet"))


def _parse_entry(node: Element) -> _Entry:
    """Parses one of up to a thousand keys: so it goes through the elements once."""
    key = version_id = None
    conditions = {}
    for child in node.children:
        name = child.name
        if name == "Key":
            key = child.text
        elif name == "VersionId":
            version_id = child.text.strip()
        else:
            conditions[name] = child.text.strip()
    if not key:
        raise S3Error("MalformedXML")
    return _Entry(key=key, version_id=version_id, conditions=conditions)


async def delete_objects(context: Context, request: S3Request) -> Response:
    """DeleteObjects."""
    body = request.body()
    if not body.is_protected:
        raise S3Error(
            "InvalidRequest",
            "Missing required header for this request: Content-MD5 OR x-amz-checksum-*",
        )
    entries, quiet = await parse_long(context, parse_delete, await body.read_all(_MAX_BODY_BYTES))
    outcomes: list[S3Error | Version | None] = []
    turn_ends = 0.0
    for entry in entries:
        if trio.current_time() >= turn_ends:  # a long policy may take milliseconds for each key
            await trio.lowlevel.checkpoint()
            turn_ends = trio.current_time() + _TURN_SECONDS
        outcomes.append(_refusal(request, entry))
    if not all(outcomes):
        await _delete_all(context, request, entries, outcomes)
    xml = ""
    for entry, outcome in zip(entries, outcomes, strict=True):
        names = element("Key", entry.key) + element("VersionId", entry.version_id)
        if isinstance(outcome, S3Error):
            xml += f"<Error>{names}{element('Code', outcome.code)}{element('Message', outcome.message)}</Error>"
        elif not quiet:
            xml += f"<Deleted>{names}{_marker(outcome)}</Deleted>"
    return xml_response("DeleteResult", xml)


def _refusal(request: S3Request, entry: _Entry) -> S3Error | None:
    """Refuses a key that the caller may not delete: each key needs its own permission."""
    action = DELETE if entry.version_id in {None, ""} else DELETE_VERSION
    resource = object_arn(request.bucket, entry.key.encode("utf-8", "replace"))
    return None if request.identity.grants.may(action, resource) else S3Error("AccessDenied")


async def _delete_all(
    context: Context,
    request: S3Request,
    entries: Sequence[_Entry],
    outcomes: list[S3Error | Version | None],
) -> None:
    """Deletes the entries that have no outcome yet."""
    bucket = await find_bucket(context, request)
    waiting = iter([index for index, outcome in enumerate(outcomes) if outcome is None])

    async def work() -> None:
        for index in waiting:
            outcomes[index] = await _delete_one(context, request, bucket, entries[index])

    async with trio.open_nursery() as nursery:
        for _ in range(min(_AT_A_TIME, len(entries))):
            nursery.start_soon(work)


def _marker(done: Version | None) -> str:
    """Writes the marker that was inserted, or removed by its id."""
    if done is None or not done.delete_marker:
        return ""
    version_id = element("DeleteMarkerVersionId", version_text(done.version_id))
    return f"<DeleteMarker>true</DeleteMarker>{version_id}"


async def _delete_one(
    context: Context, request: S3Request, bucket: Bucket, entry: _Entry
) -> S3Error | Version | None:
    try:
        key = entry.key.encode("utf-8", "surrogateescape")
        check_key(key)
        version_id = parse_version_id(entry.version_id, "VersionId") if entry.version_id else None
        expect = tuple(_CONDITIONS[name](text, name) for name, text in entry.conditions.items())
        return await remove(context, request, bucket, key, expect, version_id)
    except S3Error as error:
        return error
    except ClusterError as error:
        return translate(error, Subject(bucket=bucket.name, key=entry.key, condition="If-Match"))
