"""Messages about buckets, accounts and quotas."""

from typing import Annotated

import msgspec

from cluster.admin.api.base import AdminRequest, AdminResponse, Name

_Limit = Annotated[int, msgspec.Meta(ge=0, lt=10**18, description="0 means no limit.")]


class QuotaUsage(AdminResponse, frozen=True, kw_only=True):
    """A quota, and the usage that counts towards it (docs/internals/quotas.md). A limit is null if there is none.

    The usage is null while some of the objects have no read quorum.
    """

    bytes: int | None
    objects: int | None
    quota_bytes: int | None
    quota_objects: int | None


class BucketInfo(QuotaUsage, frozen=True):
    """A bucket."""

    bucket: str
    account: str
    created_by: str | None  # null for the root key
    created_ms: int
    dedup: bool = False  # new data is deduplicated


class BucketUsage(AdminResponse, frozen=True, kw_only=True):
    """What a bucket holds. Sizes are those before erasure coding."""

    bucket: str
    account: str
    objects: int  # keys whose newest version is not a delete marker
    versions: int  # current and noncurrent, without delete markers
    delete_markers: int
    uploads: int  # open multipart uploads
    bytes: int  # of all versions
    tiered_bytes: int  # of those whose data has moved to a tier
    kept_bytes: int = 0  # of the versions that only snapshots hold, which no other field counts
    counted_bytes: int | None = None  # towards quotas, as `bytes` in BucketInfo
    quota_bytes: int | None = None  # null if the bucket has no limit of its own
    dedup: bool = False  # new data is deduplicated
    # The buckets of an account share data, so these two cover all of them. Null if this one has never deduplicated.
    # Of the objects and parts that are stored as shared data.
    account_shared_bytes: int | None = None
    account_saved_bytes: int | None = None  # how many of them need no space of their own


class AccountInfo(QuotaUsage, frozen=True):
    """An account, with the numbers of its users and buckets."""

    account: str
    created_ms: int | None  # null for the root account
    users: int
    buckets: int


class ListAllBuckets(AdminRequest[list[BucketInfo]], frozen=True):
    """Lists the buckets of all accounts, or only the named one."""

    route = "GET /buckets"
    bucket: str = ""


class ListBucketUsage(AdminRequest[list[BucketUsage]], frozen=True):
    """Returns the usage of all buckets, or of the named one. It reads counters, and does not scan the buckets."""

    route = "GET /buckets/usage"
    bucket: str = ""


class ListBucketSettings(AdminRequest[dict[str, list[str]]], frozen=True):
    """Names the settings that each bucket has, such as "versioning", "cors" or "policy", without their content."""

    route = "GET /buckets/settings"


class ListAccounts(AdminRequest[list[AccountInfo]], frozen=True):
    """Lists all accounts."""

    route = "GET /accounts"


class CreateAccount(AdminRequest[None], frozen=True):
    """Creates an account."""

    route = "POST /account/create"
    account: Name


class RemoveAccount(AdminRequest[None], frozen=True):
    """Removes an account that has no users and no buckets."""

    route = "POST /account/remove"
    account: Name


class SetBucketQuota(AdminRequest[None], frozen=True):
    """Limits the size of a bucket."""

    route = "POST /bucket/quota"
    bucket: Name
    bytes: _Limit = 0
    objects: _Limit = 0


class SetBucketDedup(AdminRequest[None], frozen=True):
    """Turns the deduplication of new data in a bucket on or off. Existing objects stay as they are."""

    route = "POST /bucket/dedup"
    bucket: Name
    enabled: bool


class SetBucketSlashes(AdminRequest[None], frozen=True):
    """Sets whether a bucket keeps the slashes at the beginning of keys. The extension minio serves it."""

    route = "POST /bucket/slashes"
    bucket: Name
    keep: bool


class SetAccountQuota(AdminRequest[None], frozen=True):
    """Limits the total size of the buckets of an account."""

    route = "POST /account/quota"
    account: Name
    bytes: _Limit = 0
    objects: _Limit = 0


class SetUserQuota(AdminRequest[None], frozen=True):
    """Limits the total size of the buckets that a user has created."""

    route = "POST /user/quota"
    user: Name
    bytes: _Limit = 0
    objects: _Limit = 0
