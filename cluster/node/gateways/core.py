"""The store as a gateway sees it, for both production and the simulator.

A gateway coordinates requests as a storage process does, but has no index of a drive. Node-wide state and
decisions come from its own storage process (cluster.node.gateways.group), and so does the state of the other nodes. It
pings those only to connect, to exchange a new layout, or while its storage process does not answer.
"""

from collections import Counter
from functools import partial

import attrs
import trio

from cluster.base.clock import MAX_SKEW_MS
from cluster.base.clock_trust import ClockReading, ClockVerdict, judge_clock
from cluster.base.ids import DriveId, NodeId
from cluster.base.runtime import Runtime
from cluster.base.supervision import keep_all_running
from cluster.base.timeouts import move_on_after_waiting
from cluster.drives.slow_drives import DriveAccess
from cluster.engine.rows.small_shards import row_shard_limit
from cluster.layout.encoding import decode_layout
from cluster.node.clock_watch import explain_doubt
from cluster.node.coordinator import Coordinator, CoreSettings
from cluster.node.gateways.drive import OwnNodeDrive
from cluster.node.gateways.messages import (
    GatewayReport,
    NodeState,
)
from cluster.node.gateways.shard_files import ShardFiles
from cluster.objects.write_counts import WriteCounts
from cluster.rpc.drive import RemoteDrive
from cluster.rpc.node import PeerSettings, RemoteNode
from cluster.rpc.server import DriveServer
from cluster.transport.base import Transport

# If the storage process exits, its sockets close at once. Silence therefore only means that the machine is busy.
_OWN_PING_TIMEOUT_SECONDS = 10.0


