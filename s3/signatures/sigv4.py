"""Verifies AWS Signature Version 4 in headers and URLs.

Verification runs before the caller is known, so its cost must stay proportional to the size of the request head.
Source: "Signature Calculations for the Authorization Header", S3 API Reference.
"""

import hmac
import re
from collections.abc import Mapping
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime
from hashlib import sha256

import msgspec
from msgspec.structs import replace

from cluster.base.cache import MIB, memoize
from s3.errors import S3Error, unknown_access_key
from s3.protocol.messages import Headers, RequestHead
from s3.signatures.canonical import (
    blame_proxy,
    canonical_query,
    canonical_request,
    canonical_variants,
    without_foreign_values,
)

ALGORITHM = "AWS4-HMAC-SHA256"
UNSIGNED_PAYLOAD = "UNSIGNED-PAYLOAD"
MAX_SKEW_SECONDS = 15 * 60
MAX_EXPIRES_SECONDS = 7 * 24 * 3600
EMPTY_SHA256 = sha256(b"").hexdigest()
# A presigned URL for an SSE-C object signs only the algorithm, and its user supplies the key ("Presigned URLs and
# SSE-C", S3 User Guide).
_CUSTOMER_ALGORITHM = "x-amz-server-side-encryption-customer-algorithm"
_OF_CUSTOMER_KEY = frozenset(
    {
        "x-amz-server-side-encryption-customer-key",
        "x-amz-server-side-encryption-customer-key-md5",
    }
)
# CloudFront adds this header to every request. Clients cannot sign it, and nothing here reads it.
CLOUDFRONT_ID = b"x-amz-cf-id"
_UNSIGNED_HEADERS = frozenset({b"x-amz-content-sha256", CLOUDFRONT_ID})
# AWS refuses an unsigned Content-MD5, and Ceph an unsigned Content-Type.
_ALWAYS_SIGNED = (b"content-", b"host", b"x-amz-")
_AUTHORIZATION = re.compile(
    r"AWS4-HMAC-SHA256\s+Credential=([^,\s]+)\s*,\s*SignedHeaders=([^,\s]+)\s*,\s*Signature=([0-9a-f]{64})\s*"
)
_DAY = re.compile(r"[0-9]{8}")
_DATE = re.compile(r"[0-9]{8}T[0-9]{6}Z")
_REGION = re.compile(r"[0-9A-Za-z_.-]{0,64}")
DUMMY_SECRET = "0" * 40  # makes an unknown access key take as long as a known one


class Scope(msgspec.Struct, frozen=True, kw_only=True):
    """The date, region and service for which a signature is valid."""

    access_key: str
    date: str  # YYYYMMDD
    region: str
    service: str

    @property
    def text(self) -> str:
        """The credential scope in the form that is signed."""
        return f"{self.date}/{self.region}/{self.service}/aws4_request"


class Signed(msgspec.Struct, frozen=True, kw_only=True):
    """The parsed signature of a request, not yet verified."""

    scope: Scope
    amz_date: str
    signed_headers: tuple[str, ...]
    signature: str
    payload: str  # the signed x-amz-content-sha256
    presigned: bool
    expires: int | None = None

    @property
    def access_key(self) -> str:
        """The access key that the signature names."""
        return self.scope.access_key


class Verified(msgspec.Struct, frozen=True, kw_only=True):
    """A verified signature. `signature` is also the seed for the signature of the first chunk.

    Version 2 has no region and does not sign chunks, so it leaves the last four fields at their defaults.
    """

    access_key: str
    payload: str
    presigned: bool
    signature: str
    is_form: bool = False
    region: str = ""
    amz_date: str = ""
    scope: str = ""
    signing_key: bytes = b""


UNSIGNED = Verified(access_key="", payload=UNSIGNED_PAYLOAD, presigned=False, signature="")


def parse(head: RequestHead, *, body_digest: str | None = None) -> Signed | None:
    """Parses a request's signature, or returns None if it has none. Raises S3Error if it is malformed.

    Services other than S3 sign the SHA-256 of the body without sending it. They pass it as `body_digest`.
    """
    authorization = head.headers.get(b"authorization")
    presigned = any(name in {"X-Amz-Algorithm", "X-Amz-Signature"} for name, _ in head.parameters)
    if authorization is not None and presigned:
        raise S3Error("InvalidArgument", "Only one auth mechanism allowed.")
    if authorization is not None:
        return _parse_header(head, authorization, body_digest)
    return _parse_query(head) if presigned else None


