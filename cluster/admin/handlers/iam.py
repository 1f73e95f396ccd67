"""Handles the operations on users, access keys, policies and encryption keys."""

import hmac
import math
from collections.abc import Callable, Mapping
from typing import Any

import attrs
from msgspec import UNSET

from cluster.access.directory import WithPolicies
from cluster.access.records import AccessKey, Role, User, UserGroup, key_name, register_of
from cluster.admin.api import iam as api, inline_policies as inline
from cluster.admin.api.base import AdminError
from cluster.admin.api.buckets import SetUserQuota
from cluster.admin.handlers.buckets import add_up_usage, quota_fields, set_user_quota
from cluster.admin.handlers.details import shown_details, stored_details
from cluster.admin.service import AdminContext, AdminOperation
from cluster.base.errors import NotFoundError, UnavailableError
from cluster.base.ids import DEFAULT_ACCOUNT, principal_id

_HOLDERS: Mapping[str, type[WithPolicies]] = {"user": User, "group": UserGroup, "role": Role}


async def _list_users(context: AdminContext, request: api.ListUsers) -> list[api.UserInfo]:
    directory = context.node.directory
    quotas = context.node.store.context.quotas
    if request.user is UNSET:
        users = await directory.users()
    else:
        named = await directory.find_user(request.user)
        users = [named] if named else []
    ledgers = {account: await quotas.read(account) for account in {user.account for user in users}}
    names = {user.name for user in users}
    store = context.node.store
    buckets = [bucket for bucket in await store.list_buckets() if bucket.creator in names]
    usage_of = await add_up_usage(context, buckets, lambda bucket: bucket.creator)
    rows = []
    for user in users:
        quota = ledgers[user.account].users.get(user.name)
        rows.append(
            api.UserInfo(
                user=user.name,
                id=principal_id(user.name, user.user_id),
                account=user.account,
                disabled=user.disabled,
                policies=user.policies,
                created_ms=user.created_ms,
                groups=user.groups,
                has_password=bool(user.password),
                inline_policies=tuple(dict(user.inline_policies)),
                details=shown_details(user.details),
                **quota_fields(quota, usage_of(user.name)),
            )
        )
    return rows


async def _add_user(context: AdminContext, request: api.AddUser) -> None:
    account = request.account or DEFAULT_ACCOUNT
    await context.node.directory.add_user(
        request.user, request.policies, account, stored_details(request.details)
    )


async def _remove_user(context: AdminContext, request: api.RemoveUser) -> None:
    # A later user with the same name must not inherit the quota.
    await set_user_quota(context, SetUserQuota(request.user))
    await context.node.directory.remove_user(request.user)


async def _switch_user(context: AdminContext, request: api.DisableUser | api.EnableUser) -> None:
    disabled = isinstance(request, api.DisableUser)
    await context.node.directory.set_user_disabled(request.user, disabled=disabled)


async def _attach_policy(context: AdminContext, request: api.AttachPolicy) -> None:
    await context.node.directory.attach(request.user, request.policy)


async def _detach_policy(context: AdminContext, request: api.DetachPolicy) -> None:
    await context.node.directory.detach(request.user, request.policy)


def refuse_self_promotion(context: AdminContext, user: str) -> None:
    """Raises AdminError (403) if the caller could shed its own limits by changing the credentials of this user."""
    if context.caller.is_restricted and context.caller.user == user:
        raise AdminError(
            403,
            "a credential that is narrowed or expires cannot change the credentials of its user: "
            "sign in with the password, or ask another administrator",
        )


async def _owner_of(context: AdminContext, key_id: str) -> str:
    key, _ = await context.node.directory.editor.read(key_name(key_id), AccessKey)
    return key.user


async def _set_password(context: AdminContext, request: api.SetPassword) -> None:
    refuse_self_promotion(context, request.user)
    await context.node.core.passwords.set(request.user, request.password)


def describe_key(
    context: AdminContext, key: AccessKey, *, is_user_disabled: bool = False
) -> api.AccessKeyInfo:
    """Returns what may be shown of an access key."""
    return api.AccessKeyInfo(
        access_key=key.key_id,
        user=key.user,
        disabled=key.disabled,
        needs_rotation=not context.node.directory.access_keys.has_secret(key),
        created_ms=key.created_ms,
        expires_ms=key.expires_ms,
        is_expired=(key.expires_ms or math.inf) <= context.node.core.access_clock.now_ms(),
        policy=key.policy or None,
        is_user_disabled=is_user_disabled,
    )


async def _list_keys(context: AdminContext, request: api.ListAccessKeys) -> list[api.AccessKeyInfo]:
    directory = context.node.directory
    if request.key is UNSET:
        keys = await directory.access_keys.list()
        disabled = {user.name for user in await directory.users() if user.disabled}
        return [describe_key(context, key, is_user_disabled=key.user in disabled) for key in keys]
    named = await directory.access_keys.find(request.key)
    if named is None:
        return []
    user = await directory.find_user(named.user)
    return [describe_key(context, named, is_user_disabled=user is not None and user.disabled)]