class GatewayCore(Coordinator):
    """The components of a gateway. Start `run`, and pass every NodeState to `apply`, including the first."""

    def __init__(
        self,
        first: NodeState,
        *,
        transport: Transport,
        runtime: Runtime,
        nursery: trio.Nursery,
        settings: CoreSettings,
        writes: WriteCounts | None = None,
        files: ShardFiles | None = None,
    ) -> None:
        """`runtime` must have the steady clock of the storage process. See Coordinator for the other arguments."""
        super().__init__(
            first.node,
            decode_layout(first.layout),
            own=None,
            transport=transport,
            runtime=runtime,
            nursery=nursery,
            settings=settings,
            writes=writes,
        )
        self._state = first
        self._files = files
        # It serves the dedicated connections of other nodes, which carry only reads and writes of shards.
        self.server = DriveServer(
            cluster=self.layout.cluster,
            node=self.me,
            epoch=lambda: self.layout.epoch,
            drives=dict,
            find_drive=lambda drive: OwnNodeDrive(self.peers.node(self.me), drive, files),
            clock=self.clock,
            runtime=runtime,
            is_member=self.addresses.is_member,
            is_excluded=lambda peer: peer in self.layout.given_up_nodes,
            on_newer=self.gossip.fetch_layout,
            settings=settings.server,
        )

    async def run(self) -> None:
        """Runs the services of all components until cancelled."""
        peers = partial(self.peers.run, self.agreement.wait_changed)
        await keep_all_running(
            {"table": self.registers.run, "peers": peers, "gossip": self.gossip.run},
            self.runtime.emit,
        )

    async def wait_for_peers(self, seconds: float) -> None:
        """Waits at most `seconds` until the storage process and the other nodes that are up have answered a ping."""
        async with move_on_after_waiting(seconds):
            for peer in self._list_needed_peers():
                await peer.wait_up()

    def reaches_peers(self) -> bool:
        """Returns whether this process can use all the nodes that its storage process can."""
        return all(peer.is_up for peer in self._list_needed_peers())

    def count_shards_by_peer(self) -> dict[NodeId, int]:
        """Returns, for each other node that is up, the most shards of one body that it holds."""
        most = Counter[NodeId]()
        for partition in self.layout.representatives:
            most |= Counter(position.node for position in partition.positions)
        return {
            node: count
            for node, count in most.items()
            if node != self.me and self.peers.node(node).is_up
        }

    def _list_needed_peers(self) -> list[RemoteNode]:
        up = [node for node, view in self._state.peers.items() if not view.reason]
        return [self.peers.node(node) for node in (self.me, *up)]

    async def apply(self, state: NodeState) -> GatewayReport:
        """Applies a state from the storage process, and returns the reply. No later request uses an earlier state."""
        self.clock.advance_past(state.hybrid_clock)
        if state.invalidated:
            self.credentials.invalidate(state.invalidated)
        if state.number >= self._state.number:  # states may overtake each other
            self._state = state
            self.outbound.sign_of_copy = state.sign_of_copy
            self.store.context.wait_meter.in_cluster = lambda: state.waiting
            self.store.context.stop_notices.replace_all(state.notices, trio.current_time())
            if state.master_keys is not None:
                self.vault.hold(state.master_keys)
        if state.layout:
            await self.agreement.adopt(state.layout)
        if self._files is not None:
            self._files.row_bytes = row_shard_limit(self.layout)
        for known in self._state.addresses:
            self.addresses.confirm(known.node, known.address)
        for peer in self.peers.known():
            if peer.peer in self._state.peers:
                peer.follow(self._state.peers[peer.peer])
        return self._make_report()

    def _make_report(self) -> GatewayReport:
        """Returns this gateway's view of the drives, the peers and its own uploads, for the storage process."""
        notices = self.store.context.stop_notices
        late = [node for node, view in self._state.peers.items() if view.is_late]
        now = trio.current_time()
        senders = [notice.sender for notice in self._state.notices]
        monitor = self.store.context.write_monitor
        return GatewayReport(
            epoch=self.layout.epoch,
            is_ready=not self.describe_lost_quorum(),
            waiting=self.store.context.wait_meter.average(),
            down=tuple(self.layout_drives.find_down()),
            uploads={sender: notices.count_earlier_uploads(sender) for sender in senders},
            settle_seconds={sender: notices.seconds_to_settle(sender, now) for sender in senders},
            all_settle_seconds=notices.seconds_to_settle(None, now),
            silent_seconds={node: now - self._transport.probe(node) for node in late},
            slow=tuple(monitor.slow_drives.find(DriveAccess.SHARD_WRITE, now)),
            left_out=monitor.list_left_out(now),
            queued=self.store.context.uploads.waiting,
        )

    def clock_verdict(self) -> ClockVerdict:
        """Returns the storage process's verdict on the wall clock, unless the clock has jumped since it was sent."""
        offset_ms = self.runtime.wall_ms() - self.runtime.steady_ms()
        clock = ClockReading(offset_ms, jumped_ms=offset_ms - self._state.clock_offset_ms)
        if abs(clock.jumped_ms) <= MAX_SKEW_MS:
            return self._state.clock_verdict
        # Only the storage process knows the earlier jumps and the peers, so nothing is concluded until its next report.
        doubt = judge_clock(clock, [clock], nodes=1, now_ms=self.runtime.steady_ms()).doubt
        lag_ms = max(0, self._state.clock_verdict.lag_ms - clock.jumped_ms)
        lead_ms = max(0, self._state.clock_verdict.lead_ms + clock.jumped_ms)
        return explain_doubt(self.layout, self.me, ClockVerdict(doubt, None, None, lag_ms, lead_ms))

    def _is_told(self, peer: NodeId) -> bool:
        """Returns whether the storage process watches the peer, which it does for as long as it answers."""
        return peer != self.me and self.peers.node(self.me).is_up

    def _make_peer(self, node: NodeId, settings: PeerSettings | None = None) -> RemoteNode:
        if node == self.me:
            usual = self._settings.peers or PeerSettings()
            settings = attrs.evolve(usual, ping_timeout_seconds=_OWN_PING_TIMEOUT_SECONDS)
        return super()._make_peer(node, settings)

    def _make_drive(self, node: RemoteNode, drive_id: DriveId, *, position: int) -> RemoteDrive:
        if node.peer != self.me:
            return super()._make_drive(node, drive_id, position=position)
        return OwnNodeDrive(node, drive_id, self._files, position=position)
