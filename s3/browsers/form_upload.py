"""Converts the upload of an HTML form to a PutObject: the fields become headers, and the file becomes the body.

A form's signature covers its policy, which in turn restricts all other fields. Source: "POST Object", S3 API Reference.
"""

import base64
import hmac
import re
from collections.abc import Mapping
from contextlib import suppress
from datetime import datetime
from urllib.parse import quote, urlencode, urlsplit

import attrs
import msgspec
from msgspec.structs import replace

from s3.browsers.forms import MAX_FIELD_BYTES, Form, boundary_of
from s3.browsers.post_policy import SizeRange, check_policy
from s3.errors import S3Error, invalid_argument, unknown_access_key
from s3.objects.tags import MAX_OBJECT_TAGS, parse_tagging
from s3.protocol.messages import Headers, RequestBody, RequestHead, Response
from s3.protocol.names import check_key
from s3.protocol.router import QueryString, Route
from s3.protocol.unsupported import is_extension
from s3.protocol.xml import XML_TYPE, document, element
from s3.request import Credential, Credentials
from s3.signatures.sigv2 import sign as sign_v2
from s3.signatures.sigv4 import (
    DUMMY_SECRET,
    UNSIGNED,
    UNSIGNED_PAYLOAD,
    Verified,
    parse_scope,
    signing_key,
)

_HEADERS = frozenset(
    {
        "content-type",
        "content-disposition",
        "content-encoding",
        "content-language",
        "cache-control",
        "expires",
        "content-md5",
    }
)
_SIGNATURE_FIELDS = frozenset(
    {
        "x-amz-algorithm",
        "x-amz-credential",
        "x-amz-date",
        "x-amz-signature",
        "x-amz-security-token",
    }
)
_KEPT_HEADERS = frozenset({b"host", b"referer", b"user-agent"})  # all others describe the form
_VALUE = re.compile(r"[^\x00-\x08\x0a-\x1f\x7f]*")  # what s3.http.guard allows in a header
_FILENAME = "${filename}"
_NAME = re.compile(r"x-amz-[a-z0-9_.-]+")


class FormUpload(msgspec.Struct, frozen=True, kw_only=True):
    """A form whose signature and policy have been verified, expressed as a PutObject request."""

    head: RequestHead
    route: Route
    body: RequestBody
    verified: Verified
    credential: Credential | None  # None if the form is not signed
    fields: Mapping[str, str]

    def answer(self, stored: Response) -> Response:
        """Converts the response of the PutObject to the redirect or status that the form asked for."""
        headers = {name.lower(): value for name, value in stored.headers}
        bucket = self.route.bucket or ""
        key = (self.route.key or b"").decode()
        etag = headers[b"etag"].decode()
        page = self.fields.get("success_action_redirect") or self.fields.get("redirect") or ""
        if _is_redirect_url(page):
            query = urlencode({"bucket": bucket, "key": key, "etag": etag}, quote_via=quote)
            separator = "&" if "?" in page else "?"
            target = f"{page}{separator}{query}"
            return Response(status=303, headers=[*stored.headers, (b"Location", target.encode())])
        location = f"{self.head.origin}{self.head.path.decode('latin-1').rstrip('/')}/{quote(key)}"
        answer = Response(status=204, headers=[*stored.headers, (b"Location", location.encode())])
        if self.fields.get("success_action_status") == "200":
            answer.status = 200
        elif self.fields.get("success_action_status") == "201":
            names = {"Location": location, "Bucket": bucket, "Key": key, "ETag": etag}
            answer.status = 201
            answer.headers.append(XML_TYPE)
            content = "".join(element(name, value) for name, value in names.items())
            answer.body = document("PostResponse", content, has_namespace=False)
        return answer


async def read_form_upload(
    head: RequestHead,
    body: RequestBody,
    route: Route,
    credentials: Credentials,
    *,
    region: str,
    signature_v2: bool,
    now: float,
    keeps_raw_metadata: bool = False,
) -> FormUpload:
    """Reads the fields of a form, and checks its signature and policy. Raises S3Error, BodyError."""
    boundary = boundary_of(head.headers.get(b"content-type") or "")
    if boundary is None:
        raise S3Error(
            "PreconditionFailed",
            Condition="Bucket POST must be of the enclosure-type multipart/form-data",
        )
    form = Form(body, boundary)
    fields = await form.read_fields()
    if not fields.get("key"):
        raise S3Error("InvalidArgument", "Bucket POST must contain a field named 'key'.")
    fields = _substitute_filename(fields, form.filename)
    fields["bucket"] = route.bucket or ""
    verified, credential = await _verify(fields, credentials, region, signature_v2=signature_v2)
    sizes = check_policy(fields["policy"], fields, now) if fields.get("policy") else SizeRange()
    key = fields["key"].encode()
    check_key(key)
    kept = [(name, value) for name, value in head.headers.items if name in _KEPT_HEADERS]
    headers = _headers_of(fields)
    if not keeps_raw_metadata:
        headers = [(name, _for_header(name, value)) for name, value in headers]
    return FormUpload(
        head=replace(head, headers=Headers([*kept, *headers])),
        route=Route(operation="PutObject", bucket=route.bucket, key=key, query=QueryString(())),
        body=_Sized(form, sizes),
        verified=verified,
        credential=credential,
        fields=fields,
    )