async def _rotate_key(context: AdminContext, request: api.RotateAccessKey) -> api.NewKeyPair:
    refuse_self_promotion(context, await _owner_of(context, request.key))
    pair = await context.node.directory.access_keys.rotate(request.key, request.secret_key)
    return api.NewKeyPair(pair.access_key, pair.secret_key)


async def _rotate_root_key(context: AdminContext, request: api.RotateRootKey) -> api.NewRootKeyPair:
    """Replaces the root key pair with a random one, or with the one that this node's configuration gives."""
    keyring = context.node.keyring
    if request.configured is True:
        pair = await keyring.adopt_given()
    else:
        pair = await keyring.rotate_root()
    is_in_file = not keyring.master_key.is_wrapped(context.node.core.vault.key)
    is_given_outdated = keyring.given not in {None, pair}
    return api.NewRootKeyPair(pair.access_key, pair.secret_key, is_given_outdated, is_in_file)


async def _remove_key(context: AdminContext, request: api.RemoveAccessKey) -> None:
    await context.node.directory.access_keys.remove(request.key)


async def _switch_key(
    context: AdminContext, request: api.DisableAccessKey | api.EnableAccessKey
) -> None:
    disabled = isinstance(request, api.DisableAccessKey)
    await context.node.directory.access_keys.set_disabled(request.key, disabled=disabled)


async def _compare_secret(context: AdminContext, request: api.CompareSecret) -> bool:
    """Returns whether the request has the stored password of a user, secret of a key, or secret of a provider."""
    editor = context.node.directory.editor
    name = request.name
    if request.kind == "password":
        return await context.node.core.passwords.is_current(name, request.secret)
    if request.kind == "key":
        key, _ = await editor.read(key_name(name), AccessKey)
        sealed = key.sealed
    else:
        providers = await context.node.directory.providers()
        sealed = next(
            (provider.client_secret for provider in providers if provider.name == name), b""
        )
    if not sealed:
        return not request.secret
    if not editor.vault.can_open(sealed):
        return False
    stored = editor.vault.unseal(sealed).secret_key
    return hmac.compare_digest(stored.encode(), request.secret.encode(errors="surrogatepass"))


async def _replace_master_key(
    context: AdminContext, _: api.ReplaceMasterKey
) -> api.NewKeyPair | None:
    pair = await context.node.replace_master_key()
    return None if pair is None else api.NewKeyPair(pair.access_key, pair.secret_key)


async def _list_encryption_keys(
    context: AdminContext, _: api.ListEncryptionKeys
) -> list[api.EncryptionKeyInfo]:
    return [
        api.EncryptionKeyInfo(
            key.name, key.disabled, len(key.secrets), key.created_ms, key.delete_ms
        )
        for key in await context.node.core.key_encryption_keys.list()
    ]


async def _create_encryption_key(context: AdminContext, request: api.CreateEncryptionKey) -> None:
    await context.node.core.key_encryption_keys.create(request.name)


async def _rotate_encryption_key(context: AdminContext, request: api.RotateEncryptionKey) -> None:
    await context.node.core.key_encryption_keys.rotate(request.name)


async def _switch_encryption_key(
    context: AdminContext, request: api.DisableEncryptionKey | api.EnableEncryptionKey
) -> None:
    disabled = isinstance(request, api.DisableEncryptionKey)
    await context.node.core.key_encryption_keys.set_disabled(request.name, disabled=disabled)


async def _schedule_deletion(
    context: AdminContext, request: api.ScheduleEncryptionKeyDeletion
) -> int:
    """Begins the waiting period of a key's deletion, unless this node's clock is in doubt, and returns its end."""
    core = context.node.core
    verdict = core.clock_verdict()
    if verdict.behind_ms != 0:
        raise UnavailableError(f"no waiting period can begin now: {verdict.doubt}")
    return await core.key_encryption_keys.schedule_deletion(request.name, request.days)


async def _cancel_deletion(context: AdminContext, request: api.CancelEncryptionKeyDeletion) -> None:
    await context.node.core.key_encryption_keys.cancel_deletion(request.name)


