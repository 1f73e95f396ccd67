"""Handles the admin operations on the directory, its people and its groups."""

import hmac
import re
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import attrs
import msgspec
from msgspec.structs import replace

from cluster.access.records import (
    LDAP_GRANTS,
    MAX_POLICIES,
    LdapGrant,
    LdapGrants,
    LdapGroup,
    LdapPerson,
    User,
    sorted_names,
)
from cluster.admin.api import ldap as api
from cluster.admin.service import AdminContext, AdminOperation
from cluster.base.distinguished_names import normalize_dn
from cluster.base.errors import ConfigError, NotEmptyError, NotFoundError
from cluster.base.ids import DEFAULT_ACCOUNT
from ext.identity.ldap.client import (
    DIRECTORIES,
    ENTRY_NAME,
    NO_DIRECTORY,
    LdapAccess,
    LdapClient,
    find_access,
    require_access,
)
from ext.identity.ldap.errors import UNRESOLVED, DirectoryError
from ext.identity.ldap.filters import name_attributes
from ext.identity.ldap.searches import DirectorySearch
from ext.identity.ldap.sync import SYNC_STATUS, LdapSyncStatus, Synchronizer
from ext.identity.ldap.users import LdapUsers

MAX_GRANTS_BYTES = 256 * 1024  # of the register with the policies of all groups
_URL = re.compile(r"ldaps?://([A-Za-z0-9._-]{1,253}|\[[0-9A-Fa-f:.]{2,45}\])(?::([0-9]{1,5}))?/?")
_CHECK_SECONDS = 10


