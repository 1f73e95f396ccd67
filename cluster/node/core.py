"""Composes the parts of a node over any transport and any drives, for production and for the simulator.

From below: the drives of all nodes, registers on them, objects on those. The layout and membership serve all three.
"""

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from itertools import count

import attrs
import trio
from msgspec.structs import replace

from cluster.access.credentials import AccessKeyLookup
from cluster.access.data_keys import DataKeys
from cluster.access.directory import Directory, tell_peers
from cluster.access.leases import LeaseSettings
from cluster.base.clock import HybridClock
from cluster.base.ids import DriveId, NodeId
from cluster.base.runtime import Runtime
from cluster.base.supervision import Background, keep_all_running
from cluster.drives.drive import Drive, DriveState, DriveStatus
from cluster.drives.hosted_drive import HostedDrive
from cluster.drives.layout_drives import LayoutDrives
from cluster.drives.remote.node import CallerIdentity, PeerSettings, RemoteNode
from cluster.drives.remote.peers import Peers
from cluster.drives.remote.server import DriveServer, ServingSettings
from cluster.drives.rows.layout_copy import LayoutCopy
from cluster.drives.throttle import UpkeepSwitch
from cluster.healing.background_settings import UpkeepControl
from cluster.healing.gc.reference_checks import ReferenceCheckWorker
from cluster.healing.rebalance.full_sets import FullSets
from cluster.healing.repair.completion import Completion
from cluster.healing.repair.shards import ShardRepair
from cluster.healing.scheduler import Healing
from cluster.healing.settings import HealingSettings
from cluster.layout.document import SYSTEM, Layout
from cluster.layout.names import name_of
from cluster.membership.addresses import AddressBook
from cluster.membership.gossip import Gossip
from cluster.metadata.commit import TableSettings
from cluster.metadata.table import Table
from cluster.node.clock_watch import ClockWatch
from cluster.node.maintenance import Maintenance
from cluster.node.stop_gate import StopGate
from cluster.objects.settings import ObjectSettings
from cluster.objects.store import ObjectStore
from cluster.objects.write_counts import WriteCounts
from cluster.state.secrets import Vault
from cluster.topology.agreement import LayoutAgreement
from cluster.topology.changes.history import LayoutAdopted, describe_change
from cluster.topology.set_usage import SetUsage
from cluster.transport.base import Transport

STATUS_SECONDS = 5.0  # to wait for the status of a drive


@attrs.frozen(kw_only=True)
class CoreSettings:
    """The settings of all parts; None: their defaults."""

    table: TableSettings | None = None
    objects: ObjectSettings | None = None
    access: LeaseSettings | None = None
    is_restart: bool = True  # False: the drives are new
    healing: HealingSettings = attrs.field(factory=HealingSettings)
    peers: PeerSettings | None = None
    server: ServingSettings | None = None


