"""`storectl uploads`: lists and aborts multipart uploads that are not complete."""

from collections.abc import Iterator, Sequence
from datetime import datetime
from email.utils import parsedate_to_datetime
from pathlib import Path
from urllib.parse import unquote_plus

import click
import msgspec

from cli import exits
from cli.client import call_node
from cli.commands.options import JSON, STATE, YES, confirm, duration_option
from cli.exits import fail
from cli.output.console import paragraph, show, table
from cli.output.text import format_size, format_time, plural
from cli.s3_client import call_s3
from cluster.admin.api.buckets import ListBucketUsage

_PREFIX = click.option("--prefix", default="", help="Only uploads of keys with this prefix.")
_OLDER_THAN = duration_option("--older-than", "Only uploads that began this long ago, such as 2d.")


class OpenUploadInfo(msgspec.Struct, frozen=True):
    """An upload, and the number and total size of its parts."""

    bucket: str
    key: str
    upload_id: str
    begun_ms: int
    parts: int = 0
    bytes: int = 0


@click.group()
def uploads() -> None:
    """List and abort incomplete multipart uploads, which take space but do not appear in listings."""


@uploads.command("list")
@click.argument("bucket", required=False)
@_PREFIX
@_OLDER_THAN
@STATE
@JSON
def uploads_list(
    *, bucket: str | None, prefix: str, older_than: int | None, state: Path | None, as_json: bool
) -> None:
    """List the incomplete uploads of BUCKET, or of all buckets."""
    if bucket is not None:
        buckets = [bucket]
    else:
        buckets = [usage.bucket for usage in call_node(state, ListBucketUsage()) if usage.uploads]
    listed = [
        upload for name in buckets for upload in _find_uploads(state, name, prefix, older_than)
    ]
    measured = [_measure(state, upload) for upload in listed]
    show([upload for upload in measured if upload is not None], _print_uploads, as_json=as_json)


@uploads.command("abort")
@click.argument("bucket")
@click.argument("key", required=False)
@click.option("--upload-id", help="Only the upload with this id.")
@_PREFIX
@_OLDER_THAN
@YES
@STATE
def uploads_abort(
    *,
    bucket: str,
    key: str | None,
    upload_id: str | None,
    prefix: str,
    older_than: int | None,
    yes: bool,
    state: Path | None,
) -> None:
    """Abort the incomplete uploads of KEY or of a whole BUCKET, and delete their parts.

    A client that is still uploading gets the error NoSuchUpload.
    """
    if key is not None and prefix:
        fail("give either a key or --prefix", exits.USAGE)
    chosen = [
        upload
        for upload in _find_uploads(state, bucket, key or prefix, older_than)
        if key in {None, upload.key} and upload_id in {None, upload.upload_id}
    ]
    if not chosen and (key or upload_id):
        fail(f"bucket {bucket} has no such upload", exits.NOT_FOUND)
    if chosen and not yes:
        paragraph(f"This aborts {plural(len(chosen), 'upload')} in bucket {bucket}.")
        confirm(yes=False)
    for upload in chosen:
        query = {"uploadId": upload.upload_id}
        call_s3(state, "DELETE", bucket, upload.key, query=query, accept="NoSuchUpload")
    paragraph(f"{plural(len(chosen), 'upload')} aborted")


def _find_uploads(
    state: Path | None, bucket: str, prefix: str, older_than: int | None
) -> Iterator[OpenUploadInfo]:
    query = {"uploads": "", "prefix": prefix, "encoding-type": "url"}
    while True:
        answer = call_s3(state, "GET", bucket, query=query)
        page = answer.xml()
        # The node's clock has dated the uploads, and this machine's may differ.
        now = parsedate_to_datetime(answer.headers["date"]).timestamp()
        for entry in page.iterfind("Upload"):
            begun = datetime.fromisoformat(entry.findtext("Initiated", "")).timestamp()
            if not older_than or now - begun >= older_than:
                key = unquote_plus(entry.findtext("Key", ""))
                yield OpenUploadInfo(
                    bucket, key, entry.findtext("UploadId", ""), round(begun * 1000)
                )
        if page.findtext("IsTruncated") != "true":
            return
        query["key-marker"] = unquote_plus(page.findtext("NextKeyMarker", ""))
        query["upload-id-marker"] = page.findtext("NextUploadIdMarker", "")


def _measure(state: Path | None, upload: OpenUploadInfo) -> OpenUploadInfo | None:
    """Adds the number and size of the parts. Returns None if the upload has ended meanwhile."""
    query = {"uploadId": upload.upload_id}
    sizes = list[int]()
    while True:
        answer = call_s3(
            state, "GET", upload.bucket, upload.key, query=query, accept="NoSuchUpload"
        )
        if answer.status != 200:
            return None
        page = answer.xml()
        sizes += [int(part.findtext("Size", "0")) for part in page.iterfind("Part")]
        if page.findtext("IsTruncated") != "true":
            return msgspec.structs.replace(upload, parts=len(sizes), bytes=sum(sizes))
        query["part-number-marker"] = page.findtext("NextPartNumberMarker", "")


def _print_uploads(rows: Sequence[OpenUploadInfo]) -> None:
    cells = [
        (
            row.bucket,
            row.upload_id,
            format_time(row.begun_ms, "minutes"),
            row.parts,
            format_size(row.bytes),
            row.key,
        )
        for row in rows
    ]
    table(("bucket", "upload id", "begun", "parts", "size", "key"), cells)
