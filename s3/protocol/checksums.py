"""Parses, computes and combines Content-MD5 and x-amz-checksum-* ("Checking object integrity", S3 User Guide).

For multipart objects CRC64NVME is FULL_OBJECT, CRC32 and CRC32C can be either, and all others are COMPOSITE.
A composite checksum is the checksum of the parts' checksums, followed by -N, the number of parts.
"""

import base64
import binascii
import hashlib
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Protocol

import msgspec
import xxhash
from awscrt import checksums as crc

from s3.errors import S3Error
from s3.protocol.messages import Headers

COMPOSITE = "COMPOSITE"
FULL_OBJECT = "FULL_OBJECT"
_PREFIX = b"x-amz-checksum-"
_NOT_VALUES = {b"x-amz-checksum-algorithm", b"x-amz-checksum-mode", b"x-amz-checksum-type"}


class Hasher(Protocol):
    """The interface that hashlib's objects and the CRCs here share."""

    def update(self, data: bytes | bytearray | memoryview, /) -> object:
        """Adds bytes."""
        ...

    def digest(self) -> bytes:
        """Returns the checksum of all bytes so far."""
        ...


class _Crc:
    def __init__(
        self, step: Callable[[bytes | bytearray | memoryview, int], int], size: int
    ) -> None:
        self._step = step
        self._size = size
        self._value = 0

    def update(self, data: bytes | bytearray | memoryview, /) -> None:
        self._value = self._step(data, self._value)

    def digest(self) -> bytes:
        return self._value.to_bytes(self._size, "big")


class Algorithm(msgspec.Struct, frozen=True, kw_only=True):
    """One of S3's checksum algorithms."""

    name: str  # as written in XML and header values, such as "CRC32"
    size: int  # bytes
    new: Callable[[], Hasher]
    types: tuple[str, ...] = (COMPOSITE,)  # for multipart objects; the first is the default
    # Computes the CRC of a concatenation from the CRCs of its two halves and the size of the second.
    concatenate: Callable[[int, int, int], int] | None = None

    @property
    def header(self) -> bytes:
        """The name of the header that carries this checksum."""
        return _PREFIX + self.name.lower().encode()


ALGORITHMS: Mapping[str, Algorithm] = {
    algorithm.name: algorithm
    for algorithm in (
        Algorithm(
            name="CRC32",
            size=4,
            new=partial(_Crc, crc.crc32, 4),
            types=(COMPOSITE, FULL_OBJECT),
            concatenate=crc.combine_crc32,
        ),
        Algorithm(
            name="CRC32C",
            size=4,
            new=partial(_Crc, crc.crc32c, 4),
            types=(COMPOSITE, FULL_OBJECT),
            concatenate=crc.combine_crc32c,
        ),
        Algorithm(
            name="CRC64NVME",
            size=8,
            new=partial(_Crc, crc.crc64nvme, 8),
            types=(FULL_OBJECT,),
            concatenate=crc.combine_crc64nvme,
        ),
        Algorithm(name="MD5", size=16, new=partial(hashlib.md5, usedforsecurity=False)),
        Algorithm(name="SHA1", size=20, new=partial(hashlib.sha1, usedforsecurity=False)),
        Algorithm(name="SHA256", size=32, new=hashlib.sha256),
        Algorithm(name="SHA512", size=64, new=hashlib.sha512),
        Algorithm(name="XXHASH64", size=8, new=xxhash.xxh64),
        Algorithm(name="XXHASH3", size=8, new=xxhash.xxh3_64),
        Algorithm(name="XXHASH128", size=16, new=xxhash.xxh3_128),
    )
}
DEFAULT_ALGORITHM = ALGORITHMS["CRC64NVME"]  # used if the client chooses no algorithm
_BY_HEADER = {algorithm.header: algorithm for algorithm in ALGORITHMS.values()}


class ExpectedChecksum(msgspec.Struct, frozen=True):
    """A checksum that the client announced. `value` is None if it follows the body in a trailer."""

    algorithm: Algorithm
    value: bytes | None


