"""Makes S3 responses safe to serve from the console's origin, where a script could act as the signed-in user.

The writer of an object chooses its content and several of its response headers. Four independent measures keep a
browser from running it: a fixed content type, `nosniff`, `attachment`, and a sandbox (ADR 39).
"""

import re
from collections.abc import Iterable
from urllib.parse import quote

# The types that a caller may ask for. None of them can contain scripts, which excludes SVG and PDF.
PREVIEW_TYPES = frozenset(
    {
        "audio/flac",
        "audio/mp4",
        "audio/mpeg",
        "audio/ogg",
        "audio/wav",
        "image/avif",
        "image/bmp",
        "image/gif",
        "image/jpeg",
        "image/png",
        "image/webp",
        "video/mp4",
        "video/ogg",
        "video/webm",
    }
)
_ALWAYS = (
    (b"X-Content-Type-Options", b"nosniff"),
    (b"Content-Security-Policy", b"sandbox; default-src 'none'; frame-ancestors 'none'"),
    (b"Cross-Origin-Resource-Policy", b"same-origin"),
    (b"Cache-Control", b"no-store"),
)
_STORED = frozenset(
    {
        b"cache-control",
        b"content-disposition",
        b"content-encoding",
        b"content-language",
        b"content-type",
        b"expires",
    }
)
_HARMLESS = frozenset(
    {
        b"accept-ranges",
        b"allow",
        b"content-range",
        b"date",
        b"etag",
        b"last-modified",
        b"retry-after",
    }
)
# Control characters, the marks that change the direction of text, and what file systems give a meaning to.
_UNSAFE_IN_NAMES = re.compile(
    r'[\x00-\x1f\x7f-\x9f\u061c\u200e\u200f\u2028-\u202e\u2066-\u2069\ud800-\udfff\\/:*?"<>|]'
)
_MAX_NAME_BYTES = 240  # most file systems allow 255, which leaves space for a number


def inert_headers(
    headers: Iterable[tuple[bytes, bytes]], key: str | None = None, preview: str | None = None
) -> list[tuple[bytes, bytes]]:
    """Returns the headers of an S3 response, without any that lets a user choose what a browser does with it.

    Stored headers such as Content-Type are renamed to X-Stored-Content-Type. `key` names the downloaded file, and
    `preview` becomes the content type if it is one of PREVIEW_TYPES.
    """
    kept = []
    for name, value in headers:
        if name.lower() in _STORED:
            kept.append((b"X-Stored-" + name, value))
        elif name.lower() in _HARMLESS or name.lower().startswith(b"x-amz-"):
            kept.append((name, value))
    # Only the responses of GetObject and HeadObject accept ranges. All others are documents that the server has made.
    is_object = any(name.lower() == b"accept-ranges" for name, _ in kept)
    if is_object:
        kind = preview if preview in PREVIEW_TYPES else "application/octet-stream"
        return [*kept, *download_headers((key or "").rpartition("/")[2], kind)]
    kept = [(name, value) for name, value in kept if not name.startswith(b"X-Stored-")]
    return [*kept, *download_headers("response.xml", "application/xml")]


def download_headers(name: str, content_type: str) -> list[tuple[bytes, bytes]]:
    """Returns the headers that make a browser save a response as a file of about this name (RFC 6266)."""
    disposition = f"attachment; filename*=UTF-8''{quote(safe_file_name(name), safe='')}"
    return [
        (b"Content-Type", content_type.encode()),
        (b"Content-Disposition", disposition.encode()),
        *_ALWAYS,
    ]


def safe_file_name(name: str) -> str:
    """Returns a similar name that is one ordinary file name on Linux, macOS and Windows, and reads as what it is."""
    name = _UNSAFE_IN_NAMES.sub("_", name)
    if len(name.encode()) > _MAX_NAME_BYTES:
        suffix = name[-16:]
        start = name.encode()[: _MAX_NAME_BYTES - len(suffix.encode())]
        name = start.decode(errors="ignore") + suffix
    # Windows drops trailing dots and spaces, and has devices in every directory.
    if not name or name.endswith((".", " ")):
        name += "_"
    is_device = re.match(r"(con|prn|aux|nul|com\d|lpt\d) *(\.|$)", name, re.IGNORECASE)
    return f"_{name}" if is_device else name
