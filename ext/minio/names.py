"""The names of MinIO's users. There, a user is named by its access key, which may have more characters than a name."""

import re
from hashlib import sha256

from cluster.access.records import is_name


def user_name_for(access_key: str) -> str:
    """Returns the name of the user who has this access key in MinIO. The result is stored, so it must never change."""
    if is_name(access_key):
        return access_key
    readable = re.sub(r"[^A-Za-z0-9.@-]", "_", access_key)[:40]
    return f"{readable}-{sha256(access_key.encode()).hexdigest()[:16]}"


class MinioUserNames(dict[str, str]):
    """The names of users in MinIO, by ours. Any other user has the same name in both."""

    def __missing__(self, name: str) -> str:
        """Returns our name."""
        return name


def migrated_policy_name(built_in: str) -> str:
    """Returns the name that a migration gives to a policy of MinIO that differs from our built-in one."""
    return f"minio-{built_in}"
