"""Plans the changes to policies, accounts, groups, users, roles, access keys and OpenID Connect providers.

All functions raise ConfigError for a declaration that cannot be applied, and the errors of cli.declared.current.
"""

import json
from collections.abc import Mapping
from functools import partial
from typing import Literal

from msgspec import UNSET, UnsetType
from msgspec.structs import replace

from cli.declared import current
from cli.declared.model import (
    DeclaredAccount,
    DeclaredGroup,
    DeclaredKey,
    DeclaredProvider,
    DeclaredRole,
    DeclaredUser,
    JsonObject,
)
from cli.declared.steps import DeclarationPlan, diff, given
from cluster.admin.api import buckets, groups, iam, inline_policies as inline, providers, roles
from cluster.admin.api.details import EntityDetails, UpdateDetails
from cluster.base.errors import ConfigError
from cluster.base.ids import DEFAULT_ACCOUNT
from s3.authorization.validation import validate_policy, validate_trust_policy
from s3.policies.conditions import PolicyError

_Holder = DeclaredUser | DeclaredGroup | DeclaredRole
_ATTACH_AND_DETACH = {
    "user": (iam.AttachPolicy, iam.DetachPolicy),
    "group": (groups.AttachGroupPolicy, groups.DetachGroupPolicy),
    "role": (roles.AttachRolePolicy, roles.DetachRolePolicy),
}


def policy_text(subject: str, policy: JsonObject, *, of_bucket: str = "") -> str:
    """Returns a policy as JSON. Raises ConfigError if it is invalid."""
    try:
        text = json.dumps(policy)
        validate_policy(text, None, of_bucket=of_bucket)
    except (PolicyError, TypeError, ValueError) as error:
        raise ConfigError(f"{subject}: the policy is invalid: {error}") from error
    return text


def plan_encryption_keys(plan: DeclarationPlan, declared: tuple[str, ...]) -> None:
    """Plans the encryption keys. They are never deleted, because objects may need them."""
    for name in sorted({*declared} - {*current.read_encryption_keys(plan.state)}):
        plan.add("create", f"encryption key {name}", iam.CreateEncryptionKey(name))


def plan_policies(plan: DeclarationPlan, declared: Mapping[str, JsonObject]) -> None:
    """Plans the policies."""
    found = current.read_policies(plan.state)
    for name, policy in declared.items():
        subject = f"policy {name}"
        old = found.get(name)
        request = iam.SetPolicy(name, policy_text(subject, policy))
        if policy != old:
            plan.add(
                "change" if old else "create", subject, request, *diff("document", old, policy)
            )
    for name in plan.pruned(found, declared):
        plan.add("delete", f"policy {name}", iam.RemovePolicy(name))


def plan_policy_details(
    plan: DeclarationPlan, declared: Mapping[str, EntityDetails | None]
) -> None:
    """Plans the paths, descriptions and tags of policies."""
    found = current.read_policy_details(plan.state)
    for name in (*declared, *plan.pruned(found, declared)):
        _plan_details(plan, "policy", name, found.get(name), declared.get(name))


def _plan_details(
    plan: DeclarationPlan,
    kind: Literal["user", "group", "role", "policy"],
    name: str,
    old: EntityDetails | UnsetType | None,
    new: EntityDetails | UnsetType | None,
) -> None:
    before = old or EntityDetails()
    after = new or EntityDetails()
    if new is not UNSET and after != before:
        removed = tuple(sorted(before.tags.keys() - after.tags.keys()))
        request = UpdateDetails(kind, name, after.path, after.description, after.tags, removed)
        plan.add("change", f"{kind} {name}", request, *diff("details", old, new))


def _plan_holder(
    plan: DeclarationPlan, kind: inline.HolderKind, name: str, old: _Holder, new: _Holder
) -> None:
    """Plans policies and details. All policies are added before any is removed, so that no Deny lapses between."""
    subject = f"{kind} {name}"
    before = given(old.inline_policies, {})
    after = given(new.inline_policies, before)
    for policy, document in after.items():
        if document != before.get(policy):
            request = inline.SetInlinePolicy(kind, name, policy, policy_text(subject, document))
            plan.add(
                "change",
                subject,
                request,
                *diff(f"inline policy {policy}", before.get(policy), document),
            )
    attach, detach = (partial(request, name) for request in _ATTACH_AND_DETACH[kind])
    plan.set_names(subject, "policy", old.policies, new.policies, attach, detach)
    for policy in sorted(before.keys() - after.keys()):
        plan.add(
            "change",
            subject,
            inline.RemoveInlinePolicy(kind, name, policy),
            f"- inline policy {policy}",
        )
    _plan_details(plan, kind, name, old.details, new.details)


