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


class ReceivedChunk(msgspec.Struct, frozen=True):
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
        self._pending = bytearray(head)  # received but not yet returned
        # The announced bytes that have yet to arrive.
        self._announced_left = None if source.size_hint is None else source.size_hint - len(head)
        self._is_ended = False
        self._has_begun = False
        self._next_stripes = _GROWTH  # the most for the next buffer
        self._read_bytes = _LEAST_READ_BYTES

    def put_back(self, data: bytes) -> None:
        """Pushes back the most recently returned bytes, so that `receive` returns them again."""
        self._pending[:0] = data

    async def receive(
        self, stripe_bytes: int, parity_bytes: int, max_stripes: int
    ) -> ReceivedChunk:
        """Returns a buffer with one to `max_stripes` whole stripes, or with the end of the body.

        The lease includes `parity_bytes` extra bytes for each stripe. Raises the errors of the source and of the
        ticket.
        """
        # The size of the buffer follows the speed of the client.
        seconds_for_a_stripe = await self._collect(stripe_bytes)
        if seconds_for_a_stripe > self._client_seconds:
            self._next_stripes = 1
        elif not self._has_begun and max_stripes > _GROWTH:
            # A body of one buffer is much cheaper to store, so the client may earn that buffer now.
            with trio.move_on_after(self._client_seconds):
                await self._collect(max_stripes * stripe_bytes // _GROWTH)
            self._next_stripes = _GROWTH * len(self._pending) // stripe_bytes
        self._has_begun = True
        stripes = 1 if self._is_ended else min(max_stripes, self._next_stripes)
        size = stripes * stripe_bytes

        # While the drives are busy, admission counts even a small buffer as a full one, so that fewer uploads run at
        # once. It never counts more than the rest of the body.
        charge = max_stripes * stripe_bytes if self._ticket.are_drives_busy else size
        if self._announced_left is not None:
            charge = min(charge, len(self._pending) + max(0, self._announced_left))
        lease = await self._ticket.lease(size, stripes * parity_bytes, charge=charge)
        try:
            filled = await self._fill(lease.buffer, stripe_bytes)
        except BaseException:
            lease.release()
            raise

        # The next buffer is as large as what the client has managed to send, or larger if it has filled this one.
        self._next_stripes = filled // stripe_bytes
        if filled == size:
            self._next_stripes *= _GROWTH
        if not self._pending:
            self._ticket.release_incomplete()
        return ReceivedChunk(lease, filled, is_last=self._is_ended and not self._pending)

    async def _collect(self, wanted: int) -> float:
        """Reads until `wanted` bytes are pending, or the body ends. Returns the seconds spent waiting for the client.

        Each read allocates only a little more than the client has lately sent, so that an idle client holds little.
        """
        seconds = 0.0
        while len(self._pending) < wanted and not self._is_ended:
            size = min(wanted - len(self._pending), self._read_bytes)
            if self._announced_left is not None:
                size = min(size, max(1, self._announced_left))
            await self._ticket.hold_incomplete(len(self._pending) + size, wanted)
            piece = memoryview(bytearray(size))
            began = trio.current_time()
            count = await self._read(piece)
            seconds += trio.current_time() - began
            self._pending += piece[:count]
            if count == size:
                self._read_bytes = max(_LEAST_READ_BYTES, _READ_GROWTH * count)
            else:
                self._read_bytes = _LEAST_READ_BYTES
        return seconds

    async def _fill(self, buffer: memoryview, stripe_bytes: int) -> int:
        """Fills the buffer with the pending bytes, and with those that the client sends within `client_seconds`.

        Returns how many of them the caller may use. An incomplete stripe stays pending, unless it ends the body.
        """
        # If the stripes have become smaller since the last call, more may be waiting than the buffer holds.
        filled = min(len(self._pending), len(buffer))
        buffer[:filled] = self._pending[:filled]
        del self._pending[:filled]
        with trio.move_on_after(self._client_seconds):
            while filled < len(buffer) and not self._is_ended:
                filled += await self._read(buffer[filled:])
            if self._announced_left == 0 and not self._is_ended:
                # Read past the announced size, so that this buffer can be marked as the last.
                extra = memoryview(bytearray(1))
                count = await self._read(extra)
                self._pending += extra[:count]
        usable = filled if self._is_ended else filled // stripe_bytes * stripe_bytes
        self._pending[:0] = buffer[usable:filled]
        return usable

    async def _read(self, buffer: memoryview) -> int:
        """Reads from the source once, and keeps track of how much of the body is left."""
        count = await self._source.readinto(buffer)
        self._is_ended = not count
        if self._announced_left is not None:
            self._announced_left -= count
        return count
