"""Parses customer-provided encryption keys (SSE-C). These keys are never stored."""

import base64
import binascii
import hashlib
import hmac

import attrs

from s3.errors import S3Error
from s3.protocol.messages import Headers, RequestHead

_OWN = b"x-amz-server-side-encryption-customer-"
_SOURCE = b"x-amz-copy-source-server-side-encryption-customer-"
_SUFFIXES = (b"algorithm", b"key", b"key-md5")
_NAMES = {prefix: tuple(prefix + suffix for suffix in _SUFFIXES) for prefix in (_OWN, _SOURCE)}


@attrs.frozen
class CustomerKey:
    """A 32-byte key, and its base64-encoded MD5, by which clients identify it."""

    key: bytes = attrs.field(repr=False)
    md5: bytes


def has_customer_key(headers: Headers, *, of_source: bool = False) -> bool:
    """Returns whether the request has any SSE-C header, for the object itself or for the source of a copy."""
    names = _NAMES[_SOURCE if of_source else _OWN]
    return not headers.are_plain and any(name in headers for name in names)


def require_https(head: RequestHead) -> None:
    """Raises S3Error if a request has sent a customer-provided key over plain HTTP."""
    has_key = has_customer_key(head.headers) or has_customer_key(head.headers, of_source=True)
    if has_key and head.scheme != "https":
        raise S3Error(
            "InvalidRequest",
            "Requests specifying Server Side Encryption with Customer provided keys must be made "
            "over a secure connection.",
        )


def customer_key(headers: Headers, *, of_source: bool = False) -> CustomerKey | None:
    """Parses the SSE-C key of the object or of the copy source, or returns None if there is none. Raises S3Error."""
    if not has_customer_key(headers, of_source=of_source):
        return None
    algorithm, key, md5 = (headers.get(name) for name in _NAMES[_SOURCE if of_source else _OWN])
    if algorithm != "AES256":
        raise S3Error("InvalidEncryptionAlgorithmError")
    try:
        raw = base64.b64decode(key or "", validate=True)
    except binascii.Error, ValueError:
        raw = b""
    if len(raw) != 32:
        raise S3Error("InvalidArgument", "The secret key was invalid for the specified algorithm.")
    expected = base64.b64encode(hashlib.md5(raw, usedforsecurity=False).digest())
    if not hmac.compare_digest(expected, (md5 or "").encode()):
        raise S3Error(
            "InvalidArgument",
            "The calculated MD5 hash of the key did not match the hash that was provided.",
        )
    return CustomerKey(raw, expected)
