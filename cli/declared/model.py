"""The contents of a declaration file. docs/how-to/declare-buckets-and-users.md describes its form.

A field that the file omits is UNSET, and is left as it is in the store. A field that is null is removed.
"""

from datetime import datetime
from typing import Annotated, Any, Literal

import msgspec
from msgspec import UNSET, UnsetType

from cluster.admin.api.details import EntityDetails
from cluster.admin.api.ldap import LdapSettings
from cluster.admin.api.providers import ProviderSettings
from cluster.admin.api.remotes import RemoteSettings
from cluster.admin.api.roles import SessionLimit
from cluster.admin.api.tiers import TierLocation
from ext.notifications.api import TargetSettings

JsonObject = dict[str, Any]  # a policy, or a rule in the JSON form of the AWS CLI


class _Declared(
    msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True
):
    pass


class SecretSource(_Declared, frozen=True):
    """The environment variable or the file that holds a secret."""

    env: str = ""
    file: str = ""

    def __post_init__(self) -> None:
        if bool(self.env) == bool(self.file):
            raise ValueError("a secret needs either `env` or `file`")


class DeclaredQuota(_Declared, frozen=True):
    """The limits of a quota, where 0 is no limit. `bytes` may be a text such as "10G"."""

    bytes: Annotated[int, msgspec.Meta(ge=0)] | str = 0
    objects: Annotated[int, msgspec.Meta(ge=0)] = 0


class DeclaredAccount(_Declared, frozen=True):
    """An account."""

    quota: DeclaredQuota | UnsetType | None = UNSET


class DeclaredGroup(_Declared, frozen=True):
    """A group. Its members are declared by the `groups` of users."""

    policies: tuple[str, ...] | UnsetType = UNSET
    disabled: bool | UnsetType = UNSET
    inline_policies: dict[str, JsonObject] | UnsetType = UNSET
    details: EntityDetails | UnsetType | None = UNSET


class DeclaredRole(_Declared, frozen=True):
    """A role. Only one that exists already may be declared without its trust policy."""

    account: str | UnsetType = UNSET
    trust_policy: JsonObject | UnsetType = UNSET
    max_session_seconds: SessionLimit | UnsetType = UNSET
    policies: tuple[str, ...] | UnsetType = UNSET
    inline_policies: dict[str, JsonObject] | UnsetType = UNSET
    details: EntityDetails | UnsetType | None = UNSET


class DeclaredKey(_Declared, frozen=True):
    """An access key. Only one that exists already may be declared without its secret."""

    secret: SecretSource | UnsetType = UNSET
    expires: Annotated[datetime, msgspec.Meta(tz=True)] | UnsetType | None = UNSET
    policy: JsonObject | UnsetType | None = UNSET
    disabled: bool | UnsetType = UNSET


class DeclaredUser(_Declared, frozen=True):
    """A user, with its access keys by id."""

    account: str | UnsetType = UNSET
    policies: tuple[str, ...] | UnsetType = UNSET
    groups: tuple[str, ...] | UnsetType = UNSET
    disabled: bool | UnsetType = UNSET
    quota: DeclaredQuota | UnsetType | None = UNSET
    password: SecretSource | UnsetType | None = UNSET
    keys: dict[str, DeclaredKey | None] | UnsetType = UNSET
    inline_policies: dict[str, JsonObject] | UnsetType = UNSET
    details: EntityDetails | UnsetType | None = UNSET


class DeclaredProvider(_Declared, frozen=True):
    """An OpenID Connect provider. It is always replaced as a whole."""

    settings: ProviderSettings
    client_secret: SecretSource | UnsetType = UNSET


class DeclaredLdap(_Declared, frozen=True):
    """The LDAP directory, the policies of its groups, and its users. Both are listed by distinguished name."""

    settings: LdapSettings | UnsetType = UNSET
    bind_password: SecretSource | UnsetType = UNSET
    groups: dict[str, tuple[str, ...]] | UnsetType = UNSET
    users: dict[str, DeclaredUser | None] | UnsetType = UNSET


