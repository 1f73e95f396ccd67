"""The store as a gateway sees it, for both production and the simulator.

A gateway coordinates requests as a storage process does, but has no drives and serves no RPCs. It pings all storage
processes, including its own, and so learns the state of all drives directly. Node-wide state and decisions come from
its own storage process (cluster.node.gateways.group).
"""

import math
import os
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path

import attrs
import trio

from cluster.base.clock import MAX_SKEW_MS
from cluster.base.clock_trust import ClockReading, describe_problem
from cluster.base.ids import DriveId, NodeId
from cluster.base.runtime import Runtime
from cluster.base.supervision import keep_all_running
from cluster.drives.drive import ANSWERING, LocalShard
from cluster.engine.local.file_ops import FileOps
from cluster.engine.local.shards.local_shard import LocalShardFile
from cluster.engine.local.shards.page_cache import CachedFileOps
from cluster.engine.running_calls import RunningCalls
from cluster.erasure.shard_format import ShardHeader
from cluster.layout.document import decode_layout
from cluster.node.clock_watch import explain_doubt
from cluster.node.coordinator import Coordinator, CoreSettings
from cluster.node.gateways.messages import (
    GatewayReport,
    NodeState,
)
from cluster.objects.write_counts import WriteCounts
from cluster.rpc.drive import RemoteDrive
from cluster.rpc.node import PeerSettings, RemoteNode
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
    ) -> None:
        """`runtime` must have the steady clock of the storage process. See Coordinator for the other arguments."""
        super().__init__(
            first.node, decode_layout(first.layout), own=None, transport=transport, runtime=runtime,
            nursery=nursery, settings=settings, writes=writes,
        )  # fmt: skip
        self.drive_paths: Mapping[DriveId, bytes] = {}  # drives that may be read directly
        self._state = first
        self._files, self._file_calls = FileOps(), RunningCalls()
        self._cached: dict[tuple[DriveId, bytes], tuple[Path, CachedFileOps]] = {}

    async def run(self) -> None:
        """Runs the services of all components until cancelled."""
        peers = partial(self.peers.run, self.agreement.wait_changed)
        await keep_all_running(
            {"table": self.table.run, "peers": peers, "gossip": self.gossip.run}, self.runtime.emit
        )

    async def wait_for_peers(self, seconds: float) -> None:
        """Waits at most `seconds` until the storage process and the other nodes that are up have answered a ping."""
        with trio.move_on_after(seconds):
            for node in (self.me, *self._state.peers_up):
                await self.peers.node(node).wait_up()

    async def apply(self, state: NodeState) -> GatewayReport:
        """Applies a state from the storage process. After this returns, no new request uses an earlier state."""
        self.clock.advance_past(state.hybrid_clock)
        if state.invalidated:
            self.credentials.invalidate(state.invalidated)
        notices = self.store.context.stop_notices
        if state.number >= self._state.number:
            self._state = state
            self.outbound.sign_of_copy = state.sign_of_copy
            notices.replace_all(state.notices, trio.current_time())
            if state.master_keys is not None:
                self.vault.hold(state.master_keys)
        if state.layout:
            await self.agreement.adopt(state.layout)
        for peer in self.peers.known():
            if not peer.is_up and peer.peer in self._state.peers_up:
                peer.monitor.ping_now()
        now, senders = trio.current_time(), [notice.sender for notice in self._state.notices]
        return GatewayReport(
            epoch=self.layout.epoch,
            is_ready=not self.describe_lost_quorum(),
            requests=self.store.requests,
            down=tuple(self.layout_drives.find_down()),
            uploads={sender: notices.count_earlier_uploads(sender) for sender in senders},
            settle_seconds={sender: notices.seconds_to_settle(sender, now) for sender in senders},
            all_settle_seconds=notices.seconds_to_settle(None, now),
        )

    def clock_doubt(self) -> str:
        """See Coordinator. The verdict of the storage process is used unless the clock has jumped since."""
        offset_ms = self.runtime.wall_ms() - self.runtime.steady_ms()
        clock = ClockReading(offset_ms, jumped_ms=offset_ms - self._state.clock_offset_ms)
        if abs(clock.jumped_ms) <= MAX_SKEW_MS:
            return self._state.clock_doubt
        return explain_doubt(self.layout, self.me, describe_problem(clock, [clock]))

    def _make_peer(self, node: NodeId, settings: PeerSettings | None = None) -> RemoteNode:
        if node == self.me:
            usual = self._settings.peers or PeerSettings()
            settings = attrs.evolve(usual, ping_timeout_seconds=_OWN_PING_TIMEOUT_SECONDS)
        return super()._make_peer(node, settings)

    def _make_drive(
        self, node: RemoteNode, drive_id: DriveId, *, set_id: int, position: int
    ) -> RemoteDrive:
        if node.peer != self.me:
            return super()._make_drive(node, drive_id, set_id=set_id, position=position)
        drive = _OwnNodeDrive(node, drive_id, set_id=set_id, position=position)
        drive.open_shard = partial(self._open_shard, drive_id)
        return drive

    def _open_shard(self, drive: DriveId, header: ShardHeader) -> LocalShard | None:
        path = self.drive_paths.get(drive)
        if path is None:
            return None
        if (drive, path) not in self._cached:
            self._cached[drive, path] = Path(os.fsdecode(path)), CachedFileOps()
        root, cached = self._cached[drive, path]
        return LocalShardFile(
            root, self.layout.origin, header, self._files, cached, self._file_calls
        )


class _OwnNodeDrive(RemoteDrive):
    """A drive of the gateway's own node. It is preferred for reads, and its shard files are read directly.

    Direct reads need no coordination, because shard files are immutable and every block is verified. After any error
    the reader falls back to the storage process, which records the corruption.
    """

    open_shard: Callable[[ShardHeader], LocalShard | None]

    @property
    def cost(self) -> float:
        """See Drive."""
        return 0.0 if self._node.is_up else math.inf

    def find_local(self, header: ShardHeader) -> LocalShard | None:
        """See Drive."""
        return self.open_shard(header) if self.state in ANSWERING else None
