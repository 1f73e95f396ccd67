"""Handles the admin operations that depend on the caller's credential: admin tokens, and its own password and keys."""

import math
from collections.abc import Callable, Collection
from typing import Any

import attrs
import trio

from cluster.access.records import AccessKey
from cluster.admin.api import sessions as api
from cluster.admin.api.base import AdminError
from cluster.admin.api.iam import AccessKeyInfo, NewKeyPair
from cluster.admin.handlers.iam import describe_key, refuse_self_promotion
from cluster.admin.service import AdminContext, AdminOperation
from cluster.base.errors import ConfigError, NotFoundError
from cluster.base.ids import LDAP_USER, principal_id
from ext.identity.attempts import SignInAttempts
from ext.identity.authenticator import Authenticator, check_limit
from ext.identity.credentials import NodeCredential
from ext.site import admin_actions
from s3.policies.language import allow_everywhere, parse_policy, without_effect

MAX_OWN_KEYS = 32


@attrs.frozen
class TokenHandlers:
    """Handles the operations on admin tokens.

    Attributes:
        actions: Returns all actions that a policy can name.
        outage_actions: Returns the admin actions that need no quorum.
    """

    actions: Callable[[], Collection[str]]
    outage_actions: Callable[[], Collection[str]]

    def operations(self) -> list[AdminOperation[Any]]:
        """Returns the operations on admin tokens."""
        return [
            AdminOperation(api.ListTokens, self._list),
            AdminOperation(api.CreateToken, self._create),
            AdminOperation(api.RevokeToken, self._revoke),
        ]

    async def _create(self, context: AdminContext, request: api.CreateToken) -> api.NewAdminToken:
        if bool(request.actions) == bool(request.policy):
            raise ConfigError("a token needs either actions or a policy")
        policy = check_limit(request.policy or allow_everywhere(*request.actions), self.actions())
        if unknown := without_effect(parse_policy(policy), self.actions()):
            raise ConfigError(f"{', '.join(unknown)} names no action of this version")
        authenticator = Authenticator(context.node.core, outage_actions=self.outage_actions())
        parent = context.credential or await authenticator.root()
        assert isinstance(parent, NodeCredential)
        if request.user:
            if parent.holder.user or parent.is_restricted:
                raise AdminError(403, "only the root key can create a token for another user")
            parent = await authenticator.as_user(
                request.user, parent if context.credential else None
            )
        token = await authenticator.create_token(
            parent, label=request.label, seconds=request.seconds, policy=policy
        )
        assert token.expires_ms is not None
        return api.NewAdminToken(token.identity.access_key, token.bearer, token.expires_ms)

    async def _list(self, context: AdminContext, _: api.ListTokens) -> list[api.AdminTokenInfo]:
        authenticator = Authenticator(context.node.core)
        return [
            api.AdminTokenInfo(
                id=token.token_id,
                label=token.label,
                user=token.user or None,
                created_ms=token.created_ms,
                expires_ms=token.expires_ms,
                is_valid=await authenticator.is_valid(token),
            )
            for token in await context.node.core.sessions.tokens()
        ]

    async def _revoke(self, context: AdminContext, request: api.RevokeToken) -> None:
        await context.node.core.sessions.remove_token(request.id)


def _own_credential(context: AdminContext, *, to_change: bool = True) -> NodeCredential:
    """Returns the caller's credential if it stands for a user. Raises AdminError."""
    credential = context.credential
    if not isinstance(credential, NodeCredential) or not credential.is_of_user:
        raise AdminError(400, "only a user has a password and access keys of its own")
    if to_change:
        refuse_self_promotion(context, credential.holder.user)
    return credential


async def _own_keys(context: AdminContext, credential: NodeCredential) -> list[AccessKey]:
    keys = await context.node.directory.access_keys.list()
    return [key for key in keys if principal_id(key.user, key.user_id) == credential.holder.user_id]


async def _list_keys(context: AdminContext, _: api.ListOwnAccessKeys) -> list[AccessKeyInfo]:
    keys = await _own_keys(context, _own_credential(context, to_change=False))
    return [describe_key(context, key) for key in keys]


async def _create_key(context: AdminContext, request: api.CreateOwnAccessKey) -> NewKeyPair:
    credential = _own_credential(context)
    policy = request.policy
    if policy:
        policy = check_limit(policy, admin_actions(context.operations))
    if len(await _own_keys(context, credential)) >= MAX_OWN_KEYS:
        raise ConfigError(f"you have {MAX_OWN_KEYS} access keys: remove one first")
    pair = await context.node.directory.access_keys.create(
        credential.holder.user, expires_ms=request.expires_ms, policy=policy
    )
    return NewKeyPair(pair.access_key, pair.secret_key)


async def _remove_key(context: AdminContext, request: api.RemoveOwnAccessKey) -> None:
    holder = _own_credential(context).holder
    key = await context.node.directory.access_keys.find(request.key)
    if key is None or principal_id(key.user, key.user_id) != holder.user_id:
        raise NotFoundError("access key", request.key)
    await context.node.directory.access_keys.remove(request.key)


def self_service_operations() -> list[AdminOperation[Any]]:
    """Returns the operations on the caller's own password and keys."""
    # Without a limit, a stolen session could guess its password, and any user could keep the others from signing in.
    attempts = SignInAttempts()

    async def change_password(context: AdminContext, request: api.ChangeOwnPassword) -> None:
        name = _own_credential(context).holder.user
        passwords = context.node.core.passwords
        if name.startswith(LDAP_USER):
            raise ConfigError("change your password in the LDAP directory")
        if wait := attempts.begin(name, context.caller.remote, trio.current_time()):
            raise AdminError(
                429, f"too many attempts have failed: try again in {math.ceil(wait)} seconds"
            )
        if await passwords.verify(name, request.old_password) is None:
            raise AdminError(403, "the current password is wrong")
        attempts.refund(name, context.caller.remote)
        await passwords.set(name, request.password)

    return [
        AdminOperation(api.ChangeOwnPassword, change_password),
        AdminOperation(api.ListOwnAccessKeys, _list_keys),
        AdminOperation(api.CreateOwnAccessKey, _create_key),
        AdminOperation(api.RemoveOwnAccessKey, _remove_key),
    ]