def plan_accounts(plan: DeclarationPlan, declared: Mapping[str, DeclaredAccount | None]) -> None:
    """Plans the accounts."""
    found = current.read_accounts(plan.state)
    for name, entry in declared.items():
        subject = f"account {name}"
        old = found.get(name)
        new = entry or DeclaredAccount()
        if old is None:
            plan.add("create", subject, buckets.CreateAccount(name))
        plan.set_quota(
            subject, old.quota if old else None, new.quota, partial(buckets.SetAccountQuota, name)
        )
    for name in plan.pruned(found, [*declared, DEFAULT_ACCOUNT]):
        plan.add("delete", f"account {name}", buckets.RemoveAccount(name))


def plan_groups(plan: DeclarationPlan, declared: Mapping[str, DeclaredGroup | None]) -> None:
    """Plans the groups."""
    found = current.read_groups(plan.state)
    for name, entry in declared.items():
        subject = f"group {name}"
        old = found.get(name, DeclaredGroup())
        new = entry or DeclaredGroup()
        if name not in found:
            plan.add("create", subject, groups.AddGroup(name))
        _plan_holder(plan, "group", name, old, new)
        plan.set_disabled(
            subject, old.disabled, new.disabled, groups.DisableGroup(name), groups.EnableGroup(name)
        )
    for name in plan.pruned(found, declared):
        plan.add("delete", f"group {name}", groups.RemoveGroup(name))


def plan_users(plan: DeclarationPlan, declared: Mapping[str, DeclaredUser | None]) -> None:
    """Plans the users and their keys."""
    found = current.read_users(plan.state)
    check_key_owners(found, declared)
    for name, entry in declared.items():
        plan_user(plan, name, found.get(name), entry or DeclaredUser())
    for name in plan.pruned(current.without_ldap(found), declared):
        plan.add("delete", f"user {name}", iam.RemoveUser(name))


def check_key_owners(
    found: Mapping[str, DeclaredUser], declared: Mapping[str, DeclaredUser | None]
) -> None:
    """Raises ConfigError if a key is declared for another user than the one who has it."""
    owners = {key: name for name, user in found.items() for key in given(user.keys, {})}
    for name, entry in declared.items():
        for key in given((entry or DeclaredUser()).keys, {}):
            if owners.setdefault(key, name) != name:
                raise ConfigError(f"key {key}: it belongs to user {owners[key]}, not to {name}")


def plan_user(
    plan: DeclarationPlan, name: str, found: DeclaredUser | None, new: DeclaredUser
) -> None:
    """Plans one user and its keys."""
    subject = f"user {name}"
    old = found or DeclaredUser(password=None)
    if found is None:
        plan.add("create", subject, iam.AddUser(name, account=given(new.account, "")))
    elif new.account not in {UNSET, old.account}:
        raise ConfigError(f"{subject}: it is in account {old.account}, and cannot be moved")
    plan.set_disabled(
        subject, old.disabled, new.disabled, iam.DisableUser(name), iam.EnableUser(name)
    )
    _plan_holder(plan, "user", name, old, new)
    join = partial(groups.AddGroupMember, user=name)
    leave = partial(groups.RemoveGroupMember, user=name)
    plan.set_names(subject, "group", old.groups, new.groups, join, leave)
    plan.set_quota(subject, old.quota, new.quota, partial(buckets.SetUserQuota, name))
    if new.password is None and old.password is not None:
        plan.add("change", subject, iam.SetPassword(name, None), "- password")
    elif new.password:
        password = plan.secret(new.password)
        if old.password is None or not plan.has_secret("password", name, password):
            plan.add("change", subject, iam.SetPassword(name, password), "+ password (hidden)")
    if new.keys is not UNSET:
        old_keys = given(old.keys, {})
        for key_id, key in new.keys.items():
            _plan_key(plan, name, key_id, old_keys.get(key_id), key or DeclaredKey())
        for key_id in plan.pruned(old_keys, new.keys):
            plan.add("delete", f"key {key_id}", iam.RemoveAccessKey(key_id))


