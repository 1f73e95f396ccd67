"""Defines the errors of the store. Each class tells who caused the error, and whether a retry can help.

ClusterError
  UnavailableError        a retry may succeed; nothing of the request is half visible
    QuorumError           fewer drives answered than the quorum asks for
    OutcomeUnknownError   the write may or may not have taken effect; it is never half applied
    MovedError            the version is in another register, or on its way there: look for it again
    SupersededError       the version was replaced or deleted while it was read: read the key again
    StaleBucketError      the bucket was fenced after it was looked up: look it up again
    OverloadedError       a bounded queue or budget is full
    SealedError           the key that opens a secret is missing, or is another one
  StorageFullError        the drives have no room; deletes still work
  NotFoundError           bucket, key, version or upload does not exist
    DeleteMarkerError     the named version is a delete marker
  DisabledError           an operator has disabled the named key
  ExistsError             a bucket of that name exists
  NotEmptyError           a bucket that is not empty cannot be deleted
  PreconditionError       the state did not meet the caller's precondition
  QuotaExceededError      a bucket or an account would hold more than it may
  TooManyUploadsError     the key has no room for one more open upload
  TooManyVersionsError    the key has no room for one more version
  CorruptError            bytes at rest do not match their checksum and cannot be rebuilt
  ConfigError             the operator's input cannot be used; the message says what to do
"""


class ClusterError(Exception):
    """Base of all errors that the store raises on purpose. Any other error is a bug."""


class UnavailableError(ClusterError):
    """The store cannot answer now. A retry may succeed; nothing is half visible."""


class QuorumError(UnavailableError):
    """Fewer drives answered than the quorum asks for."""

    def __init__(self, needed: int, answered: int, what: str = "answered") -> None:
        super().__init__(f"{answered} of {needed} needed drives {what}")
        self.needed, self.answered = needed, answered


class OutcomeUnknownError(UnavailableError):
    """The write may have taken effect, or may still do so. A read will tell."""


class MovedError(UnavailableError):
    """Another register decides on the version that was to be changed, or will soon: look for it again."""


class SupersededError(UnavailableError):
    """The version was replaced or deleted while it was read, and its bytes are gone: read the key again."""


class StaleBucketError(UnavailableError):
    """The bucket was fenced after it was looked up.

    Nothing took effect. Look the bucket up again: its epoch may be higher.
    """

    def __init__(self) -> None:
        super().__init__("the bucket was changed meanwhile")


class OverloadedError(UnavailableError):
    """A bounded queue or budget is full: retry after a pause."""


class SealedError(UnavailableError):
    """The sealing key is missing, or is another one. A retry succeeds after the right key is restored."""


class StorageFullError(ClusterError):
    """Too few drives have room for this object. Deletes still work."""


class NotFoundError(ClusterError):
    """A named thing does not exist.

    `kind` is "bucket", "key", "version", "upload", "part", "account", "user", "access key", "policy" or
    "encryption key".
    """

    def __init__(self, kind: str, name: str = "") -> None:
        super().__init__(f"no such {kind}" + (f": {name}" if name else ""))
        self.kind, self.name = kind, name


class BucketDeletedError(NotFoundError):
    """The bucket was being deleted when the operation began, and is gone now."""

    def __init__(self, name: str) -> None:
        super().__init__("bucket", name)


class DeleteMarkerError(NotFoundError):
    """The version is a delete marker. `asked`: the caller named it by its id; otherwise it is the current version."""

    def __init__(self, version_id: bytes | None, mtime_ms: int, *, asked: bool) -> None:
        super().__init__("key")
        self.version_id, self.mtime_ms, self.asked = version_id, mtime_ms, asked


class DisabledError(ClusterError):
    """An operator has disabled the named key."""


class ExistsError(ClusterError):
    """A bucket of that name exists already."""


class NotEmptyError(ClusterError):
    """The bucket holds versions or delete markers."""


class PreconditionError(ClusterError):
    """The state did not meet the caller's precondition. `absent`: there was no live object."""

    def __init__(
        self, message: str = "the precondition does not hold", *, absent: bool = False
    ) -> None:
        super().__init__(message)
        self.absent = absent


class QuotaExceededError(ClusterError):
    """A bucket or an account would hold more than its quota allows. Deletes still work."""


class TooManyUploadsError(ClusterError):
    """The key has as many open uploads as it may have: some must be completed or aborted before another begins."""

    def __init__(self, uploads: int) -> None:
        super().__init__(f"the object has {uploads} open uploads: complete or abort some first")


class TooManyVersionsError(ClusterError):
    """The key has as many versions as its record can hold: some must be deleted before another is put."""

    def __init__(self, versions: int) -> None:
        super().__init__(
            f"the object cannot have more than its {versions} versions: delete some first"
        )


class CorruptError(ClusterError):
    """Stored bytes do not match their checksum, and cannot be rebuilt from other shards."""


class ConfigError(ClusterError):
    """The operator's input cannot be used. The message tells how to correct it."""
