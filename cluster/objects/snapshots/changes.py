"""The changes of a bucket's snapshots. Each function returns the new Snapshots, and performs no I/O."""

import re
from collections.abc import Collection

from msgspec.structs import replace

from cluster.base.errors import ConfigError, ExistsError
from cluster.objects.model import Snapshot, Snapshots

MAX_SNAPSHOTS = 1000  # of one bucket
_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._:-]{0,63}")


def check_snapshot_name(name: str) -> None:
    """Raises ConfigError unless a snapshot may have this name."""
    if not _NAME.fullmatch(name):
        raise ConfigError(
            f"{name!r} cannot name a snapshot: use up to 64 letters, digits and the characters . _ : -, and begin "
            "with a letter or a digit"
        )


def with_snapshot(old: Snapshots, new: Snapshot, *, may_rename: bool) -> Snapshots:
    """Adds a snapshot. With `may_rename`, a name that is taken gets a suffix. Raises ConfigError or ExistsError."""
    if len(old.taken) >= MAX_SNAPSHOTS:
        raise ConfigError(
            f"the bucket has {MAX_SNAPSHOTS:,} snapshots, which is the limit: remove some with "
            "`storectl snapshot remove`"
        )
    if may_rename and old.find(new.name) is not None:
        new = replace(new, name=f"{new.name}.{new.generation}")
    if old.find(new.name) is not None:
        raise ExistsError(f"the bucket already has a snapshot named {new.name}")
    return replace(old, taken=(*old.taken, new))


def without_snapshots(old: Snapshots, removed: Collection[Snapshot], generation: int) -> Snapshots:
    """Removes those of some snapshots that exist. `generation` is the one that this change ends."""
    remaining = tuple(snapshot for snapshot in old.taken if snapshot not in removed)
    if remaining == old.taken:
        return old
    return replace(old, taken=remaining, unpruned=generation + 1)


def with_loss(old: Snapshots, born: int = 0, ended: int = 0) -> Snapshots:
    """Marks the snapshots that show a lost version. The defaults stand for a version of unknown age."""
    taken = tuple(
        replace(snapshot, has_losses=True)
        if born <= snapshot.generation and not 0 < ended <= snapshot.generation
        else snapshot
        for snapshot in old.taken
    )
    return replace(old, taken=taken)


def as_pruned(old: Snapshots, unpruned: int) -> Snapshots:
    """Notes that the space is free, unless another snapshot was removed since the record had this `unpruned`."""
    return replace(old, unpruned=0) if old.unpruned == unpruned else old
