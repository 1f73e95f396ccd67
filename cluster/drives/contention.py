"""Measures how much clients wait for the store, which is the contention that background work yields to (ADR 90).

The measure is the average number of waiting requests, like a load average. It includes the waits for disks, for other
nodes and for the CPU, but not the time in which a request waits for its own client.
"""

import math
from collections.abc import Callable, Sequence

import msgspec
import trio

AVERAGE_SECONDS = 1.0  # the time constant of the moving average
_SAMPLE_SECONDS = 0.05  # the least interval between two measurements of the run queue


class NodeLoad(msgspec.Struct, frozen=True):
    """The average number of waiting requests on a node, and whether the node is repairing, moving or recoding data."""

    waiting: float = 0.0
    is_repairing: bool = False


def count_competitors(own_waiting: float, peers: Sequence[NodeLoad]) -> float:
    """Returns the number of waiting requests that the background work of one node competes with.

    The clients of all nodes use the same drives, so they are divided among the nodes that repair.
    """
    waiting = own_waiting + sum(peer.waiting for peer in peers)
    repairing_nodes = 1 + sum(peer.is_repairing for peer in peers)
    return max(own_waiting, waiting / repairing_nodes)


class ClientWaits:
    """The waits of the requests in one process."""

    def __init__(self) -> None:
        self._waiting = 0
        self.in_cluster: Callable[[], float] = self.average  # the sum over all processes
        self._average = 0.0
        self._updated_at = -math.inf
        self._run_queue_seconds = 0.0
        self._sampled_at = -math.inf

    def average(self) -> float:
        """Returns the exponential moving average of the number of waiting requests."""
        self._update()
        return self._average

    def count_sharers(self) -> float:
        """Returns how many processes that are as busy as this one would cause the waits of the whole cluster."""
        return max(1.0, self.in_cluster() / max(1.0, self.average()))

    def __enter__(self) -> None:
        """Begins a step of a request that does not depend on the speed of its client."""
        self._update()
        self._waiting += 1

    def __exit__(self, *_: object) -> None:
        self._update()
        self._waiting -= 1

    async def note_request(self) -> None:
        """Adds the time that a request has waited for the CPU before it began, which is one pass of the event loop.

        That is the only wait of a request that is answered from the caches.
        """
        now = trio.current_time()
        if now - self._sampled_at >= _SAMPLE_SECONDS:
            self._sampled_at = now
            await trio.lowlevel.cancel_shielded_checkpoint()
            self._run_queue_seconds = min(trio.current_time() - now, _SAMPLE_SECONDS)
        self._update()
        # A single wait of t seconds adds t / AVERAGE_SECONDS to an exponential average of the waiting requests.
        self._average += self._run_queue_seconds / AVERAGE_SECONDS

    def _update(self) -> None:
        """Advances the moving average to now, over a time in which the number of waiting requests was constant."""
        now = trio.current_time()
        kept = math.exp((self._updated_at - now) / AVERAGE_SECONDS)
        self._average = kept * self._average + (1 - kept) * self._waiting
        self._updated_at = now
