"""Messages by which a backup or a restore does what S3 cannot express (ADR 121)."""

from typing import Annotated, Literal

import msgspec

from cluster.admin.api.base import AdminRequest, AdminResponse, Name
from cluster.admin.api.snapshots import SnapshotInfo

# In an order in which each kind refers only to earlier ones.
IdentityKind = Literal[
    "account", "policy", "group", "user", "ldap-link", "role", "key", "providers"
]
_PublicKey = Annotated[bytes, msgspec.Meta(min_length=32, max_length=32)]
_StoreId = Annotated[str, msgspec.Meta(max_length=32)]
_RunNumber = Annotated[int, msgspec.Meta(ge=1, lt=1 << 48)]
_Seconds = Annotated[int, msgspec.Meta(ge=0, le=30 * 86_400)]


class QuotaSetting(AdminResponse, frozen=True):
    """The quota of an account, or of one of its users. A limit of 0 means none."""

    account: str
    user: str
    bytes: int
    objects: int


class BackupProgress(AdminResponse, frozen=True, kw_only=True):
    """What a store has recorded of backups and restores. Runs are numbered by the backup that they fill."""

    store_id: str
    served: dict[
        str, int
    ]  # the last run that has begun to copy this store, by the id of its backup
    begun: int  # the last run into this store, or 0
    noted: int  # the same, if its source has recorded it, and otherwise 0
    restoring: str  # the id of the backup from which this whole store is being restored, or ""
    has_identities: bool  # that restore has copied them
    is_running: bool  # the run `begun` has not said that it has ended


class StoreDescription(AdminResponse, frozen=True):
    """What a backup must know of a store, apart from its buckets and identities."""

    recipient: bytes  # the X25519 public key for which ImportIdentities needs its pages encrypted
    owner_ids: list[str]  # of all accounts
    quotas: list[QuotaSetting]
    connections: list[str]  # to other systems, such as "remote archive"
    tokens: int  # the number of admin tokens
    progress: BackupProgress | None = None  # null while the store cannot take snapshots


class GetStoreDescription(AdminRequest[StoreDescription], frozen=True):
    """Returns the quotas of accounts and users, and the key for which identities are encrypted."""

    route = "GET /backup/store"
    audience = "root"


class IdentityPage(AdminResponse, frozen=True):
    """Some identities of one kind with their secrets, which only the recipient can decrypt."""

    encrypted: bytes
    after: str | None  # for the request of the next page; null at the end


class ExportIdentities(AdminRequest[IdentityPage], frozen=True):
    """Returns a page of identities, encrypted for another store. It is logged like a change."""

    route = "POST /backup/identities/export"
    audience = "root"
    kind: IdentityKind
    recipient: _PublicKey
    after: str = ""


class IdentityChanges(AdminResponse, frozen=True):
    """How a page of identities compares with those of this store."""

    present: int  # the identities that this store had in the range of the page
    shared: int  # the accounts, users and roles that had the same random id on both sides
    changed: int  # the identities that were added, replaced or removed
    problems: list[tuple[str, str]]  # each identity that is not as in the source, with the reason


class ImportIdentities(AdminRequest[IdentityChanges], frozen=True):
    """Makes the identities in the range of a page equal to it, which includes removing others."""

    route = "POST /backup/identities/import"
    audience = "root"
    unlogged = frozenset({"encrypted"})
    encrypted: bytes
    is_dry_run: bool = False


class BucketOutline(AdminResponse, frozen=True):
    """A bucket of any account, without its settings."""

    bucket: str
    owner_id: str
    creator: str
    created_ms: int
    is_empty: bool
    provenance: str
    quota_bytes: int  # 0 for no limit
    quota_objects: int
    dedup: bool


class ListBucketOutlines(AdminRequest[list[BucketOutline]], frozen=True):
    """Returns the next buckets of all accounts by name, or none at the end."""

    route = "GET /backup/buckets"
    audience = "root"
    after: str = ""


class GetBucketSettings(AdminRequest[bytes], frozen=True):
    """Returns the settings of a bucket in their stored form, which names principals by their ids."""

    route = "GET /backup/bucket/settings"
    audience = "root"
    bucket: Name


class GetRunSettings(AdminRequest[bytes], frozen=True):
    """Like GetBucketSettings, for the settings that a bucket of this backup had at one of its runs."""

    route = "GET /backup/run/settings"
    audience = "root"
    bucket: Name
    name: Name


class ImportBucketSettings(AdminRequest[None], frozen=True):
    """Replaces the settings of a bucket, except for its owner, and its connections to other systems.

    It never turns Object Lock on or off, and fails if the settings are no longer those in `replaces`.
    """

    route = "POST /backup/bucket/settings"
    audience = "root"
    unlogged = frozenset({"settings", "replaces"})
    bucket: Name
    settings: bytes
    replaces: bytes


class VersionAccess(AdminResponse, frozen=True):
    """The owner and the ACL of a version in their stored form. The defaults are those of a private version."""

    owner_id: str = ""
    acl: tuple[str, ...] | None = None


class VersionAccessPage(AdminResponse, frozen=True):
    """The versions in a range of keys that have an ACL or belong to another account."""

    keys: dict[str, dict[str, VersionAccess]]  # by key, in order, and then by version id
    after: str | None  # for the request of the next page; null at the end


class ListVersionAccess(AdminRequest[VersionAccessPage], frozen=True):
    """Examines about a thousand versions of a bucket, and returns those that are not private."""

    route = "GET /backup/bucket/access"
    audience = "root"
    bucket: Name
    after: str = ""


class ImportVersionAccess(AdminRequest[None], frozen=True):
    """Sets the owner and the ACL of a version."""

    route = "POST /backup/bucket/access"
    audience = "root"
    bucket: Name
    key: Name
    version_id: Name
    access: VersionAccess


class GetBackupProgress(AdminRequest[BackupProgress | None], frozen=True):
    """Returns the field `progress` of GetStoreDescription."""

    route = "GET /backup/progress"
    audience = "root"


class NoteServedRun(AdminRequest[None], frozen=True):
    """Records that a run has begun to copy this store into a backup, or has completed that."""

    route = "POST /backup/run/served"
    audience = "root"
    backup_id: _StoreId
    run: _RunNumber
    is_complete: bool = False


class NoteHeldRun(AdminRequest[None], frozen=True):
    """Records that a run into this backup has begun or has ended. It fails if another one has begun since."""

    route = "POST /backup/run/held"
    audience = "root"
    run: _RunNumber
    is_noted: bool  # by its source, with NoteServedRun
    has_ended: bool = False
    is_complete: bool = False


class NoteRestore(AdminRequest[None], frozen=True):
    """Records how far the restore of this whole store has come. Without `backup_id`, it has ended."""

    route = "POST /backup/restore"
    audience = "root"
    backup_id: _StoreId = ""
    has_identities: bool = False


class TakeCopySnapshot(AdminRequest[SnapshotInfo], frozen=True):
    """Takes the snapshot that keeps a run of a backup, or with `seconds` a temporary one.

    A name that is taken gets a suffix.
    """

    route = "POST /backup/snapshot/take"
    audience = "root"
    bucket: Name
    name: Name
    seconds: _Seconds = 0


class ExtendSnapshot(AdminRequest[None], frozen=True):
    """Keeps a temporary snapshot for at least so many seconds from now."""

    route = "POST /backup/snapshot/extend"
    audience = "root"
    bucket: Name
    name: Name
    seconds: _Seconds
