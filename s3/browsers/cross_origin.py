"""Answers what browsers ask before and beside a page's requests to another origin. They sign nothing."""

from cluster.base.errors import ClusterError
from cluster.objects.model import Objects
from s3.buckets.cors import VARY, CorsRule, cors_headers
from s3.buckets.lookup import BucketLookup
from s3.buckets.settings import settings_of
from s3.errors import S3Error
from s3.protocol.messages import RequestHead, Response

Fields = list[tuple[bytes, bytes]]


class Browsers:
    """Finds the cross-origin rules of buckets, and applies them."""

    def __init__(self, buckets: BucketLookup, objects: Objects) -> None:
        self._buckets, self._objects = buckets, objects

    async def answer_preflight(self, head: RequestHead, bucket: str | None) -> Response:
        """Answers OPTIONS. Raises S3Error, which does not tell whether the bucket exists."""
        origin = head.headers.get(b"origin")
        method = head.headers.get(b"access-control-request-method")
        if not origin:
            raise S3Error("BadRequest", "Insufficient information. Origin request header needed.")
        if not method:
            raise S3Error("BadRequest", "Invalid Access-Control-Request-Method: null")
        rules = await self._find_rules(bucket)
        if not rules:
            raise S3Error("AccessForbidden", "CORSResponse: CORS is not enabled for this bucket.")
        asked = head.headers.get(b"access-control-request-headers") or ""
        names = [name.strip().lower() for name in asked.split(",") if name.strip()]
        headers = cors_headers(rules, origin, method, names)
        if not headers:
            raise S3Error("AccessForbidden")
        return Response(status=200, headers=[*headers, VARY])

    async def headers_for(self, head: RequestHead, bucket: str | None) -> Fields:
        """Returns the headers that let a page see the response to its request, which has an Origin header."""
        origin = head.headers.get(b"origin") or ""
        if head.method == "OPTIONS" or not (rules := await self._find_rules(bucket)):
            return []
        # A client may say for which request it asks; a browser does so only in a preflight request.
        method = head.headers.get(b"access-control-request-method") or head.method
        return [*(cors_headers(rules, origin, method) if origin else ()), VARY]

    def vary_for(self, bucket: str | None) -> Fields:
        """Returns Vary for the response to a request without Origin, if the bucket has CORS rules.

        Otherwise a cache would serve that response to pages, without their CORS headers (Fetch standard, "CORS protocol
        and HTTP caches"). The operation has just looked the bucket up, so this reads nothing.
        """
        known = None if bucket is None else self._objects.known_bucket(bucket)
        return [VARY] if known is not None and settings_of(known).cors else []

    async def _find_rules(self, bucket: str | None) -> tuple[CorsRule, ...]:
        try:
            found = await self._buckets.find(bucket)
        except ClusterError:
            return ()  # the request itself tells what is wrong
        return () if found is None else settings_of(found).cors
