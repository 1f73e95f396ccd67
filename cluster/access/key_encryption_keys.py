"""The cluster's key-encryption keys, which encrypt the per-object keys of encrypted objects.

They are stored in one system register, encrypted with the master key. A key has a name and any number of secrets. New
objects use the newest secret, and older secrets are kept for existing objects. The keys in `AUTOMATIC` are created on
first use. All others are created by operators, who can also disable them.
"""

from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from typing import TypeAlias

import msgspec
import trio
from msgspec.structs import replace

from cluster.access.records import check_name
from cluster.base.errors import (
    ConfigError,
    DisabledError,
    ExistsError,
    NotFoundError,
    SealedError,
)
from cluster.base.runtime import Runtime
from cluster.metadata.document import Document
from cluster.metadata.table import Table
from cluster.state.secrets import KeyPair, Vault, unseal

PLAIN = ""  # the key used when the client does not specify one
AUTOMATIC = frozenset({PLAIN, "aws/s3"})  # "aws/s3" is the alias of S3's default KMS key
KIND = "encryption key"  # for NotFoundError
KEY_ENCRYPTION_KEYS_DOCUMENT = b"key-encryption-keys"
_MAX_KEYS = 1000
_FRESH_SECONDS = 1.0  # so that all nodes refuse a disabled key within 2 s


class _Secret(msgspec.Struct, frozen=True, array_like=True):
    """One secret of a key, encrypted by cluster.state.secrets.seal with its id in place of the access key."""

    secret_id: bytes
    sealed: bytes


class KeyEncryptionKey(msgspec.Struct, frozen=True, array_like=True):
    """A named key-encryption key with all of its secrets."""

    name: str
    disabled: bool
    created_ms: int
    secrets: tuple[_Secret, ...]  # oldest first


_Keys: TypeAlias = dict[str, KeyEncryptionKey]
_decoder = msgspec.msgpack.Decoder(tuple[KeyEncryptionKey, ...])