IAM_OPERATIONS = (
    AdminOperation(api.ListUsers, _list_users),
    AdminOperation(api.AddUser, _add_user),
    AdminOperation(api.RemoveUser, _remove_user),
    AdminOperation(api.DisableUser, _switch_user),
    AdminOperation(api.EnableUser, _switch_user),
    AdminOperation(api.SetPassword, _set_password),
    AdminOperation(api.AttachPolicy, _attach_policy),
    AdminOperation(api.DetachPolicy, _detach_policy),
    AdminOperation(api.ListAccessKeys, _list_keys),
    AdminOperation(api.RotateAccessKey, _rotate_key),
    AdminOperation(api.RotateRootKey, _rotate_root_key),
    AdminOperation(api.RemoveAccessKey, _remove_key),
    AdminOperation(api.DisableAccessKey, _switch_key),
    AdminOperation(api.EnableAccessKey, _switch_key),
    AdminOperation(api.CompareSecret, _compare_secret),
    AdminOperation(api.ReplaceMasterKey, _replace_master_key),
    AdminOperation(api.ListEncryptionKeys, _list_encryption_keys),
    AdminOperation(api.CreateEncryptionKey, _create_encryption_key),
    AdminOperation(api.RotateEncryptionKey, _rotate_encryption_key),
    AdminOperation(api.DisableEncryptionKey, _switch_encryption_key),
    AdminOperation(api.EnableEncryptionKey, _switch_encryption_key),
    AdminOperation(api.ScheduleEncryptionKeyDeletion, _schedule_deletion),
    AdminOperation(api.CancelEncryptionKeyDeletion, _cancel_deletion),
)


@attrs.frozen
class PolicyHandlers:
    """Handles the operations that take or return policies. The cluster stores their documents, but cannot parse them.

    Attributes:
        built_in: The documents of the built-in policies, by name.
        validate: Takes the context, and the name and the document of a policy, and returns those of its actions that
            have no effect. It raises ConfigError for an invalid document.
    """

    built_in: Mapping[str, str]
    validate: Callable[[AdminContext, str, str], list[str]]

    def operations(self) -> list[AdminOperation[Any]]:
        """Returns the operations on policies."""
        return [
            AdminOperation(api.ListPolicies, self._list),
            AdminOperation(api.GetPolicy, self._get),
            AdminOperation(api.SetPolicy, self._set),
            AdminOperation(api.RemovePolicy, self._remove),
            AdminOperation(api.CreateAccessKey, self._create_key),
            AdminOperation(api.LimitAccessKey, self._limit_key),
            AdminOperation(inline.GetInlinePolicy, self._get_inline),
            AdminOperation(inline.SetInlinePolicy, self._set_inline),
            AdminOperation(inline.RemoveInlinePolicy, self._remove_inline),
        ]

    async def _create_key(
        self, context: AdminContext, request: api.CreateAccessKey
    ) -> api.NewKeyPair:
        if request.policy:
            self.validate(context, "of the key", request.policy)
        refuse_self_promotion(context, request.user)
        pair = await context.node.directory.access_keys.create(
            request.user,
            access_key=request.access_key,
            secret=request.secret_key,
            expires_ms=request.expires_ms,
            policy=request.policy,
        )
        return api.NewKeyPair(pair.access_key, pair.secret_key)

    async def _limit_key(self, context: AdminContext, request: api.LimitAccessKey) -> None:
        if request.policy:
            self.validate(context, "of the key", request.policy)
        refuse_self_promotion(context, await _owner_of(context, request.key))
        await context.node.directory.access_keys.limit(
            request.key, expires_ms=request.expires_ms, policy=request.policy
        )

    async def _list(self, context: AdminContext, _: api.ListPolicies) -> list[api.PolicyInfo]:
        return [api.PolicyInfo(name, built_in=True) for name in self.built_in] + [
            api.PolicyInfo(policy.name, built_in=False, details=shown_details(policy.details))
            for policy in await context.node.directory.policies()
        ]

    async def _get(self, context: AdminContext, request: api.GetPolicy) -> api.PolicyText:
        name = request.policy
        return api.PolicyText(self.built_in.get(name) or await context.node.directory.policy(name))

    async def _set(self, context: AdminContext, request: api.SetPolicy) -> api.PolicyWarnings:
        warnings = api.PolicyWarnings(self.validate(context, request.policy, request.document))
        await context.node.directory.set_policy(
            request.policy,
            request.document,
            exists=None if request.exists is UNSET else request.exists,
            details=None if request.details is UNSET else stored_details(request.details),
        )
        return warnings

    async def _remove(self, context: AdminContext, request: api.RemovePolicy) -> None:
        await context.node.directory.remove_policy(request.policy)

    async def _get_inline(
        self, context: AdminContext, request: inline.GetInlinePolicy
    ) -> api.PolicyText:
        kind = _HOLDERS[request.kind]
        holder, _ = await context.node.directory.editor.read(register_of(kind, request.name), kind)
        if (document := dict(holder.inline_policies).get(request.policy)) is None:
            raise NotFoundError(
                "inline policy", f"{request.policy} of {request.kind} {request.name}"
            )
        return api.PolicyText(document)

    async def _set_inline(
        self, context: AdminContext, request: inline.SetInlinePolicy
    ) -> api.PolicyWarnings:
        warnings = api.PolicyWarnings(self.validate(context, request.policy, request.document))
        await context.node.directory.set_inline_policy(
            _HOLDERS[request.kind], request.name, request.policy, request.document
        )
        return warnings

    async def _remove_inline(
        self, context: AdminContext, request: inline.RemoveInlinePolicy
    ) -> None:
        await context.node.directory.set_inline_policy(
            _HOLDERS[request.kind], request.name, request.policy, None
        )