def algorithm_named(name: str) -> Algorithm:
    """Returns the algorithm with this name. Raises S3Error if it is unknown."""
    algorithm = ALGORITHMS.get(name.upper())
    if algorithm is None:
        raise S3Error(
            "InvalidRequest",
            "Checksum algorithm provided is unsupported. Please try again with any of the valid types.",
        )
    return algorithm


def announced_checksum(headers: Headers) -> ExpectedChecksum | None:
    """Returns the checksum that the client announced, if any. Raises S3Error for several, or for a malformed one."""
    if headers.are_plain:
        return None
    names = [
        name for name, _ in headers.items if name.startswith(_PREFIX) and name not in _NOT_VALUES
    ]
    trailer = (headers.get(b"x-amz-trailer") or "").strip().lower().encode()
    if len(names) + bool(trailer) > 1:
        raise S3Error(
            "InvalidRequest",
            "Expecting a single x-amz-checksum- header. Multiple checksum Types are not allowed.",
        )
    if trailer:
        if trailer not in _BY_HEADER:
            raise S3Error(
                "InvalidRequest", "The value specified in the x-amz-trailer header is not supported"
            )
        return ExpectedChecksum(_BY_HEADER[trailer], None)
    if not names:
        return None
    algorithm = _BY_HEADER.get(names[0])
    if algorithm is None:
        raise S3Error("InvalidRequest", f"Value for {names[0].decode()} header is not supported.")
    return ExpectedChecksum(algorithm, parse_value(algorithm, headers.get(names[0]) or ""))


def named_algorithm(headers: Headers) -> Algorithm | None:
    """Returns the algorithm that a request selects, with or without a checksum. Raises S3Error if it is unknown."""
    name = headers.get(b"x-amz-checksum-algorithm") or headers.get(b"x-amz-sdk-checksum-algorithm")
    return algorithm_named(name) if name else None


def parse_value(algorithm: Algorithm, text: str) -> bytes:
    """Parses a checksum in base64. Raises S3Error."""
    value = _base64(text)
    if value is None or len(value) != algorithm.size:
        raise S3Error("InvalidRequest", f"Value for {algorithm.header.decode()} header is invalid.")
    return value


def content_md5(headers: Headers) -> bytes | None:
    """Parses Content-MD5, or returns None if it was not sent. Raises S3Error (InvalidDigest)."""
    text = headers.get(b"content-md5")
    if text is None:
        return None
    value = _base64(text)
    if value is None or len(value) != 16:
        raise S3Error("InvalidDigest", "The Content-MD5 you specified was invalid.")
    return value


def _base64(text: str) -> bytes | None:
    try:
        return base64.b64decode(text, validate=True)
    except binascii.Error, ValueError:
        return None


def encode_value(value: bytes) -> str:
    """Encodes a checksum in base64, for headers and XML."""
    return base64.b64encode(value).decode()


def combine(algorithm: Algorithm, kind: str, parts: Sequence[tuple[str, int]]) -> str:
    """Computes the checksum of a multipart object from the (base64 checksum, size in bytes) of each part."""
    if kind == COMPOSITE:
        hasher = algorithm.new()
        for value, _ in parts:
            hasher.update(base64.b64decode(value))
        return f"{encode_value(hasher.digest())}-{len(parts)}"
    assert algorithm.concatenate is not None
    total = 0  # the CRC of no bytes
    for value, size in parts:
        total = algorithm.concatenate(total, int.from_bytes(base64.b64decode(value), "big"), size)
    return encode_value(total.to_bytes(algorithm.size, "big"))


def multipart_type(algorithm: Algorithm, requested: str | None) -> str:
    """Chooses the checksum type of an upload. Raises S3Error if the algorithm does not support the requested one."""
    if requested is None:
        return algorithm.types[0]
    if requested.upper() not in algorithm.types:
        raise S3Error(
            "InvalidRequest",
            f"The {requested} checksum type cannot be used with the {algorithm.name.lower()} checksum algorithm.",
        )
    return requested.upper()
