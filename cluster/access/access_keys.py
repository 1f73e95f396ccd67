"""Manages the access keys of users, and the root key pair."""

from collections.abc import Callable, Sequence

from msgspec.structs import replace

from cluster.access.editor import RecordEditor
from cluster.access.records import (
    KEYS,
    ROOT,
    AccessKey,
    User,
    check_given_key,
    check_policy_size,
    is_key_id,
    key_name,
    tag_key_id,
    user_name,
)
from cluster.access.registers import find_record, list_records
from cluster.base.clock import Ballot
from cluster.base.errors import (
    ConfigError,
    ExistsError,
    OutcomeUnknownError,
    PreconditionError,
    UnavailableError,
)
from cluster.register.mutations import HeadIs
from cluster.state.secrets import KeyPair, draw_key_pair, identify_sealed, unseal

_ROOT_RACED = "the root key pair is being changed concurrently: try again"
_MAX_TRIES = 8


class AccessKeys:
    """The operations on access keys. The coroutines raise the errors of RecordEditor."""

    def __init__(self, editor: RecordEditor) -> None:
        self._editor = editor

    async def create(
        self,
        user: str,
        *,
        access_key: str = "",
        secret: str = "",
        expires_ms: int | None = None,
        policy: str = "",
    ) -> KeyPair:
        """Creates a key pair for a user. An id or a secret that is not given is drawn at random.

        `policy` is a document that narrows the user's permissions. The caller must have validated it.

        Raises:
            NotFoundError: There is no such user.
            ConfigError: The id or the secret cannot be used, or the expiry has passed.
            ExistsError: The id is taken.
        """
        owner, _ = await self._editor.read(user_name(user), User)
        rng = self._editor.runtime.rng
        now = self._editor.runtime.wall_ms()
        drawn = draw_key_pair(rng)
        pair = KeyPair(
            access_key=access_key or tag_key_id(drawn.access_key, self._editor.vault.key),
            secret_key=secret or drawn.secret_key,
        )
        check_given_key(pair.access_key, pair.secret_key)
        if expires_ms is not None and expires_ms <= now:
            raise ConfigError("the expiry of a new access key must be in the future")
        if access_key and await self.is_root(access_key):
            raise ExistsError(f"key {access_key} is the root access key")
        key = AccessKey(
            key_id=pair.access_key,
            sealed=self._editor.vault.seal(pair, rng),
            user=owner.name,
            user_id=owner.user_id,
            disabled=False,
            created_ms=now,
            expires_ms=expires_ms,
            policy=check_policy_size("of the key", policy),
            generation=rng.randbytes(8),
        )
        await self._editor.create(key, f"key {key.key_id} exists")
        return pair

    async def rotate(self, key_id: str, secret: str = "") -> KeyPair:
        """Replaces the secret of an access key, by default with a random one. Raises NotFoundError, ConfigError."""
        rng = self._editor.runtime.rng
        pair = KeyPair(access_key=key_id, secret_key=secret or draw_key_pair(rng).secret_key)
        if secret:
            check_given_key(key_id, secret)
        sealed = self._editor.vault.seal(pair, rng)
        generation = rng.randbytes(8)
        await self._editor.change(
            key_name(key_id),
            AccessKey,
            lambda key: replace(key, sealed=sealed, generation=generation),
        )
        return pair

    async def limit(self, key_id: str, *, expires_ms: int | None, policy: str) -> None:
        """Replaces the expiry and the narrowing policy of an access key. Any change ends its sessions for good.

        Raises NotFoundError or ConfigError.
        """

        def limited(key: AccessKey) -> AccessKey:
            if (key.expires_ms, key.policy) == (expires_ms, policy):
                return key
            generation = self._editor.runtime.rng.randbytes(8)
            return replace(key, expires_ms=expires_ms, policy=policy, generation=generation)

        check_policy_size("of the key", policy)
        await self._editor.change(key_name(key_id), AccessKey, limited)

    def has_secret(self, key: AccessKey) -> bool:
        """Returns whether the key's secret can be decrypted, which it cannot if its master key was lost."""
        return self._editor.vault.can_open(key.sealed)

    async def find(self, key_id: str) -> AccessKey | None:
        """Returns the access key with this id, if there is one."""
        if not is_key_id(key_id):
            return None
        return await find_record(self._editor.registers, key_name(key_id), AccessKey)

    async def list(self) -> Sequence[AccessKey]:
        """Lists all access keys by id."""
        return await list_records(self._editor.registers, KEYS, AccessKey)

    async def set_disabled(self, key_id: str, *, disabled: bool) -> None:
        """Disables or enables an access key. Disabling ends its sessions for good. Raises NotFoundError."""

        def switched(key: AccessKey) -> AccessKey:
            generation = self._editor.runtime.rng.randbytes(8) if disabled else key.generation
            return replace(key, disabled=disabled, generation=generation)

        await self._editor.change(key_name(key_id), AccessKey, switched)

    async def remove(self, key_id: str) -> None:
        """Removes an access key. Raises NotFoundError("access key")."""
        await self._editor.remove(key_name(key_id), AccessKey)

    # -- the root key pair

    async def rotate_root(self, *, replaces: bytes | None = None) -> KeyPair:
        """Replaces the root key pair with a random one, as `write_root` does. The old pair ends like a removed key."""
        pair = draw_key_pair(self._editor.runtime.rng)
        sealed = self._editor.vault.seal(pair, self._editor.runtime.rng)
        await self.write_root(sealed, replaces=replaces)
        return pair

    async def write_root(self, sealed: bytes, *, replaces: bytes | None = None) -> None:
        """Stores an encrypted root key pair.

        `replaces` is the encrypted pair that the caller has read. If it is given, and another pair has taken its place
        since then, this raises UnavailableError.
        """

        def change(stored: bytes) -> bytes:
            if replaces is not None and identify_sealed(stored) != identify_sealed(replaces):
                raise UnavailableError(_ROOT_RACED)
            return sealed

        await self._change_root(change)

    async def rewrap_root(self) -> None:
        """Encrypts the root key pair with the current master key, if the previous one has encrypted it."""
        await self._change_root(lambda stored: stored)

    async def check_master_key(self) -> None:
        """Raises SealedError unless this process's master key is the cluster's, which decrypts the root key pair."""
        sealed, _ = await self._read_root()
        unseal(sealed, self._editor.vault.key)

    async def _read_root(self) -> tuple[bytes, Ballot | None]:
        """Returns the encrypted root key pair and its version ballot, or b"" and None if there is no pair yet."""
        stored = await self._editor.registers.read_document(ROOT)
        if stored is None:
            return b"", None
        sealed, version = stored
        return sealed, version.version_ballot

    async def is_root(self, access_key: str) -> bool:
        """Returns whether this is the id of the root key pair."""
        sealed, ballot = await self._read_root()
        return ballot is not None and self._editor.vault.unseal(sealed).access_key == access_key

    async def _change_root(self, change: Callable[[bytes], bytes]) -> None:
        """Replaces the encrypted root key pair by what `change` returns for it, under the current master key.

        This is a compare-and-set, so that a slow write with an old master key cannot undo the rewrapping.
        """
        editor = self._editor
        for _ in range(_MAX_TRIES):
            old, ballot = await self._read_root()
            new = editor.vault.rewrap(change(old), editor.runtime.rng)
            if new == old:
                return
            try:
                await editor.registers.write_document(
                    ROOT, new, expect=(HeadIs(version_ballot=ballot),)
                )
            except PreconditionError:
                continue
            except OutcomeUnknownError:
                await editor.announce(ROOT, certain=False)
                raise
            await editor.announce(ROOT)
            return
        raise UnavailableError(_ROOT_RACED)
