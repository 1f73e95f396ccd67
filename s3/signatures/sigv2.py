"""Verifies AWS Signature Version 2 in headers and URLs ("Signing and authenticating REST requests", S3 User Guide).

boto3 presigns URLs with this version for every endpoint outside AWS. The signature covers the method, the path as
received, the date, all x-amz-* headers and the parameters in SIGNED_PARAMETERS, but not the body.
"""

import hmac
import re
from base64 import b64encode
from collections.abc import Sequence
from datetime import datetime

import msgspec

from s3.errors import S3Error, unknown_access_key
from s3.protocol.messages import RequestHead
from s3.signatures.sigv4 import (
    CLOUDFRONT_ID,
    DUMMY_SECRET,
    UNSIGNED_PAYLOAD,
    Verified,
    check_skew,
    hex_bytes,
)

# The sub-resources that AWS documents as signed, and others that its SDKs sign. All other sub-resources are refused,
# except in reads that are signed in a header.
SIGNED_PARAMETERS = frozenset(
    {
        "accelerate",
        "acl",
        "analytics",
        "cors",
        "defaultObjectAcl",
        "delete",
        "inventory",
        "lifecycle",
        "location",
        "logging",
        "metrics",
        "notification",
        "object-lock",
        "partNumber",
        "policy",
        "replication",
        "requestPayment",
        "restore",
        "select",
        "select-type",
        "storageClass",
        "tagging",
        "torrent",
        "uploadId",
        "uploads",
        "versionId",
        "versioning",
        "versions",
        "website",
        "response-cache-control",
        "response-content-disposition",
        "response-content-encoding",
        "response-content-language",
        "response-content-type",
        "response-expires",
    }
)
# Values are signed without encoding, so "a=1%26versionId%3D2" has the signature of "a=1&versionId=2".
_EMBEDDED_PARAMETER = re.compile(rf"&(?:{'|'.join(sorted(SIGNED_PARAMETERS))})(?:[=&]|\Z)")
_LISTINGS = frozenset(
    {"ListBuckets", "ListMultipartUploads", "ListObjects", "ListObjectsV2", "ListObjectVersions"}
)
_IN_QUERY = ("AWSAccessKeyId", "Expires", "Signature")
_GREENWICH = re.compile(r"(GMT|UTC)$")
_SECONDS = re.compile(r"[0-9]{1,12}")


class SignedV2(msgspec.Struct, frozen=True, kw_only=True):
    """The parsed signature of a request, not yet verified."""

    access_key: str
    signature: str
    date: str  # as it is signed
    presigned: bool


def parse_v2(head: RequestHead) -> SignedV2 | None:
    """Parses a request's Version 2 signature, or returns None if it has none. Raises S3Error if it is malformed."""
    pairs = head.parameters
    in_header = (head.headers.raw(b"authorization") or b"").startswith(b"AWS ")
    in_query = any(name in {"AWSAccessKeyId", "Signature"} for name, _ in pairs)
    if not in_header and not in_query:
        return None
    by_version_4 = any(name == "X-Amz-Signature" for name, _ in pairs)
    signature_count = len(head.headers.all(b"authorization")) + int(in_query) + int(by_version_4)
    if signature_count > 1:
        raise S3Error("InvalidArgument", "Only one auth mechanism allowed.")
    return _parse_query(pairs) if in_query else _parse_header(head)


def _parse_header(head: RequestHead) -> SignedV2:
    credential = (head.headers.get(b"authorization") or "").removeprefix("AWS ").strip()
    access_key, colon, signature = credential.rpartition(":")
    if not colon or not access_key or not signature:
        raise S3Error(
            "InvalidArgument", "AWS authorization header is invalid: expected AWS KEY:SIGNATURE."
        )
    # x-amz-date is signed with the other x-amz-* headers. If it is present, the Date line is signed as empty.
    date = "" if b"x-amz-date" in head.headers else head.headers.get(b"date") or ""
    return SignedV2(access_key=access_key, signature=signature, date=date, presigned=False)


def _parse_query(pairs: Sequence[tuple[str, str]]) -> SignedV2:
    given = [(name, value) for name, value in pairs if name in _IN_QUERY]
    values = dict(given)
    if len(given) != len(_IN_QUERY) or len(values) != len(_IN_QUERY):
        raise S3Error(
            "AccessDenied",
            "Query-string authentication requires the Signature, Expires and AWSAccessKeyId parameters.",
        )
    if not _SECONDS.fullmatch(values["Expires"]):
        raise S3Error("AccessDenied", "Invalid date (should be seconds since epoch).")
    return SignedV2(
        access_key=values["AWSAccessKeyId"],
        signature=values["Signature"],
        date=values["Expires"],
        presigned=True,
    )


