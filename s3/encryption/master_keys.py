"""Parses how a client or a bucket chooses a named key of the cluster to encrypt objects with (SSE-KMS). Pure."""

import base64
import binascii
import re

import msgspec

from s3.encryption.segments import KMS, Encryption
from s3.errors import S3Error
from s3.protocol.messages import Headers

KEY_ID = b"x-amz-server-side-encryption-aws-kms-key-id"
CONTEXT = b"x-amz-server-side-encryption-context"
DEFAULT_KEY = "aws/s3"  # where KMS is asked for, and no key
_MAX_CONTEXT = 8192  # bytes, in base64
# A name may come as AWS writes it: alias/NAME, or arn:aws:kms:REGION:ACCOUNT:key/NAME.
_PREFIX = re.compile(r"(arn:aws[a-z-]*:kms:[^:]*:[^:]*:)?(key/|alias/)?")


def master_key(key_id: str | None) -> str:
    """The name of the cluster's key that a key id means."""
    if not key_id:
        return DEFAULT_KEY
    prefix = _PREFIX.match(key_id)
    return key_id[prefix.end() :] if prefix is not None else key_id


def kms_encryption(headers: Headers) -> Encryption:
    """Parses the headers of a request that asks for KMS. Raises S3Error."""
    context = _parse_context(headers.get(CONTEXT))
    return Encryption(algorithm=KMS, master=master_key(headers.get(KEY_ID)), context=context)


def refuse_kms_headers(headers: Headers) -> None:
    """Raises S3Error where a request has headers of KMS, and does not ask for it."""
    if KEY_ID in headers or CONTEXT in headers:
        raise S3Error(
            "InvalidArgument",
            "Server Side Encryption with AWS KMS managed key requires HTTP header "
            "x-amz-server-side-encryption : aws:kms",
        )


def _parse_context(text: str | None) -> bytes:
    """The encryption context in one form, whatever the order of its names."""
    if text is None:
        return b""
    try:
        if len(text) > _MAX_CONTEXT:
            raise ValueError("too long")  # noqa: TRY301 - each flaw has the same answer
        pairs = msgspec.json.decode(base64.b64decode(text, validate=True), type=dict[str, str])
    except (binascii.Error, ValueError, msgspec.MsgspecError):
        raise S3Error(
            "InvalidArgument",
            "The header x-amz-server-side-encryption-context must be the base64 of a JSON object of strings.",
        ) from None
    return msgspec.json.encode(pairs, order="sorted")
