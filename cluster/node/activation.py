"""Finishes the start of a node, so that it can serve clients."""

import msgspec
import trio

from cluster.base.errors import ConfigError, QuorumError, UnavailableError
from cluster.base.runtime import Runtime
from cluster.drive_lifecycle.start_plan import mark_formed
from cluster.engine.local.file_ops import FileOps
from cluster.layout.members import EXCLUDED
from cluster.node.initial_layout import agree_on_layout
from cluster.node.join.admission import Admission, forget_admission
from cluster.node.join.token_uses import add_uses
from cluster.node.preparation import write_node_record
from cluster.node.recovery_advice import TwoNodeCluster, warn_of_two_machines
from cluster.node.running import RETRY_SECONDS, Node
from cluster.state.directory import StateDirectory

_FIRST_RETRY_SECONDS = 0.05
_PEERS_SECONDS = 3.0  # how long to wait for peers before the first attempt


class Activation(msgspec.Struct, frozen=True):
    """The last step of startup. It needs a quorum of drives, and is retried until there is one."""

    node: Node
    state: StateDirectory
    runtime: Runtime
    files: FileOps
    bootstrap: int
    admission: Admission | None  # set if the node is joining or bootstrapping a cluster

    async def attempt(self) -> bool:
        """Makes the first attempt, and returns whether it succeeded. Raises as `open_node` does."""
        node = self.node
        # Wait for the peers before listening. Clients then go to other nodes, which is better than a 503 from this one.
        await node.core.wait_quorum(_PEERS_SECONDS)
        try:
            await self._finish()
        except UnavailableError as error:
            if node.plan.forming and len(node.layout.nodes) == 1 and isinstance(error, QuorumError):
                raise
            node.set_waiting(error)
            return False
        return True

    async def _finish(self) -> None:
        """Agrees on the layout, loads or creates the keys, and records the start.

        Raises ConfigError or UnavailableError.
        """
        node = self.node
        for drive in node.slots.drives:
            # The wall clock may have been ahead before this start. Drives refuse operations that are dated minutes
            # before their latest ballots, so the hybrid clock starts above those.
            node.core.clock.advance_past(drive.fenced)
        is_first = node.layout.nodes[0].node == node.plan.node
        await agree_on_layout(node.core, node.plan, is_first=is_first)
        has_peers = len(node.layout.nodes) > 1
        await node.keyring.open(may_make=is_first, has_peers=has_peers)
        if self.admission is not None and self.admission.uses:
            # Record the join tokens that were used before the cluster could store anything.
            await add_uses(node.registers, self.admission.uses)
        await node.suspicion.settle()
        await self.runtime.offload(self._record)
        node.open_joining()
        if node.core.excluded.is_set():
            raise UnavailableError(EXCLUDED)
        if warning := warn_of_two_machines(node.layout):
            self.runtime.emit(TwoNodeCluster(warning))
        node.waits = None
        node.core.gateways.wake()

    def _record(self) -> None:
        write_node_record(self.node.plan, self.state, self.bootstrap)
        mark_formed(self.node.plan, self.files)
        forget_admission(self.state)

    async def retry(self) -> None:
        """Retries the start until it succeeds. A wrong key or drive that appears meanwhile does not stop the node."""
        pause = _FIRST_RETRY_SECONDS
        while self.node.waits is not None:
            await trio.sleep(pause)
            pause = min(2 * pause, RETRY_SECONDS)
            try:
                await self._finish()
            except (UnavailableError, ConfigError, OSError) as error:
                self.node.set_waiting(error)
