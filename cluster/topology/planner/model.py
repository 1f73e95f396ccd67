"""The values that the planner takes and returns."""

import math
from typing import Literal

import attrs

from cluster.base.errors import ConfigError

MAX_SET_PARTITIONS = 2**13


@attrs.frozen
class Disk:
    """A drive that may hold shards, with its failure domains."""

    id: bytes
    machine: bytes
    zone: str  # empty if the machine has none
    capacity: int = attrs.field(validator=attrs.validators.gt(0))  # in bytes
    index_disk: int = 0  # see DriveEntry


@attrs.frozen
class KeySpace:
    """An erasure set that is cut into 2**b partitions, each with k + m drive ids in the order of their positions.

    An id that is not among the disks belongs to a drive that has left, and must be replaced.
    """

    k: int
    m: int
    weight: float  # the share of the user data, in any unit that all key spaces have in common
    partitions: tuple[tuple[bytes, ...], ...]

    def __attrs_post_init__(self) -> None:
        assert 0 < self.weight < math.inf
        assert len(self.partitions).bit_count() == 1
        assert all(len(row) == self.n for row in self.partitions)

    @property
    def n(self) -> int:
        """The number of drives in a partition."""
        return self.k + self.m


@attrs.frozen(kw_only=True)
class Purchase:
    """A drive that would make stranded space usable."""

    capacity: int
    machine: bytes | None  # None stands for a new machine
    zone: str | None  # None stands for a new zone
    gain_bytes: int  # of user data


@attrs.frozen(kw_only=True)
class Shortage:
    """What the disks lack: `missing` more of `unit`, in order to achieve `purpose`."""

    unit: Literal["bytes", "drives", "machines", "zones"]  # bytes are those of user data
    missing: int
    purpose: str  # continues "To …", for example "hold its data"
    drives_each: int = 0  # how many drives each missing machine or zone needs

    def describe(self) -> str:
        """Returns a sentence for the operator."""
        if self.unit == "bytes":
            lack = f"{_format_size(self.missing)} more usable space"
        else:
            lack = f"{self.missing} more {self.unit[:-1] if self.missing == 1 else self.unit}"
        if self.drives_each > 1:
            lack += f" with {self.drives_each} drives{' each' if self.missing > 1 else ''}"
        return f"To {self.purpose}, the store needs {lack}."


class ShortageError(ConfigError):
    """The disks are not enough for the store."""


def _format_size(size: int) -> str:
    units = ("B", "KiB", "MiB", "GiB", "TiB", "PiB")
    power = min((size.bit_length() - 1) // 10, len(units) - 1)
    return f"{size / 1024**power:.1f} {units[power]}" if power else f"{size} B"
