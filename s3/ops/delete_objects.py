"""DeleteObjects, which deletes up to 1,000 keys concurrently, and reports each outcome in a 200 response."""

from collections.abc import Callable, Mapping, Sequence

import msgspec
import trio

from cluster.base.errors import ClusterError
from cluster.base.fair_budget import MAX_WAIT_SECONDS, holding
from cluster.objects.model import Bucket, Precondition, Version, version_text
from s3.authorization.arguments import deletion_needs
from s3.errors import S3Error
from s3.ops.removal import Removal, remove_with_effect
from s3.protocol.documents import parse_boolean, parse_document
from s3.protocol.error_mapping import Subject, translate
from s3.protocol.messages import Response
from s3.protocol.names import check_key
from s3.protocol.preconditions import match, size_condition, time_condition
from s3.protocol.version_ids import parse_version_id
from s3.protocol.xml import Element, element, xml_response
from s3.request import Context, Need, Parsed, S3Request, find_bucket, parse_large_body
from s3.shares import wait_for_turn

_MAX_KEYS = 1000
_MAX_BODY_BYTES = 2 << 20
_CONCURRENCY = 128
_SLICE_SECONDS = 0.001  # spent on authorization before yielding to other requests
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
    """Parses a Delete document to its entries and its Quiet flag. Raises S3Error."""
    root = parse_document(body, "Delete")
    entries = [_parse_entry(node) for node in root.all("Object")]
    if not entries or len(entries) > _MAX_KEYS:
        raise S3Error("MalformedXML")
    return entries, bool(parse_boolean(root.get("Quiet"), "Quiet"))


def _parse_entry(node: Element) -> _Entry:
    """Parses one Object element in a single pass, since a request can have a thousand of them."""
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


class _Deletion(msgspec.Struct, frozen=True):
    """An entry that is well-formed and allowed."""

    key: bytes
    target: Need
    expect: tuple[Precondition, ...]


class DeleteObjects(Parsed, frozen=True):
    """The arguments of DeleteObjects. For each entry, `deletions` has what to delete, or why it is refused."""

    entries: Sequence[_Entry]
    deletions: Sequence[_Deletion | S3Error]
    quiet: bool


async def parse_delete_objects(context: Context, request: S3Request) -> DeleteObjects:
    """Parses DeleteObjects, and authorizes each key as DeleteObject would. Raises S3Error."""
    body = request.body()
    if not body.is_protected:
        raise S3Error(
            "InvalidRequest",
            "Missing required header for this request: Content-MD5 OR x-amz-checksum-*",
        )
    document = await body.read_all(_MAX_BODY_BYTES)
    entries, quiet = await parse_large_body(context, parse_delete, document)
    deletions = []
    slice_ends = 0.0
    for entry in entries:
        if trio.current_time() >= slice_ends:  # a long policy may take milliseconds for each key
            await wait_for_turn()
            slice_ends = trio.current_time() + _SLICE_SECONDS
        deletions.append(await _authorize(context, request, entry))
    # One allowed key makes the request count for the bucket's rate limit.
    allowed = [deletion.target for deletion in deletions if isinstance(deletion, _Deletion)]
    return DeleteObjects(entries, deletions, quiet, needs=allowed[:1])


async def _authorize(context: Context, request: S3Request, entry: _Entry) -> _Deletion | S3Error:
    try:
        key = entry.key.encode("utf-8", "surrogateescape")
        check_key(key)
        version_id = parse_version_id(entry.version_id, "VersionId") if entry.version_id else None
        expect = tuple(_CONDITIONS[name](text, name) for name, text in entry.conditions.items())
    except S3Error as error:
        return error
    if context.dialect is not None:
        # The dialect must also see a delegated deletion before it takes effect, although its key is not translated.
        meant = await context.dialect.find_key(
            request.bucket, key, context.objects, request.access.bucket
        )
        if not request.is_delegated:
            key = meant
    action = "s3:DeleteObject" if version_id is None else "s3:DeleteObjectVersion"
    needs = deletion_needs(Need(action, request.bucket, key, version_id), expect)
    for need in needs:
        if not await request.access.may(need):
            return request.access.denial()
    return _Deletion(key, needs[0], expect)


async def delete_objects(context: Context, request: S3Request, parsed: DeleteObjects) -> Response:
    """DeleteObjects."""
    entries = parsed.entries
    keys = [
        deletion.key.decode() if isinstance(deletion, _Deletion) else entry.key
        for entry, deletion in zip(entries, parsed.deletions, strict=True)
    ]
    outcomes = await _delete_all(context, request, parsed.deletions)
    xml = ""
    for key, entry, outcome in zip(keys, entries, outcomes, strict=True):
        names = element("Key", key) + element("VersionId", entry.version_id)
        if isinstance(outcome, S3Error):
            xml += f"<Error>{names}{element('Code', outcome.code)}{element('Message', outcome.message)}</Error>"
        elif not parsed.quiet:
            xml += f"<Deleted>{names}{_marker(outcome.version)}</Deleted>"
    response = xml_response("DeleteResult", xml)
    response.deleted = [
        (key, entry.version_id)
        for key, entry, outcome in zip(keys, entries, outcomes, strict=True)
        if not isinstance(outcome, S3Error)
    ]
    response.deletion_effects = [one.effect for one in outcomes if isinstance(one, Removal)]
    denied = [error for error in outcomes if isinstance(error, S3Error) and error.status == 403]
    if denied:
        first = denied[0].reason or denied[0].message
        response.denial = f"{len(denied)} of {len(entries)} keys were denied, the first so: {first}"
    return response


async def _delete_all(
    context: Context, request: S3Request, deletions: Sequence[_Deletion | S3Error]
) -> list[S3Error | Removal]:
    """Returns the error or the result of each deletion, in their order. Raises OverloadedError or NotFoundError."""
    outcomes: dict[int, S3Error | Removal] = {}
    allowed = []
    for index, deletion in enumerate(deletions):
        if isinstance(deletion, S3Error):
            outcomes[index] = deletion
        else:
            allowed.append((index, deletion))
    if not allowed:
        return list(outcomes.values())
    bucket = await find_bucket(request)
    waiting = iter(allowed)

    async def work() -> None:
        for index, deletion in waiting:
            outcomes[index] = await _delete_one(context, request, bucket, deletion)

    workers = min(_CONCURRENCY, len(allowed))
    async with (
        holding(context.shares.deletions, workers, seconds=MAX_WAIT_SECONDS),
        trio.open_nursery() as nursery,
    ):
        for _ in range(workers):
            nursery.start_soon(work)
    return [outcomes[index] for index in range(len(deletions))]


def _marker(deleted: Version | None) -> str:
    """Formats the delete marker that a deletion created or removed, if any."""
    if deleted is None or not deleted.delete_marker:
        return ""
    version_id = element("DeleteMarkerVersionId", version_text(deleted.version_id))
    return f"<DeleteMarker>true</DeleteMarker>{version_id}"


async def _delete_one(
    context: Context, request: S3Request, bucket: Bucket, deletion: _Deletion
) -> S3Error | Removal:
    key = deletion.key
    target = deletion.target
    try:
        return await remove_with_effect(
            context, request, bucket, key, deletion.expect, target.version_id
        )
    except S3Error as error:
        return error
    except ClusterError as error:
        if request.access.must_conceal(error, target):
            return request.access.denial(is_concealing=True)
        return translate(error, Subject(bucket=bucket.name, key=key.decode(), condition="If-Match"))
