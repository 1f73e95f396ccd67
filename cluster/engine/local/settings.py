"""The settings of a local drive."""

from collections.abc import Callable
from pathlib import Path

import attrs

from cluster.base.ids import RowKey
from cluster.base.wakeups import REST_SECONDS
from cluster.drives.throttle import BackgroundSettings, BackgroundSwitch
from cluster.engine.index.sibling_commits import SiblingCommits
from cluster.engine.local.scrubber_interface import DriveScrubber, ScrubTarget
from cluster.register.age_rule import Limits


@attrs.frozen(kw_only=True)
class DriveSettings:
    """The limits and intervals of one drive."""

    cache_bytes: int = 24 << 20
    read_grace_ms: int = 15 * 60 * 1000  # grace period for superseded data, for reads in flight
    short_grace_ms: int = 60 * 1000  # grace period on a nearly full drive
    flags_seconds: float = 1.0  # interval at which chosen flags are written
    collect_seconds: float = 5.0  # interval of garbage collection while there is work
    collect_batch: int = 64  # garbage bodies removed per commit
    guard_seconds: float = REST_SECONDS  # interval of all checks of a drive at rest
    free_seconds: float = 1.0  # interval of the checks of free space and log size
    hung_seconds: float = 30.0  # a commit or system call counts as hung after this long
    # A drive whose syncs take this long counts as slow (see GroupSync). With 0, every drive does from the start.
    slow_sync_seconds: float = 0.006
    # The log size that triggers a checkpoint (less on a small file system). A short log stays in the page cache and is
    # overwritten soon, which costs half as much as growing it.
    checkpoint_bytes: int = 4 << 20
    ballast_bytes: int = 8 << 20  # size of the ballast file, capped at 1 % of the file system
    min_free_bytes: int = 1 << 30  # the reserve, capped at a tenth of the file system
    min_free_ratio: float = 0.02
    index_directories: tuple[Path, ...] = ()  # where external indexes are looked for
    index_wait_seconds: float = 600.0  # an external index that is away for this long counts as lost

    bad_shards_allowed: int = 3  # read errors in this many shards cause a test of the whole disk
    scrubber: Callable[[ScrubTarget], DriveScrubber] | None = None  # scrubber factory
    limits: Limits = attrs.field(factory=Limits)
    background: BackgroundSwitch = attrs.field(
        factory=lambda: BackgroundSwitch(BackgroundSettings())
    )
    siblings: SiblingCommits = attrs.field(factory=SiblingCommits, eq=False)
    on_write: Callable[[RowKey], None] = lambda _: None  # see cluster.objects.write_counts