def _parse_header(head: RequestHead, authorization: str, body_digest: str | None) -> Signed:
    if len(head.headers.all(b"authorization")) != 1:
        raise S3Error("InvalidArgument", "Only one auth mechanism allowed.")
    if authorization.startswith("AWS4-ECDSA"):
        raise S3Error(
            "InvalidRequest", "Signature Version 4A is not supported: use AWS4-HMAC-SHA256."
        )
    match = _AUTHORIZATION.fullmatch(authorization)
    if match is None:
        raise S3Error("AuthorizationHeaderMalformed")
    credential, signed_headers, signature = match.groups()
    amz_date = _date_of(head)
    if not _DATE.fullmatch(amz_date):
        raise S3Error(
            "AccessDenied", "AWS authentication requires a valid Date or x-amz-date header."
        )
    payload = head.headers.get(b"x-amz-content-sha256") or body_digest
    if payload is None:
        raise S3Error(
            "InvalidRequest", "Missing required header for this request: x-amz-content-sha256"
        )
    scope = parse_scope(credential, "AuthorizationHeaderMalformed")
    names = _parse_signed_headers(signed_headers, "AuthorizationHeaderMalformed")
    _check_signed_headers(head, names)
    return Signed(
        scope=scope,
        amz_date=amz_date,
        signed_headers=names,
        signature=signature,
        payload=payload,
        presigned=False,
    )


def _date_of(head: RequestHead) -> str:
    """Returns the signing time from x-amz-date, or else from Date, which may be in HTTP format."""
    text = head.headers.get(b"x-amz-date")
    if text is not None:
        return text
    text = head.headers.get(b"date") or ""
    try:
        return parsedate_to_datetime(text).astimezone(UTC).strftime("%Y%m%dT%H%M%SZ")
    except ValueError, TypeError, OverflowError:
        return text


def _parse_query(head: RequestHead) -> Signed:
    values: dict[str, str] = {}
    for name, value in head.parameters:
        if name.startswith("X-Amz-"):
            if name in values:
                raise S3Error("AuthorizationQueryParametersError", f"{name} is given twice.")
            values[name] = value
    wanted = (
        "X-Amz-Algorithm",
        "X-Amz-Credential",
        "X-Amz-Date",
        "X-Amz-Expires",
        "X-Amz-SignedHeaders",
        "X-Amz-Signature",
    )
    if any(name not in values for name in wanted):
        raise S3Error(
            "AuthorizationQueryParametersError",
            "Query-string authentication version 4 requires the X-Amz-Algorithm, X-Amz-Credential, X-Amz-Signature, "
            "X-Amz-Date, X-Amz-SignedHeaders, and X-Amz-Expires parameters.",
        )
    if values["X-Amz-Algorithm"] != ALGORITHM:
        raise S3Error(
            "AuthorizationQueryParametersError", f"X-Amz-Algorithm only supports {ALGORITHM}."
        )
    if not _DATE.fullmatch(values["X-Amz-Date"]):
        raise S3Error(
            "AuthorizationQueryParametersError", "X-Amz-Date must be formatted as YYYYMMDDTHHMMSSZ."
        )
    expires = values["X-Amz-Expires"]
    if not re.fullmatch(r"-?[0-9]{1,7}", expires) or int(expires) > MAX_EXPIRES_SECONDS:
        raise S3Error(
            "AuthorizationQueryParametersError",
            "X-Amz-Expires must be between 1 and 604800 seconds.",
        )
    if int(expires) <= 0:
        raise S3Error("AccessDenied", "Request has expired.")
    names = _parse_signed_headers(
        values["X-Amz-SignedHeaders"], "AuthorizationQueryParametersError"
    )
    is_sse_c = _CUSTOMER_ALGORITHM in names
    _check_signed_headers(head, names, _OF_CUSTOMER_KEY if is_sse_c else frozenset())
    payload = head.headers.get(b"x-amz-content-sha256") or values.get("X-Amz-Content-Sha256")
    return Signed(
        scope=parse_scope(values["X-Amz-Credential"], "AuthorizationQueryParametersError"),
        amz_date=values["X-Amz-Date"],
        signed_headers=names,
        signature=values["X-Amz-Signature"],
        payload=payload or UNSIGNED_PAYLOAD,
        presigned=True,
        expires=int(expires),
    )


