"""Keeps the records of all buckets small enough for the memory of a node.

Background tasks list all buckets, with their settings, as soon as a node has started. If those did not fit into its
memory limit, the kernel would end the node at every start.
"""

from cluster.base.errors import CatalogFullError
from cluster.metadata.register_client import RegisterClient
from cluster.objects.buckets.records import scan_buckets

BUCKET_BYTES = 1000  # approximate size of a bucket in memory, without its attributes
# The records are measured again whenever one process has added this share of the limit.
_UNMEASURED_SHARE = 1 / 16


class CatalogLimit:
    """Refuses to let the records of all buckets grow beyond `limit` bytes.

    Processes do not coordinate, so each can exceed the limit by a sixteenth.
    """

    def __init__(self, registers: RegisterClient, limit: float) -> None:
        self._registers = registers
        self._limit = limit
        self._allowance = limit * _UNMEASURED_SHARE  # bytes until the next measurement

    async def admit(self, growth: int) -> None:
        """Allows a write that adds `growth` bytes. Raises CatalogFullError or QuorumError."""
        if growth <= 0:
            return
        if growth > self._allowance:
            free = self._limit - await self._measure()
            if growth > free:
                raise CatalogFullError(int(self._limit))
            self._allowance = min(free, self._limit * _UNMEASURED_SHARE)
        self._allowance = max(0, self._allowance - growth)

    async def _measure(self) -> int:
        records = await scan_buckets(self._registers)
        return sum(BUCKET_BYTES + version.size for _, version in records)
