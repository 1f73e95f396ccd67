"""Counts the requests that reach the drives of a store."""

from cluster.register.messages import Query
from tests.support.objects.faulty_drive import FaultyDrive
from tests.support.waiting import until


class Counting:
    """Counts the questions that the drives of a store get."""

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
        """A write returns with a quorum. Each late drive makes what was read until then look old."""
        await until(lambda: not any(drive.unanswered for drive in self._drives))
