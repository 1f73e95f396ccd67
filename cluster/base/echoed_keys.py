"""Makes the answers of S3 readable that repeat a key with a control character, which XML 1.0 does not allow."""

import re

# These repeat the key of the request, and have no encoding-type. A listing must never get a wrong key.
_ECHOING = re.compile(
    rb"\s*(?:<\?xml[^>]*>\s*)?"
    rb"<(?:Error|InitiateMultipartUploadResult|CompleteMultipartUploadResult|ListPartsResult)[ >]"
)
_FORBIDDEN = re.compile(rb"&#x0*(?:[0-8BCEF]|1[0-9A-F]|FFF[EF]);", re.IGNORECASE)


def make_parseable(document: bytes) -> bytes:
    """Replaces the references to forbidden characters by U+FFFD, if the document only repeats a key."""
    return _FORBIDDEN.sub(b"&#xFFFD;", document) if _ECHOING.match(document) else document
