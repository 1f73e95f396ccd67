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
from cli.declared.revocations import is_narrowed
from cli.declared.steps import EXISTENCE, DeclarationPlan, diff, diff_if_changed, differing, given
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
    for name in declared:
        plan.declare(f"encryption key {name}")
    for name in sorted({*declared} - {*current.read_encryption_keys(plan.state)}):
        plan.add("create", f"encryption key {name}", iam.CreateEncryptionKey(name))


def plan_policies(plan: DeclarationPlan, declared: Mapping[str, JsonObject]) -> None:
    """Plans the policies."""
    existing = current.read_policies(plan.state)
    for name, policy in declared.items():
        subject = f"policy {name}"
        plan.declare(subject)
        plan.declare_value(subject, "document", policy)
        old = existing.get(name)
        if policy != old:
            request = iam.SetPolicy(name, policy_text(subject, policy))
            plan.put(
                subject,
                request,
                diff("document", old, policy),
                ["document"],
                exists=bool(old),
                only_revokes=partial(is_narrowed, old, policy),
            )
    for name in plan.pruned(existing, declared):
        plan.add("delete", f"policy {name}", iam.RemovePolicy(name))


def plan_policy_details(
    plan: DeclarationPlan, declared: Mapping[str, EntityDetails | None]
) -> None:
    """Plans the paths, descriptions and tags of policies."""
    existing = current.read_policy_details(plan.state)
    for name, details in declared.items():
        plan.declare_value(f"policy {name}", "details", details)
    for name in (*declared, *plan.pruned(existing, declared)):
        _plan_details(plan, "policy", name, existing.get(name), declared.get(name))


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
        plan.add(
            "change", f"{kind} {name}", request, *diff("details", old, new), fields=["details"]
        )


def _plan_holder(
    plan: DeclarationPlan, kind: inline.HolderKind, name: str, old: _Holder, new: _Holder
) -> None:
    """Plans policies and details. All policies are added before any is removed, so that no Deny lapses between."""
    subject = f"{kind} {name}"
    before = given(old.inline_policies, {})
    after = given(new.inline_policies, before)
    change_inline = partial(plan.add, "change", subject, fields=["inline_policies"])
    for policy, document in after.items():
        if document != before.get(policy):
            request = inline.SetInlinePolicy(kind, name, policy, policy_text(subject, document))
            details = diff(f"inline policy {policy}", before.get(policy), document)
            only_revokes = partial(is_narrowed, before.get(policy), document)
            change_inline(request, *details, member=policy, only_revokes=only_revokes)
    attach, detach = (partial(request, name) for request in _ATTACH_AND_DETACH[kind])
    plan.set_names(subject, "policy", old.policies, new.policies, attach, detach)
    for policy in sorted(before.keys() - after.keys()):
        removal = inline.RemoveInlinePolicy(kind, name, policy)
        only_revokes = partial(is_narrowed, before[policy], None)
        change_inline(
            removal, f"- inline policy {policy}", member=policy, only_revokes=only_revokes
        )
    _plan_details(plan, kind, name, old.details, new.details)


def plan_accounts(plan: DeclarationPlan, declared: Mapping[str, DeclaredAccount | None]) -> None:
    """Plans the accounts."""
    existing = current.read_accounts(plan.state)
    for name, entry in declared.items():
        subject = f"account {name}"
        old = existing.get(name)
        new = entry or DeclaredAccount()
        plan.declare(subject, new)
        if old is None:
            plan.add("create", subject, buckets.CreateAccount(name))
        plan.set_quota(
            subject, old.quota if old else None, new.quota, partial(buckets.SetAccountQuota, name)
        )
    for name in plan.pruned(existing, [*declared, DEFAULT_ACCOUNT]):
        plan.add("delete", f"account {name}", buckets.RemoveAccount(name))