def parse_scope(credential: str, code: str) -> Scope:
    """Parses the access key and the scope of a Credential. Raises S3Error with this code."""
    # An access key may contain slashes, but the last four components cannot.
    parts = credential.rsplit("/", 4)
    is_well_formed = (
        len(parts) == 5
        and parts[0]
        and _DAY.fullmatch(parts[1])
        and _REGION.fullmatch(parts[2])
        and parts[4] == "aws4_request"
    )
    if not is_well_formed:
        raise S3Error(
            code,
            'The Credential is mal-formed; expecting "<YOUR-AKID>/YYYYMMDD/REGION/SERVICE/aws4_request".',
        )
    access_key, date, region, service, _ = parts
    return Scope(access_key=access_key, date=date, region=region, service=service)


def _parse_signed_headers(text: str, code: str) -> tuple[str, ...]:
    """Splits SignedHeaders. A repeated name would multiply the canonical request. Raises S3Error with this code."""
    names = tuple(text.split(";"))
    if len(set(names)) < len(names):
        raise S3Error(code, "SignedHeaders names a header more than once.")
    return names


def _check_signed_headers(
    head: RequestHead, names: tuple[str, ...], exempt: frozenset[str] = frozenset()
) -> None:
    """Raises S3Error for an unsigned Host or x-amz-* header, which a third party may have added.

    The headers in `exempt` do not have to be signed.
    """
    signed = exempt.union(names)
    missing = [] if "host" in signed else ["host"]
    for raw, _ in head.headers.items:
        if raw.startswith(b"x-amz-") and raw not in _UNSIGNED_HEADERS:
            name = raw.decode("latin-1")
            if name not in signed:
                missing.append(name)
    if missing:
        raise S3Error(
            "AccessDenied",
            "There were headers present in the request which were not signed",
            HeadersNotSigned=", ".join(missing),
        )


def verify(
    head: RequestHead,
    signed: Signed,
    *,
    secret: str | None,
    region: str,
    now: float,
    service: str = "s3",
) -> Verified:
    """Verifies a signature, or raises S3Error with the same code and details as S3.

    `secret` is None for an unknown access key. An empty `region` accepts any region. `now` is in seconds since 1970.
    """
    _check_scope(signed, region, service)
    _check_time(signed, now)
    key = signing_key(
        secret if secret is not None else DUMMY_SECRET,
        signed.scope.date,
        signed.scope.region,
        service,
    )
    is_valid = any(
        _has_signed(_string_to_sign(canonical, signed), key, signed)
        for canonical in canonical_variants(head, signed)
    )
    if secret is None:
        raise unknown_access_key(signed.scope.access_key)
    if not is_valid:
        canonical = canonical_request(without_foreign_values(head), signed)
        to_sign = _string_to_sign(canonical, signed)
        raise S3Error(
            "SignatureDoesNotMatch",
            reason=blame_proxy(head, signed),
            AWSAccessKeyId=signed.scope.access_key,
            StringToSign=to_sign,
            SignatureProvided=signed.signature,
            StringToSignBytes=hex_bytes(to_sign),
            CanonicalRequest=canonical,
            CanonicalRequestBytes=hex_bytes(canonical),
        )
    return Verified(
        access_key=signed.scope.access_key,
        payload=signed.payload,
        presigned=signed.presigned,
        signature=signed.signature,
        region=signed.scope.region,
        amz_date=signed.amz_date,
        scope=signed.scope.text,
        signing_key=key,
    )


def _has_signed(to_sign: str, key: bytes, signed: Signed) -> bool:
    expected = hmac.digest(key, to_sign.encode(), "sha256").hex()
    return hmac.compare_digest(
        expected.encode(), signed.signature.encode("utf-8", "surrogateescape")
    )


def hex_bytes(text: str) -> str:
    """Formats a signed string as hexadecimal bytes, for the body of a SignatureDoesNotMatch error."""
    return text.encode("utf-8", "surrogateescape").hex(" ")


def _check_scope(signed: Signed, region: str, service: str) -> None:
    scope = signed.scope
    code = (
        "AuthorizationQueryParametersError" if signed.presigned else "AuthorizationHeaderMalformed"
    )
    if region and scope.region != region:
        # SDKs retry with the region in the error body, or with the one in the header if the response has no body.
        raise S3Error(
            code,
            f"The region '{scope.region}' is wrong; expecting '{region}'.",
            headers=((b"x-amz-bucket-region", region.encode()),),
            Region=region,
        )
    if scope.service != service:
        raise S3Error(code, f"The service '{scope.service}' is wrong; expecting '{service}'.")
    if scope.date != signed.amz_date[:8]:
        raise S3Error(
            code, "The date of the credential scope does not match the date of the request."
        )


