"""The operations that the S3 layer can run against the object store."""

import math
import sys
from collections.abc import AsyncIterator, Callable, Sequence
from typing import Protocol

from cluster.base.ids import UploadId
from cluster.objects.model.buckets import Bucket, BucketSummary, Quota, Versioning
from cluster.objects.model.listings import (
    Listing,
    PartInfo,
    UploadInfo,
    VersionListing,
    VersionPosition,
)
from cluster.objects.model.reads import Object
from cluster.objects.model.writes import Imported, PartChoice, PutRequest, SummarizeParts
from cluster.register.changes import NO_CAUSE, Cause, Resubscribe
from cluster.register.mutations import Precondition
from cluster.register.records import Part, Upload, Version


class Objects(Protocol):
    """The operations of the object store. The errors are defined in cluster.base.errors.

    A `bucket` argument is a result of `get_bucket`. Every operation raises NotFoundError("bucket") if that bucket has
    since been deleted. The `cause` of a write is reported to the subscribers of the bucket.

    Any operation that asks the drives can raise UnavailableError. A write may then have taken effect or not. Sizes are
    in bytes, and a `deadline` is in seconds on the clock of `trio.current_time`.
    """

    async def create_bucket(
        self,
        name: str,
        owner: str,
        attributes: bytes,
        versioning: Versioning = Versioning.UNVERSIONED,
        quota: Quota | None = None,
        creator: str = "",
    ) -> Bucket:
        """Creates a bucket. `quota` should be the result of `first_quota`. Raises ExistsError or StorageFullError."""
        ...

    async def first_quota(self, owner: str, creator: str) -> Quota | None:
        """Returns the quota with which a new bucket starts.

        This is an unlimited Quota if the bucket must be counted for a quota of its account or creator, and otherwise
        None.
        """
        ...

    def require_space_for_buckets(self) -> None:
        """Raises StorageFullError if the drives that hold the records of buckets are out of space even for metadata."""
        ...

    async def get_bucket(self, name: str) -> Bucket:
        """Looks up a bucket, linearizably. Raises NotFoundError("bucket") or BucketDeletedError."""
        ...

    def known_bucket(self, name: str) -> Bucket | None:
        """Returns this process's cached copy of a bucket, which may be stale, or None."""
        ...

    def cached_bucket(self, name: str) -> Bucket | None:
        """Returns a cached copy of a bucket that the quorum round of a key can validate, or None (ADR 33).

        It may be passed to `get`, `check` and `put`. If the bucket has been changed or deleted, they raise
        StaleBucketError and have no effect. The copy is proved to be current only by their success, or by the
        NotFoundError of `get`; see also PutRequest. The result is None if there is no such copy, or if `get_bucket`
        needs no round.
        """
        ...

    async def list_buckets(
        self, *, prefix: str = "", after: str = "", limit: int = sys.maxsize
    ) -> Sequence[BucketSummary]:
        """Lists the first `limit` buckets, in order, whose names begin with `prefix` and sort after `after`."""
        ...

    def iterate_buckets(self) -> AsyncIterator[Bucket]:
        """Returns an iterator over all buckets with their settings, in order. It need not be closed.

        Do not collect the results, because the settings of all buckets need not fit into memory.
        """
        ...

    async def delete_bucket(self, bucket: Bucket) -> None:
        """Deletes a bucket and its open uploads.

        Raises:
            NotEmptyError: The bucket has versions or delete markers.
            BucketDeletedError: Another request had already begun to delete it.
        """
        ...

    async def set_versioning(self, bucket: Bucket, versioning: Versioning) -> Bucket:
        """Enables or suspends versioning, and returns the changed bucket. No write that begins later uses the old mode.

        After an UnavailableError the new mode may already be in effect. Repeating the call completes the change.
        """
        ...

    async def change_bucket(
        self,
        bucket: Bucket,
        change: Callable[[bytes], bytes],
        resubscribe: Resubscribe | None = None,
    ) -> Bucket:
        """Replaces the attributes of a bucket with `change(attributes)`, and atomically some of its subscriptions.

        `change` is called again after each conflicting write. New subscriptions apply to every write that takes effect
        after the call has returned, even if it began earlier.

        Raises UnavailableError, also if any partition of the bucket's keys has no write quorum. The change may then be
        in effect, except for writes that had begun. Repeating the call completes it.
        """
        ...

    async def review_quota(self, bucket: Bucket) -> None:
        """Completes what a crash or a race has left undone in the quotas of a bucket. Raises UnavailableError.

        It starts or stops enforcing the quota of an account or user that was changed while the bucket was being
        created, and counts parts that were stored without being counted.
        """
        ...

    async def put(self, bucket: Bucket, key: bytes, request: PutRequest) -> Version:
        """Stores a body under a key, and returns the version as committed.

        When it returns, the data and the record are durable. Errors of the request's `source` and `summarize` pass
        through, and nothing becomes visible then.

        Raises:
            PreconditionError: `request.expect` does not hold at the commit.
            TooManyVersionsError: The key cannot take another version.
            QuotaExceededError: The body does not fit into the quota of the bucket, its account or its creator.
            StorageFullError: Too many drives of the key's partition are out of space.
            UnavailableError: Too few drives answer, or a node is overloaded. The version may have been committed.
        """
        ...

    async def get(
        self,
        bucket: Bucket,
        key: bytes,
        version_id: bytes | None = None,
        *,
        for_reading: bool = False,
    ) -> Object:
        """Finds the version `version_id`, or the current version if that is None.

        `for_reading` says that the caller will probably open it, so that small data should come with the record.

        Raises NotFoundError("key"), NotFoundError("version") or DeleteMarkerError.
        """
        ...

    async def delete(
        self,
        bucket: Bucket,
        key: bytes,
        expect: tuple[Precondition, ...] = (),
        *,
        version_id: bytes | None = None,
        imported: Imported | None = None,
        cause: Cause = NO_CAUSE,
    ) -> Version | None:
        """Deletes the version `version_id`, or the object if that is None.

        In a versioned bucket, deleting the object inserts a delete marker. `expect` is checked against the current
        version. If there is nothing to delete, the call succeeds without effect, unless `expect` requires an
        object. `imported` describes a marker that is imported from another store.

        Returns:
            The inserted marker or the removed version. None if nothing was removed, or if a retried proposal found that
                it had already taken effect.

        Raises:
            PreconditionError: `expect` does not hold.
            TooManyVersionsError: The key cannot take another marker.
        """
        ...

    async def check(self, bucket: Bucket, key: bytes, expect: tuple[Precondition, ...]) -> None:
        """Checks preconditions against the key's current state. Raises PreconditionError."""
        ...

    async def change_attributes(
        self,
        bucket: Bucket,
        key: bytes,
        version_id: bytes | None,
        change: Callable[[bytes], bytes],
        *,
        cause: Cause = NO_CAUSE,
    ) -> Version:
        """Replaces the attributes of a version with `change(attributes)`.

        `change` is called again after each conflicting write. Raises UnavailableError and the errors of `get`.
        """
        ...

    async def overwrite_attributes(
        self,
        bucket: Bucket,
        key: bytes,
        version: Version,
        attributes: bytes,
        expect: tuple[Precondition, ...] = (),
        *,
        cause: Cause = NO_CAUSE,
    ) -> int | None:
        """Overwrites the current `version` with its own data and other attributes, in one commit.

        Returns the new modification time in milliseconds, or None if the caller has to copy the data. That is so if
        the bucket is versioned, the attributes are the same, the version has changed, or `expect` does not hold.
        Raises QuotaExceededError or UnavailableError.
        """
        ...

    async def merge_attributes(
        self,
        bucket: Bucket,
        key: bytes,
        order: bytes,
        merge: Callable[[Version], bytes],
        *,
        cause: Cause = NO_CAUSE,
    ) -> Version:
        """Like `change_attributes`, for changes from another cluster to the version with this order key.

        `merge` gets the whole version. A delete marker is returned unchanged.
        Raises NotFoundError("version") and UnavailableError.
        """
        ...

    async def list(
        self,
        bucket: Bucket,
        *,
        prefix: bytes,
        delimiter: bytes,
        start: bytes,
        limit: int,
        deadline: float = math.inf,
    ) -> Listing:
        """Lists the live keys from `start` on that begin with `prefix`, in byte order.

        `limit` must be at least 1, and counts keys and common prefixes alike. After the Trio time `deadline`, the page
        ends as soon as `is_page_due` allows it.
        """
        ...

    async def list_versions(
        self,
        bucket: Bucket,
        *,
        prefix: bytes,
        delimiter: bytes,
        start: VersionPosition,
        limit: int,
        skips_corrupt: bool = False,
        deadline: float = math.inf,
    ) -> VersionListing:
        """Lists the versions and delete markers, from `start` on, of the keys that begin with `prefix`.

        `limit` must be at least 1, and also counts common prefixes. A key whose metadata is corrupt raises
        CorruptRowError, unless `skips_corrupt` is set. `deadline` is as in `list`.
        """
        ...

    async def create_upload(self, bucket: Bucket, key: bytes, attributes: bytes) -> UploadId:
        """Opens a multipart upload. Raises TooManyUploadsError."""
        ...

    async def get_upload(self, bucket: Bucket, key: bytes, upload: UploadId) -> Upload:
        """Finds an open upload. Raises NotFoundError("upload")."""
        ...

    async def put_part(
        self, bucket: Bucket, key: bytes, upload: UploadId, number: int, request: PutRequest
    ) -> Part:
        """Stores a part. Of several with the same number, the last to finish wins. Raises NotFoundError("upload")."""
        ...

    async def list_parts(
        self, bucket: Bucket, key: bytes, upload: UploadId, *, after: int, limit: int
    ) -> tuple[Sequence[PartInfo], bool]:
        """Returns the parts numbered above `after`, and whether more follow. Raises NotFoundError("upload")."""
        ...

    async def complete_upload(
        self,
        bucket: Bucket,
        key: bytes,
        upload: UploadId,
        choices: Sequence[PartChoice],
        summarize: SummarizeParts,
        expect: tuple[Precondition, ...] = (),
        *,
        cause: Cause = NO_CAUSE,
    ) -> Version:
        """Assembles the object from the chosen parts. A repeated call returns the same version.

        Raises:
            NotFoundError: The upload is not open ("upload"), or a part is missing or has a different ETag ("part").
            PreconditionError: `expect` does not hold.
        """
        ...

    async def abort_upload(self, bucket: Bucket, key: bytes, upload: UploadId) -> None:
        """Aborts an upload and discards its parts. Raises NotFoundError("upload")."""
        ...

    async def list_uploads(
        self,
        bucket: Bucket,
        *,
        prefix: bytes,
        start: bytes,
        limit: int,
        skips_corrupt: bool = False,
        deadline: float = math.inf,
    ) -> tuple[Sequence[UploadInfo], bool]:
        """Returns the open uploads of the keys from `start` on, by key and creation time, and whether more follow.

        The uploads of one key are never split across pages, so a page may exceed `limit`. `skips_corrupt` and
        `deadline` are as in `list_versions`.
        """
        ...
