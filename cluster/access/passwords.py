"""Sets and verifies the passwords of users.

A password is hashed with Argon2id (RFC 9106), and the hash is encrypted with the master key, so that stolen drives
allow no guessing. A process computes one hash at a time, in a worker thread.
"""

import unicodedata
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from functools import partial

import trio
from msgspec.structs import replace
lazy import argon2
lazy from argon2.exceptions import VerificationError

from cluster.access.editor import RecordEditor
from cluster.access.records import User, is_name, user_name
from cluster.access.registers import find_record
from cluster.base.capacity import require_memory_for_argon2
from cluster.base.errors import ConfigError, OverloadedError, SealedError
from cluster.base.ids import LDAP_USER
from cluster.state.secrets import KeyPair

MIN_PASSWORD_LENGTH = 8
MAX_PASSWORD_LENGTH = 256
MAX_PENDING_HASHES = 16
_PURPOSE = "password hash"  # the associated data of the encrypted hash; no access key has a space


class Passwords:
    """The passwords of users. The methods raise the errors of RecordEditor, and OverloadedError.

    They raise ConfigError if the process lacks the memory for a hash.
    """

    def __init__(self, editor: RecordEditor) -> None:
        self._editor = editor
        self._hashing = trio.Lock()
        self._pending = 0

    async def set(self, name: str, password: str | None) -> None:
        """Sets a user's password, or removes it with None. The sessions that came from the old one end.

        Raises:
            ConfigError: The password is too short or too long, or the user is one of the LDAP directory.
            NotFoundError: There is no such user.
        """
        sealed = b""
        runtime = self._editor.runtime
        if password is not None:
            if name.startswith(LDAP_USER):
                raise ConfigError(f"user {name} has its password in the LDAP directory")
            if not MIN_PASSWORD_LENGTH <= len(password) <= MAX_PASSWORD_LENGTH:
                raise ConfigError(
                    f"a password must have {MIN_PASSWORD_LENGTH} to {MAX_PASSWORD_LENGTH} characters"
                )
            async with self._admit(), self._hashing:
                hashed = await runtime.offload(partial(_hash, password, runtime.rng.randbytes(16)))
            pair = KeyPair(access_key=_PURPOSE, secret_key=hashed)
            sealed = self._editor.vault.seal(pair, runtime.rng)
        await self._editor.change(
            user_name(name), User, lambda user: replace(user, password=sealed)
        )

    async def verify(self, name: str, password: str) -> User | None:
        """Returns the user if it is enabled and has this password, and otherwise None.

        An unknown user, and one without a password, cost the same read and the same hash as a wrong password.
        """
        user = await self._find(name, password)
        return None if user is None or user.disabled else user

    async def is_current(self, name: str, password: str) -> bool:
        """Returns whether a user has this password, even if the user is disabled."""
        return await self._find(name, password) is not None

    async def _find(self, name: str, password: str) -> User | None:
        """Returns the user if it has this password, whether or not it is enabled, and otherwise None."""
        if not is_name(name) or len(password) > MAX_PASSWORD_LENGTH:
            return None
        async with self._admit():
            user = await find_record(self._editor.registers, user_name(name), User)
            # An unknown user must not return early, or the time of the answer would reveal which users exist.
            hashed = ""
            if user is not None and user.password:
                with suppress(SealedError):  # the master key has been replaced
                    hashed = self._editor.vault.unseal(user.password).secret_key
            async with self._hashing:
                is_right = await self._editor.runtime.offload(partial(_matches, hashed, password))
        return user if is_right else None

    @asynccontextmanager
    async def _admit(self) -> AsyncIterator[None]:
        """Counts a request that needs a hash for the length of the block. Raises OverloadedError if too many do."""
        require_memory_for_argon2("a password", "use an access key")
        if self._pending >= MAX_PENDING_HASHES:
            raise OverloadedError("too many passwords are being checked: try again")
        self._pending += 1
        try:
            yield
        finally:
            self._pending -= 1


def _hasher() -> argon2.PasswordHasher:
    """Returns a hasher with the parameters of OWASP's Password Storage Cheat Sheet: 19 MiB, two passes."""
    return argon2.PasswordHasher(time_cost=2, memory_cost=19 * 1024, parallelism=1)


def _hash(password: str, salt: bytes) -> str:
    return _hasher().hash(_normalize(password), salt=salt)


def _matches(hashed: str, password: str) -> bool:
    """Returns whether a password has this Argon2 hash. `hashed` is empty if the user has no password."""
    if not hashed:
        # The same work is done for an unknown user, so that the time of the answer reveals nothing.
        _hash(password, bytes(16))
        return False
    try:
        return _hasher().verify(hashed, _normalize(password))
    except VerificationError:
        return False


def _normalize(password: str) -> bytes:
    """Encodes a password so that it does not depend on how a keyboard composes characters (RFC 8265)."""
    return unicodedata.normalize("NFC", password).encode(errors="surrogatepass")
