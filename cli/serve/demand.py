"""Decides when a node needs its gateways (ADR 24). Pure, apart from the clocks that it is given.

The need arises quickly and ends slowly, and the thresholds lie far apart, so a steady load does not start and end the
gateways in turn.
"""

import math
from collections.abc import Callable, Hashable
from typing import Final

# So many requests need more buffers than one process has, even if they mostly wait for disks or for the network. The
# ten threads of the AWS CLI stay below it.
MANY_REQUESTS: Final = 16
QUIET_SECONDS: Final = 120.0
_BUSY_CORES = 0.7  # of the storage process
_BUSY_PERIOD_SECONDS = 0.25
_QUIET_CORES = 0.15  # of all gateways together
_QUIET_PERIOD_SECONDS = 10.0
_RESTING_CORES = 0.02  # what a gateway may use for its heartbeats


class GatewayDemand:
    """Whether a node's load needs gateways. It has no timer, because its callers bring it up to date."""

    def __init__(
        self,
        *,
        now: Callable[[], float],
        cpu_seconds: Callable[[], float],
        count_requests: Callable[[], int],
        on_change: Callable[[], None],
    ) -> None:
        """Creates the demand of a quiet node.

        Args:
            now: Returns the seconds of a monotonic clock.
            cpu_seconds: Returns the CPU time of the storage process.
            count_requests: Returns the number of client requests in progress, in all processes of the node.
            on_change: Called after `is_high` has changed.
        """
        self._now = now
        self._cpu_seconds = cpu_seconds
        self._count_requests = count_requests
        self._on_change = on_change
        self.is_high = False
        self._busy_at = -math.inf  # when the gateways were last needed
        self._connections: set[Hashable] = set()  # that have had a request in this period
        self._begin_period()

    def note_request(self, connection: Hashable) -> None:
        """Notes that the storage process begins to serve a client's request, or a peer's transfer of shards.

        The load of a single connection cannot be divided, so it needs no gateways.
        """
        if self.is_high:
            return
        self._connections.add(connection)
        is_saturated = False
        seconds = self._now() - self._period_start
        if seconds >= _BUSY_PERIOD_SECONDS:
            cores = (self._cpu_seconds() - self._start_cpu_seconds) / seconds
            is_saturated = cores >= _BUSY_CORES and len(self._connections) > 1
            self._begin_period()
            self._connections.add(connection)
        if is_saturated or self._count_requests() >= MANY_REQUESTS:
            self._change(is_high=True)

    def note_gateway(self, cpu_seconds: float, seconds: float) -> None:
        """Notes that a gateway has used so much CPU time in the `seconds` since its previous report."""
        if not self.is_high:
            return
        self._gateway_seconds += cpu_seconds - _RESTING_CORES * seconds
        now = self._now()
        if self._count_requests() >= MANY_REQUESTS:
            self._busy_at = now
        period_seconds = now - self._period_start
        if period_seconds < _QUIET_PERIOD_SECONDS:
            return
        if self._gateway_seconds / period_seconds >= _QUIET_CORES:
            self._busy_at = now
        if now - self._busy_at >= QUIET_SECONDS:
            self._change(is_high=False)
        else:
            self._begin_period()

    def _change(self, *, is_high: bool) -> None:
        self.is_high = is_high
        self._busy_at = self._now()
        self._begin_period()
        self._on_change()

    def _begin_period(self) -> None:
        self._period_start = self._now()
        self._start_cpu_seconds = self._cpu_seconds()
        self._gateway_seconds = 0.0
        self._connections.clear()