def _check_time(signed: Signed, now: float) -> None:
    signed_at = parse_amz_date(signed.amz_date)
    if signed.presigned:
        assert signed.expires is not None
        if signed_at - now > MAX_SKEW_SECONDS:
            raise S3Error("AccessDenied", "Request is not valid yet.")
        if now > signed_at + signed.expires:
            raise S3Error("AccessDenied", "Request has expired.")
    else:
        check_skew(signed.amz_date, signed_at, now)


def check_skew(text: str, signed_at: float, now: float) -> None:
    """Raises S3Error if the signing time `signed_at`, which was sent as `text`, is more than 15 minutes from now."""
    if abs(now - signed_at) > MAX_SKEW_SECONDS:
        raise S3Error(
            "RequestTimeTooSkewed",
            RequestTime=text,
            ServerTime=datetime.fromtimestamp(now, UTC).strftime("%Y-%m-%dT%H:%M:%SZ"),
            MaxAllowedSkewMilliseconds=MAX_SKEW_SECONDS * 1000,
        )


@memoize(MIB)
def parse_amz_date(amz_date: str) -> float:
    """Converts YYYYMMDDTHHMMSSZ to seconds since 1970. Raises S3Error."""
    try:
        return datetime.strptime(amz_date, "%Y%m%dT%H%M%SZ").replace(tzinfo=UTC).timestamp()
    except ValueError:
        raise S3Error("AccessDenied", "The date of the request is not valid.") from None


@memoize(MIB)
def signing_key(secret: str, date: str, region: str, service: str = "s3") -> bytes:
    """Derives the signing key for a date, a region and a service."""
    key = ("AWS4" + secret).encode()
    for part in (date, region, service, "aws4_request"):
        key = hmac.digest(key, part.encode(), "sha256")
    return key


def _string_to_sign(canonical: str, signed: Signed) -> str:
    """Returns the string to sign for a canonical request."""
    digest = sha256(canonical.encode("utf-8", "surrogateescape")).hexdigest()
    return f"{ALGORITHM}\n{signed.amz_date}\n{signed.scope.text}\n{digest}"


def presign_query(
    method: str,
    host: str,
    path: str,
    parameters: Mapping[str, str],
    *,
    access_key: str,
    secret: str,
    region: str,
    amz_date: str,
    seconds: int,
) -> str:
    """Returns the query of a presigned URL that is valid for `seconds`. `path` is percent-encoded.

    Source: "Authenticating Requests: Using Query Parameters", S3 API Reference.
    """
    scope = Scope(access_key=access_key, date=amz_date[:8], region=region, service="s3")
    signed = Signed(
        scope=scope,
        amz_date=amz_date,
        signed_headers=("host",),
        signature="",
        payload=UNSIGNED_PAYLOAD,
        presigned=True,
    )
    authentication = {
        "X-Amz-Algorithm": ALGORITHM,
        "X-Amz-Credential": f"{access_key}/{scope.text}",
        "X-Amz-Date": amz_date,
        "X-Amz-Expires": str(seconds),
        "X-Amz-SignedHeaders": "host",
    }
    query = canonical_query([*parameters.items(), *authentication.items()])
    headers = Headers([(b"host", host.encode())])
    head = RequestHead(
        method=method, path=path.encode(), query=query.encode(), headers=headers, remote=""
    )
    to_sign = _string_to_sign(canonical_request(head, signed), signed)
    signature = hmac.digest(signing_key(secret, scope.date, region), to_sign.encode(), "sha256")
    return f"{query}&X-Amz-Signature={signature.hex()}"


def sign_request(
    head: RequestHead, *, access_key: str, secret: str, region: str, amz_date: str, payload: str
) -> list[tuple[bytes, bytes]]:
    """Returns the headers that sign a request."""
    extra = [(b"x-amz-date", amz_date.encode()), (b"x-amz-content-sha256", payload.encode())]
    headers: Mapping[bytes, bytes] = dict(head.headers.items) | dict(extra)
    names = tuple(sorted(name.decode() for name in headers if name.startswith(_ALWAYS_SIGNED)))
    signed = Signed(
        scope=Scope(access_key=access_key, date=amz_date[:8], region=region, service="s3"),
        amz_date=amz_date,
        signed_headers=names,
        signature="",
        payload=payload,
        presigned=False,
    )
    whole = replace(head, headers=Headers(headers.items()))
    key = signing_key(secret, amz_date[:8], region)
    to_sign = _string_to_sign(canonical_request(whole, signed), signed)
    signature = hmac.digest(key, to_sign.encode(), "sha256").hex()
    value = f"{ALGORITHM} Credential={access_key}/{signed.scope.text},"
    value += f"SignedHeaders={';'.join(names)},Signature={signature}"
    return [*extra, (b"authorization", value.encode())]