def plan_groups(plan: DeclarationPlan, declared: Mapping[str, DeclaredGroup | None]) -> None:
    """Plans the groups."""
    existing = current.read_groups(plan.state)
    for name, entry in declared.items():
        subject = f"group {name}"
        old = existing.get(name, DeclaredGroup())
        new = entry or DeclaredGroup()
        plan.declare(subject, new)
        if name not in existing:
            plan.add("create", subject, groups.AddGroup(name))
        _plan_holder(plan, "group", name, old, new)
        plan.set_disabled(
            subject, old.disabled, new.disabled, groups.DisableGroup(name), groups.EnableGroup(name)
        )
    for name in plan.pruned(existing, declared):
        plan.add("delete", f"group {name}", groups.RemoveGroup(name))


def plan_users(plan: DeclarationPlan, declared: Mapping[str, DeclaredUser | None]) -> None:
    """Plans the users and their keys."""
    existing = current.read_users(plan.state)
    check_key_owners(existing, declared)
    for name, entry in declared.items():
        plan_user(plan, name, existing.get(name), entry or DeclaredUser())
    for name in plan.pruned(current.without_ldap(existing), declared):
        plan.add("delete", f"user {name}", iam.RemoveUser(name))


def check_key_owners(
    existing: Mapping[str, DeclaredUser], declared: Mapping[str, DeclaredUser | None]
) -> None:
    """Raises ConfigError if a key is declared for another user than the one who has it."""
    owners = {key: name for name, user in existing.items() for key in given(user.keys, {})}
    for name, entry in declared.items():
        for key in given((entry or DeclaredUser()).keys, {}):
            if owners.setdefault(key, name) != name:
                raise ConfigError(f"key {key}: it belongs to user {owners[key]}, not to {name}")


def plan_user(
    plan: DeclarationPlan, name: str, existing: DeclaredUser | None, new: DeclaredUser
) -> None:
    """Plans one user and its keys."""
    subject = f"user {name}"
    old = existing or DeclaredUser(password=None)
    plan.declare(subject, new)
    if existing is None:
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
    change_password = partial(plan.add, "change", subject, fields=["password"])
    if new.password is None and old.password is not None:
        change_password(iam.SetPassword(name, None), "- password")
    elif new.password:
        password = plan.secret(new.password)
        if old.password is None or not plan.has_secret("password", name, password):
            change_password(iam.SetPassword(name, password), "+ password (hidden)")
    if new.keys is not UNSET:
        old_keys = given(old.keys, {})
        for key_id, key in new.keys.items():
            _plan_key(plan, name, key_id, old_keys.get(key_id), key or DeclaredKey())
        for key_id in plan.pruned(old_keys, new.keys):
            plan.add("delete", f"key {key_id}", iam.RemoveAccessKey(key_id))


def _plan_key(
    plan: DeclarationPlan, user: str, key_id: str, existing: DeclaredKey | None, new: DeclaredKey
) -> None:
    subject = f"key {key_id}"
    old = existing or DeclaredKey()
    old_expires = old.expires or None
    old_policy = old.policy or None
    expires = given(new.expires, old_expires)
    policy = given(new.policy, old_policy)
    expires_ms = round(expires.timestamp() * 1000) if expires else None
    limits = diff_if_changed("policy", old_policy, policy)
    limits += diff_if_changed("expires", old_expires, expires)
    text = policy_text(subject, policy) if limits and policy is not None else ""
    secret = plan.optional_secret(new.secret)
    if existing is None and expires and expires <= plan.now:
        return  # it cannot be created, and nobody could use it
    plan.declare(subject, new)
    if existing is None:
        if not secret:
            raise ConfigError(f"{subject}: it does not exist yet, so it needs a `secret`")
        request = iam.CreateAccessKey(user, key_id, secret, expires_ms, text)
        plan.add(
            "create", subject, request, f"+ user {user}", *limits, fields=[EXISTENCE, "secret"]
        )
    else:
        if limits:
            fields = differing(policy=policy != old_policy, expires=expires != old_expires)
            limit = iam.LimitAccessKey(key_id, expires_ms, text)
            plan.add("change", subject, limit, *limits, fields=fields)
        if secret and not plan.has_secret("key", key_id, secret):
            rotation = iam.RotateAccessKey(key_id, secret)
            plan.add("change", subject, rotation, "+ secret (hidden)", fields=["secret"])
    plan.set_disabled(
        subject,
        old.disabled,
        new.disabled,
        iam.DisableAccessKey(key_id),
        iam.EnableAccessKey(key_id),
    )