def refuse_listing(operation: str) -> None:
    """Raises S3Error if a presigned URL is used for a listing, since its holder could have removed the prefix."""
    if operation in _LISTINGS:
        raise S3Error(
            "AccessDenied",
            "A presigned listing needs Signature Version 4, because Version 2 does not sign the prefix. "
            "In boto3, pass Config(signature_version='s3v4').",
        )


def verify_v2(
    head: RequestHead,
    signed: SignedV2,
    *,
    host_bucket: str | None,
    secret: str | None,
    now: float,
) -> Verified:
    """Verifies a signature. Raises S3Error as S3 does.

    `head` includes the headers that the URL carries, because they are signed as headers. `host_bucket` is the bucket
    that the Host header names, if any.
    """
    _check_time(head, signed, now)
    payload = head.headers.get(b"x-amz-content-sha256") or UNSIGNED_PAYLOAD
    if payload.startswith("STREAMING-AWS4-"):
        raise S3Error(
            "InvalidRequest", "Signed chunks need a request that is signed with Version 4."
        )
    to_sign = _string_to_sign(head, signed.date, host_bucket)
    expected = sign(DUMMY_SECRET if secret is None else secret, to_sign)
    is_valid = hmac.compare_digest(expected, signed.signature.encode("utf-8", "surrogateescape"))
    if secret is None:
        raise unknown_access_key(signed.access_key)
    if not is_valid:
        raise S3Error(
            "SignatureDoesNotMatch",
            AWSAccessKeyId=signed.access_key,
            StringToSign=to_sign,
            SignatureProvided=signed.signature,
            StringToSignBytes=hex_bytes(to_sign),
        )
    return Verified(
        access_key=signed.access_key,
        payload=payload,
        presigned=signed.presigned,
        signature=signed.signature,
    )


def _check_time(head: RequestHead, signed: SignedV2, now: float) -> None:
    if signed.presigned:
        if now > int(signed.date):
            raise S3Error("AccessDenied", "Request has expired.", Expires=signed.date)
        return
    text = head.headers.get(b"x-amz-date") or signed.date
    check_skew(text, _seconds(text), now)


def _seconds(text: str) -> float:
    """Converts an HTTP or email date in any time zone to seconds since 1970. Raises S3Error."""
    try:
        with_offset = _GREENWICH.sub("+0000", text)
        return datetime.strptime(with_offset, "%a, %d %b %Y %H:%M:%S %z").timestamp()
    except ValueError:
        raise S3Error(
            "AccessDenied", "AWS authentication requires a valid Date or x-amz-date header."
        ) from None


def _string_to_sign(head: RequestHead, date: str, host_bucket: str | None) -> str:
    """Returns the string to sign. Raises S3Error if a different request would produce the same string."""
    signed_headers: dict[str, list[str]] = {}
    for raw, value in head.headers.items:
        if raw.startswith(b"x-amz-") and raw != CLOUDFRONT_ID:
            signed_headers.setdefault(raw.decode("latin-1"), []).append(_text(value))
    resource = head.path.decode("latin-1")
    if host_bucket is not None:
        resource = f"/{host_bucket}{resource}"
    elif resource.count("/") == 1 and resource != "/":
        resource += "/"  # S3 signs the path of a bucket with a slash at its end
    parameters = sorted(
        (pair for pair in head.parameters if pair[0] in SIGNED_PARAMETERS), key=lambda pair: pair[0]
    )
    if any(_EMBEDDED_PARAMETER.search(value) for _, value in parameters):
        raise S3Error(
            "AccessDenied",
            "A parameter whose value contains another parameter needs Signature Version 4.",
        )
    if parameters:
        resource += "?" + "&".join(
            f"{name}={value}" if value else name for name, value in parameters
        )
    return "\n".join(
        (
            head.method,
            _text(head.headers.raw(b"content-md5") or b""),
            _text(head.headers.raw(b"content-type") or b""),
            date,
            *(f"{name}:{','.join(values)}" for name, values in sorted(signed_headers.items())),
            resource,
        )
    )


def _text(value: bytes) -> str:
    return value.strip().decode("utf-8", "surrogateescape")


def sign(secret: str, to_sign: str) -> bytes:
    """Computes the signature in base64."""
    return b64encode(
        hmac.digest(secret.encode(), to_sign.encode("utf-8", "surrogateescape"), "sha1")
    )
