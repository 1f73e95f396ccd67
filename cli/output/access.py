"""Prints accounts, buckets, users, groups, roles, keys, policies, tokens and providers."""

import sys

from cli.output.console import table
from cli.output.text import format_duration, format_size, format_time, print_line
from cluster.admin.api import groups, iam, providers, roles, sessions
from cluster.admin.api.buckets import AccountInfo, BucketInfo, QuotaUsage


def print_accounts(rows: list[AccountInfo]) -> None:
    """Prints the output of `account list`."""
    table(
        ("account", "created", "users", "buckets", "bytes", "objects"),
        [
            (row.account, _date(row.created_ms), row.users, row.buckets, *_usage(row))
            for row in rows
        ],
    )


def print_buckets(rows: list[BucketInfo]) -> None:
    """Prints the output of `bucket list`."""
    table(
        ("bucket", "account", "by", "created", "bytes", "objects"),
        [
            (row.bucket, row.account, row.created_by or "", _date(row.created_ms), *_usage(row))
            for row in rows
        ],
    )


def print_users(rows: list[iam.UserInfo]) -> None:
    """Prints the output of `user list`."""
    table(
        ("user", "account", "state", "created", "policies", "groups", "bytes", "objects"),
        [
            (
                row.user,
                row.account,
                _state(row),
                _date(row.created_ms),
                _policies(row),
                ", ".join(row.groups),
                *_usage(row),
            )
            for row in rows
        ],
    )


def print_keys(rows: list[iam.AccessKeyInfo]) -> None:
    """Prints the output of `key list`."""
    table(
        ("access key", "state", "created", "expires", "policy", "user"),
        [
            (
                row.access_key,
                _state(row),
                _date(row.created_ms),
                _date(row.expires_ms) if row.expires_ms else "",
                "narrowed" if row.policy else "",
                row.user,
            )
            for row in rows
        ],
    )


def print_groups(rows: list[groups.GroupInfo]) -> None:
    """Prints the output of `group list`."""
    table(
        ("group", "state", "policies", "members"),
        [(row.group, _state(row), _policies(row), ", ".join(row.members)) for row in rows],
    )


def print_roles(rows: list[roles.RoleInfo]) -> None:
    """Prints the output of `role list`."""
    table(
        ("role", "account", "created", "longest session", "policies"),
        [
            (
                row.role,
                row.account,
                _date(row.created_ms),
                format_duration(row.max_session_seconds),
                _policies(row),
            )
            for row in rows
        ],
    )


def _policies(row: iam.UserInfo | groups.GroupInfo | roles.RoleInfo) -> str:
    return ", ".join([*row.policies, *(f"{name} (inline)" for name in row.inline_policies)])


def print_tokens(rows: list[sessions.AdminTokenInfo]) -> None:
    """Prints the output of `token list`."""
    table(
        ("id", "label", "state", "expires", "user"),
        [
            (
                row.id,
                row.label,
                "active" if row.is_valid else "ended",
                _date(row.expires_ms),
                row.user or "root",
            )
            for row in rows
        ],
    )


def print_new_token(new: sessions.NewAdminToken) -> None:
    """Prints a new token alone on standard output, so that it can be redirected to a file."""
    print_line(new.token)
    print_line(
        f"Token {new.id} expires on {_date(new.expires_ms)}. It is not shown again.",
        file=sys.stderr,
    )


def print_providers(rows: list[providers.ProviderInfo]) -> None:
    """Prints the output of `oidc list`."""
    table(
        ("provider", "issuer", "audiences", "console", "policies"),
        [
            (
                row.provider,
                row.settings.issuer,
                ", ".join(row.settings.audiences or (row.settings.client_id,)),
                "yes" if row.settings.client_id else "no",
                _granted(row.settings),
            )
            for row in rows
        ],
    )


def _granted(settings: providers.ProviderSettings) -> str:
    sources = sorted({grant.policy for grant in settings.grants})
    if settings.policy_claim:
        sources.append(f"by the claim {settings.policy_claim}")
    return ", ".join(sources)


def print_encryption_keys(rows: list[iam.EncryptionKeyInfo]) -> None:
    """Prints the output of `encryption-key list`."""
    table(
        ("encryption key", "state", "created", "rotations", "deletion"),
        [
            (
                row.encryption_key,
                _state(row),
                _date(row.created_ms),
                row.secrets - 1,
                _date(row.delete_ms) if row.delete_ms else "-",
            )
            for row in rows
        ],
    )


def print_policies(rows: list[iam.PolicyInfo]) -> None:
    """Prints the output of `policy list`."""
    table(("policy", ""), [(row.policy, "built in" if row.built_in else "") for row in rows])


def print_key_pair(pair: iam.NewKeyPair) -> None:
    """Prints a new secret. It is never wrapped, so that it can be copied."""
    print_line(f"access key  {pair.access_key}")
    print_line(f"secret key  {pair.secret_key}")
    if isinstance(pair, iam.NewRootKeyPair) and pair.is_in_file:
        print_line("Both are also in root-credentials.json in the state directory.")
    else:
        print_line("Store the secret now: it is not shown again.")


def _usage(row: QuotaUsage) -> tuple[str, str]:
    """Returns the cells for bytes and objects."""
    if row.bytes is None:
        return "unknown", "unknown"
    size = format_size(row.bytes)
    return (
        f"{size} of {format_size(row.quota_bytes)}" if row.quota_bytes else size,
        f"{row.objects} of {row.quota_objects}" if row.quota_objects else str(row.objects),
    )


def _state(row: iam.UserInfo | iam.AccessKeyInfo | iam.EncryptionKeyInfo | groups.GroupInfo) -> str:
    if isinstance(row, iam.AccessKeyInfo) and row.needs_rotation:
        return "secret lost: key rotate"
    if isinstance(row, iam.AccessKeyInfo) and row.is_expired:
        return "expired"
    if isinstance(row, iam.AccessKeyInfo) and row.is_user_disabled and not row.disabled:
        return "user disabled"
    return "disabled" if row.disabled else "active"


def _date(wall_ms: int | None) -> str:
    return "built in" if wall_ms is None else format_time(wall_ms, "minutes")
