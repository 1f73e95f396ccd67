"""Builds the canonical request of Signature Version 4.

Unlike other AWS services, S3 encodes the path only once and does not normalise it. Source: "Signature Calculations for
the Authorization Header", S3 API Reference, task 1.
"""

import string
from collections.abc import Iterable, Iterator
from operator import itemgetter
from typing import Protocol
from urllib.parse import quote, unquote_to_bytes

from msgspec.structs import replace

from s3.protocol.messages import Headers, RequestHead, decode_header

_PLAIN = f"{string.ascii_letters}{string.digits}-_.~"  # characters that need no encoding
_PLAIN_PATH = f"{_PLAIN}/".encode()
# The beginnings of the names of the headers that S3 clients set.
_OF_CLIENTS = (
    b"accept",
    b"amz-sdk-",
    b"cache-control",
    b"content-",
    b"date",
    b"expect",
    b"expires",
    b"host",
    b"if-",
    b"range",
    b"transfer-encoding",
    b"user-agent",
    b"x-amz-",
)
_OF_PROXIES = (b"forwarded", b"via", b"x-forwarded-for", b"x-forwarded-host", b"x-real-ip")
_OFTEN_CHANGED = frozenset(
    {"connection", "transfer-encoding", "user-agent", "x-amzn-trace-id", "x-forwarded-for"}
)


class _Signed(Protocol):
    """What the canonical request takes from the signature."""

    @property
    def signed_headers(self) -> tuple[str, ...]: ...
    @property
    def payload(self) -> str: ...


def canonical_variants(head: RequestHead, signed: _Signed) -> Iterator[str]:
    """Yields the canonical request, then up to four variants that clients are known to sign for the same request."""
    yield canonical_request(head, signed)
    # AWS's SDK for Go signs this value, and Cloudflare replaces it. No response depends on the header.
    if "accept-encoding" in signed.signed_headers:
        restored = head.headers.replacing(b"accept-encoding", b"identity")
        yield canonical_request(replace(head, headers=restored), signed)
    # Python's clients sign header values as UTF-8, and then send them as Latin-1.
    recoded = tuple((name, decode_header(value).encode()) for name, value in head.headers.items)
    heads = [head]
    if recoded != head.headers.items:
        heads.append(replace(head, headers=Headers(recoded)))
        yield canonical_request(heads[-1], signed)
    # Go's url.Values, and so mc, sorts parameters by name alone.
    if len(dict(head.parameters)) < len(head.parameters):
        for variant in heads:
            yield canonical_request(variant, signed, sort_values=False)


def canonical_request(head: RequestHead, signed: _Signed, *, sort_values: bool = True) -> str:
    """Returns the canonical request. For `sort_values`, see `canonical_query`."""
    lines = []
    for name in signed.signed_headers:
        value = head.headers.raw(name.encode("latin-1", "replace"))
        if value is None:
            value = _restore_removed(name, head.headers) or b""
        words = value.decode("utf-8", "surrogateescape").split()
        lines.append(f"{name}:{' '.join(words)}\n")
    return "\n".join(
        (
            head.method,
            canonical_path(head.path),
            canonical_query(head.parameters, sort_values=sort_values),
            "".join(lines),
            ";".join(signed.signed_headers),
            signed.payload,
        )
    )


def _restore_removed(name: str, headers: Headers) -> bytes | None:
    """Returns the only value that a signed header can have had, if its removal cannot change the request's meaning."""
    if name == "expect":  # a proxy answers it itself; RFC 9110, 10.1.1, defines only this value
        return b"100-continue"
    if name == "content-length" and b"transfer-encoding" not in headers:  # RFC 9112, 6.3
        return b"0"
    return None


def blame_proxy(head: RequestHead, signed: _Signed) -> str:
    """Returns how a proxy has probably broken a signature, for the log, or "" if nothing suggests a proxy."""
    headers = head.headers
    for name in signed.signed_headers:
        is_present = name.encode("latin-1", "replace") in headers
        if not is_present and _restore_removed(name, headers) is None:
            return f"the signed header {name:.64} is missing, so a proxy has probably removed it"
    # With its defaults, nginx adds no header, but it speaks HTTP/1.0.
    if head.http_version != "1.0" and not any(name in headers for name in _OF_PROXIES):
        return ""
    suspects = [f"host (now {head.host:.255})"]
    suspects += [name for name in signed.signed_headers if name in _OFTEN_CHANGED]
    return f"unless the secret key is wrong, a proxy has changed the path or a signed header: {', '.join(suspects)}"


def without_foreign_values(head: RequestHead) -> RequestHead:
    """Returns a head that may be shown to its sender, with only the values of the headers that S3 clients set.

    A browser or a proxy adds headers that the sender must not learn, such as the console's cookie. Anyone can name them
    in SignedHeaders.
    """
    items = (
        (name, value if name.startswith(_OF_CLIENTS) else b"(hidden)")
        for name, value in head.headers.items
    )
    return replace(head, headers=Headers(items))


def canonical_path(path: bytes) -> str:
    """Encodes the path exactly once, whichever characters the client had encoded."""
    if not path.strip(_PLAIN_PATH):
        return path.decode()
    return quote(unquote_to_bytes(path), safe="/-_.~")


def canonical_query(parameters: Iterable[tuple[str, str]], *, sort_values: bool = True) -> str:
    """Encodes and sorts the parameters, without the signature itself.

    Without `sort_values`, the values of a repeated parameter stay in the client's order.
    """
    pairs = [
        (_encode(name), _encode(value)) for name, value in parameters if name != "X-Amz-Signature"
    ]
    pairs.sort(key=None if sort_values else itemgetter(0))
    return "&".join(map("=".join, pairs))


def _encode(part: str) -> str:
    return quote(part, safe="", errors="surrogateescape") if part.strip(_PLAIN) else part
