"""Encrypts object data with AES-256-GCM in segments of 64 KiB, so that a byte range can be decrypted on its own.

Each object, and each part of a multipart upload, has its own key, so the segment number is sufficient as the nonce. The
object's key is stored in its metadata, wrapped with a key-encryption key of the cluster or with the customer's key.
"""

import hashlib
import hmac
from collections.abc import Iterator, Sequence
from itertools import chain
from typing import NamedTuple

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

SEGMENT = 64 * 1024  # bytes of plaintext
TAG = 16
_STORED = SEGMENT + TAG
AES256 = "AES256"
KMS = "aws:kms"  # SSE-KMS: wrapped with a named key of the cluster
CUSTOMER = "customer"  # SSE-C: wrapped with a key that the client sends with each request


class Encryption(msgspec.Struct, frozen=True, array_like=True):
    """How an object is encrypted. The default value means that it is not."""

    algorithm: str = ""
    key_encryption_key: bytes = b""  # the id of the key-encryption key; for SSE-C, its base64 MD5
    wrapped: bytes = b""  # the object's key, wrapped with the key-encryption key
    size: int = 0  # bytes of plaintext
    master: str = ""  # for SSE-KMS, the name of the cluster's key
    # The client's encryption context, which is needed to unwrap the object's key.
    context: bytes = b""
    bucket_key: bool = False  # whether the client or the bucket asked for an S3 Bucket Key

    @property
    def bound(self) -> bytes | None:
        """The associated data with which the object's key is wrapped."""
        return self.master.encode() + b"\0" + self.context if self.master else None


class Region(NamedTuple):
    """A run of bytes that is encrypted with one key: a whole object, or one part of a multipart object."""

    key: bytes
    size: int  # of the plaintext


class Segment(NamedTuple):
    """A segment to decrypt, and the range of its plaintext that is wanted."""

    key: bytes
    number: int
    stored: int  # bytes, with the tag
    start: int
    stop: int


class DamagedError(Exception):
    """The ciphertext does not match its authentication tag."""


def stored_size(size: int) -> int:
    """Returns the size in bytes of the ciphertext for `size` bytes of plaintext."""
    return size + TAG * -(-size // SEGMENT)


def nonce(number: int) -> bytes:
    """Returns the nonce of a segment. A key never encrypts two segments with the same number."""
    return number.to_bytes(12, "big")


def part_key(upload_key: bytes, salt: bytes) -> bytes:
    """Derives the key of a part. Each upload of a part has a new salt, so replacing a part never reuses a key."""
    return hmac.digest(upload_key, salt, hashlib.sha256)


def encrypt(key: bytes, first: int, plaintext: memoryview) -> bytes:
    """Encrypts consecutive segments, starting with segment number `first`. Only the last may be incomplete."""
    cipher = AESGCM(key)
    return b"".join(
        cipher.encrypt(nonce(first + offset // SEGMENT), plaintext[offset : offset + SEGMENT], None)
        for offset in range(0, len(plaintext), SEGMENT)
    )


def decrypt(segment: Segment, ciphertext: bytes) -> memoryview:
    """Decrypts a segment, and returns the wanted bytes. Raises DamagedError."""
    try:
        plaintext = AESGCM(segment.key).decrypt(nonce(segment.number), ciphertext, None)
    except InvalidTag:
        raise DamagedError(f"segment {segment.number} of an encrypted object is damaged") from None
    return memoryview(plaintext)[segment.start : segment.stop]


def find_segments(
    regions: Sequence[Region], start: int, stop: int
) -> tuple[range, Iterator[Segment]]:
    """Returns the offsets in the ciphertext and the segments that cover bytes start..stop-1 of the plaintext.

    The segments are made on demand, because a terabyte has 15 million of them.
    """
    # Where the current region begins in the plaintext and in the ciphertext.
    plain_offset = 0
    stored_offset = 0
    stored_start = 0
    stored_stop = 0
    segments: list[Iterator[Segment]] = []
    for region in regions:
        low = max(start - plain_offset, 0)
        high = min(stop - plain_offset, region.size)
        if low < high:
            if not segments:
                stored_start = stored_offset + low // SEGMENT * _STORED
            end_segment = -(-high // SEGMENT)  # rounded up
            stored_stop = stored_offset + min(end_segment * _STORED, stored_size(region.size))
            segments.append(list_segments(region, low, high))
        plain_offset += region.size
        stored_offset += stored_size(region.size)
    return range(stored_start, stored_stop), chain.from_iterable(segments)


def list_segments(region: Region, low: int, high: int) -> Iterator[Segment]:
    """Yields the segments with bytes low..high-1 of a region's plaintext."""
    for number in range(low // SEGMENT, -(-high // SEGMENT)):
        begin = number * SEGMENT
        size = min(SEGMENT, region.size - begin)
        yield Segment(region.key, number, size + TAG, max(low - begin, 0), min(high - begin, size))


def hidden_etag(key: bytes, md5: str) -> str:
    """Returns an ETag that has the length of an MD5 but does not reveal it. It is an HMAC under the object's key."""
    return hmac.digest(key, md5.encode(), hashlib.sha256)[:16].hex()


def wrap(
    key_encryption_key: bytes, key: bytes, random_nonce: bytes, bound: bytes | None = None
) -> bytes:
    """Encrypts an object's key with a key-encryption key.

    `random_nonce` is a random nonce of 12 bytes, which is safe for 2^32 wrapped keys. `bound` is associated data that
    `unwrap` must be given, too.
    """
    return random_nonce + AESGCM(key_encryption_key).encrypt(random_nonce, key, bound)


def unwrap(key_encryption_key: bytes, wrapped: bytes, bound: bytes | None = None) -> bytes:
    """Decrypts an object's key. Raises DamagedError."""
    try:
        return AESGCM(key_encryption_key).decrypt(wrapped[:12], wrapped[12:], bound)
    except InvalidTag:
        raise DamagedError(
            "the object's key cannot be unwrapped with the key-encryption key"
        ) from None
