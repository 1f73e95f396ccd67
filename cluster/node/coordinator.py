"""Wires up what a process needs to coordinate requests: the drives of all nodes, the registers and the object store.

This is the common base of the storage process (cluster.node.core) and the gateways (cluster.node.gateways).
"""

import abc
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from itertools import count

import attrs
import trio

from cluster.access.credentials import AccessKeyLookup
from cluster.access.directory import Directory
from cluster.access.editor import notify_peers
from cluster.access.key_encryption_keys import KeyEncryptionKeys
from cluster.access.leases import LeaseSettings
from cluster.access.passwords import Passwords
from cluster.access.registries import Registries
from cluster.access.sessions import Sessions
from cluster.base.access_clock import AccessClock
from cluster.base.clock import HybridClock
from cluster.base.clock_trust import ClockVerdict
from cluster.base.ids import DriveId, NodeId, PartitionId
from cluster.base.runtime import Runtime
from cluster.base.supervision import Background
from cluster.drives.drive import ANSWERING
from cluster.engine.hosted_drive import HostedDrive
from cluster.engine.rows.layout_copy import LayoutCopy
from cluster.feed.model import FeedSettings
from cluster.feed.subscribers import SubscriberQueues
from cluster.healing.settings import HealingSettings
from cluster.layout.document import Layout, describe_partition
from cluster.layout.names import name_of
from cluster.layout.partitions import SYSTEM
from cluster.layout.position_set import PositionSet
from cluster.membership.addresses import AddressBook
from cluster.membership.gossip import Gossip
from cluster.metadata.commit import RegisterSettings
from cluster.metadata.register_client import RegisterClient
from cluster.metadata.write_locks import ProcessLocks
from cluster.node.outbound import OutboundWork
from cluster.node.queries import QueryAnswers
from cluster.objects.settings import ObjectSettings
from cluster.objects.store import ObjectStore
from cluster.objects.write_counts import WriteCounts
from cluster.rpc.drive import RemoteDrive
from cluster.rpc.node import CallerIdentity, PeerSettings, RemoteNode
from cluster.rpc.peers import Peers
from cluster.rpc.server import ServingSettings
from cluster.state.secrets import Vault
from cluster.topology.agreement import LayoutAgreement
from cluster.topology.layout_drives import LayoutDrives
from cluster.transport.base import Transport

_FAULTS_SHOWN = 4


@attrs.frozen(kw_only=True)
class CoreSettings:
    """The settings of all components. None selects a component's defaults."""

    registers: RegisterSettings | None = None
    objects: ObjectSettings | None = None
    access: LeaseSettings | None = None
    is_restart: bool = (
        True  # false if the drives are new, or if a gateway replaces none that has died
    )
    healing: HealingSettings = attrs.field(factory=HealingSettings)
    feed: FeedSettings | None = None
    peers: PeerSettings | None = None
    server: ServingSettings | None = None
    write_locks: ProcessLocks | None = None  # None if the node has only one process


