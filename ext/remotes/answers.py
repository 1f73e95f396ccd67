"""Tells the answers of an S3 server from those that a proxy gives in its place, which are no evidence of absence.

Traefik, for one, answers "404 page not found" while a container restarts. Such an answer becomes a transient error.
"""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager

import attrs

from s3.protocol.xml import Element
from s3.remote import REQUEST_ID, RemoteError, RemoteRequest, RemoteS3

ABSENT = frozenset(
    {404, 405, 501}
)  # the statuses for what a server does not have, or does not know


def not_from_s3(url: str, answer: str) -> RemoteError:
    """Returns the transient error for an answer that cannot be believed."""
    return RemoteError(url, 502, "NotS3", f"{answer} is no answer of S3; check any proxy before it")


@contextmanager
def doubting_absence() -> Iterator[None]:
    """Makes an error of the block transient if it has one of the statuses ABSENT, but no mark of S3."""
    try:
        yield
    except RemoteError as error:
        if error.is_unmarked and error.status in ABSENT:
            raise not_from_s3(error.server, error.code) from error
        raise


def parse_answer(server: RemoteS3, headers: Mapping[str, str], body: bytes) -> Element:
    """Parses a successful response. An empty one counts only with a request id. Raises RemoteError."""
    if not body.strip():
        if server.is_storectl or REQUEST_ID not in headers:
            raise not_from_s3(server.url, "an empty response")
        return Element("")
    if body.lstrip().lower().startswith((b"<!doctype html", b"<html")):
        raise not_from_s3(server.url, "a web page")
    return server.parse(body)


async def head(
    server: RemoteS3, request: RemoteRequest, *, is_storectl: bool = False
) -> Mapping[str, str]:
    """Returns the headers of a HEAD of a bucket or an object. Raises RemoteError.

    Not every server sends request ids, and only the response to a GET has an error document. So a GET confirms absence.
    """
    try:
        headers, _ = await server.call(request)
    except RemoteError as error:
        if not (error.is_unmarked and error.status in ABSENT):
            raise
        await _get_start(server, request)
        raise not_from_s3(server.url, error.code) from error
    is_page = "etag" not in headers and headers.get("content-type", "").startswith("text/html")
    if REQUEST_ID not in headers and (is_page or is_storectl or server.is_storectl):
        raise not_from_s3(server.url, "a response without a request id")
    return headers


async def _get_start(server: RemoteS3, request: RemoteRequest) -> None:
    query = request.query if request.key else {"max-keys": "1"}
    with doubting_absence():
        async with server.open(attrs.evolve(request, method="GET", query=query)):
            pass
