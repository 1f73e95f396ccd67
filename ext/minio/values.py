"""The values that MinIO's admin protocol and its stored files have in common.

They are apart from the handlers, so that `storectl migrate` does not load the code of a node.
"""

from datetime import UTC, datetime
from typing import Annotated, Literal

import msgspec

from cluster.admin.api.iam import LAST_EXPIRY_MS

ROOT_USER_POLICY = "consoleAdmin"  # of the user to whom the root's service accounts belong
_Size = Annotated[int, msgspec.Meta(ge=0, lt=10**18)]


class MinioBody(msgspec.Struct, frozen=True, rename="camel"):
    """Base class of the JSON bodies of requests."""


class MinioQuota(MinioBody, frozen=True):
    """The quota of a bucket. Older clients give its bytes as `quota`, and newer ones as `size`."""

    quota: _Size = 0
    size: _Size = 0
    quotatype: Literal["", "hard"] = ""


def minio_expiry_ms(expiration: datetime | None) -> int | None:
    """Returns the expiry of a service account, or None if it has none. A time without a zone is in UTC."""
    if expiration is None or expiration.year == 1:  # the zero value of Go
        return None
    seconds = expiration.replace(tzinfo=expiration.tzinfo or UTC).timestamp()
    return min(max(round(seconds * 1000), 1), LAST_EXPIRY_MS) if seconds else None
