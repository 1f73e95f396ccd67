"""Wires up a node's storage process over any transport and any drives, for both production and the simulator.

The storage process is a coordinator that also owns drives. It serves them to other processes, repairs them, and
represents its node in the cluster.
"""

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import count

import trio

from cluster.base.activity import ClusterCondition
from cluster.base.clock_trust import ClockVerdict
from cluster.base.ids import DriveId, NodeId
from cluster.base.runtime import Runtime
from cluster.base.supervision import keep_all_running, run_together
from cluster.drives.contention import NodeLoad, count_competitors
from cluster.drives.drive import ANSWERING, DriveStatus
from cluster.drives.statuses import ask_statuses
from cluster.drives.throttle import BackgroundSwitch
from cluster.engine.hosted_drive import HostedDrive
from cluster.feed.service import ChangeFeed
from cluster.healing.background_settings import BackgroundControl
from cluster.healing.gc.reference_checks import ReferenceCheckWorker
from cluster.healing.rebalance.progress import MoveRecorder
from cluster.healing.rebalance.rebalancer import Rebalancer
from cluster.healing.rebalance.system_spreading import SystemSetSpreader
from cluster.healing.recoding.recoder import Recoder
from cluster.healing.repair.completion import Completion
from cluster.healing.repair.recent import RecentRepairs
from cluster.healing.repair.shards import ShardRepair
from cluster.healing.scheduler import Healing
from cluster.layout.document import Layout
from cluster.membership.addresses import AddressBook
from cluster.node.clock_watch import ClockWatch
from cluster.node.coordinator import Coordinator, CoreSettings
from cluster.node.gateways.group import GatewayGroup
from cluster.node.gateways.messages import NodeState
from cluster.node.maintenance import Maintenance
from cluster.node.queries import ProcessQuery
from cluster.node.stop_gate import StopGate
from cluster.objects.write_counts import WriteCounts
from cluster.rpc.node import RemoteNode
from cluster.rpc.server import DriveServer
from cluster.topology.changes.drive_list import usable_drives
from cluster.topology.changes.history import LayoutAdopted, describe_change
from cluster.transport.base import PeerDownError, Transport

_COMPARISON_SECONDS = 10.0  # a peer that is up returns a ping at once, unless it is overloaded


