"""Encrypts the ETags and checksums of encrypted objects, which could otherwise confirm a guess of their content.

The cipher is AES-SIV (RFC 5297). It is deterministic, so the store can compare an encrypted ETag with that of a
precondition without knowing any key. The associated data binds a digest to its object or part, so that equal content
under two object keys cannot be recognised. See ADR 30.
"""

import base64
from collections.abc import Iterable
from contextlib import suppress

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESSIV
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDFExpand

_PREFIX = "siv."  # neither an ETag nor base64 contains a period


def is_encrypted(stored: str) -> bool:
    """Returns whether a stored ETag or checksum is ciphertext."""
    return stored.startswith(_PREFIX)


class DigestCipher:
    """A cipher for digests that encrypts with the first of its 32-byte secrets, and decrypts with any of them.

    Without secrets it leaves digests unchanged, as is right for an unencrypted object.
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
        """Returns the encryption of a non-empty digest under each of the secrets."""
        return [_encrypt(cipher, digest, associated) for cipher in self._ciphers]

    def decrypt(self, stored: str, *associated: bytes) -> str:
        """Decrypts a stored digest, or returns "" if no secret fits. Plaintext is returned unchanged."""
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
