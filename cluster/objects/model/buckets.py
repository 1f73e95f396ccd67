"""A bucket as the object store knows it, with its versioning mode, its quota and its shared bodies."""

import enum

import msgspec

from cluster.base.ids import BucketId
from cluster.objects.model.snapshots import Snapshots, SnapshotView
from cluster.register.changes import Subscription
from cluster.register.snapshots import NO_KEEPING, Keeping


class Versioning(enum.Enum):
    """The versioning mode of a bucket. A bucket that has left UNVERSIONED never returns to it."""

    UNVERSIONED = "unversioned"  # a PUT replaces the version; a deletion removes it
    ENABLED = "enabled"  # a PUT adds a version with an id; a deletion adds a marker
    SUSPENDED = "suspended"  # a PUT or a delete marker replaces the null version


class Quota(msgspec.Struct, frozen=True, array_like=True):
    """The storage limits of a bucket, an account or a user's buckets. Zero means no limit."""

    bytes: int = 0
    objects: int = 0

    def __bool__(self) -> bool:
        return bool(self.bytes or self.objects)


class Sharing(msgspec.Struct, frozen=True, array_like=True):
    """Where a bucket keeps shared bodies (ADR 50). A bucket that has it keeps it, because references may remain."""

    space: bytes  # random, and common to the buckets of one account
    reserved: tuple[int, ...]  # always (0,)
    is_on: bool = True  # new data is deduplicated


class BucketSummary(msgspec.Struct, frozen=True, kw_only=True):
    """What a listing shows of a bucket. Its size is small and fixed, unlike that of the bucket's settings."""

    name: str
    bucket_id: BucketId
    created_ms: int
    owner: str
    versioning: Versioning = Versioning.UNVERSIONED
    quota: Quota | None = None  # None: no quota applies, not even its account's or creator's
    creator: str = ""  # the user whose quota it counts towards; "" if the account created it
    sharing: Sharing | None = None  # None if the bucket has never deduplicated
    uses_snapshots: bool = False  # whether Bucket.snapshots is set

    @property
    def names_versions(self) -> bool:
        """Whether a new version gets an id and is added to the older versions, instead of replacing one."""
        return self.versioning is Versioning.ENABLED

    @property
    def deduplicates(self) -> bool:
        """Whether new data is stored in shared bodies."""
        return self.sharing is not None and self.sharing.is_on


class Bucket(BucketSummary, frozen=True, kw_only=True):
    """A bucket's whole record, as it was at one time. `epoch` increases with every fence."""

    epoch: int
    attributes: bytes  # opaque to the cluster: S3's bucket settings
    is_cached: bool = False  # it is a result of Objects.cached_bucket, and may be stale
    subscriptions: tuple[Subscription, ...] = ()  # to the change feed
    snapshots: Snapshots | None = None  # None if it has never had a snapshot or a schedule
    keeping: Keeping = NO_KEEPING  # the same, in the form that its writes need
    view: SnapshotView | None = None  # if it stands for a snapshot, whose name it then has

    @property
    def own_name(self) -> str:
        """The name of the bucket, also if this stands for one of its snapshots."""
        return self.name if self.view is None else self.view.bucket
