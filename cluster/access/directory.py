"""Manages accounts, users, groups and policies."""

from collections.abc import Callable, Sequence
from contextlib import suppress

from msgspec.structs import replace

from cluster.access.access_keys import AccessKeys
from cluster.access.credentials import AccessKeyLookup
from cluster.access.editor import Notify, RecordEditor, notify_no_peers
from cluster.access.records import (
    ACCOUNTS,
    BUILT_IN_POLICIES,
    GROUPS,
    LDAP_GRANTS,
    MAX_DOCUMENT,
    MAX_GROUPS,
    MAX_POLICIES,
    NO_DETAILS,
    POLICIES,
    PROVIDERS,
    USERS,
    AccessKey,
    Account,
    Details,
    LdapGrants,
    LdapLink,
    Policy,
    Provider,
    Providers,
    Role,
    User,
    UserGroup,
    account_name,
    check_account_name,
    check_name,
    check_policy_size,
    group_name,
    is_name,
    key_name,
    link_name,
    policy_name,
    register_of,
    role_name,
    sorted_names,
    user_name,
)
from cluster.access.registers import find_record, list_records
from cluster.access.roles import Roles
from cluster.base.errors import (
    ConfigError,
    ExistsError,
    NotFoundError,
    OutcomeUnknownError,
    UnavailableError,
)
from cluster.base.ids import DEFAULT_ACCOUNT, LDAP_USER, ROLE_MARK, principal_id
from cluster.base.runtime import Runtime
from cluster.metadata.register_client import RegisterClient
from cluster.state.secrets import Vault

WithPolicies = User | UserGroup | Role
_NOUNS = {User: "user", UserGroup: "group", Role: "role"}


