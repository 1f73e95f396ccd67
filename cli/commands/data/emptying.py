"""Deletes all versions of all objects of a bucket, for `storectl bucket remove --force`."""

import base64
import hashlib
import sys
from pathlib import Path
from urllib.parse import unquote_plus
from xml.sax.saxutils import escape

lazy from rich.progress import Progress

from cli import exits
from cli.exits import fail
from cli.s3_client import call_s3


def empty_bucket(state: Path | None, bucket: str, expected: int) -> None:
    """Deletes about `expected` versions and delete markers. Ends the command at one that is locked or protected."""
    query = {"versions": "", "encoding-type": "url"}
    with Progress(transient=True, disable=not sys.stdout.isatty()) as progress:
        task = progress.add_task("deleting", total=expected)
        while True:
            page = call_s3(state, "GET", bucket, query=query).xml()
            versions = [
                (unquote_plus(entry.findtext("Key", "")), entry.findtext("VersionId", ""))
                for entry in page
                if entry.tag in {"Version", "DeleteMarker"}
            ]
            _delete_versions(state, bucket, versions)
            progress.advance(task, len(versions))
            if page.findtext("IsTruncated") != "true":
                return
            query["key-marker"] = unquote_plus(page.findtext("NextKeyMarker", ""))
            query["version-id-marker"] = page.findtext("NextVersionIdMarker", "")


def _delete_versions(state: Path | None, bucket: str, versions: list[tuple[str, str]]) -> None:
    entries = []
    for key, version in versions:
        if key.isprintable():
            entries.append(
                f"<Object><Key>{escape(key)}</Key><VersionId>{version}</VersionId></Object>"
            )
        else:  # XML cannot carry every key
            call_s3(state, "DELETE", bucket, key, query={"versionId": version})
    if not entries:
        return
    body = f"<Delete><Quiet>true</Quiet>{''.join(entries)}</Delete>".encode()
    digest = base64.b64encode(hashlib.md5(body, usedforsecurity=False).digest()).decode()
    answer = call_s3(
        state, "POST", bucket, query={"delete": ""}, headers={"content-md5": digest}, body=body
    )
    if (error := answer.xml().find("Error")) is not None:
        problem = f"{error.findtext('Key')} cannot be deleted: {error.findtext('Message')}"
        fail(f"bucket {bucket} was not removed, because {problem}", exits.FAILED)
