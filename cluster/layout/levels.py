"""Feature levels, which let nodes of different versions work together (ADR 54).

The layout holds the cluster's level. A node writes and sends only what every version with that level understands, so
code that uses a new field, message or format first checks `layout.feature_level`. docs/formats/changes.md has the
rules.
"""

from typing import Final

from cluster.base.errors import ConfigError
from cluster.base.version import __version__

FIRST_LEVEL: Final = 1  # the formats of storectl 1.0
SECOND_LEVEL: Final = 2  # the formats that storectl 1.1 adds
THIRD_LEVEL: Final = 3  # the formats that storectl 1.2 adds
FOURTH_LEVEL: Final = 4  # the formats that storectl 1.3 adds
SUPPORTED_LEVEL: Final = 4  # this version supports all levels up to this one


class FeatureLevelError(ConfigError):
    """A version of storectl is too old for a feature level, or the level is too low for a feature."""


def check_supported(level: int) -> None:
    """Raises FeatureLevelError if this version of storectl cannot take part in a cluster at that level."""
    if level > SUPPORTED_LEVEL:
        raise FeatureLevelError(
            f"the cluster is at feature level {level}, but storectl {__version__} supports only level "
            f"{SUPPORTED_LEVEL}. A downgrade is not possible after `storectl cluster upgrade`: install the newer "
            "version again. No data was changed"
        )


def require_level(level: int, needed: int, feature: str) -> None:
    """Raises FeatureLevelError if a cluster at `level` may not use `feature` yet, which is named as a noun phrase."""
    if level < needed:
        raise FeatureLevelError(
            f"{feature} is not available until the upgrade is finished. Install this version on all nodes, and then "
            "run `storectl cluster upgrade`"
        )
