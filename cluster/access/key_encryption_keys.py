"""The cluster's key-encryption keys, which encrypt the per-object keys of encrypted objects.

They are stored in one system register, encrypted with the master key. A key has a name and any number of secrets. New
objects use the newest secret, and older secrets are kept for existing objects. The keys in `AUTOMATIC` are created on
first use. All others are created by operators, who can also disable and delete them.

A rotation of the master key gives every key a new secret, because the holder of the old master key may know the others.
"""

from collections.abc import Callable, Collection, Sequence
from contextlib import suppress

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
from cluster.metadata.register_client import RegisterClient
from cluster.state.secrets import KeyPair, MasterKeys, Vault, is_sealed_with, seal, unseal

PLAIN = ""  # the key used when the client does not specify one
AUTOMATIC = frozenset({PLAIN, "aws/s3"})  # "aws/s3" is the alias of S3's default KMS key
KIND = "encryption key"  # for NotFoundError
KEY_ENCRYPTION_KEYS_DOCUMENT = b"key-encryption-keys"
_MAX_KEYS = 1000
_MAX_ROTATED_BYTES = 3 << 20  # of the register before a rotation, which adds up to 400 KiB
# The bounds of the waiting period before a deletion are those of AWS KMS.
MIN_DELETION_DAYS = 7
MAX_DELETION_DAYS = 30
_DAY_MS = 86_400_000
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
    delete_ms: int | None = None  # when its waiting period ends; it is disabled meanwhile


type _Keys = dict[str, KeyEncryptionKey]
_decoder = msgspec.msgpack.Decoder(tuple[KeyEncryptionKey, ...])


