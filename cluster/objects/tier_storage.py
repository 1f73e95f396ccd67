"""The interface through which the object store reaches its tiers. An extension implements it (ext.tier)."""

from collections import defaultdict
from collections.abc import AsyncIterable, AsyncIterator, Collection
from contextlib import AbstractAsyncContextManager
from typing import Protocol

import msgspec
import trio

from cluster.base.errors import UnavailableError
from cluster.base.ids import DataId
from cluster.base.meters import CounterMeter

TIER_KIND = "tier"  # the kind of the registry that names the tiers
NO_EXTENSION = "the extension 'tier' is disabled on this node"
STREAMS_PER_TIER = 64  # downloads that one process has open; each buffers up to 2 MiB

TIER_OPERATIONS = CounterMeter(
    "tier_operations_total",
    "The transitions, reads, restores, scrubs and cleanups of copies on a tier, by result.",
    "tier",
    "operation",
    "result",
)
TIER_BYTES = CounterMeter(
    "tier_transferred_bytes_total",
    "The bytes that were sent to a tier, or received from it.",
    "tier",
    "direction",
)


class NamedTier(msgspec.Struct, frozen=True):
    """An entry in the registry of tiers, for those to whom only its name matters."""


class TierUnavailableError(UnavailableError):
    """A tier cannot be reached, or refuses a request."""

    def __init__(self, tier: str, reason: str) -> None:
        super().__init__(f"the tier {tier} is unavailable: {reason}")
        self.tier = tier
        self.reason = reason


class CopyContent(Protocol):
    """The bytes of a new copy. A range can be read again if its upload fails."""

    @property
    def size(self) -> int:
        """The size of the copy in bytes."""
        ...

    @property
    def alignment(self) -> int:
        """The number of bytes of which the start and the stop of a range must be a multiple, except at the end."""
        ...

    def open(self, start: int, stop: int) -> AbstractAsyncContextManager[AsyncIterable[bytes]]:
        """Provides the bytes [start, stop). This and reading them raise ClusterError."""
        ...


class TierStorage(Protocol):
    """Stores copies on the tiers. Every method raises UnavailableError, usually TierUnavailableError."""

    async def list_tiers(self) -> Collection[str]:
        """Returns the names of all tiers, which may be cached."""
        ...

    async def write(self, tier: str, copy_id: DataId, content: CopyContent) -> None:
        """Stores a new copy. It is refused if the removal of the tier began before the call."""
        ...

    def read(
        self, tier: str, copy_id: DataId, start: int, stop: int
    ) -> AbstractAsyncContextManager[AsyncIterator[bytes]]:
        """Provides the bytes [start, stop) of a copy, unverified. Raises CorruptError if the tier has no such range."""
        ...

    async def delete(self, tier: str, copy_id: DataId, *, may_be_partial: bool) -> None:
        """Deletes a copy if it exists. If it `may_be_partial`, what an unfinished `write` has left is deleted too."""
        ...


class Tiers:
    """The access of one process to the tiers.

    Attributes:
        streams: For each tier, the limit on open downloads.
    """

    def __init__(self) -> None:
        self._storage: TierStorage | None = None
        self.streams = defaultdict[str, trio.Semaphore](lambda: trio.Semaphore(STREAMS_PER_TIER))

    def connect(self, storage: TierStorage) -> None:
        """Sets the implementation."""
        self._storage = storage

    @property
    def is_connected(self) -> bool:
        """Whether there is an implementation."""
        return self._storage is not None

    @property
    def storage(self) -> TierStorage:
        """The implementation. Raises UnavailableError if there is none."""
        if self._storage is None:
            raise UnavailableError(NO_EXTENSION)
        return self._storage