def plan_roles(plan: DeclarationPlan, declared: Mapping[str, DeclaredRole | None]) -> None:
    """Plans the roles."""
    existing = current.read_roles(plan.state)
    for name, entry in declared.items():
        _plan_role(plan, name, existing.get(name), entry or DeclaredRole())
    for name in plan.pruned(existing, declared):
        plan.add("delete", f"role {name}", roles.RemoveRole(name))


def _plan_role(
    plan: DeclarationPlan, name: str, existing: DeclaredRole | None, new: DeclaredRole
) -> None:
    subject = f"role {name}"
    plan.declare(subject, new)
    old = existing or DeclaredRole(max_session_seconds=roles.ROLE_SESSION_SECONDS)
    if existing is not None and new.account not in {UNSET, old.account}:
        raise ConfigError(f"{subject}: it is in account {old.account}, and cannot be moved")
    if new.trust_policy is not UNSET and new.trust_policy != old.trust_policy:
        try:
            text = json.dumps(new.trust_policy)
            validate_trust_policy(text)
        except (PolicyError, TypeError, ValueError) as error:
            raise ConfigError(f"{subject}: the trust policy is invalid: {error}") from error
        details = diff("trust_policy", old.trust_policy, new.trust_policy)
        creation = roles.AddRole(name, text, given(new.account, ""))
        request = creation if existing is None else roles.SetTrustPolicy(name, text)
        plan.put(subject, request, details, ["trust_policy"], exists=existing is not None)
    elif existing is None:
        raise ConfigError(f"{subject}: it does not exist yet, so it needs a `trust_policy`")
    seconds = new.max_session_seconds
    if seconds is not UNSET and seconds != old.max_session_seconds:
        details = diff("max_session_seconds", old.max_session_seconds, seconds)
        limit = roles.LimitRoleSessions(name, seconds)
        plan.add("change", subject, limit, *details, fields=["max_session_seconds"])
    _plan_holder(plan, "role", name, old, new)


def plan_providers(plan: DeclarationPlan, declared: Mapping[str, DeclaredProvider]) -> None:
    """Plans the OpenID Connect providers."""
    existing = current.read_providers(plan.state)
    for name, new in declared.items():
        _plan_provider(plan, name, existing[name].settings if name in existing else None, new)
    for name in plan.pruned(existing, declared):
        plan.add("delete", f"provider {name}", providers.RemoveProvider(name))


def _plan_provider(
    plan: DeclarationPlan, name: str, old: providers.ProviderSettings | None, new: DeclaredProvider
) -> None:
    subject = f"provider {name}"
    plan.declare(subject, new)
    settings = replace(
        new.settings,
        account=new.settings.account or DEFAULT_ACCOUNT,
        tags=new.settings.tags or UNSET,
    )
    secret = plan.optional_secret(new.client_secret)
    details = diff_if_changed("settings", old, settings)
    secret_differs = bool(secret) if old is None else not plan.has_secret("provider", name, secret)
    if secret_differs:
        if secret:
            details.append("+ client_secret (hidden)")
        elif plan.has_all_secrets:
            details.append("- client_secret")
        elif details:  # replacing the provider would drop the secret that the file omits
            raise ConfigError(f"{subject}: changing it needs its `client_secret`")
    if details:
        request = providers.SetProvider(name, settings, secret)
        fields = differing(settings=old != settings, client_secret=secret and secret_differs)
        plan.put(subject, request, details, fields, exists=old is not None)
