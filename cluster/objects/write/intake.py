"""Receives the body of a PUT, and holds memory only for a client that sends.

The intake collects one stripe, in memory that grows as the bytes arrive. Only then does it lease a buffer, which it
fills with what the client sends within `client_seconds`. The whole stripes in it go to the drives, and the rest begins
the next stripe. A buffer is at most four times as large as what the client has just sent, and a slow client's has one
stripe.
"""

import msgspec
import trio

from cluster.objects.admission import Ticket
from cluster.objects.buffers import Lease
from cluster.objects.model import Source

# A client that stalls keeps this multiple of its bytes for `client_seconds`. Storing them raises the limit of admission
# by more than that, so no number of such clients keeps others waiting while the drives are idle.
_GROWTH = 4
_LEAST_READ_BYTES = 8192  # this much is held while the client is idle
_READ_GROWTH = 8  # after a read that has filled its buffer


class Received(msgspec.Struct, frozen=True):
    """Whole stripes in a leased buffer. If `is_last` is set, it holds the rest of the body, which may be empty."""

    lease: Lease
    filled: int
    is_last: bool


class Intake:
    """The stream of one body, cut into whole stripes. `head` holds the bytes that were already read from `source`."""

    def __init__(
        self, ticket: Ticket, source: Source, head: bytes | bytearray, client_seconds: float
    ) -> None:
        self._ticket = ticket
        self._source = source
        self._client_seconds = client_seconds
        self._rest = bytearray(head)  # received but not yet returned
        # The announced bytes that have yet to arrive.
        self._left = None if source.size_hint is None else source.size_hint - len(head)
        self._is_ended = False
        self._has_begun = False
        self._stripes = _GROWTH  # the most for the next buffer
        self._read_bytes = _LEAST_READ_BYTES

    def put_back(self, data: bytes) -> None:
        """Pushes back the most recently returned bytes, so that `receive` returns them again."""
        self._rest[:0] = data

    async def receive(self, stripe: int, parity: int, most: int) -> Received:
        """Receives from one to `most` stripes of `stripe` bytes, or the end of the body.

        The lease includes `parity` extra bytes for each stripe. Raises the errors of the source and of the ticket.
        """
        if await self._collect(stripe) > self._client_seconds:
            self._stripes = 1
        elif not self._has_begun and most > _GROWTH:
            # A body of one buffer is much cheaper to store, so the client may earn that buffer now.
            with trio.move_on_after(self._client_seconds):
                await self._collect(most * stripe // _GROWTH)
            self._stripes = _GROWTH * len(self._rest) // stripe
        self._has_begun = True
        stripes = 1 if self._is_ended else min(most, self._stripes)
        size = stripes * stripe
        charge = most * stripe if self._ticket.are_drives_busy else size
        if self._left is not None:
            charge = min(charge, len(self._rest) + max(0, self._left))
        lease = await self._ticket.lease(size, stripes * parity, charge=charge)
        try:
            filled = await self._fill(lease.buffer, stripe)
        except BaseException:
            lease.release()
            raise
        self._stripes = filled // stripe
        if filled == size:
            self._stripes *= _GROWTH
        if not self._rest:
            self._ticket.release_incomplete()
        return Received(lease, filled, is_last=self._is_ended and not self._rest)

    async def _collect(self, wanted: int) -> float:
        """Waits for `wanted` bytes, or the end of the body. Returns the seconds that the client has taken."""
        seconds = 0.0
        while len(self._rest) < wanted and not self._is_ended:
            size = min(wanted - len(self._rest), self._read_bytes)
            if self._left is not None:
                size = min(size, max(1, self._left))
            await self._ticket.hold_incomplete(len(self._rest) + size, wanted)
            piece = memoryview(bytearray(size))
            began = trio.current_time()
            count = await self._read(piece)
            seconds += trio.current_time() - began
            self._rest += piece[:count]
            self._read_bytes = max(_LEAST_READ_BYTES, _READ_GROWTH * count if count == size else 0)
        return seconds

    async def _fill(self, buffer: memoryview, stripe: int) -> int:
        """Fills the buffer until the client's time is over. Returns the bytes in whole stripes, or up to the end."""
        # If the stripes have become smaller since the last call, more may be waiting than the buffer holds.
        filled = min(len(self._rest), len(buffer))
        buffer[:filled] = self._rest[:filled]
        del self._rest[:filled]
        with trio.move_on_after(self._client_seconds):
            while filled < len(buffer) and not self._is_ended:
                filled += await self._read(buffer[filled:])
            if self._left == 0 and not self._is_ended:
                # Read past the announced size, so that this buffer can be marked as the last.
                extra = memoryview(bytearray(1))
                count = await self._read(extra)
                self._rest += extra[:count]
        whole = filled if self._is_ended else filled // stripe * stripe
        self._rest[:0] = buffer[whole:filled]
        return whole

    async def _read(self, buffer: memoryview) -> int:
        count = await self._source.readinto(buffer)
        self._is_ended = not count
        if self._left is not None:
            self._left -= count
        return count