@attrs.frozen
class LdapHandlers:
    """Handles the operations, except for AuthenticateLdapUser."""

    _client: LdapClient
    _synchronizer: Synchronizer

    def operations(self) -> list[AdminOperation[Any]]:
        """Returns the operations."""
        return [
            AdminOperation(api.GetLdap, _get),
            AdminOperation(api.SetLdap, self._set),
            AdminOperation(api.CompareLdapSecret, _compare),
            AdminOperation(api.RemoveLdap, _remove),
            AdminOperation(api.SyncLdap, self._sync),
            AdminOperation(api.FindLdapGroup, self._find_group),
            AdminOperation(api.SetLdapGroup, self._set_group),
            AdminOperation(api.FindLdapPerson, self._find_person),
            AdminOperation(api.ListLdapUsers, _list_users),
            AdminOperation(api.AddLdapUser, self._add_user),
        ]

    async def _set(self, context: AdminContext, request: api.SetLdap) -> api.LdapCheck:
        core = context.node.core
        account = request.settings.account or DEFAULT_ACCOUNT
        settings = replace(request.settings, account=account)
        _check_settings(settings, request.bind_password)
        await self._client.check_settings(settings)
        await core.directory.account_ids([account])
        await _check_change(context, settings)
        await core.directory.editor.put(
            LDAP_GRANTS, LdapGrants, lambda old: LdapGrants(account, old.grants if old else ())
        )
        await core.registries.of(DIRECTORIES).put(
            ENTRY_NAME, settings, request.bind_password, may_replace=True
        )
        await core.registries.of(SYNC_STATUS).update(
            ENTRY_NAME, lambda old: replace(old or LdapSyncStatus(), began_ms=0)
        )
        self._synchronizer.wake()
        try:
            await self._client.run(
                LdapAccess(settings, request.bind_password),
                DirectorySearch.check_bases,
                now_ms=core.runtime.wall_ms(),
                seconds=_CHECK_SECONDS,
            )
        except DirectoryError as error:
            return api.LdapCheck(str(error))
        return api.LdapCheck(None)

    async def _sync(self, context: AdminContext, _: api.SyncLdap) -> api.LdapSyncResult:
        return await self._synchronizer.sync(context.node, await require_access(context.node.core))

    async def _find_group(
        self, context: AdminContext, request: api.FindLdapGroup
    ) -> api.LdapGroupInfo:
        group = await self._require_group(context, request.group)
        grants = (await LdapUsers(context.node).grants()).grants
        held = [grant.policies for grant in grants if grant.group.entry_id == group.entry_id]
        return api.LdapGroupInfo(group.dn, held[0] if held else (), is_missing=False)

    async def _set_group(self, context: AdminContext, request: api.SetLdapGroup) -> None:
        """Taking all policies away does not need the directory."""
        directory = context.node.directory
        dn = normalize_dn(request.group)
        policies = sorted_names(request.policies, "policies per user or group", MAX_POLICIES)
        for policy in policies:
            await directory.require_policy(policy)
        group = await self._require_group(context, request.group) if policies else None

        def with_group(old: LdapGrants | None) -> LdapGrants:
            if old is None:
                raise ConfigError(NO_DIRECTORY)
            if group is None:
                grants = [grant for grant in old.grants if grant.group.dn != dn]
                if len(grants) == len(old.grants):
                    raise NotFoundError("group with policies", dn)
            else:
                grants = [grant for grant in old.grants if not _is_replaced(grant, group)]
                grants.append(LdapGrant(group, policies))
            if len(msgspec.msgpack.encode(grants)) > MAX_GRANTS_BYTES:
                raise ConfigError(f"all groups together may have {MAX_GRANTS_BYTES} bytes")
            return replace(old, grants=tuple(sorted(grants, key=lambda grant: grant.group.dn)))

        await directory.editor.put(LDAP_GRANTS, LdapGrants, with_group)

    async def _find_person(
        self, context: AdminContext, request: api.FindLdapPerson
    ) -> api.LdapPersonInfo:
        person = await self._require_person(context, request.person)
        users = LdapUsers(context.node)
        user = await users.find(person)
        return api.LdapPersonInfo(
            dn=person.dn,
            username=person.username,
            state=person.state,
            groups=_group_names(person),
            policies=_policies(await users.grants(), person, user),
            user=None if user is None else user.name,
        )

    async def _add_user(self, context: AdminContext, request: api.AddLdapUser) -> api.LdapUserInfo:
        person = await self._require_person(context, request.person)
        users = LdapUsers(context.node)
        if person.state == "unresolved":
            raise ConfigError(f"{person.dn} {UNRESOLVED}")
        return _describe_user(await users.admit(person), await users.grants())

    async def _require_person(self, context: AdminContext, text: str) -> LdapPerson:
        person = await self._search(context, lambda search: search.find_person(text))
        if person is None:
            raise NotFoundError("person that the user filter finds, and finds only once", text)
        return person

    async def _require_group(self, context: AdminContext, dn: str) -> LdapGroup:
        normalize_dn(dn)
        group = await self._search(context, lambda search: search.find_group(dn))
        if group is None:
            raise NotFoundError("group below the group bases of the directory", dn)
        return group

    async def _search[T](self, context: AdminContext, work: Callable[[DirectorySearch], T]) -> T:
        core = context.node.core
        return await self._client.run(
            await require_access(core), work, now_ms=core.runtime.wall_ms()
        )


async def _get(context: AdminContext, _: api.GetLdap) -> api.LdapInfo | None:
    core = context.node.core
    entry = (await core.registries.of(DIRECTORIES).read()).get(ENTRY_NAME)
    if entry is None:
        return None
    grants = await core.directory.ldap_grants() or LdapGrants(DEFAULT_ACCOUNT)
    stored = (await core.registries.of(SYNC_STATUS).read()).get(ENTRY_NAME)
    status = LdapSyncStatus() if stored is None else stored.settings
    groups = [
        api.LdapGroupInfo(grant.group.dn, grant.policies, grant.is_missing)
        for grant in grants.grants
    ]
    people = [user.ldap for user in await LdapUsers(context.node).all() if user.ldap]
    untimed = sum(person.state == "active" and not person.password_set for person in people)
    return api.LdapInfo(
        entry.settings, groups, status.synced_ms or None, status.problem or None, untimed
    )


