"""Answers the requests to a website ("Hosting a static website using Amazon S3", S3 User Guide).

Every object is read by an anonymous GetObject or HeadObject of the S3 service, so a website shows nothing that the S3
API would refuse to the same client. Credentials and the query of the request are not passed on.
"""

import html
import string
from http import HTTPStatus
from urllib.parse import quote, unquote_to_bytes

import msgspec
from msgspec.structs import replace

from cluster.base.errors import ClusterError
from cluster.base.meters import CounterMeter
from cluster.objects.model import Bucket
from ext.website.configuration import WEBSITE
from ext.website.hosts import WEBSITE_REQUEST
from ext.website.rules import Website, WebsiteRedirect
from s3.answered import RequestTrace
from s3.authorization.access import RequestAccess
from s3.authorization.facts import RequestFacts
from s3.buckets.lookup import BucketLookup
from s3.errors import S3Error
from s3.objects.metadata import WEBSITE_REDIRECT
from s3.protocol.error_mapping import Subject, translate
from s3.protocol.messages import Headers, RequestHead, Response
from s3.protocol.names import check_key, is_bucket_name
from s3.protocol.router import QueryString, Route
from s3.request import ANONYMOUS, Context, Need
from s3.service import RunAnonymously
from s3.signatures.sigv4 import UNSIGNED

_FOR_POLICIES = frozenset({b"host", b"referer", b"user-agent"})
_FOR_OBJECTS = _FOR_POLICIES | {
    b"if-match",
    b"if-modified-since",
    b"if-none-match",
    b"if-range",
    b"if-unmodified-since",
    b"range",
}
_FOR_PREFLIGHTS = frozenset(
    {b"origin", b"access-control-request-headers", b"access-control-request-method"}
)
_VALIDATORS = frozenset({b"Accept-Ranges", b"ETag", b"Last-Modified"})
_UNAVAILABLE = frozenset({"AccessDenied", "NoSuchKey"})
_RESPONSES = CounterMeter(
    "website_responses_total",
    'Responses of websites. The result is "served", "redirect", "error_document" or "error_page".',
    "result",
)