class KeyEncryptionKeys:
    """Looks up, creates and modifies key-encryption keys. Decrypted secrets are cached."""

    def __init__(self, table: Table, vault: Vault, runtime: Runtime) -> None:
        self._document: Document[tuple[KeyEncryptionKey, ...]] = Document(
            table, KEY_ENCRYPTION_KEYS_DOCUMENT, _decoder, ()
        )
        self._vault, self._runtime = vault, runtime
        self._keys: _Keys = {}
        self._decrypted: dict[bytes, bytes] = {}  # secrets by their ids
        self._read_at = -_FRESH_SECONDS
        self._reading = trio.Lock()

    # -- for requests

    async def current(self, name: str = PLAIN) -> tuple[bytes, bytes]:
        """Returns the id and the value of the secret with which a key encrypts new objects.

        Raises:
            NotFoundError: There is no such key.
            DisabledError: The key is disabled.
            SealedError: Its secrets were encrypted with a master key that is lost.
            UnavailableError: The keys cannot be read or written now.
        """
        newest = await self._newest(name)
        if newest is None and name in AUTOMATIC:
            await self._change(lambda keys: self._with_first_secret(keys, name))
            newest = await self._newest(name)
        if newest is None:
            raise SealedError(
                f"encryption key {name} was encrypted with a master key that is lost: rotate it"
            )
        return newest, self._decrypted[newest]

    async def default_secrets(self) -> Sequence[bytes]:
        """Returns all usable secrets of the default key, newest first. Raises the errors of `current`.

        There is exactly one, unless a master key was lost and later recovered.
        """
        await self.current()
        secrets = reversed(self._keys[PLAIN].secrets)
        return [self._decrypted[secret.secret_id] for secret in secrets if self._decrypt(secret)]

    async def _newest(self, name: str) -> bytes | None:
        key = await self._find_key(name)
        secrets = key.secrets if key is not None else ()
        return next((s.secret_id for s in reversed(secrets) if self._decrypt(s)), None)

    async def find(self, secret_id: bytes, name: str = PLAIN) -> bytes:
        """Returns the secret with this id. Raises the errors of `current`."""
        if not await self._has_secret(secret_id, name):
            await self._read()  # another node may have just created it
            if not await self._has_secret(secret_id, name):
                raise SealedError(
                    "the key-encryption key of this object was encrypted with a master key that is lost"
                )
        return self._decrypted[secret_id]

    async def _has_secret(self, secret_id: bytes, name: str) -> bool:
        key = await self._find_key(name)
        return key is not None and any(
            secret.secret_id == secret_id and self._decrypt(secret) for secret in key.secrets
        )

    def draw(self, count: int) -> bytes:
        """Returns `count` random bytes for use as a key."""
        return self._runtime.rng.randbytes(count)

    async def _find_key(self, name: str) -> KeyEncryptionKey | None:
        """Returns an enabled key, or None for an automatic key that has not been created yet."""
        is_known = name == PLAIN and name in self._keys  # the default key cannot be disabled
        if not is_known and trio.current_time() >= self._read_at + _FRESH_SECONDS:
            async with self._reading:
                if trio.current_time() >= self._read_at + _FRESH_SECONDS:
                    await self._read()
        key = self._keys.get(name)
        if key is None and name not in AUTOMATIC:
            raise NotFoundError(KIND, name)
        if key is not None and key.disabled:
            raise DisabledError(f"encryption key {name} is disabled")
        return key

    def _decrypt(self, secret: _Secret) -> bool:
        """Decrypts and caches a secret, and returns whether that succeeded."""
        if secret.secret_id not in self._decrypted and self._vault.can_open(secret.sealed):
            opened = self._vault.unseal(secret.sealed).secret_key
            self._decrypted[secret.secret_id] = bytes.fromhex(opened)
        return secret.secret_id in self._decrypted

    # -- for operators

    async def list(self) -> Sequence[KeyEncryptionKey]:
        """Returns all keys except the default key, sorted by name."""
        await self._read()
        return [self._keys[name] for name in sorted(self._keys) if name != PLAIN]

    async def create(self, name: str) -> None:
        """Creates a key. Raises ConfigError, ExistsError or UnavailableError."""
        check_name("encryption key", name)

        def add(keys: _Keys) -> _Keys:
            if name in keys:
                raise ExistsError(f"encryption key {name} exists")
            if len(keys) >= _MAX_KEYS:
                raise ConfigError(f"there are {_MAX_KEYS} encryption keys: that is the limit")
            return self._with_secret(keys, name)

        await self._change(add)

    async def rotate(self, name: str) -> None:
        """Adds a secret to a key, which new objects then use. Raises NotFoundError or UnavailableError."""
        await self._change(lambda keys: self._with_secret(_require(keys, name), name))

    async def set_disabled(self, name: str, *, disabled: bool) -> None:
        """Disables or enables a key. Raises NotFoundError or UnavailableError."""

        def toggle(keys: _Keys) -> _Keys:
            return keys | {name: replace(_require(keys, name)[name], disabled=disabled)}

        await self._change(toggle)

    def _with_first_secret(self, keys: _Keys, name: str) -> _Keys:
        """Adds a secret unless another node already has, because all nodes must encrypt ETags identically."""
        if name in keys and any(map(self._decrypt, keys[name].secrets)):
            return keys
        return self._with_secret(keys, name)

    def _with_secret(self, keys: _Keys, name: str) -> _Keys:
        rng = self._runtime.rng
        secret_id, secret = rng.randbytes(8), rng.randbytes(32)
        pair = KeyPair(access_key=secret_id.hex(), secret_key=secret.hex())
        made = _Secret(secret_id, self._vault.seal(pair, rng))
        key = keys.get(name) or KeyEncryptionKey(name, False, self._runtime.wall_ms(), ())
        return keys | {name: replace(key, secrets=(*key.secrets, made))}

    # -- the document

    async def _read(self) -> None:
        begun = trio.current_time()
        self._keys, self._read_at = _by_name(await self._document.read()), begun

    async def _change(self, change: Callable[[_Keys], _Keys]) -> None:
        begun = trio.current_time()
        keys = await self._document.update(lambda old: tuple(change(_by_name(old)).values()))
        self._keys, self._read_at = _by_name(keys), begun


def _by_name(keys: Sequence[KeyEncryptionKey]) -> _Keys:
    return {key.name: key for key in keys}


def open_secrets(document: bytes, master_keys: Collection[bytes]) -> dict[bytes, bytes]:
    """Returns, by id, all secrets in the stored document that one of these master keys can decrypt."""
    opened = {}
    for secret in (secret for key in _decoder.decode(document) for secret in key.secrets):
        for master_key in master_keys:
            with suppress(SealedError):
                opened[secret.secret_id] = bytes.fromhex(
                    unseal(secret.sealed, master_key).secret_key
                )
    return opened


def _require(keys: _Keys, name: str) -> _Keys:
    if name not in keys or name == PLAIN:
        raise NotFoundError(KIND, name)
    return keys
