"""Reads what a store has, in the form of a declaration in which every field is set, except for the secrets.

All functions raise AdminError, S3Refusal or OSError.
"""

from collections.abc import Iterable
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from msgspec import UNSET
from msgspec.structs import replace

from cli.client import send_request
from cli.declared.bucket_settings import BUCKET_SETTINGS
from cli.declared.model import (
    DeclaredAccount,
    DeclaredBucket,
    DeclaredGroup,
    DeclaredKey,
    DeclaredProvider,
    DeclaredQuota,
    DeclaredRemote,
    DeclaredRole,
    DeclaredTarget,
    DeclaredUser,
    JsonObject,
)
from cli.declared.values import parse_stored_policy
from cli.s3_client import S3Refusal, send_s3
from cluster.admin.api import buckets, groups, iam, providers, remotes, roles, tiers
from cluster.admin.api.base import AdminError
from cluster.admin.api.details import EntityDetails
from cluster.admin.api.inline_policies import GetInlinePolicy, HolderKind
from cluster.base.ids import LDAP_USER
from ext.notifications.api import ListTargets


def read_encryption_keys(state: Path | None) -> tuple[str, ...]:
    """Returns the names of the encryption keys."""
    return tuple(key.encryption_key for key in send_request(state, iam.ListEncryptionKeys()))


def read_policies(state: Path | None) -> dict[str, JsonObject]:
    """Returns the policies that are not built in."""
    names = [row.policy for row in send_request(state, iam.ListPolicies()) if not row.built_in]
    return {
        name: parse_stored_policy(send_request(state, iam.GetPolicy(name)).document)
        for name in names
    }


def read_policy_details(state: Path | None) -> dict[str, EntityDetails | None]:
    """Returns the details of those policies that have any."""
    rows = send_request(state, iam.ListPolicies())
    return {row.policy: row.details for row in rows if _details_of(row)}


def read_accounts(state: Path | None) -> dict[str, DeclaredAccount]:
    """Returns all accounts, including `root`."""
    rows = send_request(state, buckets.ListAccounts())
    return {row.account: DeclaredAccount(quota=_quota_of(row)) for row in rows}


def read_groups(state: Path | None) -> dict[str, DeclaredGroup]:
    """Returns the groups."""
    return {
        row.group: DeclaredGroup(
            policies=tuple(sorted(row.policies)),
            disabled=row.disabled,
            inline_policies=_read_inline(state, "group", row.group, row.inline_policies),
            details=_details_of(row),
        )
        for row in send_request(state, groups.ListGroups())
    }


def read_users(state: Path | None) -> dict[str, DeclaredUser]:
    """Returns the users with their keys. The password is None if a user has none, and otherwise UNSET."""
    keys: dict[str, dict[str, DeclaredKey | None]] = {}
    for key in send_request(state, iam.ListAccessKeys()):
        keys.setdefault(key.user, {})[key.access_key] = DeclaredKey(
            expires=datetime.fromtimestamp(key.expires_ms / 1000, UTC) if key.expires_ms else None,
            policy=parse_stored_policy(key.policy or "null"),
            disabled=key.disabled,
        )
    return {
        row.user: DeclaredUser(
            account=row.account,
            policies=tuple(sorted(row.policies)),
            groups=tuple(sorted(row.groups)),
            disabled=row.disabled,
            quota=_quota_of(row),
            password=UNSET if row.has_password else None,
            keys=keys.get(row.user, {}),
            inline_policies=_read_inline(state, "user", row.user, row.inline_policies),
            details=_details_of(row),
        )
        for row in send_request(state, iam.ListUsers())
    }


def without_ldap(users: dict[str, DeclaredUser]) -> dict[str, DeclaredUser]:
    """Leaves out the users of the LDAP directory, which have a section of their own."""
    return {name: user for name, user in users.items() if not name.startswith(LDAP_USER)}


def read_roles(state: Path | None) -> dict[str, DeclaredRole]:
    """Returns the roles."""
    return {
        row.role: DeclaredRole(
            account=row.account,
            trust_policy=parse_stored_policy(row.trust_policy),
            max_session_seconds=row.max_session_seconds,
            policies=row.policies,
            inline_policies=_read_inline(state, "role", row.role, row.inline_policies),
            details=_details_of(row),
        )
        for row in send_request(state, roles.ListRoles())
    }


def read_providers(state: Path | None) -> dict[str, DeclaredProvider]:
    """Returns the OpenID Connect providers."""
    rows = send_request(state, providers.ListProviders())
    return {row.provider: DeclaredProvider(settings=row.settings) for row in rows}


def read_remotes(state: Path | None) -> dict[str, DeclaredRemote]:
    """Returns the remotes."""
    return {
        row.remote: DeclaredRemote(
            replace(row.settings, accounts=tuple(sorted(row.settings.accounts)))
        )
        for row in send_request(state, remotes.ListRemotes())
    }


def read_tiers(state: Path | None) -> dict[str, tiers.TierLocation]:
    """Returns the tiers."""
    return {row.tier: row.location for row in send_request(state, tiers.ListTiers())}


def read_targets(state: Path | None) -> dict[str, DeclaredTarget]:
    """Returns the notification targets. Their URLs lack the query, which may hold a secret."""
    return {
        row.name: DeclaredTarget(
            replace(row.settings, accounts=tuple(sorted(row.settings.accounts)))
        )
        for row in send_request(state, ListTargets())
    }


def read_buckets(state: Path | None) -> dict[str, DeclaredBucket]:
    """Returns the buckets with accounts, quotas and `dedup`. `read_settings` costs a request for each setting."""
    return {
        row.bucket: DeclaredBucket(account=row.account, quota=_quota_of(row), dedup=row.dedup)
        for row in send_request(state, buckets.ListAllBuckets())
    }


def read_whole_buckets(state: Path | None) -> dict[str, DeclaredBucket]:
    """Returns the buckets with all settings that they have."""
    try:
        stored = send_request(state, buckets.ListBucketSettings())
    except AdminError as error:
        if error.status not in {403, 404}:  # it only saves requests, so it is not required
            raise
        stored = {}
    whole = {}
    for name, bucket in read_buckets(state).items():
        present = [
            field
            for field, setting in BUCKET_SETTINGS.items()
            if name not in stored or setting.stored_as in stored[name]
        ]
        whole[name] = replace(bucket, **read_settings(state, name, present))
    return whole


def read_settings(state: Path | None, bucket: str, names: Iterable[str]) -> dict[str, Any]:
    """Returns the named settings of a bucket. Those that it does not have are None."""
    values = dict.fromkeys(names)
    for name in values:
        setting = BUCKET_SETTINGS[name]
        try:
            values[name] = setting.parse(
                send_s3(state, "GET", bucket, query={setting.query: ""}).body
            )
        except S3Refusal as error:
            if error.status != 404:
                raise
    return values


def _read_inline(
    state: Path | None, kind: HolderKind, name: str, policies: Iterable[str]
) -> dict[str, JsonObject]:
    return {
        policy: parse_stored_policy(
            send_request(state, GetInlinePolicy(kind, name, policy)).document
        )
        for policy in policies
    }


def _details_of(
    info: iam.UserInfo | iam.PolicyInfo | groups.GroupInfo | roles.RoleInfo,
) -> EntityDetails | None:
    return None if info.details == EntityDetails() else info.details


def _quota_of(usage: buckets.QuotaUsage) -> DeclaredQuota | None:
    if not (usage.quota_bytes or usage.quota_objects):
        return None
    return DeclaredQuota(bytes=usage.quota_bytes or 0, objects=usage.quota_objects or 0)
