"""The base of the worlds in which an operator adds and destroys drives, and changes the layout."""

from itertools import count

import trio

from cluster.base.errors import ClusterError
from cluster.base.ids import DriveId, NodeId
from cluster.layout.partitions import SYSTEM
from cluster.layout.votes import voters_of
from tests.support.drives.memory.drive import MemoryDrive
from tests.support.sim.cluster import ClusterWorld
from tests.support.sim.shapes import Shape

EXTRA_NODE = NodeId(4)


class ChangingWorld(ClusterWorld):
    """A cluster with an operator. `drives` follows `hosted`, and so includes the drives that hold nothing."""

    shapes = (Shape(),)
    checks_space = True
    damages_drives = False  # the operator already destroys one drive at a time

    def __init__(self, rng, nursery, trace, mutate=None):
        self._homes = {}
        self._ids = count(100)
        super().__init__(rng, nursery, trace, mutate)
        self.drives = list(self.hosted)
        self._newest = self.layout
        self.oracle.system = self.system_drives
        # The check of acknowledged writes assumes that positions keep their drives.
        self.clients.acknowledged = lambda row, version_ballot: None
        self.changes = []  # the names of the layout changes that took effect

    def node_of(self, drive):
        return self._homes.get(drive.drive_id) or self.first_node_of(drive)

    def first_node_of(self, drive):
        """Returns the node of one of the initial drives."""
        return super().node_of(drive)

    async def settle(self):
        """Waits until every member sees all others as up."""
        with trio.fail_after(60):
            while not self.members_meet():  # noqa: ASYNC110 - a simulator may poll
                await trio.sleep(0.5)

    def members_meet(self):
        members = [node.node for node in self.newest_layout.nodes]
        return all(
            self.processes[one].peers.node(other).is_up
            for one in members
            for other in members
            if one != other
        )

    # -- adding and removing drives

    def add_drive(self, node, place):
        """Adds an empty drive to a node, and returns it."""
        drive_id = DriveId(next(self._ids).to_bytes(16, "big"))
        self._homes[drive_id] = node
        bare = MemoryDrive(
            drive_id, self.runtime, self._nursery, position=place.position,
            limits=self.extremes.limits, grace_ms=self.extremes.grace_ms, cache_bytes=self.extremes.cache_bytes,
        )  # fmt: skip
        drive = self.oracle.watch(bare, bare)
        self.hosted.append(drive)
        process = self.processes.get(node)
        if process is not None and not process.died.is_set():
            process.add_drive(drive)
        return drive

    def discard(self, drive):
        """Removes a drive and its data permanently."""
        drive.vanish()
        self.hosted.remove(drive)
        self.oracle.forget(drive)
        process = self.processes.get(self.node_of(drive))
        if process is not None:
            process.remove_drive(drive)

    def follow(self):
        """Updates the list of drives, and returns the newest layout."""
        layout = self._newest = self.newest_layout
        self.drives = list(self.hosted)
        return layout

    def system_drives(self):
        """Returns the drives of the system set."""
        refs = voters_of(self.newest_layout, SYSTEM).refs
        return [d for d in self.hosted if d.drive_id in {ref.drive for ref in refs}]

    # -- the operator

    @property
    def newest_layout(self):
        known = (process.core.layout for process in self.processes.values())
        return max((self._newest, *known), key=lambda layout: layout.epoch)

    async def change(self, what, change):
        """Proposes a change through a random node. Returns the new layout, or None on failure."""
        node = self.rng.choice(sorted(self.processes))
        process = self.processes[node]
        if process.died.is_set():
            return None
        with trio.move_on_after(10):
            try:
                layout = await process.core.agreement.propose(process.core.registers, change)
            except ClusterError as error:
                self.trace.log("refused", what, type(error).__name__)
                return None
            self.trace.log("layout", layout.epoch, what)
            self.changes.append(what)
            self.follow()
            return layout
        return None

    async def finish(self):
        """Makes the changes that the nodes need in order to converge, until cancelled. By default there are none."""

    async def until_whole(self):
        """Waits until no layout change is running, and no shard is queued for repair."""
        with trio.fail_after(120):
            while not self._is_whole():  # noqa: ASYNC110 - a simulator may poll
                await trio.sleep(0.5)

    def _is_whole(self):
        layout = self.follow()
        is_changing = layout.has_moves or layout.system_next or layout.system_previous
        return not is_changing and not any(map(self.has_queued_repairs, self.drives))

    async def wait_converged(self):
        """Waits until all layout changes are complete, after the faults have ended."""
        async with trio.open_nursery() as operator:
            operator.start_soon(self.finish)
            operator.start_soon(self.collect)
            await self.until_whole()
            operator.cancel_scope.cancel()

    def pick(self):
        """Returns a random node for a client. A removed node is included, and must not serve."""
        return self.rng.choice(sorted(self.processes))