class Core(Coordinator):
    """The components of a storage process. Call `agreement.open`, then `run` in a nursery that outlives the core."""

    def __init__(
        self,
        me: NodeId,
        layout: Layout,
        *,
        own: Callable[[], Mapping[DriveId, HostedDrive]],
        transport: Transport,
        runtime: Runtime,
        nursery: trio.Nursery,
        settings: CoreSettings | None = None,
        addresses: AddressBook | None = None,
        background: BackgroundSwitch | None = None,
        writes: WriteCounts | None = None,
    ) -> None:
        """Creates the components. See Coordinator for most arguments.

        `background` is the switch that controls the background work of the drives. `writes`, if given, must count the
        writes of all these drives.
        """
        settings = settings if settings is not None else CoreSettings()
        super().__init__(
            me,
            layout,
            own=own,
            transport=transport,
            runtime=runtime,
            nursery=nursery,
            settings=settings,
            writes=writes,
            addresses=addresses,
        )
        self._state_numbers = count()
        # Called when a peer is late, changes its state, or gives a new reason for refusing this node.
        self.on_peer_news: Callable[[], None] = lambda: None
        self.gateways = GatewayGroup(self._describe_node, self._on_heard)
        self.clock_watch = ClockWatch(
            me,
            lambda: self.layout,
            lambda node: self.peers.node(node).wall_clock,
            self.clock,
            runtime,
        )
        self.background = self._make_background_control(background or BackgroundSwitch())
        self.activity = self.background.switch.activity
        self.activity.condition = self._find_condition
        self.store.context.wait_meter.in_cluster = self._count_all_waiting
        self._create_healing()
        self._feed = ChangeFeed(
            self.registers,
            lambda: self.layout,
            own,
            self.drive_statuses,
            self.activity,
            runtime.emit,
            settings.feed,
        )
        # What only this node knows of, and the status of every node shows, by subject. A text may be empty.
        self.local_warnings: dict[str, str] = {}
        # Why this node may be outdated. See cluster.node.copies.later_history.
        self.later_history = ""
        self.stop_gate = StopGate(
            self.store.context,
            self.peers,
            self.layout_drives,
            own,
            settings.healing,
            self.gateways,
            self.local_warnings,
        )
        self.maintenance = Maintenance(self.store.context, self.stop_gate)
        self._create_data_movers()
        self.server = self._make_server()

    @property
    def process_id(self) -> int:
        """The random number that tells this process from all others of its node."""
        return self._identity.start

    def own_drives(self) -> Mapping[DriveId, HostedDrive]:
        """Returns the drives that this process hosts now."""
        return self._own()

    def _make_background_control(self, switch: BackgroundSwitch) -> BackgroundControl:
        """Lets the switch follow the load of the cluster and the operator's settings."""
        switch.count_waiting = lambda: count_competitors(
            self._count_waiting(), [peer.load for peer in self.peers.known() if peer.is_up]
        )
        return BackgroundControl(
            self.registers, switch, self._notify, self._settings.healing.layout_seconds
        )

    def _create_healing(self) -> None:
        """Creates the components that restore missing rows and shards, and collect garbage."""
        own = self._own
        settings = self._settings.healing
        switch = self.background.switch
        self.reference_checks = ReferenceCheckWorker(
            registers=self.registers,
            own=own,
            runtime=self.runtime,
            settings=settings,
            throttle=switch.throttle(),
        )
        self.recent_repairs = RecentRepairs(self.runtime.wall_ms)
        self.healing = Healing(
            self.me,
            self.agreement,
            self.registers,
            self.layout_drives,
            self.peers.is_routable,
            own,
            self.runtime.emit,
            settings,
            switch.throttle(),
            count_outages=self._count_outages,
            may_sleep=lambda: switch.closed_seconds(self.runtime.wall_ms()) > 0,
            on_repair=self.recent_repairs.add,
        )
        self.repair = ShardRepair(self.store.context, settings, switch, self.recent_repairs.add)
        self._completion = Completion(
            self.agreement,
            self.store.context,
            self.layout_drives,
            own,
            settings,
            self.repair.count.may_be_lost,
        )

    def _create_data_movers(self) -> None:
        """Creates the components that move data to another code or to other drives."""
        settings = self._settings.healing
        switch = self.background.switch
        self.recoder = Recoder(self.store.context, self._own, settings, switch)
        notices = self.store.context.stop_notices
        self.spreader = SystemSetSpreader(
            self.me,
            self.agreement,
            self.registers,
            self.layout_drives,
            self.peers.is_routable,
            settings,
        )
        self.rebalancer = Rebalancer(
            self.me,
            self.agreement,
            self.registers,
            self.layout_drives,
            self.peers.is_routable,
            lambda node: notices.is_in_maintenance(node, trio.current_time()),
            self.stop_gate.can_lose,
            self.runtime,
            settings,
            switch,
        )

    def _make_server(self) -> DriveServer:
        """Returns the server that answers the RPCs of peers and gateways."""
        return DriveServer(
            cluster=self.layout.cluster,
            node=self.me,
            epoch=lambda: self.layout.epoch,
            drives=self._own,
            clock=self.clock,
            runtime=self.runtime,
            is_member=self.addresses.is_member,
            on_newer=self.gossip.fetch_layout,
            is_excluded=lambda peer: peer in self.layout.given_up_nodes,
            on_ping=self._on_ping,
            on_stop=self.stop_gate.answer,
            wall_clock=self.clock_watch.own,
            may_be_copy=lambda: bool(self.outbound.sign_of_copy),
            load=lambda: NodeLoad(self._count_waiting(), self.background.switch.is_repairing),
            rumors_for=self.gossip.rumors_for,
            invalidate=self._invalidate,
            settings=self._settings.server,
        )

    @property
    def feed(self) -> ChangeFeed:
        """The change feed, which here also delivers changes."""
        return self._feed

    async def drive_statuses(self) -> list[DriveStatus]:
        """Returns the status of the layout's drives, each once, followed by this node's other drives.

        All drives are queried concurrently.
        """
        layout = self.layout
        own = self._own()
        # The health of a drive does not matter once its node has removed it, or it is retiring and holds nothing.
        retiring = {entry.drive for entry in layout.drives if entry.state == "retiring"}
        in_use = {ref.drive for ref in layout.all_drives()}
        ignored = self.layout_drives.find_dropped() | (retiring - in_use)
        listed = (entry.ref for entry in layout.drives if entry.drive not in ignored)
        refs = dict.fromkeys((*layout.holders, *listed))
        drives = [self.layout_drives.drive(ref) for ref in refs]
        included = {drive.drive_id for drive in drives}
        drives += [drive for drive_id, drive in own.items() if drive_id not in included]
        return await ask_statuses(drives)

    async def ask_processes[R](self, query: ProcessQuery[R]) -> dict[int, R]:
        """Returns the answers of this process (0) and its gateways (from 1). See GatewayGroup.ask."""
        answers = await self.gateways.ask(query)
        return {0: self.queries.answer(query), **answers}

    def clock_verdict(self) -> ClockVerdict:
        """Returns how far this node's wall clock can be trusted now."""
        return self.clock_watch.verdict()

    def _find_condition(self) -> ClusterCondition:
        layout = self.layout
        is_system_set_moving = layout.system_next or layout.system_previous
        if layout.has_moves or layout.code_change is not None or is_system_set_moving:
            return ClusterCondition.CHANGING
        needed = (*layout.all_drives(), *(entry.ref for entry in usable_drives(layout)))
        drives = (*map(self.layout_drives.drive, needed), *self._own().values())
        are_nodes_up = all(map(self.is_up, layout.members))
        is_in_service = are_nodes_up and all(drive.state in ANSWERING for drive in drives)
        return ClusterCondition.STEADY if is_in_service else ClusterCondition.OUTAGE

    def _count_waiting(self) -> float:
        """Returns the average number of client requests that are waiting in the processes of this node."""
        return self.store.context.wait_meter.average() + self.gateways.count_waiting()

    def _count_all_waiting(self) -> float:
        """Returns the average number of client requests that are waiting on all nodes that are up."""
        peers = (peer for peer in self.peers.known() if peer.is_up)
        return self._count_waiting() + sum(peer.load.waiting for peer in peers)

    def _count_outages(self) -> int:
        """Counts the events that may have lost hints, which record the writes that a drive has missed.

        These are this node's restart, the outages of peers, and the starts of gateways, each of which may replace one
        that has died.
        """
        of_peers = sum(peer.monitor.detector.outages for peer in self.peers.known())
        return int(self._settings.is_restart) + of_peers + self.server.gateway_starts

    async def _notify(self, names: Sequence[bytes]) -> None:
        """Tells the other nodes, and this node's gateways, that these system documents have changed."""
        self.activity.note()
        await run_together(partial(super()._notify, names), partial(self.gateways.sync, names))

    async def _invalidate(self, names: Sequence[bytes]) -> None:
        """Invalidates, in all processes of this node, cached system documents that another node has changed."""
        self.credentials.invalidate(names)
        self.background.invalidate(names)
        self.activity.note()
        await self.gateways.sync(names)

    def _describe_node(self, known_epoch: int, invalidated: Sequence[bytes]) -> NodeState:
        """Returns the state to send to a gateway. It includes the layout only if that is newer than `known_epoch`.

        `invalidated` names the system documents that the gateway must drop from its caches.
        """
        self.peers.stay_alert()  # the gateway relies on these pings
        return NodeState(
            number=next(self._state_numbers),
            node=self.me,
            layout=self.agreement.encoded if known_epoch < self.layout.epoch else b"",
            master_keys=self.vault.keys if self.vault.is_open else None,
            peers={peer.peer: peer.view for peer in self.peers.known()},
            addresses=self.addresses.to_gossip(),
            hybrid_clock=self.clock.tick(),
            clock_offset_ms=self.clock_watch.own().offset_ms,
            clock_verdict=self.clock_watch.verdict(),
            sign_of_copy=self.outbound.sign_of_copy,
            waiting=self._count_all_waiting(),
            notices=self.store.context.stop_notices.copy_all(trio.current_time()),
            invalidated=tuple(invalidated),
        )

    @property
    def is_expiry_paused(self) -> bool:
        """Whether background work or garbage collection is paused.

        A forced recovery may have undone a legal hold or the removal of a lifecycle rule, so nothing expires until the
        operator has checked the store.
        """
        return self.background.switch.is_paused or self.layout.is_gc_paused

    async def wait_until_expiry_runs(self) -> None:
        """Waits while `is_expiry_paused`."""
        while self.is_expiry_paused:
            await self.background.switch.wait_running()
            if self.layout.is_gc_paused:
                await self.agreement.wait_changed()

    async def wait_quorum(self, seconds: float) -> None:
        """Waits at most `seconds` until enough peers are up for every partition to have a quorum.

        This is needed at startup, when no peer has answered a ping yet.
        """

        async def wait_for_peer(peer: RemoteNode) -> None:
            await peer.wait_up()
            if not self.describe_lost_quorum():
                scope.cancel()

        if self.describe_lost_quorum():
            with trio.move_on_after(seconds) as scope:
                async with trio.open_nursery() as nursery:
                    for node in self.layout.members:
                        if node != self.me:
                            nursery.start_soon(wait_for_peer, self.peers.node(node))

    async def wait_compared(self, seconds: float) -> None:
        """Waits until each peer that is up has checked this node's drives against its watermarks (I42).

        Restored nodes may have a quorum among themselves, and would serve outdated data until then. A peer that is
        silent for `seconds` counts as down.
        """

        async def wait_for_peer(peer: RemoteNode) -> None:
            with trio.move_on_after(seconds):
                await peer.monitor.wait_first_ping()
            with trio.move_on_after(_COMPARISON_SECONDS), suppress(PeerDownError), peer.while_up():
                await peer.has_compared.wait()

        peers = (self.peers.node(node) for node in self.layout.members if node != self.me)
        await run_together(*(partial(wait_for_peer, peer) for peer in peers))

    def _on_layout(self, old: Layout, new: Layout) -> None:
        super()._on_layout(old, new)
        self.gateways.wake()
        self.activity.note()
        self.runtime.emit(LayoutAdopted(new.epoch, describe_change(old, new)))

    async def run(self) -> None:
        """Runs the services of all components until cancelled."""
        recorder = MoveRecorder(self.rebalancer, self.registers, self.runtime)
        await keep_all_running(
            {
                "table": self.registers.run,
                "peers": partial(self.peers.run, self.agreement.wait_changed),
                "clocks": partial(self.clock_watch.run, self.peers.refresh),
                "gossip": self.gossip.run,
                "reference checks": self.reference_checks.run,
                "healing": self.healing.run,
                "repair": partial(
                    self.repair.run, self.agreement.wait_changed, self._completion.step
                ),
                "recoder": partial(self.recoder.run, self.agreement.wait_changed),
                "rebalancer": partial(self.rebalancer.run, self.spreader),
                "progress of moves": partial(recorder.run, self.activity),
                "change feed": self.feed.run,
                "maintenance": self.maintenance.run,
                "settings of background work": self.background.run,
                "transport": partial(self._transport.serve, self.server.handle),
            },
            self.runtime.emit,
        )

    def _on_peer_commits(self) -> None:
        self.activity.note()  # they may include hints for this node's drives

    def _on_peer_news(self) -> None:
        self.activity.note()
        self.gateways.wake()
        self.on_peer_news()

    def _on_heard(self, peer: NodeId, heard_at: float) -> None:
        """Tells the failure detector that a gateway has had a sign of a peer's life at this Trio time."""
        self.peers.node(peer).monitor.detector.reset_silence(heard_at)

    def _on_ping(self, peer: NodeId) -> None:
        """Returns the ping of a peer that is busy, which tells this node of its load and its commits, or is back."""
        if peer == self.me:
            return
        self.peers.node(peer).has_compared.set()
        if self.is_up(peer):
            self.peers.node(peer).monitor.refresh()
        else:
            # The peer is back from its announced stop. If it is still stopping, it will repeat the announcement.
            self.store.context.stop_notices.drop(peer)
            self.peers.ping_now(peer)
