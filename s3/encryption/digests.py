"""Encrypts the ETags and checksums of encrypted objects, with which a guess of their content could be tested. Pure.

The cipher is AES-SIV (RFC 5297). It is deterministic, so the store can compare an encrypted ETag with that of a
condition without knowing any key. The associated data names the place of a digest, so that equal content under two keys
cannot be recognised. See ADR 30.
"""

import base64
from collections.abc import Iterable
from contextlib import suppress

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESSIV
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDFExpand

_PREFIX = "siv."  # no ETag and no text in base64 contains a period


def is_encrypted(stored: str) -> bool:
    """Whether a stored ETag or checksum is ciphertext."""
    return stored.startswith(_PREFIX)


class DigestCipher:
    """Encrypts digests with the first of some secrets of 32 bytes, and decrypts them with any.

    Without a secret it leaves digests as they are: that is the cipher of an unencrypted object.
    """

    def __init__(self, secrets: Iterable[bytes] = ()) -> None:
        self._ciphers = [
            AESSIV(HKDFExpand(SHA256(), 64, b"digests").derive(secret))
            for secret in secrets
            if secret
        ]

    def encrypt(self, digest: str, *associated: bytes) -> str:
        """Returns the text to store for a digest. An empty digest stays empty."""
        if not (digest and self._ciphers):
            return digest
        return _encrypt(self._ciphers[0], digest, associated)

    def ciphertexts(self, digest: str, *associated: bytes) -> list[str]:
        """Returns what `encrypt` makes of a digest, which must not be empty, with each of the secrets."""
        return [_encrypt(cipher, digest, associated) for cipher in self._ciphers]

    def decrypt(self, stored: str, *associated: bytes) -> str:
        """Returns the digest for a stored text, which need not be encrypted; "" if none of the secrets decrypts it."""
        if not is_encrypted(stored):
            return stored
        ciphertext = base64.urlsafe_b64decode(stored.removeprefix(_PREFIX))
        for cipher in self._ciphers:
            with suppress(InvalidTag):
                return cipher.decrypt(ciphertext, list(associated)).decode()
        return ""


NO_CIPHER = DigestCipher()


def _encrypt(cipher: AESSIV, digest: str, associated: Iterable[bytes]) -> str:
    ciphertext = cipher.encrypt(digest.encode(), list(associated))
    return _PREFIX + base64.urlsafe_b64encode(ciphertext).decode()
