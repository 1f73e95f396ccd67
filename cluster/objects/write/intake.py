"""Receives the body of a PUT without keeping buffers for slow clients.

A fast client fills buffers of the pool directly; a slow one gets a buffer once a whole stripe has arrived.
"""

import msgspec
import trio

from cluster.objects.buffers import BufferPool, ClientPace, Lease
from cluster.objects.model import Source

_STRIPES_UNDER_PRESSURE = 4  # with one at a time every drive would get a call for each 64 KiB
_SLOW_READ_BYTES = 8192  # at a time: this memory is held while nothing arrives


class Received(msgspec.Struct, frozen=True):
    """Whole stripes in a leased buffer. The last one holds the rest of the body, which may be empty."""

    lease: Lease
    filled: int
    is_last: bool


class Intake:
    """Hands out the bytes of one body in order; `head` was read before. Only slow uploads wait for `slow_uploads`."""

    def __init__(
        self, buffers: BufferPool, slow_uploads: BufferPool, source: Source, head: bytes | bytearray
    ) -> None:
        self._buffers, self._slow_uploads, self._source = buffers, slow_uploads, source
        self._rest = bytearray(head)  # received, and not handed out
        self._left = (source.size_hint or 0) - len(
            head
        )  # bytes that were announced and have yet to come
        self._is_ended = False
        self._is_slow = False  # the client did not fill a stripe within its time

    def put_back(self, data: bytes) -> None:
        """Returns the bytes that were handed out last: they will be handed out again."""
        self._rest[:0] = data

    async def receive(self, stripe: int, parity: int, pace: ClientPace) -> Received:
        """Receives as many stripes as the client sends within its time. Each needs `parity` bytes beside it."""
        while True:
            spent = await self._collect(stripe) if self._is_slow else 0.0
            lease = await self._lease(stripe, parity, 1 if self._is_slow else pace.stripes)
            try:
                filled = await self._fill(lease.buffer, stripe, pace, spent)
            except BaseException:
                lease.release()
                raise
            if filled or self._is_ended:
                return Received(lease, filled, self._is_ended)
            lease.release()

    async def _lease(self, stripe: int, parity: int, stripes: int) -> Lease:
        """Leases all that is wanted if there is room at once; otherwise fewer stripes, so that all uploads advance."""
        pool = self._buffers
        lease = pool.try_lease(stripes * stripe, stripes * parity)
        if lease is not None:
            return lease
        stripes = min(stripes, _STRIPES_UNDER_PRESSURE)
        return await pool.lease(stripes * stripe, stripes * parity)

    async def _fill(self, buffer: memoryview, stripe: int, pace: ClientPace, spent: float) -> int:
        """Fills the buffer until the client's time is over, of which `spent` seconds have passed.

        Returns the bytes of whole stripes, or of all that is left of the body.
        """
        filled = len(self._rest)
        buffer[:filled] = self._rest
        self._rest.clear()
        began = trio.current_time() - spent
        with trio.move_on_at(began + pace.seconds):
            while filled < len(buffer) and not self._is_ended:
                filled += await self._read(buffer[filled:])
            if (
                not self._left and not self._is_ended
            ):  # then the last bytes are known to be the last
                extra = memoryview(bytearray(1))
                self._rest += extra[: await self._read(extra)]
        if self._is_ended:
            return filled
        whole = filled // stripe * stripe
        self._rest[:0] = buffer[whole:filled]
        seconds = trio.current_time() - began
        pace.update(whole // stripe, seconds)
        self._is_slow = not whole or (seconds > pace.seconds and pace.stripes == 1)
        return whole

    async def _read(self, buffer: memoryview) -> int:
        got = await self._source.readinto(buffer)
        self._is_ended = not got
        self._left -= got
        return got

    async def _collect(self, stripe: int) -> float:
        """Waits for a whole stripe, in no more memory than the bytes that have arrived.

        Returns the client's seconds.
        """
        await self._slow_uploads.reserve(stripe)
        try:
            began = trio.current_time()
            while len(self._rest) < stripe and not self._is_ended:
                size = min(stripe - len(self._rest), _SLOW_READ_BYTES)
                piece = memoryview(bytearray(size))
                self._rest += piece[: await self._read(piece)]
            return trio.current_time() - began
        finally:
            self._slow_uploads.unreserve(stripe)