class Directory:
    """The operations that create, modify, list and remove accounts, users, groups and policies.

    Those on keys are in `access_keys`, and those on roles in `roles`.

    Every asynchronous method may raise QuorumError, in which case nothing has changed, or OutcomeUnknownError.
    """

    def __init__(
        self,
        *,
        registers: RegisterClient,
        runtime: Runtime,
        vault: Vault,
        credentials: AccessKeyLookup,
        notify: Notify = notify_no_peers,
    ) -> None:
        self._registers = registers
        self._runtime = runtime
        self.editor = RecordEditor(registers, runtime, vault, credentials, notify)
        self.roles = Roles(self.editor)
        self.access_keys = AccessKeys(self.editor)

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
        await self.editor.create(account, exists)

    async def accounts(self) -> Sequence[Account]:
        """Returns all accounts except the built-in one, sorted by name."""
        return await list_records(self._registers, ACCOUNTS, Account)

    async def has_account(self, name: str) -> bool:
        """Returns whether an account with this name exists."""
        return await self.find_id(name, "") is not None

    async def find_id(self, account: str, user: str) -> str | None:
        """Returns the id of an account's user, or of the account itself if `user` is empty, or None if not found.

        `user` may also be the result of role_principal.
        """
        if not user:
            return await self._find_account_id(account)
        if user.startswith(ROLE_MARK):
            return await self._find_role_id(account, user)
        member = await self.find_user(user)
        if member is None or member.account != account:
            return None
        return principal_id(user, member.user_id)

    async def _find_account_id(self, name: str) -> str | None:
        if not is_name(name):
            return None
        if name == DEFAULT_ACCOUNT:
            return name
        account = await find_record(self._registers, account_name(name), Account)
        return None if account is None else principal_id(name, account.account_id)

    async def _find_role_id(self, account: str, principal: str) -> str | None:
        """Returns the id of the role that `principal` names, or None unless the account has such a role."""
        name = principal.removeprefix(ROLE_MARK)
        if not is_name(name):
            return None
        role = await find_record(self._registers, role_name(name), Role)
        if role is None or role.account != account:
            return None
        return principal_id(principal, role.role_id)

    async def account_ids(self, names: Sequence[str]) -> tuple[str, ...]:
        """Returns the ids of accounts, to which a permission is bound. Raises NotFoundError."""
        ids = []
        for name in names:
            account_id = await self.find_id(name, "")
            if account_id is None:
                raise NotFoundError("account", name)
            ids.append(account_id)
        return tuple(ids)

    async def remove_account(self, name: str) -> None:
        """Removes an account. The caller must have checked that it has no buckets.

        A user or bucket that is added to the account concurrently keeps working, and can be removed after the account
        has been created again.

        Raises:
            NotFoundError: There is no such account.
            ConfigError: The account is built in, or still has users or roles.
        """
        if name == DEFAULT_ACCOUNT:
            raise ConfigError(f"account {name} is built in")
        users = [user.name for user in await self.users() if user.account == name]
        if users:
            raise ConfigError(f"account {name} has {_abbreviate(users)}: remove the users first")
        roles = [role.name for role in await self.roles.list() if role.account == name]
        if roles:
            raise ConfigError(f"account {name} has {_abbreviate(roles)}: remove the roles first")
        for provider in await self.providers():
            if provider.account == name:
                raise ConfigError(f"the provider {provider.name} uses account {name}: remove it")
        ldap = await self.ldap_grants()
        if ldap is not None and ldap.account == name:
            raise ConfigError(f"the LDAP directory uses account {name}: remove it")
        await self.editor.remove(account_name(name), Account)

    # -- users

    async def add_user(
        self,
        name: str,
        policies: Sequence[str] = (),
        account: str = DEFAULT_ACCOUNT,
        details: Details = NO_DETAILS,
    ) -> User:
        """Creates a user. User names are unique across all accounts.

        Raises:
            ConfigError: The name is invalid, or there are too many policies.
            ExistsError: The name is taken.
            NotFoundError: The account or one of the policies does not exist.
        """
        account_id = b""
        if account != DEFAULT_ACCOUNT:
            owner, _ = await self.editor.read(account_name(account), Account)
            account_id = owner.account_id
        user = User(
            name=check_name("user", name),
            user_id=self._runtime.rng.randbytes(16),
            disabled=False,
            policies=_policies(policies),
            created_ms=self._runtime.wall_ms(),
            account=account,
            account_id=account_id,
            details=details,
        )
        for policy in user.policies:
            await self.require_policy(policy)
        await self.editor.create(user, f"user {name} exists")
        return user

    async def users(self) -> Sequence[User]:
        """Lists all users by name."""
        return await list_records(self._registers, USERS, User)

    async def find_user(self, name: str) -> User | None:
        """Returns the user with this name, if there is one."""
        if not is_name(name.removeprefix(LDAP_USER)):
            return None
        return await find_record(self._registers, user_name(name), User)

    async def set_user_disabled(self, name: str, *, disabled: bool) -> None:
        """Disables or enables a user. Disabling ends its sessions for good. Raises NotFoundError("user")."""

        def switched(user: User) -> User:
            generation = self._runtime.rng.randbytes(8) if disabled else user.generation
            return replace(user, disabled=disabled, generation=generation)

        await self.editor.change(user_name(name), User, switched)

    async def attach(self, name: str, policy: str, kind: type[WithPolicies] = User) -> None:
        """Attaches a policy to a user, group or role. Raises NotFoundError, or ConfigError at MAX_POLICIES."""
        await self.require_policy(policy)
        await self._change_policies(name, kind, lambda policies: _policies([*policies, policy]))

    async def detach(self, name: str, policy: str, kind: type[WithPolicies] = User) -> None:
        """Detaches a policy from a user, group or role. Raises NotFoundError if that is missing or lacks the policy."""

        def without(policies: tuple[str, ...]) -> tuple[str, ...]:
            if policy not in policies:
                raise NotFoundError("policy", f"{policy} of {_NOUNS[kind]} {name}")
            return tuple(other for other in policies if other != policy)

        await self._change_policies(name, kind, without)

    async def _change_policies(
        self,
        name: str,
        kind: type[WithPolicies],
        change: Callable[[tuple[str, ...]], tuple[str, ...]],
    ) -> None:
        """Replaces the names of the policies that are attached to a user, group or role by the result of `change`."""

        def changed(old: WithPolicies) -> WithPolicies:
            return replace(old, policies=change(old.policies))

        await self.editor.change(register_of(kind, name), kind, changed)

    async def set_inline_policy(
        self, kind: type[WithPolicies], name: str, policy: str, document: str | None
    ) -> None:
        """Stores a validated policy in a user, group or role, or removes it if `document` is None.

        Raises:
            NotFoundError: There is no such holder, or no such policy to remove.
            ConfigError: The name is invalid, or the holder's inline policies would exceed their limits.
        """

        def changed(old: WithPolicies) -> WithPolicies:
            by_name = dict(old.inline_policies)
            if document is not None:
                by_name[check_name("policy", policy)] = document
            elif by_name.pop(policy, None) is None:
                raise NotFoundError("inline policy", f"{policy} of {_NOUNS[kind]} {name}")
            titles = sorted_names(by_name, f"inline policies per {_NOUNS[kind]}", MAX_POLICIES)
            if sum(len(text.encode()) for text in by_name.values()) > MAX_DOCUMENT:
                raise ConfigError(
                    f"the inline policies of a {_NOUNS[kind]} may have {MAX_DOCUMENT} bytes together"
                )
            return replace(old, inline_policies=tuple((title, by_name[title]) for title in titles))

        await self.editor.change(register_of(kind, name), kind, changed)

    async def remove_user(self, name: str) -> None:
        """Removes a user and then its access keys, which stop working as soon as the user is removed.

        Raises:
            NotFoundError: There is no such user.
        """
        user = await self.editor.remove(user_name(name), User)
        try:
            for key in await self.access_keys.list():
                if key.user_id == user.user_id:
                    with suppress(NotFoundError):
                        await self.editor.remove(key_name(key.key_id), AccessKey, notify=False)
            if user.ldap is not None:
                with suppress(NotFoundError):
                    await self.editor.remove(link_name(user.ldap.entry_id), LdapLink)
        except UnavailableError as error:
            raise OutcomeUnknownError(
                f"user {name} is gone, and its keys are refused; some are still listed: {error}"
            ) from error

    # -- groups

    async def add_group(
        self, name: str, policies: Sequence[str] = (), details: Details = NO_DETAILS
    ) -> None:
        """Creates a group without members. Raises the errors of `add_user`."""
        now = self._runtime.wall_ms()
        group = UserGroup(
            name=check_name("group", name),
            disabled=False,
            policies=_policies(policies),
            created_ms=now,
            details=details,
        )
        for policy in group.policies:
            await self.require_policy(policy)
        await self.editor.create(group, f"group {name} exists")

    async def groups(self) -> Sequence[UserGroup]:
        """Lists all groups by name."""
        return await list_records(self._registers, GROUPS, UserGroup)

    async def set_group_disabled(self, name: str, *, disabled: bool) -> None:
        """Suspends or restores what a group's policies allow. Raises NotFoundError("group")."""
        await self.editor.change(
            group_name(name), UserGroup, lambda group: replace(group, disabled=disabled)
        )

    async def add_member(self, group: str, name: str) -> None:
        """Makes a user a member of a group. Raises NotFoundError, or ConfigError at MAX_GROUPS."""

        def joined(user: User) -> User:
            groups = sorted_names([*user.groups, group], "groups per user", MAX_GROUPS)
            return replace(user, groups=groups)

        await self.editor.read(group_name(group), UserGroup)
        await self.editor.change(user_name(name), User, joined)

    async def remove_member(self, group: str, name: str) -> None:
        """Takes a user out of a group. Raises NotFoundError if the user is missing or no member."""

        def left(user: User) -> User:
            if group not in user.groups:
                raise NotFoundError("user", f"{name} in group {group}")
            return replace(user, groups=tuple(other for other in user.groups if other != group))

        await self.editor.change(user_name(name), User, left)

    async def remove_group(self, name: str) -> None:
        """Removes a group. A user who joins it concurrently is denied everything until it leaves the group.

        Raises:
            NotFoundError: There is no such group.
            ConfigError: The group still has members.
        """
        members = [user.name for user in await self.users() if name in user.groups]
        if members:
            raise ConfigError(f"group {name} has {_abbreviate(members)}: remove the members first")
        await self.editor.remove(group_name(name), UserGroup)

    # -- policies

    async def set_policy(
        self,
        name: str,
        document: str,
        *,
        exists: bool | None = None,
        details: Details | None = None,
    ) -> None:
        """Creates or replaces a policy. The caller must have validated the document.

        Raises:
            ExistsError: `exists` is False, and the policy exists.
            NotFoundError: `exists` is True, and the policy does not.
            ConfigError: The name is invalid or built in, or the document exceeds MAX_DOCUMENT bytes.
        """
        if name in BUILT_IN_POLICIES:
            raise ConfigError(f"policy {name} is built in")
        initial = Policy(
            name=check_name("policy", name), document=check_policy_size(name, document)
        )

        def changed(old: Policy | None) -> Policy:
            if old is None and exists:
                raise NotFoundError("policy", name)
            if old is not None and exists is False:
                raise ExistsError(f"policy {name} exists")
            old = old or initial
            version = old.version if old.document == document else old.version + 1
            return Policy(name, document, version, details or old.details)

        await self.editor.put(policy_name(name), Policy, changed)

    async def policy(self, name: str) -> str:
        """Reads the document of a stored policy. Raises NotFoundError("policy")."""
        policy, _ = await self.editor.read(policy_name(name), Policy)
        return policy.document

    async def policies(self) -> Sequence[Policy]:
        """Lists the stored policies by name."""
        return await list_records(self._registers, POLICIES, Policy)

    async def remove_policy(self, name: str) -> None:
        """Removes a policy.

        A user to whom the policy is attached concurrently is denied everything until it is detached, because the
        missing policy may have contained a Deny.

        Raises:
            NotFoundError: There is no such policy.
            ConfigError: The policy is built in, or still attached to users, groups, roles or providers.
        """
        if name in BUILT_IN_POLICIES:
            raise ConfigError(f"policy {name} is built in")
        holders = await self._list_holders(name)
        if holders:
            raise ConfigError(f"policy {name} is attached to {_abbreviate(holders)}: detach it")
        await self.editor.remove(policy_name(name), Policy)

    async def _list_holders(self, name: str) -> list[str]:
        """Describes everything to which a policy is attached, for an error message."""
        holders = [user.name for user in await self.users() if name in user.policies]
        holders += [
            f"group {group.name}" for group in await self.groups() if name in group.policies
        ]
        holders += [
            f"role {role.name}" for role in await self.roles.list() if name in role.policies
        ]
        holders += [
            f"provider {provider.name}"
            for provider in await self.providers()
            if any(rule.policy == name for rule in provider.rules)
        ]
        ldap = await self.ldap_grants()
        if ldap is not None:
            holders += [
                f"group {grant.group.dn}" for grant in ldap.grants if name in grant.policies
            ]
        return holders

    async def providers(self) -> Sequence[Provider]:
        """Lists the OpenID Connect providers by name."""
        record = await find_record(self._registers, PROVIDERS, Providers)
        return () if record is None else record.providers

    async def ldap_grants(self) -> LdapGrants | None:
        """Returns the policies of the LDAP directory's groups, or None if the store has no directory."""
        return await find_record(self._registers, LDAP_GRANTS, LdapGrants)

    async def require_policy(self, name: str) -> None:
        """Raises NotFoundError unless a policy with this name is built in or stored."""
        if name not in BUILT_IN_POLICIES:
            await self.editor.read(policy_name(name), Policy)


def _abbreviate(names: Sequence[str]) -> str:
    """Returns the first five names, for an error message."""
    return ", ".join(names[:5]) + (", …" if len(names) > 5 else "")


def _policies(names: Sequence[str]) -> tuple[str, ...]:
    """Returns policy names as a record stores them, sorted and distinct. Raises ConfigError if they are too many."""
    return sorted_names(names, "policies per user, group or role", MAX_POLICIES)
