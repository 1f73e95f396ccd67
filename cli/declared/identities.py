"""Plans the changes to policies, accounts, groups, users, access keys and OpenID Connect providers.

All functions raise ConfigError for a declaration that cannot be applied, and the errors of cli.declared.current.
"""

import json
from collections.abc import Mapping
from functools import partial

from msgspec import UNSET
from msgspec.structs import replace

from cli.declared import current
from cli.declared.model import (
    DeclaredAccount,
    DeclaredGroup,
    DeclaredKey,
    DeclaredProvider,
    DeclaredUser,
    JsonObject,
)
from cli.declared.steps import DeclarationPlan, diff, given
from cluster.admin.api import buckets, groups, iam, providers
from cluster.base.errors import ConfigError
from cluster.base.ids import DEFAULT_ACCOUNT
from s3.policies.conditions import PolicyError
from s3.policies.language import parse_policy


def policy_text(subject: str, policy: JsonObject, *, of_bucket: str = "") -> str:
    """Returns a policy as JSON. Raises ConfigError if it is invalid."""
    try:
        text = json.dumps(policy)
        parse_policy(text, of_bucket=of_bucket)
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
        subject, old = f"policy {name}", found.get(name)
        request = iam.SetPolicy(name, policy_text(subject, policy))
        if policy != old:
            plan.add(
                "change" if old else "create", subject, request, *diff("document", old, policy)
            )
    for name in plan.pruned(found, declared):
        plan.add("delete", f"policy {name}", iam.RemovePolicy(name))


def plan_accounts(plan: DeclarationPlan, declared: Mapping[str, DeclaredAccount | None]) -> None:
    """Plans the accounts."""
    found = current.read_accounts(plan.state)
    for name, entry in declared.items():
        subject, old, new = f"account {name}", found.get(name), entry or DeclaredAccount()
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
        subject, old, new = (
            f"group {name}",
            found.get(name, DeclaredGroup()),
            entry or DeclaredGroup(),
        )
        if name not in found:
            plan.add("create", subject, groups.AddGroup(name))
        attach, detach = (
            partial(groups.AttachGroupPolicy, name),
            partial(groups.DetachGroupPolicy, name),
        )
        plan.set_names(subject, "policy", old.policies, new.policies, attach, detach)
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
    subject, old = f"user {name}", found or DeclaredUser(password=None)
    if found is None:
        plan.add("create", subject, iam.AddUser(name, account=given(new.account, "")))
    elif new.account not in {UNSET, old.account}:
        raise ConfigError(f"{subject}: it is in account {old.account}, and cannot be moved")
    plan.set_disabled(
        subject, old.disabled, new.disabled, iam.DisableUser(name), iam.EnableUser(name)
    )
    attach, detach = partial(iam.AttachPolicy, name), partial(iam.DetachPolicy, name)
    plan.set_names(subject, "policy", old.policies, new.policies, attach, detach)
    join, leave = (
        partial(groups.AddGroupMember, user=name),
        partial(groups.RemoveGroupMember, user=name),
    )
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
    subject, old = f"key {key_id}", found or DeclaredKey()
    expires, policy = given(new.expires, old.expires or None), given(new.policy, old.policy or None)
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


def plan_providers(plan: DeclarationPlan, declared: Mapping[str, DeclaredProvider]) -> None:
    """Plans the OpenID Connect providers."""
    found = current.read_providers(plan.state)
    for name, new in declared.items():
        subject, old = f"provider {name}", found[name].settings if name in found else None
        settings = replace(new.settings, account=new.settings.account or DEFAULT_ACCOUNT)
        secret = plan.secret(new.client_secret) if new.client_secret else ""
        details = diff("settings", old, settings) if settings != old else []
        has_secret = old is not None and plan.has_secret("provider", name, secret)
        if secret and not has_secret:
            details.append("+ client_secret (hidden)")
        elif details and old is not None and not has_secret:  # the file omits its secret
            raise ConfigError(f"{subject}: changing it needs its `client_secret`")
        if details:
            request = providers.SetProvider(name, settings, secret)
            plan.add("create" if old is None else "change", subject, request, *details)
    for name in plan.pruned(found, declared):
        plan.add("delete", f"provider {name}", providers.RemoveProvider(name))
