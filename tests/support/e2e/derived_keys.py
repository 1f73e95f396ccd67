"""Lets the forked commands derive the key of each backup only once, because that takes most of a second."""

import hashlib
from contextlib import suppress
from pathlib import Path
from typing import Any

from cryptography.hazmat.primitives.kdf.scrypt import Scrypt


class CachedScrypt:
    """The real scrypt at its real cost, whose results the processes share in a directory."""

    def __init__(self, directory: Path, **parameters: Any) -> None:
        self._directory, self._parameters = directory, parameters

    def derive(self, passphrase: bytes) -> bytes:
        inputs = repr((self._parameters, passphrase)).encode()
        entry = self._directory / hashlib.sha256(inputs).hexdigest()
        with suppress(OSError):
            return bytes.fromhex(entry.readlink().name)
        key = Scrypt(**self._parameters).derive(passphrase)
        with suppress(OSError):
            entry.symlink_to(key.hex())  # unlike a file, a link is never seen half written
        return key
