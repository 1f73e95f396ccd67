"""The errors of the store. The class of an error indicates its cause, and whether a retry can help.

ClusterError
  UnavailableError        a retry may succeed; the request is never partially visible
    QuorumError           too few drives responded
      CorruptRowError     too many copies of a row are corrupt or lost
    LostDocumentError     no reachable drive has the content of a system document
    OutcomeUnknownError   the write may or may not have taken effect
      FencedWriteError    the bucket was fenced while the write was under way
    MovedError            the version is in, or is moving to, another register
    SupersededError       the version was replaced or deleted while it was being read
    StaleBucketError      the bucket was fenced after it was looked up
    OverloadedError       a bounded queue or budget is full
    SealedError           the master key is missing or wrong
  StorageFullError        the drives are out of space; deletes still work
  NotFoundError           a bucket, key, version, upload or other named resource does not exist
    BucketDeletedError    the bucket was deleted during the operation
    DeleteMarkerError     the version is a delete marker
  DisabledError           an operator has disabled the encryption key
  ExistsError             the name is already taken
  NotEmptyError           the bucket cannot be deleted because it is not empty
    HasSnapshotsError     or because it has snapshots
  PreconditionError       the state did not meet the caller's precondition
  QuotaExceededError      a bucket or an account would exceed its quota
  ReplicaDeletedError     the replica was permanently deleted here
  TooManyUploadsError     the key has reached the limit on open uploads
  TooManyVersionsError    the key has reached the limit on versions
  NotShareableError       a copy cannot refer to the data of its source
  CorruptError            stored bytes fail their checksum and cannot be reconstructed
    NotImportedError      the version has come from MinIO, where its data cannot be read
  ConfigError             the operator's input is invalid; the message says what to do
"""


class ClusterError(Exception):
    """The base class of all errors that the store raises deliberately. Any other exception is a bug."""


class UnavailableError(ClusterError):
    """The store cannot serve the request now. A retry may succeed, and the request is never partially visible."""


class QuorumError(UnavailableError):
    """Fewer drives responded than the quorum requires."""

    def __init__(self, needed: int, answered: int, what: str = "answered") -> None:
        super().__init__(f"{answered} of {needed} needed drives {what}")


class CorruptRowError(QuorumError):
    """A row has no quorum because copies of it are corrupt or lost."""

    def __init__(self) -> None:
        UnavailableError.__init__(self, "some metadata is corrupt: see `storectl heal status`")


class LostDocumentError(UnavailableError):
    """The register of a system document can be read, but its content cannot."""

    def __init__(self, name: bytes) -> None:
        label = name.decode(errors="replace")
        super().__init__(f"no reachable drive has the content of the document {label}")


class OutcomeUnknownError(UnavailableError):
    """The write may have taken effect, or may still do so. Read the key to find out."""


class FencedWriteError(OutcomeUnknownError):
    """A drive has refused the epoch of the bucket, and others may have accepted the write before."""

    def __init__(self) -> None:
        super().__init__("the bucket changed while the write was under way")


class MovedError(UnavailableError):
    """The version to be changed is in, or is moving to, another register. The caller must locate it again."""


class SupersededError(UnavailableError):
    """The version was replaced or deleted during the read, and its data is gone. The key must be read again."""


class StaleBucketError(UnavailableError):
    """The bucket was fenced after it was looked up.

    The operation had no effect. The caller must look the bucket up again to get its new epoch.
    """

    def __init__(self) -> None:
        super().__init__("the bucket was changed concurrently")


class OverloadedError(UnavailableError):
    """A bounded queue or budget is full. The caller should retry after a delay."""


class SealedError(UnavailableError):
    """The master key is missing or wrong. A retry succeeds once the correct key has been restored."""


class StorageFullError(ClusterError):
    """Too few drives have free space for this object. Deletes still work."""


class NotFoundError(ClusterError):
    """A named resource does not exist.

    `kind` says what it is, such as "bucket", "key", "version", "upload", "part", "user" or "node".
    """

    def __init__(self, kind: str, name: str = "") -> None:
        super().__init__(f"no such {kind}" + (f": {name}" if name else ""))
        self.kind = kind
        self.name = name


class BucketDeletedError(NotFoundError):
    """The bucket was being deleted when the operation began, and is gone now."""

    def __init__(self, name: str) -> None:
        super().__init__("bucket", name)


class DeleteMarkerError(NotFoundError):
    """The version is a delete marker. `asked` is true if it was requested by id, not as the current version."""

    def __init__(self, version_id: bytes | None, mtime_ms: int, *, asked: bool) -> None:
        super().__init__("key")
        self.version_id = version_id
        self.mtime_ms = mtime_ms
        self.asked = asked


class DisabledError(ClusterError):
    """An operator has disabled the encryption key."""


class ExistsError(ClusterError):
    """A bucket, or another named resource, with that name already exists."""


class NotEmptyError(ClusterError):
    """The bucket holds versions or delete markers, or the entry of a registry is still in use."""


class HasSnapshotsError(NotEmptyError):
    """The bucket has snapshots, which would be deleted with it."""

    def __init__(self, bucket: str, count: int) -> None:
        super().__init__(
            f"bucket {bucket} has snapshots ({count:,}), which an administrator must first remove: see "
            f"`storectl snapshot list {bucket}`"
        )


class PreconditionError(ClusterError):
    """The state did not meet the caller's precondition. `absent` is true if there was no live object."""

    def __init__(
        self, message: str = "the precondition does not hold", *, absent: bool = False
    ) -> None:
        super().__init__(message)
        self.absent = absent


class GapKeptError(PreconditionError):
    """A version from another store has the id of a gap, which nothing replaces."""


class QuotaExceededError(ClusterError):
    """A bucket or an account would hold more than its quota allows. Deletes still work."""


class TooManyUploadsError(ClusterError):
    """The key has reached the limit on open uploads. Some must be completed or aborted first."""

    def __init__(self, uploads: int) -> None:
        super().__init__(f"the object has {uploads} open uploads: complete or abort some first")


class ReplicaDeletedError(ClusterError):
    """A replica is not stored again, because it was permanently deleted in this cluster."""


class TooManyVersionsError(ClusterError):
    """The key's record cannot hold another version. Some must be deleted first."""

    def __init__(self, versions: int) -> None:
        super().__init__(
            f"the object cannot have more than its {versions} versions: delete some first"
        )


class NotShareableError(ClusterError):
    """A copy cannot refer to the data of its source. Nothing was written, and the caller should copy the bytes."""


class CorruptError(ClusterError):
    """Stored bytes do not match their checksum, and cannot be rebuilt from other shards."""


class NotImportedError(CorruptError):
    """The data of an external version cannot be read. The message consists of sentences that a client may see."""


class ConfigError(ClusterError):
    """The operator's input is invalid. The message says how to correct it."""
