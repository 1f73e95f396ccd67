"""Defines the limits and periods of a local drive."""

from collections.abc import Callable

import attrs

from cluster.base.ids import RowKey
from cluster.drives.local.scrubbing import DriveScrubber, ScrubTarget
from cluster.drives.throttle import BackgroundSettings, BackgroundSwitch
from cluster.register.age_rule import Limits


@attrs.frozen(kw_only=True)
class DriveSettings:
    """Limits and periods of one drive."""

    cache_bytes: int = 24 << 20
    read_grace_ms: int = 15 * 60 * 1000  # superseded data stays that long, for reads in flight
    short_grace_ms: int = 60 * 1000  # the same, on a drive that will soon be full
    flags_seconds: float = 1.0  # that a chosen flag waits for its commit
    collect_seconds: float = 5.0  # until the next search for garbage, after one that found none
    collect_batch: int = 64  # bodies whose rows are removed by one commit
    guard_seconds: float = 10.0  # between two checks of the folder, and for hung calls
    free_seconds: float = (
        1.0  # between two measurements of the free space, and two checks of the log
    )
    hung_seconds: float = 30.0  # a commit or a system call that takes longer hangs
    # Of the write-ahead log of the index; less on a small file system. A short log stays in the page cache, and is
    # soon written over: that costs half as much as growing it.
    checkpoint_bytes: int = 4 << 20
    ballast_bytes: int = 8 << 20  # of the file ballast.py keeps; at most 1 % of a file system
    min_free_bytes: int = 1 << 30  # at most a tenth of a small file system
    min_free_ratio: float = 0.02
    bad_shards_allowed: int = 3  # distinct shards with read errors before the drive is taken out
    scrubber: Callable[[ScrubTarget], DriveScrubber] | None = None  # makes that of an open drive
    limits: Limits = attrs.field(factory=Limits)
    background: BackgroundSwitch = attrs.field(
        factory=lambda: BackgroundSwitch(BackgroundSettings())
    )
    on_write: Callable[[RowKey], None] = lambda _: None  # see cluster.objects.write_counts