def _plan_key(
    plan: DeclarationPlan, user: str, key_id: str, found: DeclaredKey | None, new: DeclaredKey
) -> None:
    subject = f"key {key_id}"
    old = found or DeclaredKey()
    expires = given(new.expires, old.expires or None)
    policy = given(new.policy, old.policy or None)
    expires_ms = round(expires.timestamp() * 1000) if expires else None
    text = "" if policy is None else policy_text(subject, policy)
    limits = diff("policy", old.policy, policy) if policy != (old.policy or None) else []
    if expires != (old.expires or None):
        limits += diff("expires", old.expires, expires)
    secret = plan.secret(new.secret) if new.secret else ""
    if found is None:
        if expires and expires <= plan.now:  # it cannot be created, and nobody could use it
            return
        if not secret:
            raise ConfigError(f"{subject}: it does not exist yet, so it needs a `secret`")
        request = iam.CreateAccessKey(user, key_id, secret, expires_ms, text)
        plan.add("create", subject, request, f"+ user {user}", *limits)
    else:
        if limits:
            plan.add("change", subject, iam.LimitAccessKey(key_id, expires_ms, text), *limits)
        if secret and not plan.has_secret("key", key_id, secret):
            plan.add("change", subject, iam.RotateAccessKey(key_id, secret), "+ secret (hidden)")
    plan.set_disabled(
        subject,
        old.disabled,
        new.disabled,
        iam.DisableAccessKey(key_id),
        iam.EnableAccessKey(key_id),
    )


def plan_roles(plan: DeclarationPlan, declared: Mapping[str, DeclaredRole | None]) -> None:
    """Plans the roles."""
    found = current.read_roles(plan.state)
    for name, entry in declared.items():
        _plan_role(plan, name, found.get(name), entry or DeclaredRole())
    for name in plan.pruned(found, declared):
        plan.add("delete", f"role {name}", roles.RemoveRole(name))


def _plan_role(
    plan: DeclarationPlan, name: str, found: DeclaredRole | None, new: DeclaredRole
) -> None:
    subject = f"role {name}"
    old = found or DeclaredRole(max_session_seconds=roles.ROLE_SESSION_SECONDS)
    if found is not None and new.account not in {UNSET, old.account}:
        raise ConfigError(f"{subject}: it is in account {old.account}, and cannot be moved")
    if new.trust_policy is not UNSET and new.trust_policy != old.trust_policy:
        try:
            validate_trust_policy(text := json.dumps(new.trust_policy))
        except (PolicyError, TypeError, ValueError) as error:
            raise ConfigError(f"{subject}: the trust policy is invalid: {error}") from error
        details = diff("trust_policy", old.trust_policy, new.trust_policy)
        if found is None:
            plan.add("create", subject, roles.AddRole(name, text, given(new.account, "")), *details)
        else:
            plan.add("change", subject, roles.SetTrustPolicy(name, text), *details)
    elif found is None:
        raise ConfigError(f"{subject}: it does not exist yet, so it needs a `trust_policy`")
    if (seconds := new.max_session_seconds) is not UNSET and seconds != old.max_session_seconds:
        details = diff("max_session_seconds", old.max_session_seconds, seconds)
        plan.add("change", subject, roles.LimitRoleSessions(name, seconds), *details)
    _plan_holder(plan, "role", name, old, new)


def plan_providers(plan: DeclarationPlan, declared: Mapping[str, DeclaredProvider]) -> None:
    """Plans the OpenID Connect providers."""
    found = current.read_providers(plan.state)
    for name, new in declared.items():
        subject = f"provider {name}"
        old = found[name].settings if name in found else None
        settings = replace(
            new.settings,
            account=new.settings.account or DEFAULT_ACCOUNT,
            tags=new.settings.tags or UNSET,
        )
        secret = plan.secret(new.client_secret) if new.client_secret else ""
        details = diff("settings", old, settings) if settings != old else []
        has_secret = old is not None and plan.has_secret("provider", name, secret)
        if secret and not has_secret:
            details.append("+ client_secret (hidden)")
        elif plan.has_all_secrets and old is not None and not has_secret:
            details.append("- client_secret")
        elif details and old is not None and not has_secret:  # the file omits its secret
            raise ConfigError(f"{subject}: changing it needs its `client_secret`")
        if details:
            request = providers.SetProvider(name, settings, secret)
            plan.add("create" if old is None else "change", subject, request, *details)
    for name in plan.pruned(found, declared):
        plan.add("delete", f"provider {name}", providers.RemoveProvider(name))