class KeyEncryptionKeys:
    """Looks up, creates and modifies key-encryption keys. Decrypted secrets are cached."""

    def __init__(self, registers: RegisterClient, vault: Vault, runtime: Runtime) -> None:
        self._document: Document[tuple[KeyEncryptionKey, ...]] = Document(
            registers, KEY_ENCRYPTION_KEYS_DOCUMENT, _decoder, ()
        )
        self._vault = vault
        self._runtime = runtime
        self._keys: _Keys = {}
        self._decrypted: dict[bytes, bytes] = {}  # secrets by their ids
        self._unusable: set[bytes] = set()  # the ids of those that must not encrypt
        # The master keys for which `_decrypted` and `_unusable` are valid. Both are cleared when these change.
        self._master_keys: MasterKeys | None = None
        # The master keys that were held when the last read began. The document is read again when these change.
        self._read_with: MasterKeys | None = None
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

        There is one for each master key that the cluster has had. The first is the one that encrypts.
        """
        newest_id, newest = await self.current()
        others = [
            self._decrypted[secret.secret_id]
            for secret in reversed(self._keys[PLAIN].secrets)
            if secret.secret_id != newest_id and self._decrypt(secret)
        ]
        return [newest, *others]

    async def _newest(self, name: str) -> bytes | None:
        """Returns the id of the key's newest secret that may encrypt, or None if it has none."""
        key = await self._find_key(name)
        if key is None:
            return None
        for secret in reversed(key.secrets):
            if self._may_encrypt(secret):
                return secret.secret_id
        return None

    async def find(self, secret_id: bytes, name: str = PLAIN) -> bytes:
        """Returns the secret with this id of the key `name`, to decrypt an object. Raises the errors of `current`."""
        if await self._has_secret(secret_id, name):
            return self._decrypted[secret_id]
        await self._read()  # another node may have just created it
        if await self._has_secret(secret_id, name):
            return self._decrypted[secret_id]
        secrets = self._keys[name].secrets if name in self._keys else ()
        is_stored = any(secret.secret_id == secret_id for secret in secrets)
        if not is_stored and name not in AUTOMATIC:
            raise NotFoundError(KIND, name)  # it was deleted, and its name was used again
        raise SealedError(
            "the key-encryption key of this object was encrypted with a master key that is lost"
        )

    async def _has_secret(self, secret_id: bytes, name: str) -> bool:
        """Returns whether a key has this secret, and it can be decrypted. If so, it is in `_decrypted` afterwards."""
        key = await self._find_key(name)
        return key is not None and any(
            secret.secret_id == secret_id and self._decrypt(secret) for secret in key.secrets
        )

    def draw(self, count: int) -> bytes:
        """Returns `count` random bytes for use as a key."""
        return self._runtime.rng.randbytes(count)

    async def _find_key(self, name: str) -> KeyEncryptionKey | None:
        """Returns an enabled key, or None for an automatic key that has not been created yet.

        It reads the register first if the cached keys are too old. Raises NotFoundError, DisabledError,
        UnavailableError.
        """
        asked_at = trio.current_time()
        if self._is_outdated(name, asked_at):
            async with self._reading:
                if self._is_outdated(name, asked_at):
                    await self._read()
                # A rotation may have changed the master keys during that read.
                while self._read_with is not self._held_master_keys():
                    await self._read()
        key = self._keys.get(name)
        if key is None and name not in AUTOMATIC:
            raise NotFoundError(KIND, name)
        if key is not None and key.disabled:
            state = "disabled" if key.delete_ms is None else "pending deletion"
            raise DisabledError(f"encryption key {name} is {state}")
        return key

    def _is_outdated(self, name: str, asked_at: float) -> bool:
        """Returns whether the register must be read for a request that arrived at `asked_at`.

        The time of the request counts, so that one slow read serves all requests that were waiting when it began.
        """
        if self._read_with is not self._held_master_keys():
            return True
        is_known = name == PLAIN and name in self._keys  # the default key cannot be disabled
        return not is_known and asked_at >= self._read_at + _FRESH_SECONDS

    def _held_master_keys(self) -> MasterKeys | None:
        """Returns the master keys of this process, or None before they are loaded. A change yields a new object."""
        return self._vault.keys if self._vault.is_open else None

    def _may_encrypt(self, secret: _Secret) -> bool:
        """Returns whether a secret can be decrypted, and does not depend on a rotation that may yet be cancelled."""
        return self._decrypt(secret) and secret.secret_id not in self._unusable

    def _decrypt(self, secret: _Secret) -> bool:
        """Decrypts and caches a secret, and returns whether that succeeded."""
        held = self._held_master_keys()
        if held is not self._master_keys:
            self._master_keys = held
            self._decrypted = {}
            self._unusable = set()
        if held is not None and secret.secret_id not in self._decrypted:
            with suppress(SealedError):
                opened = held.unseal(secret.sealed).secret_key
                self._decrypted[secret.secret_id] = bytes.fromhex(opened)
                if is_sealed_with(secret.sealed, held.pending):  # its rotation may be cancelled
                    self._unusable.add(secret.secret_id)
        return secret.secret_id in self._decrypted

    # -- for operators

    async def list(self) -> Sequence[KeyEncryptionKey]:
        """Returns all keys except the default key, sorted by name."""
        await self._read()
        return [self._keys[name] for name in sorted(self._keys) if name != PLAIN]

    async def has_secrets(self) -> bool:
        """Returns whether the master key protects any secret, so that objects may be encrypted with it."""
        keys = await self._document.read()  # not cached, or a new key would be unknown for a second
        return any(self._decrypt(secret) for key in keys for secret in key.secrets)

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

        def add_secret(keys: _Keys) -> _Keys:
            _require(keys, name)
            return self._with_secret(keys, name)

        await self._change(add_secret)

    async def set_disabled(self, name: str, *, disabled: bool) -> None:
        """Disables or enables a key. Raises NotFoundError or UnavailableError."""

        def toggle(keys: _Keys) -> _Keys:
            key = _require(keys, name)
            if key.delete_ms is not None and not disabled:
                raise ConfigError(
                    f"encryption key {name} is pending deletion: run `storectl encryption-key cancel-deletion` first"
                )
            return keys | {name: replace(key, disabled=disabled)}

        await self._change(toggle)

    async def schedule_deletion(self, name: str, days: int) -> int:
        """Disables a key, and returns when it will be deleted. Raises ConfigError, NotFoundError, UnavailableError."""
        if not MIN_DELETION_DAYS <= days <= MAX_DELETION_DAYS:
            raise ConfigError(
                f"the waiting period must be {MIN_DELETION_DAYS} to {MAX_DELETION_DAYS} days"
            )
        if name in AUTOMATIC:
            raise ConfigError(f"encryption key {name} is a default, and cannot be deleted")
        delete_ms = self._runtime.wall_ms() + days * _DAY_MS

        def schedule(keys: _Keys) -> _Keys:
            key = _require(keys, name)
            return keys | {name: replace(key, disabled=True, delete_ms=delete_ms)}

        await self._change(schedule)
        return delete_ms

    async def cancel_deletion(self, name: str) -> None:
        """Keeps a key, which stays disabled. Raises NotFoundError or UnavailableError."""
        await self._change(
            lambda keys: keys | {name: replace(_require(keys, name), delete_ms=None)}
        )

    async def delete_due(self, now_ms: int) -> Sequence[str]:
        """Deletes the keys whose waiting period has ended, and returns their names. Raises UnavailableError."""
        due: Sequence[str] = ()

        def delete(keys: _Keys) -> _Keys:
            nonlocal due
            due = [
                key.name
                for key in keys.values()
                if key.delete_ms is not None and key.delete_ms <= now_ms
            ]
            return {name: key for name, key in keys.items() if name not in due}

        await self._change(delete)
        return due

    # -- for a rotation of the master key

    async def prepare_for(self, master_key: bytes) -> None:
        """Adds a secret to the default key that is used once `master_key` is current. Raises ConfigError if it is full.

        The default key is not read again for each request. This way, a process knows the secret as soon as it holds
        the new master key, and so before any other process encrypts an ETag with it.
        """

        def add(keys: _Keys) -> _Keys:
            if len(msgspec.msgpack.encode(keys)) > _MAX_ROTATED_BYTES:
                raise ConfigError(
                    "the encryption keys have too many secrets: delete unused keys first"
                )
            return self._with_secret(self._with_first_secret(keys, PLAIN), PLAIN, master_key)

        await self._change(add)

    async def rewrap(self) -> None:
        """Encrypts all secrets with the current master key, and adds one to each key that would use an old secret."""

        def rewrap(keys: _Keys) -> _Keys:
            previous = self._vault.keys.previous
            return {name: self._rewrap_key(key, previous) for name, key in keys.items()}

        await self._change(rewrap)

    def _rewrap_key(self, key: KeyEncryptionKey, previous: bytes | None) -> KeyEncryptionKey:
        """Encrypts a key's secrets with the current master key, and adds one if `previous` protected the newest."""
        newest = next(filter(self._decrypt, reversed(key.secrets)), None)
        secrets = tuple(
            replace(secret, sealed=self._vault.rewrap(secret.sealed, self._runtime.rng))
            for secret in key.secrets
        )
        rewrapped = replace(key, secrets=secrets)
        if newest is None or not is_sealed_with(newest.sealed, previous):
            return rewrapped
        # The holder of the previous master key may know the newest secret.
        return self._with_secret({key.name: rewrapped}, key.name)[key.name]

    def _with_first_secret(self, keys: _Keys, name: str) -> _Keys:
        """Adds a secret unless another node already has, because all nodes must encrypt ETags identically."""
        if name in keys and any(map(self._may_encrypt, keys[name].secrets)):
            return keys
        return self._with_secret(keys, name)

    def _with_secret(self, keys: _Keys, name: str, master_key: bytes | None = None) -> _Keys:
        """Returns the keys with a new random secret for the key `name`, which is created if it does not exist.

        The secret is encrypted with `master_key`, or by default with the current one.
        """
        rng = self._runtime.rng
        secret_id = rng.randbytes(8)
        secret = rng.randbytes(32)
        pair = KeyPair(access_key=secret_id.hex(), secret_key=secret.hex())
        made = _Secret(secret_id, seal(pair, master_key or self._vault.key, rng))
        key = keys.get(name)
        if key is None:
            now_ms = self._runtime.wall_ms()
            key = KeyEncryptionKey(name, disabled=False, created_ms=now_ms, secrets=())
        return keys | {name: replace(key, secrets=(*key.secrets, made))}

    # -- the document

    async def _read(self) -> None:
        begun = trio.current_time()
        held = self._held_master_keys()
        self._keep(await self._document.read(), begun, held)

    async def _change(self, change: Callable[[_Keys], _Keys]) -> None:
        """Replaces the stored keys by what `change` returns for them, and caches the result. See Document.update."""
        begun = trio.current_time()
        held = self._held_master_keys()
        keys = await self._document.update(lambda old: tuple(change(_by_name(old)).values()))
        self._keep(keys, begun, held)

    def _keep(
        self, keys: Sequence[KeyEncryptionKey], begun: float, held: MasterKeys | None
    ) -> None:
        """Caches the result of a read or a write, and forgets the decrypted secrets of keys that were deleted.

        That operation started at the Trio time `begun`, when this process had the master keys `held`.
        """
        before = self._keys
        self._keys = _by_name(keys)
        self._read_at = begun
        self._read_with = held
        for name in before.keys() - self._keys.keys():
            for secret in before[name].secrets:
                self._decrypted.pop(secret.secret_id, None)


def _by_name(keys: Sequence[KeyEncryptionKey]) -> _Keys:
    return {key.name: key for key in keys}


def open_secrets(document: bytes, master_keys: Collection[bytes]) -> dict[bytes, bytes]:
    """Returns, by id, all secrets in the stored document that one of these master keys can decrypt."""
    opened = {}
    secrets = [secret for key in _decoder.decode(document) for secret in key.secrets]
    for secret in secrets:
        for master_key in master_keys:
            with suppress(SealedError):
                pair = unseal(secret.sealed, master_key)
                opened[secret.secret_id] = bytes.fromhex(pair.secret_key)
    return opened


def _require(keys: _Keys, name: str) -> KeyEncryptionKey:
    """Returns a key that operators may change, which the default key is not. Raises NotFoundError."""
    if name not in keys or name == PLAIN:
        raise NotFoundError(KIND, name)
    return keys[name]
