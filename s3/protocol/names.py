"""Checks bucket names and object keys ("Bucket naming rules" and "Naming Amazon S3 objects", S3 User Guide)."""

import re
from collections.abc import Sequence

from cluster.base.cache import MIB, memoize
from s3.errors import S3Error

MAX_KEY_BYTES = 1024
_BUCKET = re.compile(r"[a-z0-9][a-z0-9.-]{1,61}[a-z0-9]")
_ADDRESS = re.compile(r"\d{1,3}(\.\d{1,3}){3}")


@memoize(MIB)
def is_bucket_name(name: str) -> bool:
    """Returns whether a name consists of 3 to 63 lower-case letters, digits, hyphens and dots.

    Each label between dots must be valid in a host name. IP addresses, and the prefixes and suffixes that AWS reserves,
    are not valid names.
    """
    return (
        _BUCKET.fullmatch(name) is not None
        and _ADDRESS.fullmatch(name) is None
        and not any(pair in name for pair in ("..", ".-", "-."))
        and not name.startswith(("xn--", "sthree-"))
        and not name.endswith(("-s3alias", "--ol-s3"))
    )


def check_bucket_name(name: str) -> None:
    """Raises S3Error (InvalidBucketName) unless `is_bucket_name` accepts the name."""
    if not is_bucket_name(name):
        raise S3Error("InvalidBucketName", BucketName=name)


def check_key(key: bytes) -> None:
    """Raises S3Error for a key of more than 1,024 bytes, or one that is not UTF-8. All other keys are valid."""
    if len(key) > MAX_KEY_BYTES:
        raise S3Error("KeyTooLongError", Size=len(key), MaxSizeAllowed=MAX_KEY_BYTES)
    try:
        key.decode()
    except UnicodeDecodeError:
        raise S3Error("InvalidURI") from None


def find_shared_start(prefixes: Sequence[str]) -> str:
    """Returns the longest prefix with which all of these begin."""
    prefix = min(prefixes, default="")
    last = max(prefixes, default="")
    while not last.startswith(prefix):
        prefix = prefix[:-1]
    return prefix
