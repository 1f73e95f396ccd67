"""Counts the requests that reach the drives of a store."""

from cluster.register.messages import Query
from tests.support.objects.faulty_drive import FaultyDrive
from tests.support.waiting import until


class Counting:
    """Counts the queries that the drives of a store receive."""

    def __init__(self):
        self.asked, self._drives = [], []

    def wrap(self, _, inner):
        asked = self.asked

        class Drive(FaultyDrive):
            def submit(self, request, reply):
                if isinstance(request, Query):
                    asked.append(request.row)
                super().submit(request, reply)

        self._drives.append(Drive(inner))
        return self._drives[-1]

    async def wait_for_writes(self):
        """Waits for late drives, whose writes would invalidate cached reads after a quorum has answered."""
        await until(lambda: not any(drive.unanswered for drive in self._drives))
