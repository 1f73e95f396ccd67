"""Simulates the network port of a machine, whose rate all of the machine's streams share.

The streams are served by self-clocked fair queueing (Golestani, 1994), so a small message overtakes bulk data, as it
does with a short queue in a switch. Their weights differ, because TCP does not divide a full link evenly.
"""

import heapq
from collections.abc import Callable
from itertools import count
from random import Random
from weakref import WeakKeyDictionary

import attrs
import trio

from tests.support.sim.clock import call_at

_LEAST_WEIGHT = 0.25
_PACKET_SECONDS, _SMALLEST_PACKET = 0.01, 1400


@attrs.define
class _Flow:
    weight: float
    finish: float = 0.0  # the virtual time of its last packet


class Port:
    """One direction of a machine's link. `rate` is in bytes per second, and may be changed."""

    def __init__(self, rate: float, rng: Random, nursery: trio.Nursery) -> None:
        self.rate, self._rng, self._nursery = rate, rng, nursery
        self.sent = 0  # bytes
        self._flows: WeakKeyDictionary[object, _Flow] = WeakKeyDictionary()
        self._queue: list[tuple[float, int, int, Callable[[], None]]] = []
        self._numbers, self._virtual_time, self._is_busy = count(), 0.0, False

    @property
    def packet_bytes(self) -> int:
        """The size into which data must be cut, so that one stream does not hold up the others."""
        return max(_SMALLEST_PACKET, int(self.rate * _PACKET_SECONDS))

    def send(self, stream: object, size: int, on_sent: Callable[[], None]) -> None:
        """Queues a packet. The packets of one stream keep their order."""
        flow = self._flows.get(stream)
        if flow is None:
            flow = self._flows[stream] = _Flow(self._rng.uniform(_LEAST_WEIGHT, 1))
        flow.finish = max(flow.finish, self._virtual_time) + size / flow.weight
        heapq.heappush(self._queue, (flow.finish, next(self._numbers), size, on_sent))
        if not self._is_busy:
            self._send_next()

    def _send_next(self) -> None:
        self._is_busy = bool(self._queue)
        if not self._is_busy:
            return
        self._virtual_time, _, size, on_sent = heapq.heappop(self._queue)

        def finish() -> None:
            self.sent += size
            on_sent()
            self._send_next()

        call_at(trio.current_time() + size / self.rate, finish, self._nursery)
