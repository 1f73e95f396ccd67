"""Keeps offline commands from writing files that the node could not use."""

import os
from pathlib import Path

from cluster.base.errors import ConfigError


def require_own_directory(path: Path) -> None:
    """Raises ConfigError if a directory belongs to another user, and OSError if it cannot be examined.

    A directory of root suffices if it is writable, as a volume with the `fsGroup` of a pod is. Root can use any file.
    """
    owner = path.stat().st_uid
    is_usable = owner == os.geteuid() or (owner == 0 and os.access(path, os.W_OK))
    if not is_usable:
        raise ConfigError(
            f"{path} belongs to user {owner}, who could not use the files that this command writes: run it as "
            "that user"
        )
