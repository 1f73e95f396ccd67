"""Manages accounts, users, access keys and policies, and notifies the peers of each change.

A change is one compare-and-set on one register. Once it is acknowledged, it takes effect immediately on every node that
received the notification, and on all other nodes when their lease expires (ADR 9).
"""

from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress

import msgspec
import trio
from msgspec.structs import replace

from cluster.access.credentials import AccessKeyLookup
from cluster.access.records import (
    ACCOUNTS,
    BUILT_IN_POLICIES,
    KEYS,
    MAX_DOCUMENT,
    MAX_POLICIES,
    POLICIES,
    ROOT,
    USERS,
    AccessKey,
    Account,
    Policy,
    R,
    Record,
    User,
    account_name,
    check_account_name,
    check_name,
    document_name,
    is_name,
    key_name,
    policy_name,
    tag_key_id,
    user_name,
)
from cluster.access.registers import list_records, read_record, remove_record, write_record
from cluster.base.clock import Ballot
from cluster.base.errors import (
    ConfigError,
    ExistsError,
    NotFoundError,
    OutcomeUnknownError,
    PreconditionError,
    UnavailableError,
)
from cluster.base.ids import DEFAULT_ACCOUNT, principal_id
from cluster.base.runtime import Runtime
from cluster.drives.remote.node import CALL_ERRORS, RemoteNode
from cluster.metadata.table import Table
from cluster.state.secrets import KeyPair, Vault, draw_key_pair

_MAX_TRIES = 8
Notify = Callable[[Sequence[bytes]], Awaitable[None]]


async def notify_no_peers(_names: Sequence[bytes]) -> None:
    """Does nothing. It is the `notify` callback of a node without peers."""


def notify_peers(peers: Callable[[], Iterable[RemoteNode]]) -> Notify:
    """Returns a `notify` callback that invalidates the registers on all reachable peers concurrently.

    Unreachable peers read the registers again when their lease expires.
    """

    async def notify(names: Sequence[bytes]) -> None:
        async with trio.open_nursery() as nursery:
            for peer in peers():
                if peer.is_up:
                    nursery.start_soon(_notify_peer, peer, names)

    return notify


async def _notify_peer(peer: RemoteNode, names: Sequence[bytes]) -> None:
    with suppress(*CALL_ERRORS):
        await peer.invalidate_documents(names)


class AccessChanged(msgspec.Struct, frozen=True):
    """The event that an account, user, access key or policy was changed. It contains no secrets."""

    register: str
    certain: bool  # False if the outcome of the change is unknown


