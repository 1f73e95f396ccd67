"""The reasons for which something on a volume cannot be read, each with the way out."""

from collections.abc import Iterator
from contextlib import contextmanager

import msgspec

_FROM_MINIO = (
    "Then run `storectl migrate` with its URL or, if the store has imported the volume in place, use an S3 "
    "client."
)
THROUGH_MINIO = f"To copy it, start MinIO on the volume. {_FROM_MINIO}"
GAP_ENCRYPTED = (
    "MinIO has encrypted this version, and storectl does not decrypt it, even with MINIO_KMS_SECRET_KEY. To copy it, "
    f"start MinIO on the volume with its key. {_FROM_MINIO}"
)
GAP_CUSTOMER_KEY = (
    "This version is encrypted with a client's key (SSE-C). Start MinIO on the volume, and copy it with a program "
    "that has the key."
)
GAP_COMPRESSED = f"MinIO has compressed this version. {THROUGH_MINIO}"
GAP_TIERED = f"MinIO has moved the data of this version to a remote tier. {THROUGH_MINIO}"
GAP_FORMAT = (
    "This is stored in a version of MinIO's format that is unknown here, such as one from before November 2021. "
    f"{THROUGH_MINIO}"
)
GAP_TOO_LARGE = (
    f"This key has too many versions or too much metadata to be read here. {THROUGH_MINIO}"
)
GAP_METADATA = "The metadata of this object is damaged. Restore the object from a backup."
GAP_DATA = (
    "The data of this version is damaged or missing. Add any drives that were left out, or restore it from a "
    "backup."
)
GAP_ETAG = (
    "The shards of this version are intact, but do not yield its ETag, so nothing confirms that they belong together. "
    f"That is normal after `minio --no-compat`. {THROUGH_MINIO}"
)
GAP_QUORUM = "Too few drives agree on this version. Add any drives that were left out, or restore it from a backup."
GAP_SPECIAL = (
    "This is a symbolic link or a special file, which is never read. Replace it by a regular file or directory, or "
    "remove it."
)
GAP_NAME = "This path is not a valid key, because it is too long or is not UTF-8. Rename it."
GAP_UNMOUNTED = "A drive has disappeared. Mount it again."
_NO_ACCESS = "A file or directory cannot be read: "


class GapError(Exception):
    """Something cannot be read. The message is the same for all cases of its kind, and has no data of the volume."""


def may_pass(reason: str) -> bool:
    """Returns whether a reason says nothing about the files, which may well be readable at the next attempt."""
    return _NO_ACCESS in reason or GAP_UNMOUNTED in reason


@contextmanager
def as_gap(malformed: str = GAP_METADATA) -> Iterator[None]:
    """Turns the errors of reading and of parsing a file into GapError."""
    try:
        yield
    except OSError as error:
        raise GapError(
            f"{_NO_ACCESS}{error.strerror}. Check its permissions and the drive."
        ) from error
    except (ValueError, OverflowError, RecursionError, msgspec.MsgspecError) as error:
        raise GapError(malformed) from error
