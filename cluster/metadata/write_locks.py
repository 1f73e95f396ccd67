"""Queues the writers of one register in this process, since proposers that outrank each other waste round trips.

This is only an optimisation. A writer that has waited too long goes on beside the others, which is as safe, and slower.
"""

from collections import OrderedDict

import trio

from cluster.base.ids import RowKey


class WriterTurns:
    """The queues of all registers that are being written now."""

    def __init__(self) -> None:
        self._queues: dict[RowKey, OrderedDict[trio.Event, None]] = {}

    async def acquire(self, row: RowKey, seconds: float) -> bool:
        """Waits for a turn. True: the caller has it, and must release it; False: `seconds` have passed first."""
        queue = self._queues.get(row)
        if queue is None:
            self._queues[row] = OrderedDict()
            return True
        called = trio.Event()
        queue[called] = None
        try:
            with trio.move_on_after(seconds):
                await called.wait()
        except trio.Cancelled:
            if (
                called.is_set()
            ):  # the turn came in the same moment: the next writer must not wait for it
                self.release(row)
            raise
        finally:
            queue.pop(called, None)
        return called.is_set()

    def is_busy(self, row: RowKey) -> bool:
        """Whether the register is being written now."""
        return row in self._queues

    def release(self, row: RowKey) -> None:
        """Ends a turn, and gives the next writer its own."""
        queue = self._queues[row]
        if queue:
            called, _ = queue.popitem(last=False)
            called.set()
        else:
            del self._queues[row]
