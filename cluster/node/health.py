"""Health checks: whether the cluster can serve reads and writes, as seen from one node.

The checks are unauthenticated, so they must be cheap. All are answered from memory, except `can_stop`, whose callers
share a result.
"""

import math

import trio

from cluster.drives.drive import ANSWERING
from cluster.layout.document import describe_partition
from cluster.layout.partitions import SYSTEM
from cluster.node.running import Node

# The pause after a positive and after a negative result of the stop gate.
_YES_SECONDS = 1.0
_NO_SECONDS = 5.0
_PAUSE_FACTOR = 3  # a negative result is kept at least this many times as long as its check took


class NodeHealth:
    """The implementation of s3.http.health.Health for a storage process."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._checking = trio.Lock()
        self._can_stop = False
        self._checked_at = -math.inf  # when the last check began
        self._paused_until = -math.inf

    async def ready(self) -> tuple[bool, str]:
        """Returns whether this node should get requests, and a sentence that explains the answer."""
        return await self._node.ready()

    async def can_write(self) -> tuple[bool, str]:
        """Returns whether this node serves and all partitions have the drives for writes, and an explanation."""
        why = self._node.describe_absence() or self._node.describe_write_outage()
        return not why, why or "enough drives answer for reads and writes"

    async def can_read(self) -> tuple[bool, str]:
        """Returns whether this node serves and all partitions have the drives for reads, and an explanation.

        Without a write quorum, a state that is not known to be chosen can be neither confirmed nor discarded. The check
        passes nevertheless, so that load balancers keep sending the reads of all other states.
        """
        if why := self._node.describe_absence() or self._describe_unreadable_partition():
            return False, why
        if self._node.core.describe_lost_quorum():
            return True, "enough drives answer, but some reads can fail without a write quorum"
        return True, "enough drives answer for reads"

    async def can_stop(self) -> tuple[bool, str]:
        """Returns whether the stop gate lets this node stop, and an explanation.

        A refusal is cached, but an approval always comes from a check that began after the call.
        """
        asked_at = trio.current_time()
        async with self._checking:
            if self._can_stop:
                is_outdated = self._checked_at < asked_at
            else:
                is_outdated = self._paused_until <= asked_at
            if is_outdated:
                await self._check_stop()
        if self._can_stop:
            return True, "this node can be stopped"
        return False, "stopping this node would fail requests: `storectl node ok-to-stop` says why"

    async def _check_stop(self) -> None:
        """Asks the stop gate after a pause, so that anonymous clients cannot keep it scanning the repair queues."""
        core = self._node.core
        await trio.sleep_until(self._paused_until)
        begun = trio.current_time()
        self._can_stop = await core.stop_gate.check([core.me]) is None
        self._checked_at = begun
        now = trio.current_time()
        pause = max(_NO_SECONDS, _PAUSE_FACTOR * (now - begun))
        self._paused_until = now + (_YES_SECONDS if self._can_stop else pause)

    async def is_declared(self) -> tuple[bool, str]:
        """Returns whether the node has applied all its files for `storectl apply`, and an explanation."""
        outcomes = self._node.declarations.values()
        if "refused" in outcomes:
            return False, "the declaration is refused: `storectl cluster status` says why"
        if "pending" in outcomes:
            return False, "the declaration is not applied yet"
        return True, "all declarations are applied"

    def describe_faults(self) -> str:
        """Describes the first few nodes and drives that this node cannot use. Empty if there are none."""
        return self._node.core.describe_faults()

    def _describe_unreadable_partition(self) -> str:
        """Describes the first partition that lacks a read quorum or the drives to decode its data, or returns ""."""
        layout = self._node.layout
        core = self._node.core
        partitions = [representative.id for representative in layout.representatives]
        for partition in (*partitions, SYSTEM):
            members = self._node.registers.members_of(partition)
            if members.electorate.read.is_lost(members.unable()):
                return core.describe_lost_quorum(partition)
            if partition == SYSTEM:
                continue  # it has no shards
            drives = core.layout_drives.drives_of(partition)
            for code in layout.stored_codes(layout.partition(partition)):
                answering = sum(drive.state in ANSWERING for drive in drives[: code.n])
                if answering < code.k:
                    name = describe_partition(layout, partition)
                    return f"{name}: {answering} drives answer, and object data needs {code.k}"
        return ""