class Core:
    """The parts of a running node. Call `agreement.open`, then `run`, in a nursery that outlives the core."""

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
        upkeep: UpkeepSwitch | None = None,
        writes: WriteCounts | None = None,
    ) -> None:
        """`layout`: known at the start; `own` gives this node's drives, in a new mapping after each change.

        `upkeep`: the switch that these drives obey. `writes` must be told of the writes of all these drives; None: they
        are not counted.
        """
        settings = settings if settings is not None else CoreSettings()
        self.me, self.runtime = me, runtime
        self._own, self._transport, self._emit = own, transport, runtime.emit
        background = Background(nursery, runtime.emit)
        self.clock = HybridClock(runtime.steady_ms, runtime.rng.getrandbits(64))
        self.agreement = LayoutAgreement(layout, self._layout_copies, self._tell_layout)
        self.excluded = (
            trio.Event()
        )  # a peer has said that a forced recovery has shut this node out
        self.addresses = addresses or AddressBook(me, lambda: layout)
        self.addresses.layout = lambda: self.layout
        self.gossip = Gossip(self.agreement, self.addresses, self._ping_now, runtime.emit)
        numbers = count()
        identity = CallerIdentity(
            cluster=layout.cluster, node=me, epoch=lambda: self.layout.epoch,
            start=runtime.rng.getrandbits(63), on_newer=self.gossip.fetch_layout, on_rumors=self.gossip.receive,
            name_of=lambda node: name_of(self.layout, node), on_excluded=self.excluded.set,
        )  # fmt: skip

        def make_peer(node: NodeId) -> RemoteNode:
            return RemoteNode(
                transport, node, me=identity, clock=self.clock, runtime=runtime, numbers=numbers,
                settings=settings.peers,
            )  # fmt: skip

        self.peers = Peers(me, lambda: self.layout, make_peer)
        self.clock_watch = ClockWatch(
            me, lambda: self.layout, lambda node: self.peers.node(node).wall_clock, runtime
        )
        self.layout_drives = LayoutDrives(me, lambda: self.layout, own, self.peers.node)
        round_seconds = (settings.table or TableSettings()).round_seconds
        self.table = Table(
            drives_of=self.layout_drives.drives_of, layout=lambda: self.layout, clock=self.clock,
            runtime=runtime, settings=settings.table,
            fetch_layout=lambda epoch: self.agreement.wait_for(epoch, round_seconds),
        )  # fmt: skip
        self.store = ObjectStore(
            table=self.table, drives_of=self.layout_drives.drives_of, layout=lambda: self.layout,
            clock=self.clock, runtime=runtime, node_id=me, nursery=background, settings=settings.objects,
            writes=writes, use_sets=SetUsage(self.agreement, self.table).use,
        )  # fmt: skip
        switch = upkeep or UpkeepSwitch()
        switch.count_requests = lambda: self.store.requests
        self.reference_checks = ReferenceCheckWorker(
            table=self.table, drives_of=self.layout_drives.drives_of, own=own, layout=lambda: self.layout,
            runtime=runtime, settings=settings.healing, throttle=switch.throttle(),
        )  # fmt: skip
        notify = tell_peers(self.peers.known)
        self.upkeep = UpkeepControl(self.table, switch, notify, settings.healing.layout_seconds)
        self.healing = Healing(
            me, self.agreement, self.table, self.layout_drives, self.peers.is_routable, own, runtime.emit,
            settings.healing, switch.throttle(),
            count_outages=lambda: settings.is_restart + sum(peer.monitor.detector.outages for peer in self.peers.known()),
        )  # fmt: skip
        completion = Completion(
            me, self.agreement, self.table, self.layout_drives, own, settings.healing
        )
        self.repair = ShardRepair(
            me,
            self.store,
            lambda: self.layout,
            runtime,
            settings.healing,
            after_round=completion.step,
            switch=self.upkeep.switch,
        )
        self.full_sets = FullSets(
            me, self.store, lambda: self.layout, settings.healing, self.upkeep.switch
        )
        self.stop_gate = StopGate(
            self.store.context, self.peers, self.layout_drives, own, settings.healing
        )
        self.maintenance = Maintenance(self.store.context, self.stop_gate)
        self.vault = Vault()
        self.credentials = AccessKeyLookup(
            table=self.table, vault=self.vault, nursery=background, settings=settings.access
        )
        self.data_keys = DataKeys(self.table, self.vault, runtime)
        self.directory = Directory(
            table=self.table, runtime=runtime, vault=self.vault, credentials=self.credentials, notify=notify,
        )  # fmt: skip
        self.server = DriveServer(
            cluster=layout.cluster, node=me, epoch=lambda: self.layout.epoch, drives=own,
            clock=self.clock, runtime=runtime, is_member=self.addresses.is_member, on_newer=self.gossip.fetch_layout,
            is_excluded=lambda peer: peer in self.layout.excluded,
            on_ping=self._hear_ping, on_stop=self.stop_gate.answer,
            jumped_ms=lambda: self.clock_watch.own().jumped_ms,
            rumors_for=self.gossip.rumors_for, invalidate=self._invalidate, settings=settings.server,
        )  # fmt: skip

    @property
    def layout(self) -> Layout:
        """The layout in force at this node."""
        return self.agreement.current

    async def drive_statuses(self) -> list[DriveStatus]:
        """The status of every drive of the layout, by set and position, then of this node's other drives.

        All drives are asked at once.
        """
        layout, own = self.layout, self._own()
        places = [
            (some.set_id, number, self.layout_drives.drive(position.ref, some.set_id, number))
            for some in layout.sets
            for number, position in enumerate(some.positions)
        ]
        placed = {drive.drive_id for _, _, drive in places}
        places += [(0, 0, drive) for drive_id, drive in own.items() if drive_id not in placed]
        found: dict[DriveId, DriveStatus] = {}

        async def ask(set_id: int, number: int, drive: Drive) -> None:
            # The layout alone knows the position: a drive that is out cannot read its copy of it.
            status = await ask_status(drive)
            found[drive.drive_id] = replace(status, set_id=set_id, position=number)

        async with trio.open_nursery() as nursery:
            for place in places:
                nursery.start_soon(ask, *place)
        return [found[drive.drive_id] for _, _, drive in places]

    def is_up(self, node: NodeId) -> bool:
        """Whether a node is this one, or has answered its last ping."""
        return node == self.me or self.peers.node(node).is_up

    def describe_lost_quorum(self, *set_ids: int) -> str:
        """Describe the first of these sets, or of all, that has lost a quorum; empty: all can be read and written."""
        for set_id in set_ids or (*(one.set_id for one in self.layout.sets), SYSTEM):
            members = self.table.members_of(set_id)
            unable, electorate = members.unable(), members.electorate
            if electorate.cannot_accept(unable):
                lacking = "read and write" if electorate.read.is_lost(unable) else "write"
                voting = (electorate.read.members & ~unable).bit_count()
                name = "the system set" if set_id == SYSTEM else f"set {set_id}"
                return (
                    f"{name}: {lacking} quorum lost ({voting} of {len(members.drives)} drives vote)"
                )
        return ""

    def drop_caches(self) -> None:
        """Free the memory that only makes requests faster."""
        self.store.drop_caches()
        for drive in self._own().values():
            drive.drop_caches()

    def _invalidate(self, names: Sequence[bytes]) -> None:
        """Drop what this node remembers of system documents that have changed."""
        self.credentials.invalidate(names)
        self.upkeep.invalidate(names)

    async def wait_until_expiry_runs(self) -> None:
        """Waits while background work or garbage collection is paused.

        A forced recovery may have undone a legal hold or the removal of a lifecycle rule, so nothing expires until the
        operator has checked the store.
        """
        await self.upkeep.switch.wait_running()
        while self.layout.is_gc_paused:
            await self.agreement.wait_changed()

    async def wait_quorum(self, seconds: float) -> None:
        """Wait until peers answer without whom a set has no quorum, at most so long.

        Right after its start a node has not heard any peer yet.
        """

        async def hear(peer: RemoteNode) -> None:
            await peer.wait_up()
            if not self.describe_lost_quorum():
                scope.cancel()

        if self.describe_lost_quorum():
            with trio.move_on_after(seconds) as scope:
                async with trio.open_nursery() as nursery:
                    for node in self.layout.members:
                        if node != self.me:
                            nursery.start_soon(hear, self.peers.node(node))

    def _layout_copies(self) -> list[LayoutCopy]:
        return [drive.layout for drive in self._own().values() if drive.layout is not None]

    def _tell_layout(self, old: Layout, new: Layout) -> None:
        self._emit(LayoutAdopted(new.epoch, describe_change(old, new)))

    async def run(self) -> None:
        """Run the services of all parts until cancelled."""
        await keep_all_running(
            {
                "table": self.table.run,
                "agreement": self.agreement.update_copies,
                "peers": partial(self.peers.run, self.agreement.wait_changed),
                "clocks": self.clock_watch.run,
                "gossip": self.gossip.run,
                "reference checks": self.reference_checks.run,
                "healing": self.healing.run,
                "repair": partial(self.repair.run, self.agreement.wait_changed),
                "maintenance": self.maintenance.run,
                "full sets": self.full_sets.run,
                "orders for upkeep": self.upkeep.run,
                "transport": partial(self._transport.serve, self.server.handle),
            },
            self._emit,
        )

    def _ping_now(self, peer: NodeId) -> None:
        self.peers.ping_now(peer)

    def _hear_ping(self, peer: NodeId) -> None:
        if not self.is_up(peer):
            # It is back from the stop that it has announced. If not, it repeats the announcement.
            self.store.context.stop_notices.drop(peer)
            self.peers.ping_now(peer)


async def ask_status(drive: Drive) -> DriveStatus:
    """The status of a drive; after STATUS_SECONDS it counts as MISSING."""
    with trio.move_on_after(STATUS_SECONDS):
        return await drive.status()
    return DriveStatus(
        drive=drive.drive_id, path="-", set_id=0, position=0, usage=None, heal_debt=None,
        state=DriveState.MISSING, reason="it does not answer",
    )  # fmt: skip
