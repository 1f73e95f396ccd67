"""Encrypts and decrypts the bodies of MinIO's admin protocol, as EncryptData and DecryptData of madmin-go do.

A message is a salt of 32 bytes, one byte that names the algorithms, a nonce of 8 bytes, and a stream in the format of
sio-go. The key is derived from the caller's secret key. That takes 64 MiB and about 0.1 seconds of CPU time, whatever
the message says, so call these functions in a thread.
"""

import hashlib
from collections.abc import Iterator

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM, ChaCha20Poly1305
lazy from argon2.low_level import Type, hash_secret_raw

SALT_BYTES = 32
NONCE_BYTES = 8
DERIVATION_BYTES = 64 << 20  # of memory
_ARGON2_AES = 0
_ARGON2_CHACHA = 1
_PBKDF2_AES = 2  # used by FIPS builds
_HEADER_BYTES = SALT_BYTES + 1 + NONCE_BYTES
_FRAGMENT_BYTES = 16 * 1024
_TAG_BYTES = 16
_Cipher = AESGCM | ChaCha20Poly1305


def encrypt_message(secret: str, plaintext: bytes, salt: bytes, nonce: bytes) -> bytes:
    """Returns a message. `salt` and `nonce` must be random."""
    cipher = _derive_cipher(_ARGON2_AES, secret, salt)
    fragments = _fragments(cipher, nonce, plaintext, _FRAGMENT_BYTES)
    stream = b"".join(cipher.encrypt(*fragment) for fragment in fragments)
    return salt + bytes([_ARGON2_AES]) + nonce + stream


def decrypt_message(secret: str, message: bytes) -> bytes:
    """Returns the plaintext. Raises ValueError for a message that is malformed, truncated, or for another secret."""
    if len(message) < _HEADER_BYTES + _TAG_BYTES or message[SALT_BYTES] > _PBKDF2_AES:
        raise ValueError("the body is not an encrypted message")
    cipher = _derive_cipher(message[SALT_BYTES], secret, message[:SALT_BYTES])
    nonce = message[SALT_BYTES + 1 : _HEADER_BYTES]
    stream = message[_HEADER_BYTES:]
    fragments = _fragments(cipher, nonce, stream, _FRAGMENT_BYTES + _TAG_BYTES)
    try:
        return b"".join(cipher.decrypt(*fragment) for fragment in fragments)
    except InvalidTag:
        raise ValueError("the body was not encrypted with the caller's secret key") from None


def _derive_cipher(algorithms: int, secret: str, salt: bytes) -> _Cipher:
    if algorithms == _PBKDF2_AES:
        return AESGCM(hashlib.pbkdf2_hmac("sha256", secret.encode(), salt, 8192, 32))
    key = hash_secret_raw(
        secret.encode(),
        salt,
        time_cost=1,
        memory_cost=DERIVATION_BYTES >> 10,
        parallelism=4,
        hash_len=32,
        type=Type.ID,
    )
    return ChaCha20Poly1305(key) if algorithms == _ARGON2_CHACHA else AESGCM(key)


def _fragments(
    cipher: _Cipher, nonce: bytes, data: bytes, size: int
) -> Iterator[tuple[bytes, bytes, bytes]]:
    """Yields the nonce, the content and the associated data of each fragment. The last fragment is marked."""
    stream_tag = cipher.encrypt(nonce + bytes(4), b"", None)
    for number, start in enumerate(range(0, len(data) or 1, size), 1):
        mark = b"\x80" if start + size >= len(data) else b"\x00"
        yield nonce + number.to_bytes(4, "little"), data[start : start + size], mark + stream_tag
