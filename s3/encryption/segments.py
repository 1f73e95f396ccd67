"""The encryption of objects: AES-256-GCM in segments, so that a range can be read without the rest. Pure.

Each object, or each part of an upload, has a key of its own, so that the number of a segment is all that its nonce
needs. The object's key is kept beside it, encrypted with a data key of the cluster.
"""

import hashlib
import hmac
from collections.abc import Iterator, Sequence
from typing import NamedTuple

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

SEGMENT = 64 * 1024  # bytes of plaintext
TAG = 16
_STORED = SEGMENT + TAG
AES256 = "AES256"
KMS = "aws:kms"  # AES256 with a named key of the cluster
CUSTOMER = "customer"  # AES256 with a key that the client sends each time


class Encryption(msgspec.Struct, frozen=True, array_like=True):
    """How an object is encrypted; the default: not at all."""

    algorithm: str = ""
    data_key: bytes = b""  # names the key of the cluster; of a customer's key: its MD5 in base64
    wrapped: bytes = b""  # the object's key, encrypted with it
    size: int = 0  # bytes of plaintext
    master: str = ""  # name of the cluster's key, if the client or the bucket chose one
    context: bytes = (
        b""  # the client's encryption context, without which the object's key cannot be decrypted
    )
    bucket_key: bool = False  # whether the client or the bucket asked for an S3 Bucket Key

    @property
    def bound(self) -> bytes | None:
        """The additional data of the encryption of the object's key."""
        return self.master.encode() + b"\0" + self.context if self.master else None


class Region(NamedTuple):
    """Bytes that were encrypted together: an object, or a part of it."""

    key: bytes
    size: int  # of the plaintext


class Segment(NamedTuple):
    """A segment to decrypt, and which of its bytes are wanted."""

    key: bytes
    number: int
    stored: int  # bytes, with the tag
    start: int
    stop: int


class DamagedError(Exception):
    """The ciphertext does not fit its tag."""


def stored_size(size: int) -> int:
    """Bytes that a plaintext of this size takes when it is encrypted."""
    return size + TAG * -(-size // SEGMENT)


def nonce(number: int) -> bytes:
    """The nonce of a segment. No key encrypts two segments of one number."""
    return number.to_bytes(12, "big")


def part_key(upload_key: bytes, salt: bytes) -> bytes:
    """The key of a part. Parts that are uploaded again under their number get another one by another salt."""
    return hmac.digest(upload_key, salt, hashlib.sha256)


def encrypt(key: bytes, first: int, plaintext: memoryview) -> bytes:
    """Encrypts whole segments, of which only the last may be shorter. `first`: the number of the first."""
    cipher = AESGCM(key)
    return b"".join(
        cipher.encrypt(nonce(first + at // SEGMENT), plaintext[at : at + SEGMENT], None)
        for at in range(0, len(plaintext), SEGMENT)
    )


def decrypt(segment: Segment, ciphertext: bytes) -> memoryview:
    """Decrypts a segment, and returns the wanted bytes. Raises DamagedError."""
    try:
        plaintext = AESGCM(segment.key).decrypt(nonce(segment.number), ciphertext, None)
    except InvalidTag:
        raise DamagedError(f"segment {segment.number} of an encrypted object is damaged") from None
    return memoryview(plaintext)[segment.start : segment.stop]


def find_segments(regions: Sequence[Region], start: int, stop: int) -> tuple[int, list[Segment]]:
    """Finds the segments with bytes start..stop-1 of the plaintext, and where the first of them is stored."""
    plain = stored = 0
    first, found = 0, list[Segment]()
    for region in regions:
        low, high = max(start - plain, 0), min(stop - plain, region.size)
        if low < high:
            if not found:
                first = stored + low // SEGMENT * _STORED
            found += list_segments(region, low, high)
        plain += region.size
        stored += stored_size(region.size)
    return first, found


def list_segments(region: Region, low: int, high: int) -> Iterator[Segment]:
    """Yields the segments with bytes low..high-1 of a region's plaintext."""
    for number in range(low // SEGMENT, -(-high // SEGMENT)):
        begin = number * SEGMENT
        size = min(SEGMENT, region.size - begin)
        yield Segment(region.key, number, size + TAG, max(low - begin, 0), min(high - begin, size))


def hidden_etag(key: bytes, md5: str) -> str:
    """Makes the ETag of an object whose MD5 must not be told: as long, and another for each key."""
    return hmac.digest(key, md5.encode(), hashlib.sha256)[:16].hex()


def wrap(data_key: bytes, key: bytes, fresh: bytes, bound: bytes | None = None) -> bytes:
    """Encrypts an object's key. `fresh`: 12 random bytes, which are safe for 2^32 keys.

    `bound`: additional data, without which it cannot be decrypted.
    """
    return fresh + AESGCM(data_key).encrypt(fresh, key, bound)


def unwrap(data_key: bytes, wrapped: bytes, bound: bytes | None = None) -> bytes:
    """Decrypts an object's key. Raises DamagedError."""
    try:
        return AESGCM(data_key).decrypt(wrapped[:12], wrapped[12:], bound)
    except InvalidTag:
        raise DamagedError("the key of an encrypted object does not fit the cluster's") from None
