"""Lets a download go on after the shards that it began with are gone.

A long download may outlast the grace period for which the drives keep the shards of a body that was recoded, or moved
to a tier.
"""

from collections.abc import Awaitable, Callable, Sequence

import attrs

from cluster.base.errors import ClusterError, CorruptError, UnavailableError
from cluster.objects.model import Reader

# Returns a reader for the bytes from an offset on, or None if they are in no place that has not been tried.
type Reopen = Callable[[int], Awaitable[Reader | None]]


@attrs.define
class FallbackReader:
    """A model.Reader that continues in another place if its data becomes unreadable.

    `offset` is the position in the object of the next byte that `reader` returns.
    """

    _reader: Reader
    _offset: int
    _reopen: Reopen
    _failure: ClusterError | None = attrs.field(init=False, default=None)

    async def next(self) -> Sequence[memoryview] | None:
        """See Reader."""
        while True:
            if self._failure is not None:
                await self._switch(self._failure)
            try:
                buffers = await self._reader.next()
            except (UnavailableError, CorruptError) as error:
                self._failure = error  # kept in case the switch is cancelled
            else:
                self._offset += sum(map(len, buffers or ()))
                return buffers

    async def _switch(self, failure: ClusterError) -> None:
        """Replaces the reader by one for another place, or raises its `failure` if there is none."""
        await self._reader.aclose()
        reader = await self._reopen(self._offset)
        if reader is None:
            raise failure
        self._reader = reader
        self._failure = None

    def give_back(self, unsent: list[memoryview]) -> None:
        """See Reader."""
        self._offset -= sum(map(len, unsent))
        self._reader.give_back(unsent)

    async def aclose(self) -> None:
        """See Reader."""
        await self._reader.aclose()
