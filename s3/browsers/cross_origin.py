"""Answers what browsers ask before and beside a page's requests to another origin. They sign nothing."""

from cluster.base.errors import ClusterError
from s3.buckets.cors import CorsRule, cors_headers
from s3.buckets.lookup import BucketLookup
from s3.buckets.settings import settings_of
from s3.errors import S3Error
from s3.messages import RequestHead, Response

Fields = list[tuple[bytes, bytes]]


class Browsers:
    """Finds the cross-origin rules of buckets, and applies them."""

    def __init__(self, buckets: BucketLookup) -> None:
        self._buckets = buckets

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
        return Response(status=200, headers=headers)

    async def headers_for(self, head: RequestHead, bucket: str | None) -> Fields:
        """Makes the headers that let a page see the answer to its request; none for other clients."""
        origin = head.headers.get(b"origin")
        if not origin or bucket is None or head.method == "OPTIONS":
            return []
        # A client may say for which request it asks; a browser does so only in a preflight request.
        method = head.headers.get(b"access-control-request-method") or head.method
        return cors_headers(await self._find_rules(bucket), origin, method)

    async def _find_rules(self, bucket: str | None) -> tuple[CorsRule, ...]:
        try:
            found = await self._buckets.find(bucket)
        except ClusterError:
            return ()  # the request itself tells what is wrong
        return () if found is None else settings_of(found).cors
