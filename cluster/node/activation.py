"""Finishes the start of a node, so that it can serve clients."""

from functools import partial

import msgspec
import trio

from cluster.base.errors import ConfigError, QuorumError, UnavailableError
from cluster.base.runtime import Runtime
from cluster.drive_lifecycle.start_plan import mark_formed
from cluster.engine.local.file_system.file_ops import FileOps
from cluster.layout.members import EXCLUDED
from cluster.layout.partitions import SYSTEM, DriveRef
from cluster.layout.position_set import PositionSet
from cluster.layout.votes import voters_of
from cluster.node.initial_layout import agree_on_layout
from cluster.node.join.admission import Admission, forget_admission
from cluster.node.join.token_uses import add_uses
from cluster.node.recovery_advice import TwoNodeCluster, warn_of_two_machines
from cluster.node.restored_copy import finish_restore, wait_for_journal
from cluster.node.running import RETRY_SECONDS, Node, UnconfirmedStartError
from cluster.state.directory import NODE_FILE, StateDirectory
from cluster.state.durable_files import is_disk_error
from cluster.state.late_writes import write_eventually

_FIRST_RETRY_SECONDS = 0.05
_REGISTER_SECONDS = 10.0
_REGISTER_POLL_SECONDS = 0.01


class RegistrationLate(msgspec.Struct, frozen=True):
    """Event: the node reports readiness although the layout still lacks its address or its drives. It keeps trying."""

    waited_seconds: float


class Activation(msgspec.Struct, frozen=True):
    """The last step of startup. It needs a write quorum of drives, and is retried until there is one."""

    node: Node
    state: StateDirectory
    runtime: Runtime
    files: FileOps
    bootstrap: int  # the value of --bootstrap, or 0 if it was not given
    admission: Admission | None  # set if the node is joining or bootstrapping a cluster

    async def attempt(self) -> bool:
        """Makes the first attempt, and returns whether it succeeded. If not, `Node.waits` says why.

        Raises ConfigError if an operator has to act, and QuorumError if a new single-node store has too few working
        drives.
        """
        node = self.node
        try:
            await self._finish()
        except UnavailableError as error:
            is_new_single_node = node.plan.forming and len(node.layout.nodes) == 1
            if is_new_single_node and isinstance(error, QuorumError):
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
        self._require_confirmation()
        if self.admission is not None and self.admission.uses:
            # Record the join tokens that were used before the cluster could store anything.
            await add_uses(node.registers, self.admission.uses)
        node.restored_copy = await finish_restore(node.core, node.slots) or node.restored_copy
        await wait_for_journal(node.slots)
        await node.suspicion.note_drives()
        await node.suspicion.lift_if_cleared()
        await self._write_record()
        await self.runtime.offload(self._mark_started)
        if not self._find_missing():
            await node.slots.note_start()
        node.open_joining()
        if node.core.excluded.is_set():
            raise UnavailableError(EXCLUDED)
        if warning := warn_of_two_machines(node.layout):
            self.runtime.emit(TwoNodeCluster(warning))
        node.end_waiting()
        node.core.gateways.wake()

    def _require_confirmation(self) -> None:
        """Raises UnconfirmedStartError until the system set has had a write quorum, or the operator allows reads.

        Half of the drives are a read quorum, but a forced recovery may have let the other half go on without them.
        """
        node = self.node
        if not node.is_confirmed and (missing := self._find_missing()):
            raise UnconfirmedStartError(missing, node.layout)
        node.is_confirmed = True

    def _find_missing(self) -> list[DriveRef]:
        """Returns the drives of the system set that cannot vote, if it lacks a write quorum without them."""
        members = self.node.registers.members_of(SYSTEM)
        unable = members.unable()
        if not members.electorate.cannot_accept(unable):
            return []
        refs = voters_of(self.node.layout, SYSTEM).refs
        return [refs[index] for index in PositionSet(unable)]

    async def record_watermarks(self) -> None:
        """Lets the watermarks advance once there is a write quorum. Drives that only serve reads may be old copies."""
        slots = self.node.slots
        while not slots.witnesses.is_recording:
            await trio.sleep(RETRY_SECONDS)
            if self.node.waits is None and not self._find_missing():
                await slots.note_start()

    async def _write_record(self) -> None:
        """Writes the node record. If there is one already, a full or failing disk only delays its update."""
        node = self.node
        is_key_unused = not await node.core.key_encryption_keys.has_secrets()
        write = partial(
            node.node_drives.write_record, bootstrap=self.bootstrap, is_key_unused=is_key_unused
        )
        try:
            await write()
        except OSError as error:
            if not is_disk_error(error) or not await self.runtime.offload(self.state.read_record):
                raise
            path = self.state.path / NODE_FILE
            node.core.detached_tasks.start_soon(write_eventually, path, write, self.runtime.emit)

    def _mark_started(self) -> None:
        """Records on the drives that a start has finished, and forgets how the node was admitted. Blocking."""
        mark_formed(self.node.plan, self.files)
        forget_admission(self.state)

    async def retry(self) -> None:
        """Retries the start until it succeeds. A wrong key or drive that appears meanwhile does not stop the node."""
        pause = _FIRST_RETRY_SECONDS
        while self.node.waits is not None:
            await trio.sleep(pause)
            pause = min(2 * pause, RETRY_SECONDS)
            await self.node.suspicion.lift_if_cleared()
            try:
                await self._finish()
            except (UnavailableError, ConfigError, OSError) as error:
                self.node.set_waiting(error)
        await self.wait_registered()
        await self.node.suspicion.wait_lifted()

    async def wait_registered(self) -> None:
        """Holds back readiness until the node's services have put its entry and its drives into the layout.

        A script can then rely on both. The wait ends early without a quorum, and after a time limit, because a node can
        serve clients even if the layout cannot be changed. Drives that hold no position yet are not awaited: the
        rebalancer lists them later on purpose.
        """
        node = self.node
        core = node.core
        node.is_registering = True
        with trio.move_on_after(_REGISTER_SECONDS) as limit:
            while not (
                self._is_registered or node.describe_absence() or core.describe_lost_quorum()
            ):
                # The rebalancer would have to guess the sizes of the drives that do not answer yet.
                if not core.layout.drives and not core.layout_drives.find_down():
                    core.rebalancer.wake()
                await trio.sleep(_REGISTER_POLL_SECONDS)
        if limit.cancelled_caught:
            self.runtime.emit(RegistrationLate(_REGISTER_SECONDS))
        node.is_registering = False

    @property
    def _is_registered(self) -> bool:
        layout = self.node.layout  # all drives with positions are listed in one change
        return bool(layout.drives) and self.node.entry_recorded.is_set()