class DeclaredRemote(_Declared, frozen=True):
    """A remote. It is always replaced as a whole."""

    settings: RemoteSettings
    secret_key: SecretSource | UnsetType = UNSET


class DeclaredTarget(_Declared, frozen=True):
    """A notification target. It is always replaced as a whole, but keeps its signing secret if that is omitted."""

    settings: TargetSettings
    token: SecretSource | UnsetType = UNSET
    signing_secret: SecretSource | UnsetType = UNSET


class DeclaredLock(_Declared, frozen=True):
    """Object Lock, with the default retention if it has a mode."""

    mode: Literal["", "GOVERNANCE", "COMPLIANCE"] = ""
    days: int = 0
    years: int = 0


class DeclaredEncryption(_Declared, frozen=True):
    """The default encryption of a bucket."""

    algorithm: Literal["", "AES256", "aws:kms"] = ""
    key: str = ""
    bucket_key: bool = False
    blocked: tuple[str, ...] = ()


class DeclaredSchedule(_Declared, frozen=True):
    """For how many hours, days and weeks the first snapshot is kept."""

    hourly: Annotated[int, msgspec.Meta(ge=0)] = 0
    daily: Annotated[int, msgspec.Meta(ge=0)] = 0
    weekly: Annotated[int, msgspec.Meta(ge=0)] = 0


ScheduleOrOff = DeclaredSchedule | Literal["off"]


class DeclaredBucket(_Declared, frozen=True):
    """A bucket. Versioning and Object Lock cannot be removed, so they cannot be null."""

    account: str | UnsetType = UNSET
    quota: DeclaredQuota | UnsetType | None = UNSET
    dedup: bool | UnsetType | None = UNSET
    versioning: Literal["enabled", "suspended"] | UnsetType = UNSET
    object_lock: DeclaredLock | UnsetType = UNSET
    encryption: DeclaredEncryption | UnsetType | None = UNSET
    ownership: str | UnsetType | None = UNSET
    tags: dict[str, str] | UnsetType | None = UNSET
    lifecycle: tuple[JsonObject, ...] | UnsetType | None = UNSET
    cors: tuple[JsonObject, ...] | UnsetType | None = UNSET
    website: JsonObject | UnsetType | None = UNSET
    replication: JsonObject | UnsetType | None = UNSET
    notifications: tuple[JsonObject, ...] | UnsetType | None = UNSET
    public_access_block: dict[str, bool] | UnsetType | None = UNSET
    policy: JsonObject | UnsetType | None = UNSET
    access_log: JsonObject | UnsetType | None = UNSET
    snapshot_schedule: ScheduleOrOff | UnsetType | None = UNSET  # null: that of all buckets


class Declaration(_Declared, frozen=True):
    """A whole file. An entry without fields only has to exist."""

    encryption_keys: tuple[str, ...] | UnsetType = UNSET
    policies: dict[str, JsonObject] | UnsetType = UNSET
    policy_details: dict[str, EntityDetails | None] | UnsetType = UNSET
    accounts: dict[str, DeclaredAccount | None] | UnsetType = UNSET
    groups: dict[str, DeclaredGroup | None] | UnsetType = UNSET
    users: dict[str, DeclaredUser | None] | UnsetType = UNSET
    roles: dict[str, DeclaredRole | None] | UnsetType = UNSET
    oidc_providers: dict[str, DeclaredProvider] | UnsetType = UNSET
    ldap: DeclaredLdap | UnsetType | None = UNSET
    remotes: dict[str, DeclaredRemote] | UnsetType = UNSET
    tiers: dict[str, TierLocation] | UnsetType = UNSET
    targets: dict[str, DeclaredTarget] | UnsetType = UNSET
    buckets: dict[str, DeclaredBucket | None] | UnsetType = UNSET
    snapshot_schedule: ScheduleOrOff | UnsetType | None = UNSET
    scrub_window: str | UnsetType | None = UNSET
