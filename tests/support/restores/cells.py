"""The dimensions of the sweep of restores: which store, what goes back, and to when."""

from enum import Enum

import attrs

# A node that is killed may forget what it has seen within this period, so a shorter rollback can go unnoticed.
UNNOTICED_SECONDS = 10


class Kind(Enum):
    """A kind of store."""

    SINGLE = "One drive"
    MIRROR = "One node with 1+1"
    SIX = "One node with 4+2"
    FORMED = "Three nodes that were formed together"
    GROWN = "Three nodes that were grown from one"


class Part(Enum):
    """What goes back."""

    FIRST_DISK = "the first disk"
    FIRST_DISK_BLOCKS = "the first disk, from a snapshot of its blocks or a stopped node"
    LAST_DISK = "another disk"
    STATE = "the state directory"
    FIRST_MACHINE = "the first machine"
    OWN_SEED = "the first machine, which is the only seed"
    LAST_MACHINE = "another machine"
    MOST_DRIVES = "most drives"
    MOST_WITH_STATE = "most drives, and the state directory"
    MOST_MACHINES = "two machines"
    ALL_IN_TURN = "everything, from different moments"
    ALL_AT_ONCE = "everything, from one moment"


class Moment(Enum):
    """A moment in the history of a store. They are in the order of time."""

    EMPTY = "empty"
    GROWTH = "before the growth"
    ROTATION = "before a rotation"
    MINUTE = "a minute ago"
    SECONDS = "seconds ago"  # the newest of the snapshots that are from different moments
    PRESENT = "now"


@attrs.frozen
class Cell:
    """One restore."""

    kind: Kind
    part: Part
    moment: Moment

    @property
    def name(self) -> str:
        """The id of its test, such as `grown-first_machine-empty`."""
        return f"{self.kind.name}-{self.part.name}-{self.moment.name}".lower()
