"""The values that the planner takes and returns."""

from typing import Literal

import attrs

from cluster.base.errors import ConfigError

MAX_PLANNED_PARTITIONS = 2**13


@attrs.frozen
class Disk:
    """A drive that may hold shards, with its failure domains."""

    id: bytes
    machine: bytes
    zone: str  # empty if the machine has none
    capacity: int = attrs.field(validator=attrs.validators.gt(0))  # in bytes
    index_disk: int = 0  # see DriveEntry


@attrs.frozen
class Assignment:
    """A code, and the erasure sets of 2**b partitions, each as k + m drive ids in the order of their positions.

    An id that is not among the disks belongs to a drive that has left, and must be replaced.
    """

    k: int
    m: int
    partitions: tuple[tuple[bytes, ...], ...]

    def __attrs_post_init__(self) -> None:
        assert len(self.partitions).bit_count() == 1
        assert all(len(row) == self.n for row in self.partitions)

    @property
    def n(self) -> int:
        """The number of drives in a partition."""
        return self.k + self.m

    @property
    def shard_bytes(self) -> float:
        """The bytes that one position of all partitions stores, per byte of user data."""
        return 1 / self.k

    def split_to(self, count: int) -> list[tuple[bytes, ...]]:
        """Returns the rows of `count` partitions on the same drives. `count` is a multiple of the present number."""
        return [row for row in self.partitions for _ in range(count // len(self.partitions))]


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