class WebsiteServer:
    """The websites of one process."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._buckets = BucketLookup(context.objects)

    async def answer(
        self, name: str, head: RequestHead, trace: RequestTrace, run: RunAnonymously
    ) -> Response:
        """Answers a request to the website of the named bucket. Errors become HTML pages."""
        bucket_name = name if is_bucket_name(name) else None
        trace.route = Route(
            operation=WEBSITE_REQUEST, bucket=bucket_name, key=None, query=QueryString(())
        )
        try:
            key = unquote_to_bytes(head.path[1:])
            check_key(key)
            trace.route = replace(trace.route, key=key or None)
            bucket, website = await self._find(name)
            request = _WebsiteRequest(
                self._context, bucket, website, head, key.decode(), trace, run
            )
            return await request.answer()
        except S3Error as error:
            trace.code = error.code
            trace.reason = error.reason or error.message
            return _error_page(error, head, trace.request_id)

    async def _find(self, name: str) -> tuple[Bucket, Website]:
        try:
            bucket = await self._buckets.get(name, is_signed=False)
        except ClusterError as error:
            raise translate(error, Subject(bucket=name)) from error
        website = WEBSITE.of(bucket)
        if website is None:
            raise S3Error("NoSuchWebsiteConfiguration")
        return bucket, website


class _WebsiteRequest(msgspec.Struct, frozen=True):
    """One request to a bucket that has a website. Its coroutines raise S3Error."""

    context: Context
    bucket: Bucket
    website: Website
    head: RequestHead
    key: str  # the decoded path, without its first slash
    trace: RequestTrace
    run: RunAnonymously

    async def answer(self) -> Response:
        method = self.head.method
        if method == "OPTIONS":
            return await self._send(method, self.key, _FOR_PREFLIGHTS)
        if method not in {"GET", "HEAD"}:
            raise S3Error("MethodNotAllowed", headers=((b"Allow", b"GET, HEAD, OPTIONS"),))
        if self.website.redirect_all is not None:
            return self._redirect(self.website.redirect_all)
        if rule := self.website.find_rule(self.key):
            return self._redirect(rule.redirect, rule.key_prefix)
        key = self.website.key_to_serve(self.key)
        try:
            return await self._serve(key)
        except S3Error as error:
            if error.code in _UNAVAILABLE and key == self.key and await self._is_directory():
                # A location that began with two slashes would name another host.
                path = quote(key[0], safe="") + quote(key[1:])
                return _redirect_response(302, self._with_query(f"/{path}/"))
            is_concealed = error.code == "AccessDenied" and self._is_public(key)
            return await self._answer_error(S3Error("NoSuchKey") if is_concealed else error)

    async def _serve(self, key: str) -> Response:
        try:
            response = await self._send(self.head.method, key, _FOR_OBJECTS)
        except S3Error as error:
            if error.status == 304:
                response = Response(status=304, headers=list(error.headers), length=0)
            elif error.status in {412, 416}:
                # Preconditions and ranges do not apply to a redirect (RFC 9110, 13.2.1).
                response = await self._send("HEAD", key)
                if _location_in(response.headers) is None:
                    raise
            else:
                raise
        location = _location_in(response.headers)
        if location is None:
            _RESPONSES.add(1, ("served",))
            return response
        if not isinstance(response.body, bytes):
            await response.body.aclose()
        return _redirect_response(301, quote(location, safe=string.punctuation))

    async def _is_directory(self) -> bool:
        """Returns whether the key, followed by a slash, has a public index document."""
        index_key = self.website.key_to_serve(f"{self.key}/")
        return await self._read_if_public("HEAD", index_key) is not None

    def _is_public(self, key: str) -> bool:
        """Returns whether the bucket's policy lets this client read a key, without regard to what is stored there.

        The S3 API conceals a missing key as 403 from those who may not list the bucket, but a website must say 404.
        This answer does not depend on whether the key exists, so it reveals nothing.
        """
        context = self.context
        now = context.access_now()
        facts = RequestFacts(
            identity=ANONYMOUS,
            verified=UNSIGNED,
            head=self.head,
            region=context.region,
            received=now.latest,
            now=now,
        )
        need = Need("s3:GetObject", self.bucket.name, key.encode(), existing=True)
        lookup = BucketLookup(context.objects)
        return RequestAccess(context, lookup, facts, need, self.bucket).allows(need)

    async def _answer_error(self, error: S3Error) -> Response:
        """Answers with a routing rule or with the error document, or else raises the error."""
        if rule := self.website.find_rule(self.key, error.status):
            return self._redirect(rule.redirect, rule.key_prefix)
        if error.status not in {403, 404} or not self.website.error_key:
            raise error
        response = await self._read_if_public(self.head.method, self.website.error_key)
        if response is None:
            raise error
        self.trace.code = error.code
        response.status = error.status
        response.headers = [
            (name, value) for name, value in response.headers if name not in _VALIDATORS
        ]
        _RESPONSES.add(1, ("error_document",))
        return response

    async def _read_if_public(self, method: str, key: str) -> Response | None:
        try:
            return await self._send(method, key)
        except S3Error as error:
            if error.status >= 500:
                raise
            return None

    async def _send(
        self, method: str, key: str, passed_on: frozenset[bytes] = _FOR_POLICIES
    ) -> Response:
        path = f"/{self.bucket.name}/{quote(key, safe='')}".encode()
        headers = Headers(
            (name, value) for name, value in self.head.headers.items if name in passed_on
        )
        return await self.run(
            replace(self.head, method=method, path=path, query=b"", headers=headers)
        )

    def _redirect(self, redirect: WebsiteRedirect, matched: str | None = None) -> Response:
        location = redirect.location(self.head.scheme, self.head.host, self.key, matched or "")
        return _redirect_response(redirect.status or 301, self._with_query(location))

    def _with_query(self, location: str) -> str:
        if not self.head.query or "?" in location or "#" in location:
            return location
        return f"{location}?{quote(self.head.query, safe=string.punctuation)}"


def _location_in(headers: list[tuple[bytes, bytes]]) -> bytes | None:
    wanted = WEBSITE_REDIRECT.encode()
    return next((value for name, value in headers if name.lower() == wanted), None)


def _redirect_response(status: int, location: str) -> Response:
    _RESPONSES.add(1, ("redirect",))
    return Response(status=status, headers=[(b"Location", location.encode())])


def _error_page(error: S3Error, head: RequestHead, request_id: str) -> Response:
    title = f"{error.status} {HTTPStatus(error.status).phrase}"
    facts = {"Code": error.code, "Message": error.message, "RequestId": request_id}
    items = "".join(f"<li>{name}: {html.escape(text)}</li>" for name, text in facts.items())
    page = f'<!doctype html>\n<html lang="en"><title>{title}</title><h1>{title}</h1><ul>{items}</ul></html>\n'
    body = page.encode(errors="replace")
    _RESPONSES.add(1, ("error_page",))
    return Response(
        status=error.status,
        headers=[*error.headers, (b"Content-Type", b"text/html; charset=utf-8")],
        body=b"" if head.method == "HEAD" else body,
        length=len(body),
    )
