"""Answers CORS preflight requests, which are never signed, and adds CORS headers to other responses."""

from collections.abc import Mapping

from cluster.base.errors import ClusterError
from cluster.objects.model import Bucket, Objects
from s3.buckets.cors import VARY, CorsRule, cors_headers
from s3.buckets.lookup import BucketLookup
from s3.buckets.settings import settings_of
from s3.errors import S3Error
from s3.protocol.messages import RequestHead, Response
from s3.request import DefaultCors

Fields = list[tuple[bytes, bytes]]


class CorsHandler:
    """Looks up the CORS rules of buckets, and applies them to requests. `default` applies where there are none."""

    def __init__(
        self, buckets: BucketLookup, objects: Objects, default: DefaultCors | None
    ) -> None:
        self._buckets = buckets
        self._objects = objects
        self._default = default

    async def answer_preflight(self, head: RequestHead, bucket: str | None) -> Response:
        """Answers an OPTIONS request, or raises an S3Error that does not reveal whether the bucket exists."""
        origin = head.headers.get(b"origin")
        method = head.headers.get(b"access-control-request-method")
        if not origin:
            raise S3Error("BadRequest", "Insufficient information. Origin request header needed.")
        if not method:
            raise S3Error("BadRequest", "Invalid Access-Control-Request-Method: null")
        rules = await self._find_rules(bucket)
        if rules == () and self._default is not None:
            if not (headers := self._default(head)):
                raise S3Error("AccessForbidden")
            return Response(status=204, headers=[*headers, VARY])
        if not rules:
            raise S3Error("AccessForbidden", "CORSResponse: CORS is not enabled for this bucket.")
        asked = head.headers.get(b"access-control-request-headers") or ""
        names = [name.strip().lower() for name in asked.split(",") if name.strip()]
        headers = cors_headers(rules, origin, method, names)
        if not headers:
            raise S3Error("AccessForbidden")
        return Response(status=200, headers=[*headers, VARY])

    async def headers_for(self, head: RequestHead, bucket: str | None) -> Fields:
        """Returns the CORS headers for the response to a request that has an Origin header."""
        origin = head.headers.get(b"origin") or ""
        if head.method == "OPTIONS":
            return []
        rules = await self._find_rules(bucket)
        if rules is None:
            return []
        if rules:
            # This header overrides the method, although browsers send it only in preflight requests.
            method = head.headers.get(b"access-control-request-method") or head.method
            headers = cors_headers(rules, origin, method) if origin else []
        elif self._default is not None:
            headers = self._default(head) if origin else []
        else:
            return []
        return [*headers, VARY]

    def vary_for(self, bucket: str | None, held: Mapping[str, Bucket]) -> Fields:
        """Returns Vary for the response to a request without Origin, if one with it might get CORS headers.

        Otherwise a cache would serve that response to pages, without their CORS headers (Fetch standard, "CORS protocol
        and HTTP caches"). This reads nothing. `held` has the records that the request has looked up.
        """
        if self._default is not None:
            return [VARY]
        if bucket is None:
            return []
        record = self._objects.known_bucket(bucket) or held.get(bucket)
        return [VARY] if record is not None and settings_of(record).cors else []

    async def _find_rules(self, bucket: str | None) -> tuple[CorsRule, ...] | None:
        """Returns None if the rules are unknown, in which case the default must not replace them."""
        try:
            record = await self._buckets.find(bucket)
        except ClusterError:
            return None  # the operation itself reports the error
        return () if record is None else settings_of(record).cors
