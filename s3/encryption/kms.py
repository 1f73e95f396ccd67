"""Parses the key id and encryption context of SSE-KMS, which selects one of the cluster's named keys."""

import base64
import binascii
import re

import msgspec

from s3.encryption.segments import KMS, Encryption
from s3.errors import S3Error
from s3.protocol.messages import Headers

KEY_ID = b"x-amz-server-side-encryption-aws-kms-key-id"
CONTEXT = b"x-amz-server-side-encryption-context"
DEFAULT_KEY = "aws/s3"  # used if SSE-KMS is requested without a key id
_MAX_CONTEXT = 8192  # bytes, in base64
# Key ids may also be written as in AWS: alias/NAME, or arn:aws:kms:REGION:ACCOUNT:key/NAME.
_PREFIX = re.compile(r"(arn:aws[a-z-]*:kms:[^:]*:[^:]*:)?(key/|alias/)?")


def kms_key_name(key_id: str | None) -> str:
    """Returns the name of the cluster key that a KMS key id, alias or ARN refers to."""
    if not key_id:
        return DEFAULT_KEY
    prefix = _PREFIX.match(key_id)
    return key_id[prefix.end() :] if prefix is not None else key_id


def kms_encryption(headers: Headers) -> Encryption:
    """Parses the headers of a request that asks for SSE-KMS. Raises S3Error."""
    context = _parse_context(headers.get(CONTEXT))
    return Encryption(algorithm=KMS, master=kms_key_name(headers.get(KEY_ID)), context=context)


def refuse_kms_headers(headers: Headers) -> None:
    """Raises S3Error if a request has SSE-KMS headers. It is called for requests that do not ask for SSE-KMS."""
    if KEY_ID in headers or CONTEXT in headers:
        raise S3Error(
            "InvalidArgument",
            "Server Side Encryption with AWS KMS managed key requires HTTP header "
            "x-amz-server-side-encryption : aws:kms",
        )


def _parse_context(text: str | None) -> bytes:
    """Returns the encryption context as canonical JSON, with sorted keys."""
    if text is None:
        return b""
    try:
        if len(text) > _MAX_CONTEXT:
            raise ValueError("too long")  # noqa: TRY301
        pairs = msgspec.json.decode(base64.b64decode(text, validate=True), type=dict[str, str])
    except binascii.Error, ValueError, msgspec.MsgspecError:
        raise S3Error(
            "InvalidArgument",
            "The header x-amz-server-side-encryption-context must be the base64 of a JSON object of strings.",
        ) from None
    return msgspec.json.encode(pairs, order="sorted")
