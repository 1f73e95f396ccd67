"""What MinIO tells browsers: the pages of all origins may send any request, unless the operator names origins. Pure.

The S3 port accepts no cookies, so a page can do only what an unsigned request from its browser's address may do.
"""

from collections.abc import Sequence

from s3.policies.patterns import compile_pattern
from s3.protocol.messages import RequestHead

_METHODS = frozenset({b"GET", b"HEAD", b"PUT", b"POST", b"DELETE"})
# Browsers take the wildcard literally in a request with credentials, so the usual headers are also named.
_EXPOSED = (
    b"Accept-Ranges, Content-Disposition, Content-Encoding, Content-Range, Date, ETag, Location, "
    b"Retry-After, Server, x-amz-bucket-region, x-amz-delete-marker, x-amz-request-id, "
    b"x-amz-version-id, *"
)


class MinioCors:
    """A s3.request.DefaultCors. The origins may contain the wildcards * and ?."""

    def __init__(self, origins: Sequence[str]) -> None:
        self.origins = list(origins)
        self._patterns = [compile_pattern(origin.lower()) for origin in origins]

    def __call__(self, head: RequestHead) -> list[tuple[bytes, bytes]]:
        """See DefaultCors."""
        origin = head.headers.raw(b"origin") or b""
        if not any(pattern.matches(origin.decode("latin-1").lower()) for pattern in self._patterns):
            return []
        headers = [
            (b"Access-Control-Allow-Origin", origin),
            (b"Access-Control-Allow-Credentials", b"true"),
        ]
        if head.method != "OPTIONS":
            return [*headers, (b"Access-Control-Expose-Headers", _EXPOSED)]
        method = head.headers.raw(b"access-control-request-method") or b""
        if asked := head.headers.raw(b"access-control-request-headers"):
            headers.append((b"Access-Control-Allow-Headers", asked))
        return [*headers, (b"Access-Control-Allow-Methods", method)] if method in _METHODS else []