class Directory:
    """The operations that create, modify, list and remove accounts, users, access keys and policies.

    Every asynchronous method may raise QuorumError, in which case nothing has changed, or OutcomeUnknownError.
    """

    def __init__(
        self, *, table: Table, runtime: Runtime, vault: Vault, credentials: AccessKeyLookup,
        notify: Notify = notify_no_peers,
    ) -> None:  # fmt: skip
        self._table, self._runtime, self._vault = table, runtime, vault
        self._credentials, self._notify = credentials, notify

    # -- accounts

    async def create_account(self, name: str) -> None:
        """Creates an account. Raises ConfigError for an invalid name, and ExistsError for one that is taken."""
        exists = f"account {name} exists"
        if name == DEFAULT_ACCOUNT:
            raise ExistsError(exists)
        account = Account(
            name=check_account_name(name),
            created_ms=self._runtime.wall_ms(),
            account_id=self._runtime.rng.randbytes(16),
        )
        await self._create(account, exists)

    async def accounts(self) -> Sequence[Account]:
        """Returns all accounts except the built-in one, sorted by name."""
        return await list_records(self._table, ACCOUNTS, Account)

    async def has_account(self, name: str) -> bool:
        """Returns whether an account with this name exists."""
        return await self.find_id(name, "") is not None

    async def find_id(self, account: str, user: str) -> str | None:
        """Returns the id of an account's user, or of the account itself if `user` is empty, or None if not found."""
        if not is_name(user or account):
            return None
        if user:
            member = await read_record(self._table, user_name(user), User)
            if member is None or member[0].account != account:
                return None
            return principal_id(user, member[0].user_id)
        if account == DEFAULT_ACCOUNT:
            return account
        found = await read_record(self._table, account_name(account), Account)
        return None if found is None else principal_id(account, found[0].account_id)

    async def remove_account(self, name: str) -> None:
        """Removes an account. The caller must have checked that it has no buckets.

        A user or bucket that is added to the account concurrently keeps working, and can be removed after the account
        has been created again.

        Raises:
            NotFoundError: There is no such account.
            ConfigError: The account is built in, or still has users.
        """
        if name == DEFAULT_ACCOUNT:
            raise ConfigError(f"account {name} is built in")
        users = [user.name for user in await self.users() if user.account == name]
        if users:
            raise ConfigError(f"account {name} has {_abbreviate(users)}: remove the users first")
        await self._remove(account_name(name), Account)

    # -- users

    async def add_user(
        self, name: str, policies: Sequence[str] = (), account: str = DEFAULT_ACCOUNT
    ) -> User:
        """Creates a user. User names are unique across all accounts.

        Raises:
            ConfigError: The name is invalid, or there are too many policies.
            ExistsError: The name is taken.
            NotFoundError: The account or one of the policies does not exist.
        """
        account_id = b""
        if account != DEFAULT_ACCOUNT:
            account_id = (await self._read(account_name(account), Account))[0].account_id
        user = User(
            name=check_name("user", name), user_id=self._runtime.rng.randbytes(16), disabled=False,
            policies=_policies(policies), created_ms=self._runtime.wall_ms(), account=account,
            account_id=account_id,
        )  # fmt: skip
        for policy in user.policies:
            await self._require_policy(policy)
        await self._create(user, f"user {name} exists")
        return user

    async def users(self) -> Sequence[User]:
        """Lists all users by name."""
        return await list_records(self._table, USERS, User)

    async def set_user_disabled(self, name: str, *, disabled: bool) -> None:
        """Disables or enables a user. All keys of a disabled user are refused. Raises NotFoundError("user")."""
        await self._change(user_name(name), User, lambda user: replace(user, disabled=disabled))

    async def attach(self, name: str, policy: str) -> None:
        """Attaches a policy to a user. Raises NotFoundError if either is missing, or ConfigError at MAX_POLICIES."""
        await self._require_policy(policy)
        await self._change(
            user_name(name), User,
            lambda user: replace(user, policies=_policies([*user.policies, policy])),
        )  # fmt: skip

    async def detach(self, name: str, policy: str) -> None:
        """Detaches a policy from a user. Raises NotFoundError if the user is missing or does not have the policy."""

        def without(user: User) -> User:
            if policy not in user.policies:
                raise NotFoundError("policy", f"{policy} of user {name}")
            return replace(user, policies=tuple(p for p in user.policies if p != policy))

        await self._change(user_name(name), User, without)

    async def remove_user(self, name: str) -> None:
        """Removes a user and then its access keys, which stop working as soon as the user is removed.

        Raises:
            NotFoundError: There is no such user.
        """
        user = await self._remove(user_name(name), User)
        try:
            for key in await self.keys():
                if key.user_id == user.user_id:
                    with suppress(NotFoundError):
                        await self._remove(key_name(key.key_id), AccessKey, notify=False)
        except UnavailableError as error:
            raise OutcomeUnknownError(
                f"user {name} is gone, and its keys are refused; some are still listed: {error}"
            ) from error

    # -- access keys

    async def create_key(self, user: str) -> KeyPair:
        """Creates a key pair for a user. Its secret cannot be retrieved later. Raises NotFoundError("user")."""
        found, _ = await self._read(user_name(user), User)
        pair = draw_key_pair(self._runtime.rng)
        pair = KeyPair(
            access_key=tag_key_id(pair.access_key, self._vault.key), secret_key=pair.secret_key
        )
        key = AccessKey(
            key_id=pair.access_key, sealed=self._vault.seal(pair, self._runtime.rng), user=found.name,
            user_id=found.user_id, disabled=False, created_ms=self._runtime.wall_ms(),
        )  # fmt: skip
        await self._create(key, f"key {key.key_id} exists")
        return pair

    async def rotate_key(self, key_id: str) -> KeyPair:
        """Replaces the secret of an access key. Raises NotFoundError("access key")."""
        secret = draw_key_pair(self._runtime.rng).secret_key
        pair = KeyPair(access_key=key_id, secret_key=secret)
        sealed = self._vault.seal(pair, self._runtime.rng)
        await self._change(key_name(key_id), AccessKey, lambda key: replace(key, sealed=sealed))
        return pair

    def has_secret(self, key: AccessKey) -> bool:
        """Returns whether the key's secret can be decrypted, which it cannot if its master key was lost."""
        return self._vault.can_open(key.sealed)

    async def keys(self) -> Sequence[AccessKey]:
        """Lists all access keys by id."""
        return await list_records(self._table, KEYS, AccessKey)

    async def set_key_disabled(self, key_id: str, *, disabled: bool) -> None:
        """Disables or enables an access key. Raises NotFoundError("access key")."""
        await self._change(key_name(key_id), AccessKey, lambda key: replace(key, disabled=disabled))

    async def remove_key(self, key_id: str) -> None:
        """Removes an access key. Raises NotFoundError("access key")."""
        await self._remove(key_name(key_id), AccessKey)

    # -- the root key pair

    async def rotate_root(self) -> KeyPair:
        """Replaces the root key pair with a random one. The old pair stops working like a removed key."""
        pair = draw_key_pair(self._runtime.rng)
        await self.write_root(self._vault.seal(pair, self._runtime.rng))
        return pair

    async def write_root(self, sealed: bytes) -> None:
        """Stores an encrypted root key pair, overwriting any concurrent change."""
        try:
            await self._table.write_document(ROOT, sealed)
        except OutcomeUnknownError:
            await self._announce(ROOT, certain=False)
            raise
        await self._announce(ROOT)

    # -- policies

    async def set_policy(self, name: str, document: str) -> None:
        """Creates or replaces a policy. The caller must have validated the document.

        Raises:
            ConfigError: The name is invalid or built in, or the document exceeds MAX_DOCUMENT bytes.
        """
        if name in BUILT_IN_POLICIES:
            raise ConfigError(f"policy {name} is built in")
        if len(document.encode()) > MAX_DOCUMENT:
            raise ConfigError(f"policy {name}: more than {MAX_DOCUMENT} bytes")
        policy = Policy(name=check_name("policy", name), document=document)
        for _ in range(_MAX_TRIES):
            found = await read_record(self._table, document_name(policy), Policy)
            try:
                return await self._write(policy, None if found is None else found[1])
            except PreconditionError:
                continue
        raise UnavailableError(f"policy {name} is being changed concurrently: try again")

    async def policy(self, name: str) -> str:
        """Reads the document of a stored policy. Raises NotFoundError("policy")."""
        found, _ = await self._read(policy_name(name), Policy)
        return found.document

    async def policies(self) -> Sequence[Policy]:
        """Lists the stored policies by name."""
        return await list_records(self._table, POLICIES, Policy)

    async def remove_policy(self, name: str) -> None:
        """Removes a policy.

        A user to whom the policy is attached concurrently is denied everything until it is detached, because the
        missing policy may have contained a Deny.

        Raises:
            NotFoundError: There is no such policy.
            ConfigError: The policy is built in, or still attached to users.
        """
        if name in BUILT_IN_POLICIES:
            raise ConfigError(f"policy {name} is built in")
        holders = [user.name for user in await self.users() if name in user.policies]
        if holders:
            raise ConfigError(f"policy {name} is attached to {_abbreviate(holders)}: detach it")
        await self._remove(policy_name(name), Policy)

    async def _require_policy(self, name: str) -> None:
        if name not in BUILT_IN_POLICIES:
            await self._read(policy_name(name), Policy)

    # -- one register

    async def _read(self, name: bytes, kind: type[R]) -> tuple[R, Ballot]:
        found = await read_record(self._table, name, kind)
        if found is None:
            what, _, own = name.decode().removeprefix("access/").partition("/")
            raise NotFoundError("access key" if kind is AccessKey else what, own)
        return found

    async def _create(self, record: Record, otherwise: str) -> None:
        try:
            await self._write(record, None)
        except PreconditionError:
            raise ExistsError(otherwise) from None

    async def _change(self, name: bytes, kind: type[R], change: Callable[[R], R]) -> None:
        for _ in range(_MAX_TRIES):
            record, version_ballot = await self._read(name, kind)
            try:
                return await self._write(change(record), version_ballot)
            except PreconditionError:
                continue  # another request has changed the record
        raise UnavailableError(f"{name.decode()} is being changed concurrently: try again")

    async def _remove(self, name: bytes, kind: type[R], *, notify: bool = True) -> R:
        """Removes a record. Notifying the peers can be skipped if the record no longer has any effect."""
        for _ in range(_MAX_TRIES):
            record, version_ballot = await self._read(name, kind)
            try:
                await remove_record(self._table, name, version_ballot)
            except PreconditionError:
                continue
            except OutcomeUnknownError:
                await self._announce(name, certain=False)
                raise
            if notify:
                await self._announce(name)
            else:
                self._credentials.invalidate([name])
            return record
        raise UnavailableError(f"{name.decode()} is being changed concurrently: try again")

    async def _write(self, record: Record, over: Ballot | None) -> None:
        try:
            await write_record(self._table, record, over)
        except OutcomeUnknownError:
            await self._announce(document_name(record), certain=False)
            raise
        await self._announce(document_name(record))

    async def _announce(self, name: bytes, *, certain: bool = True) -> None:
        """Invalidates a register here and on the peers. After one lease it stops waiting, as their copies expire."""
        self._runtime.emit(AccessChanged(name.decode(), certain))
        self._credentials.invalidate([name])
        with trio.move_on_after(self._credentials.leases.settings.lease):
            await self._notify([name])


def _abbreviate(names: Sequence[str]) -> str:
    return ", ".join(names[:5]) + (", …" if len(names) > 5 else "")


def _policies(names: Sequence[str]) -> tuple[str, ...]:
    distinct = tuple(sorted(set(names)))
    if len(distinct) > MAX_POLICIES:
        raise ConfigError(f"at most {MAX_POLICIES} policies per user")
    return distinct