def _substitute_filename(fields: Mapping[str, str], filename: str) -> dict[str, str]:
    """Substitutes ${filename} in the fields. Raises S3Error if that would make the form too large."""
    size = sum(len(value) + value.count(_FILENAME) * len(filename) for value in fields.values())
    if size > 2 * MAX_FIELD_BYTES:
        raise S3Error("MaxPostPreDataLengthExceeded")
    return {name: value.replace(_FILENAME, filename) for name, value in fields.items()}


def _is_redirect_url(text: str) -> bool:
    """Returns whether the text is an HTTP(S) URL that is safe to use in a Location header."""
    try:
        return urlsplit(text).scheme in {"http", "https"} and _VALUE.fullmatch(text) is not None
    except ValueError:
        return False


async def _verify(
    fields: Mapping[str, str], credentials: Credentials, region: str, *, signature_v2: bool
) -> tuple[Verified, Credential | None]:
    """Verifies the signature of the policy. The credential is None for an unsigned form. Raises S3Error."""
    policy = fields.get("policy", "")
    names_access_key = fields.get("awsaccesskeyid") or fields.get("x-amz-credential")
    amz_date = ""
    scope_text = ""
    if "x-amz-signature" in fields:
        scope = parse_scope(fields.get("x-amz-credential", ""), "InvalidArgument")
        if region and scope.region != region:
            raise S3Error(
                "InvalidArgument", f"The region '{scope.region}' is wrong; expecting '{region}'."
            )
        access_key = scope.access_key
        signature = fields["x-amz-signature"]
        region = scope.region
        amz_date = _signing_time(fields.get("x-amz-date", ""), scope.date)
        scope_text = scope.text

        def sign(secret: str) -> bytes:
            key = signing_key(secret, scope.date, scope.region)
            return hmac.new(key, policy.encode(), "sha256").hexdigest().encode()
    elif "signature" in fields and signature_v2:
        access_key = fields.get("awsaccesskeyid", "")
        signature = fields["signature"]

        def sign(secret: str) -> bytes:
            return sign_v2(secret, policy)
    elif "signature" not in fields and names_access_key:
        name = "X-Amz-Signature" if "x-amz-credential" in fields else "Signature"
        raise S3Error("InvalidArgument", f"Bucket POST must contain a field named '{name}'.")
    else:
        return UNSIGNED, None
    if not policy:
        raise S3Error("InvalidArgument", "Bucket POST must contain a field named 'policy'.")
    credential = await credentials.find(access_key, fields.get("x-amz-security-token", ""))
    expected = sign(DUMMY_SECRET if credential is None else credential.secret)
    is_valid = hmac.compare_digest(expected, signature.encode())
    if credential is None:
        raise unknown_access_key(access_key)
    if not is_valid:
        raise S3Error(
            "SignatureDoesNotMatch",
            AWSAccessKeyId=access_key,
            StringToSign=policy,
            SignatureProvided=signature,
        )
    verified = Verified(
        access_key=access_key,
        payload=UNSIGNED_PAYLOAD,
        presigned=True,
        signature=signature,
        is_form=True,
        region=region,
        amz_date=amz_date,
        scope=scope_text,
    )
    return verified, credential


def _signing_time(amz_date: str, day: str) -> str:
    """Checks that x-amz-date is a time on the day for which the signing key was derived. Raises S3Error."""
    with suppress(ValueError):
        signed_at = datetime.strptime(amz_date, "%Y%m%dT%H%M%S%z")
        if amz_date == f"{signed_at:%Y%m%dT%H%M%SZ}" and amz_date.startswith(day):
            return amz_date
    raise invalid_argument(
        "x-amz-date", amz_date, "x-amz-date must be a time on the date of x-amz-credential."
    )


def _headers_of(fields: Mapping[str, str]) -> list[tuple[bytes, bytes]]:
    """Converts the fields of a form to PutObject headers. Raises S3Error."""
    for name in fields:
        if is_extension(name):
            raise S3Error("NotImplemented", f"The field {name} is not supported.")
    headers = {
        name: value
        for name, value in fields.items()
        if name in _HEADERS or (_NAME.fullmatch(name) and name not in _SIGNATURE_FIELDS)
    }
    if fields.get("acl"):
        headers["x-amz-acl"] = fields["acl"]
    if fields.get("tagging"):
        tags = parse_tagging(fields["tagging"].encode(), MAX_OBJECT_TAGS)
        headers["x-amz-tagging"] = urlencode(tags)
    for name, value in headers.items():
        if not _VALUE.fullmatch(value):
            raise invalid_argument(name, value)
    return [(name.encode(), value.encode()) for name, value in headers.items()]


def _for_header(name: bytes, value: bytes) -> bytes:
    """Encodes non-ASCII metadata as an RFC 2047 word, which is how S3 returns it ("Working with object metadata")."""
    if value.isascii() or not name.startswith(b"x-amz-meta-"):
        return value
    return b"=?UTF-8?B?" + base64.b64encode(value) + b"?="


@attrs.define
class _Sized:
    """The file of a form, which must have a size that the policy allows."""

    _form: Form
    _sizes: SizeRange
    _size: int = 0
    length: int | None = None

    async def readinto(self, buffer: memoryview) -> int:
        """See RequestBody. Raises S3Error."""
        count = await self._form.readinto(buffer)
        self._size += count
        most = self._sizes.most
        if most is not None and self._size > most:
            raise S3Error("EntityTooLarge", MaxSizeAllowed=most)
        if not count and self._size < self._sizes.least:
            raise S3Error(
                "EntityTooSmall", ProposedSize=self._size, MinSizeAllowed=self._sizes.least
            )
        return count
