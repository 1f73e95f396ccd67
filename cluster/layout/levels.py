"""Feature levels, which let nodes of different versions work together (ADR 54).

The layout holds the cluster's level. A node writes and sends only what every version with that level understands, so
code that uses a new field, message or format first checks `layout.feature_level`. docs/formats/changes.md has the
rules.
"""

from typing import Final

from cluster.base.errors import ConfigError
from cluster.base.version import __version__

FIRST_LEVEL: Final = 1  # the level of a layout or a node that names none
FOURTH_LEVEL: Final = 4  # the formats that storectl 1.3 adds
FIFTH_LEVEL: Final = 5  # the formats that storectl 2.2 adds
OLDEST_LEVEL: Final = 4  # the lowest level at which this version serves a store
SUPPORTED_LEVEL: Final = 5  # the highest one
# A store that was formed at a lower level may have several key spaces for objects, which no upgrade merges.
OLDEST_FORMED_LEVEL: Final = 3


class FeatureLevelError(ConfigError):
    """A version of storectl is too old or too new for a feature level."""


def check_supported(level: int) -> None:
    """Raises FeatureLevelError if this version of storectl cannot take part in a cluster at that level."""
    if level > SUPPORTED_LEVEL:
        raise FeatureLevelError(
            f"the cluster is at feature level {level}, but storectl {__version__} supports only level "
            f"{SUPPORTED_LEVEL}. A downgrade is not possible after `storectl cluster upgrade`: install the newer "
            "version again. No data was changed"
        )


def check_formed_level(formed_level: int) -> None:
    """Raises FeatureLevelError for a store that this version cannot read, however far it has been upgraded."""
    if formed_level < OLDEST_FORMED_LEVEL:
        raise FeatureLevelError(
            f"this store was formed by storectl 1.0 or 1.1, and storectl {__version__} cannot open it. Run it with "
            "storectl 1.3 (commit 352f161f), and move it to a new store: its configuration with `storectl export` and "
            "`storectl apply`, and its objects with `storectl migrate`. No data was changed"
        )


def check_upgraded(level: int) -> None:
    """Raises FeatureLevelError if an earlier version must first raise the level of the store.

    Pass the level of the newest layout that is known. A drive that was away during an upgrade still has an older one.
    """
    if level < OLDEST_LEVEL:
        raise FeatureLevelError(
            f"this store is at feature level {level}, but storectl {__version__} needs level {OLDEST_LEVEL}. Install "
            "storectl 1.3 (commit 352f161f) on all nodes, and run `storectl cluster upgrade`. If that was done while "
            "this node was away, start it once with storectl 1.3. No data was changed"
        )