class Coordinator(abc.ABC):
    """The components of a process that serve requests. Each process is a separate proposer, with a random id."""

    def __init__(
        self,
        me: NodeId,
        layout: Layout,
        *,
        own: Callable[[], Mapping[DriveId, HostedDrive]] | None,
        transport: Transport,
        runtime: Runtime,
        nursery: trio.Nursery,
        settings: CoreSettings,
        writes: WriteCounts | None,
        addresses: AddressBook | None = None,
    ) -> None:
        """Creates the components.

        Args:
            me: The node to which this process belongs.
            layout: The newest layout known at startup.
            own: Returns the node's drives, as a new mapping after each change. It is None in a gateway, which reaches
                its own node by RPC like any other.
            transport: The transport to the storage processes.
            runtime: The clocks, randomness and threads.
            nursery: Runs work that outlives its request.
            settings: The settings of all components.
            writes: The write counters of the node's drives, or None if writes are not counted.
            addresses: The address book that the transport uses. From now on it follows this process's layout.
        """
        self.me = me
        self.runtime = runtime
        self._transport = transport
        self._settings = settings
        # The node whose drives this process reaches without RPC.
        self._host = None if own is None else me
        no_drives = dict[DriveId, HostedDrive]()
        self._own = own or (lambda: no_drives)
        background = Background(nursery, runtime.emit)
        self.detached_tasks = background  # for work that outlives its request
        self.clock = HybridClock(runtime.steady_ms, runtime.rng.getrandbits(64))
        self.agreement = LayoutAgreement(layout, self._layout_copies, self._on_layout)
        # Set when a peer says that a forced recovery has excluded this node.
        self.excluded = trio.Event()
        self.addresses = addresses or AddressBook(me, lambda: layout)
        self.addresses.layout = lambda: self.layout
        self._create_rpc_clients()
        self._create_store(background, writes)
        self.queries = QueryAnswers()
        self.outbound = OutboundWork(lambda: self.layout)
        self._create_access_control(background)

    def _create_rpc_clients(self) -> None:
        """Creates the components by which this process reaches other nodes and their drives."""
        self.peers = Peers(self._host, lambda: self.layout, self._make_peer)
        self.gossip = Gossip(
            self.agreement,
            self.addresses,
            self.peers.ping_now,
            self.peers.list_suspects,
            self.runtime.emit,
        )
        # One sequence for each peer, so that RPCs to others do not advance its replay window. It outlives the client.
        self._call_numbers: defaultdict[NodeId, count[int]] = defaultdict(count)
        self._identity = CallerIdentity(
            cluster=self.layout.cluster,
            node=self.me,
            epoch=lambda: self.layout.epoch,
            start=self.runtime.rng.getrandbits(63),
            on_newer=self.gossip.fetch_layout,
            on_rumors=self.gossip.receive,
            is_gateway=self._host is None,
            is_restart=self._settings.is_restart,
            name_of=lambda node: name_of(self.layout, node),
            on_excluded=self.excluded.set,
            on_still_down=self.peers.stay_alert,  # so that votes and a second failure show at once
            is_offline=self.peers.is_offline,
            is_told=self._is_told,
            on_news=self._on_peer_news,
            on_commits=self._on_peer_commits,
        )
        self.layout_drives = LayoutDrives(
            self._host, lambda: self.layout, self._own, self.peers.node, self._make_drive
        )

    def _create_store(self, background: Background, writes: WriteCounts | None) -> None:
        """Creates the client of the registers, and the object store on top of it."""
        settings = self._settings
        runtime = self.runtime
        round_seconds = (settings.registers or RegisterSettings()).round_seconds
        self.registers = RegisterClient(
            drives_of=self.layout_drives.members_of,
            layout=lambda: self.layout,
            clock=self.clock,
            runtime=runtime,
            settings=settings.registers,
            locks=settings.write_locks,
            fetch_layout=lambda epoch: self.agreement.wait_for(epoch, round_seconds),
        )
        self.store = ObjectStore(
            registers=self.registers,
            drives_of=self.layout_drives.drives_of,
            layout=lambda: self.layout,
            clock=self.clock,
            runtime=runtime,
            node_id=self.me,
            nursery=background,
            settings=settings.objects,
            writes=writes,
        )

    def _create_access_control(self, background: Background) -> None:
        """Creates the components for the keys, the users and the sessions, which are kept in system registers."""
        runtime = self.runtime
        self.access_clock = AccessClock(runtime.wall_ms, self.clock_verdict)
        self.vault = Vault()
        self.credentials = AccessKeyLookup(
            registers=self.registers,
            vault=self.vault,
            nursery=background,
            settings=self._settings.access,
        )
        self.key_encryption_keys = KeyEncryptionKeys(self.registers, self.vault, runtime)
        self.directory = Directory(
            registers=self.registers,
            runtime=runtime,
            vault=self.vault,
            credentials=self.credentials,
            notify=self._notify,
        )
        self.passwords = Passwords(self.directory.editor)
        self.registries = Registries(self.directory.editor, self.credentials)
        self.sessions = Sessions(self.directory.editor, self.clock_verdict)

    @property
    def layout(self) -> Layout:
        """The current layout of this process."""
        return self.agreement.current

    @property
    def feed(self) -> SubscriberQueues:
        """The queues of the change feed."""
        return SubscriberQueues(self.registers, lambda: self.layout)

    @abc.abstractmethod
    def clock_verdict(self) -> ClockVerdict:
        """Returns how far this node's wall clock can be trusted now."""

    def is_up(self, node: NodeId) -> bool:
        """Returns whether a node is this one or is up according to the failure detector."""
        return node == self.me or self.peers.node(node).is_up

    def describe_lost_quorum(self, *partitions: PartitionId) -> str:
        """Describes the first of these partitions (by default, of all) that has lost a quorum. Empty if none has."""
        layout = self.layout
        if not partitions:
            partitions = (*(partition.id for partition in layout.representatives), SYSTEM)
        for partition in partitions:
            members = self.registers.members_of(partition)
            unable = members.unable()
            electorate = members.electorate
            if electorate.cannot_accept(unable):
                lacking = "read and write" if electorate.read.is_lost(unable) else "write"
                voting = len(PositionSet(electorate.read.members) - PositionSet(unable))
                name = describe_partition(layout, partition)
                return (
                    f"{name}: {lacking} quorum lost ({voting} of {len(members.drives)} drives vote)"
                )
        return ""

    def describe_faults(self) -> str:
        """Describes the first few nodes and drives that this process cannot use. Empty if there are none."""
        reasons = [peer.reason for peer in self.peers.known() if not peer.is_up]
        holders = self.layout.holders
        drives = (self.layout_drives.drive(ref) for ref in holders if self.is_up(ref.node))
        reasons += [
            f"drive {drive.drive_id.hex()[:8]} is {drive.state.value}"
            for drive in drives
            if drive.state not in ANSWERING
        ]
        shown = reasons[:_FAULTS_SHOWN]
        if len(reasons) > _FAULTS_SHOWN:
            shown.append(f"and {len(reasons) - _FAULTS_SHOWN} more")
        return "; ".join(shown)

    def drop_caches(self) -> None:
        """Frees the memory of all caches."""
        self.store.drop_caches()
        for drive in self._own().values():
            drive.drop_caches()

    def _is_told(self, peer: NodeId) -> bool:
        """Returns whether another process watches the peer, so that this one need not ping it. Gateways override it."""
        del peer
        return False

    def _on_peer_news(self) -> None:  # noqa: B027 - optional
        """A hook that is called when a peer is late, or its state has changed."""

    def _on_peer_commits(self) -> None:  # noqa: B027 - optional
        """A hook that is called when the drives of a peer turn out to have committed something."""

    def _on_layout(self, old: Layout, new: Layout) -> None:
        """Called after the layout has changed."""
        del old, new
        self.gossip.announce_layout()

    async def _notify(self, names: Sequence[bytes]) -> None:
        """Notifies all other processes of the cluster that these system documents have changed."""
        await notify_peers(self.peers.known)(names)

    def _make_peer(self, node: NodeId, settings: PeerSettings | None = None) -> RemoteNode:
        return RemoteNode(
            self._transport,
            node,
            me=self._identity,
            clock=self.clock,
            runtime=self.runtime,
            numbers=self._call_numbers[node],
            settings=settings or self._settings.peers,
        )

    def _make_drive(self, node: RemoteNode, drive_id: DriveId, *, position: int) -> RemoteDrive:
        return RemoteDrive(node, drive_id, position=position)

    def _layout_copies(self) -> list[LayoutCopy]:
        """Returns the copies of the layout that the open drives of this process keep."""
        return [drive.layout for drive in self._own().values() if drive.layout is not None]
