"""Detects replayed RPCs with a sliding window over their sequence numbers (RFC 4303, section 3.4.3). Pure.

A transport may deliver an RPC twice, for example as 0-RTT data or through a relay that retries. Registers tolerate
that, but writing a shard twice under one name is not safe, so every RPC is executed at most once. An RPC that is older
than the window is treated as a replay.
"""

from collections import OrderedDict

import attrs

WINDOW = 4096  # how far RPCs may be reordered
_WINDOW_MASK = (1 << WINDOW) - 1
MAX_STARTS = 256  # processes remembered per node, including its gateways


@attrs.define
class _Window:
    highest: int = -1
    seen: int = 0  # bit i is set if the number highest - i was seen


class ReplayGuard:
    """The replay windows of one peer, one for each start of one of its processes."""

    def __init__(self) -> None:
        self._starts: OrderedDict[int, _Window] = OrderedDict()

    def knows(self, start: int) -> bool:
        """Returns whether an RPC of this process has been recorded."""
        return start in self._starts

    def is_new(self, start: int, number: int) -> bool:
        """Records an RPC. Returns False if it was seen before or is older than the window.

        `start` identifies the calling process, and `number` is the RPC's sequence number in it.
        """
        window = self._starts.get(start)
        if window is None:
            window = self._starts[start] = _Window()
            if len(self._starts) > MAX_STARTS:
                self._starts.popitem(last=False)
        self._starts.move_to_end(start)
        if number > window.highest:
            shift = number - window.highest
            kept = (window.seen << shift) & _WINDOW_MASK if shift < WINDOW else 0
            window.highest = number
            window.seen = kept | 1
            return True
        behind = window.highest - number
        if behind >= WINDOW or window.seen & (1 << behind):
            return False
        window.seen |= 1 << behind
        return True