async def _compare(context: AdminContext, request: api.CompareLdapSecret) -> bool:
    access = await find_access(context.node.core)
    stored = "" if access is None else access.password
    return stored is not None and hmac.compare_digest(
        stored.encode(), request.bind_password.encode()
    )


async def _remove(context: AdminContext, request: api.RemoveLdap) -> None:
    """Ends all access first, and removes the settings last, so that it can be repeated after an interruption."""
    core = context.node.core
    users = LdapUsers(context.node)
    await core.registries.of(DIRECTORIES).find(ENTRY_NAME)
    if not request.force:
        count = len(await users.all())
        if count:
            raise NotEmptyError(
                f"the directory has {count} users: use force to remove them with their access keys"
            )
    with suppress(NotFoundError):
        await core.directory.editor.remove(LDAP_GRANTS, LdapGrants)
    for user in await users.all():
        await users.remove(user)
    await core.registries.of(SYNC_STATUS).update(ENTRY_NAME, lambda _: None)
    await core.registries.of(DIRECTORIES).remove(ENTRY_NAME)


async def _list_users(context: AdminContext, _: api.ListLdapUsers) -> list[api.LdapUserInfo]:
    grants = await context.node.directory.ldap_grants() or LdapGrants(DEFAULT_ACCOUNT)
    return [_describe_user(user, grants) for user in await LdapUsers(context.node).all()]


def _describe_user(user: User, grants: LdapGrants) -> api.LdapUserInfo:
    person = user.ldap
    assert person is not None
    return api.LdapUserInfo(
        user=user.name,
        dn=person.dn,
        username=person.username,
        state=person.state,
        since_ms=person.since_ms,
        groups=_group_names(person),
        policies=_policies(grants, person, user),
    )


def _group_names(person: LdapPerson) -> tuple[str, ...]:
    return tuple(sorted(group.dn for group in person.groups))


def _policies(grants: LdapGrants, person: LdapPerson, user: User | None) -> tuple[str, ...]:
    policies = set(grants.policies_of(person))
    if user is not None:
        policies.update(user.policies)
    return tuple(sorted(policies))


def _is_replaced(grant: LdapGrant, group: LdapGroup) -> bool:
    """Returns whether a grant is that of this group, or of a deleted one that had its name."""
    is_predecessor = grant.is_missing and grant.group.dn == group.dn
    return is_predecessor or grant.group.entry_id == group.entry_id


def _check_settings(settings: api.LdapSettings, password: str) -> None:
    for url in settings.urls:
        parts = _URL.fullmatch(url)
        if parts is None or not 0 < int(parts[2] or 1) < 1 << 16:
            raise ConfigError("a URL must look like ldaps://HOST[:PORT] or ldap://HOST[:PORT]")
    for base in (*settings.user_bases, *settings.group_bases):
        normalize_dn(base)
    if bool(settings.bind_dn) != bool(password):
        raise ConfigError("give both a bind DN and its password, or neither for anonymous searches")
    if not name_attributes(settings.user_filter) or "%d" in settings.user_filter:
        raise ConfigError("the user filter must compare an attribute with %s, as in (uid=%s)")
    if not re.search("%[ds]", settings.group_filter):
        raise ConfigError("the group filter must contain %d or %s, as in (member=%d)")
    if not re.fullmatch(r"([A-Za-z][A-Za-z0-9-]*)?", settings.id_attribute):
        raise ConfigError(f"{settings.id_attribute!r} is not the name of an attribute")


async def _check_change(context: AdminContext, new: api.LdapSettings) -> None:
    """Raises ConfigError for a change that the existing users and groups cannot follow."""
    core = context.node.core
    old = (await core.registries.of(DIRECTORIES).read()).get(ENTRY_NAME)
    if old is None:
        return
    if old.settings.account == new.account and old.settings.id_attribute == new.id_attribute:
        return
    grants = await core.directory.ldap_grants()
    if (grants is not None and grants.grants) or await LdapUsers(context.node).all():
        raise ConfigError(
            "the account and the id attribute cannot change while the directory has users or groups here: "
            "export them, run `storectl ldap remove --force`, and apply them again"
        )
