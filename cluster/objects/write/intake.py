"""Receives the body of a PUT without tying up pooled buffers for slow clients.

A fast client's bytes are read directly into pooled buffers. A slow client gets a buffer only after a whole stripe has
arrived.
"""

import msgspec
import trio

from cluster.objects.admission import Ticket
from cluster.objects.buffers import ClientWindow, Lease
from cluster.objects.context import StoreContext
from cluster.objects.model import Source

_STRIPES_UNDER_PRESSURE = 4  # single stripes would cost each drive one RPC per 64 KiB
_SLOW_READ_BYTES = 8192  # the least size of a read, whose buffer is held while the client is idle


class Received(msgspec.Struct, frozen=True):
    """Whole stripes in a leased buffer. If `is_last` is set, it holds the rest of the body, which may be empty."""

    lease: Lease
    filled: int
    is_last: bool


class Intake:
    """The stream of one body, cut into whole stripes.

    `head` holds the bytes that were already read from `source`. The incomplete stripes of slow clients are charged to
    the separate pool `slow_uploads`, so that fast clients never wait for them.
    """

    def __init__(
        self, context: StoreContext, ticket: Ticket, source: Source, head: bytes | bytearray
    ) -> None:
        self._buffers, self._slow_uploads = context.buffers, context.slow_uploads
        self._uploads, self._ticket, self._source = ticket.queue, ticket, source
        self._has_begun = False
        self._rest = bytearray(head)  # received but not yet returned
        self._left = (source.size_hint or 0) - len(head)  # announced bytes that have yet to arrive
        self._is_ended = False
        self._is_slow = False  # the client did not send a whole stripe in time

    def put_back(self, data: bytes) -> None:
        """Pushes back the most recently returned bytes, so that `receive` returns them again."""
        self._rest[:0] = data

    async def receive(self, stripe: int, parity: int, window: ClientWindow) -> Received:
        """Receives as many stripes of `stripe` bytes as the client sends within `window.seconds`.

        The lease includes `parity` extra bytes for each stripe. A long upload may first have to let others run.
        """
        while True:
            if self._has_begun:
                size = 0 if self._is_slow else window.stripes * stripe
                is_last = self._source.size_hint is not None and self._left <= window.most * stripe
                await self._uploads.resume(self._ticket, size, is_last=is_last)
            self._has_begun = True
            spent = await self._collect(stripe) if self._is_slow else 0.0
            lease = await self._lease(stripe, parity, 1 if self._is_slow else window.stripes)
            try:
                filled = await self._fill(lease.buffer, stripe, window, spent)
            except BaseException:
                lease.release()
                raise
            if filled or self._is_ended:
                return Received(lease, filled, self._is_ended and not self._rest)
            lease.release()

    async def _lease(self, stripe: int, parity: int, stripes: int) -> Lease:
        """Leases `stripes` stripes if they are available at once, or waits for fewer so that all uploads progress."""
        pool = self._buffers
        lease = pool.try_lease(stripes * stripe, stripes * parity)
        if lease is not None:
            return lease
        stripes = min(stripes, _STRIPES_UNDER_PRESSURE)
        return await pool.lease(stripes * stripe, stripes * parity)

    async def _fill(
        self, buffer: memoryview, stripe: int, window: ClientWindow, spent: float
    ) -> int:
        """Fills the buffer until the client's time limit, of which `spent` seconds are already used.

        Returns the number of bytes, rounded down to whole stripes unless the body has ended.
        """
        # If the stripes have become smaller since the last call, more may be waiting than the buffer holds.
        filled = min(len(self._rest), len(buffer))
        buffer[:filled] = self._rest[:filled]
        del self._rest[:filled]
        began = trio.current_time() - spent
        with trio.move_on_at(began + window.seconds):
            while filled < len(buffer) and not self._is_ended:
                filled += await self._read(buffer[filled:])
            if not self._left and not self._is_ended:
                # Read past the announced size, so that this buffer can be marked as the last.
                extra = memoryview(bytearray(1))
                self._rest += extra[: await self._read(extra)]
        if self._is_ended:
            return filled
        whole = filled // stripe * stripe
        self._rest[:0] = buffer[whole:filled]
        seconds = trio.current_time() - began
        window.update(whole // stripe, seconds)
        self._is_slow = not whole or (seconds > window.seconds and window.stripes == 1)
        return whole

    async def _read(self, buffer: memoryview) -> int:
        got = await self._source.readinto(buffer)
        self._is_ended = not got
        self._left -= got
        return got

    async def _collect(self, stripe: int) -> float:
        """Waits for a whole stripe, allocating memory only as bytes arrive. Returns the seconds that this took."""
        if not self._slow_uploads.try_reserve(stripe):
            self._uploads.release(self._ticket)
            await self._slow_uploads.reserve(stripe)
        try:
            began = trio.current_time()
            while len(self._rest) < stripe and not self._is_ended:
                with trio.move_on_after(self._uploads.reweigh(self._ticket)):
                    await self._read_up_to(stripe)
            return trio.current_time() - began
        finally:
            self._slow_uploads.unreserve(stripe)

    async def _read_up_to(self, stripe: int) -> None:
        while len(self._rest) < stripe and not self._is_ended:
            size = min(stripe - len(self._rest), max(len(self._rest) // 2, _SLOW_READ_BYTES))
            piece = memoryview(bytearray(size))
            self._rest += piece[: await self._read(piece)]
