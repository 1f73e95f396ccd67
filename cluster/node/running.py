"""Starts a node: opens its drives, loads or creates the layout, and reads the keys.

This is the composition root of the `cluster` package.
"""

import mmap
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from pathlib import Path

import msgspec
import trio

from cluster.access.credentials import AccessKeyLookup
from cluster.access.directory import Directory
from cluster.access.key_server import KeyServerError
from cluster.access.keyring import ClusterKeys
from cluster.access.leases import LeaseSettings
from cluster.base.errors import ConfigError, QuorumError, SealedError, UnavailableError
from cluster.base.runtime import Runtime
from cluster.base.supervision import keep_all_running
from cluster.drive_lifecycle.slots import DriveSlots, open_slots
from cluster.drive_lifecycle.start_plan import Plan, mark_formed
from cluster.drives.drive import Drive
from cluster.drives.throttle import BackgroundSwitch
from cluster.engine.local.ballast import ballast_bytes
from cluster.engine.local.file_ops import FileOps
from cluster.engine.local.settings import DriveSettings
from cluster.erasure.codec import CODEC, codec_for
from cluster.erasure.profile import parse_profile
from cluster.feed.model import FeedSettings
from cluster.healing.scrubber.scan import Scrubber
from cluster.healing.settings import HealingSettings
from cluster.layout.document import EXCLUDED, NOT_A_MEMBER, REMOVED, Layout, NodeEntry as LayoutNode
from cluster.layout.forks import inherit_layout
from cluster.layout.levels import SUPPORTED_LEVEL
from cluster.layout.names import name_of
from cluster.membership.addresses import AddressBook
from cluster.metadata.write_locks import ProcessLocks
from cluster.node.coordinator import CoreSettings
from cluster.node.copy_suspicion import CopySuspicion
from cluster.node.core import Core
from cluster.node.drive_return import is_needed, wait_for_open_drive
from cluster.node.drives import NodeDrives
from cluster.node.join.admission import Admission, StartOptions, forget_admission
from cluster.node.join.copy_refusal import find_refusal, inquire_of_peers
from cluster.node.join.first_start import enter_cluster
from cluster.node.join.key_copies import copy_node_key
from cluster.node.join.member import ClusterMember, PeerPort, open_peer_port
from cluster.node.join.own_entry import keep_own_entry
from cluster.node.join.peer_watermarks import PeerWatermarks
from cluster.node.join.token_uses import add_uses
from cluster.node.key_deletion import delete_due_keys
from cluster.node.preparation import open_state_directory, prepare_drives, write_node_record
from cluster.node.recent_writes import RecentWrites
from cluster.node.recovery_advice import TwoNodeCluster, warn_of_two_machines
from cluster.node.rotation import SecretRotation, fetch_master_keys
from cluster.node.space_warnings import log_unequal_drives
from cluster.objects.settings import AckPolicy, ObjectSettings
from cluster.objects.write_counts import WriteCounts
from cluster.rpc.node import PeerSettings
from cluster.state.config import BUFFERS_MIB, Config, expand_drives
from cluster.state.directory import CLOCK_JUMP_FILE, DEFAULT_STATE, StateDirectory
from cluster.state.key_shares import KeyShares
from cluster.state.locations import DriveLocation, only_directories
from cluster.state.secrets import KeyPair, read_root_key_pair
from cluster.topology import agreement
from cluster.topology.changes.code import check_requested_code
from cluster.topology.formation import first_layout
from cluster.transport.base import NoTransport
from storectl import __version__

RETRY_SECONDS = 1.0  # the longest delay between attempts to finish startup
_FIRST_RETRY_SECONDS = 0.05
PEERS_SECONDS = 3.0  # how long to wait for peers before the first attempt


class NodeWaits(msgspec.Struct, frozen=True):
    """Event: the node cannot serve clients yet. It answers 503 and keeps retrying."""

    what: str  # what the node is waiting for
    reason: str


class DirectoryLeftOut(msgspec.Struct, frozen=True):
    """Event: a configured directory holds no drive of this node. It is ignored, and never written to."""

    path: str
    reason: str


class Node:
    """A running node. Use `open_node` to create it."""

    def __init__(
        self,
        slots: DriveSlots,
        node_drives: NodeDrives,
        core: Core,
        keyring: ClusterKeys,
        member: ClusterMember | None,
        suspicion: CopySuspicion,
        emit: Callable[[object], None],
    ) -> None:
        self.slots = slots
        self.node_drives = node_drives
        self.core = core
        self.keyring = keyring
        self.member = member  # None if the node has no peer port
        self.table, self.store = core.table, core.store
        self.recent_writes = RecentWrites(core)
        self.suspicion = suspicion
        self.waits: NodeWaits | None = None
        self.copy_refusal = ""  # why the peers take this node for a copy, if they do
        self.rotation = SecretRotation(core, keyring, member, self._update_joining)
        self._emit = emit
        slots.is_needed = lambda one: is_needed(core.layout, core.layout_drives.find_down(), one)
        slots.is_given_up = lambda one: one in core.layout.given_up

    @property
    def plan(self) -> Plan:
        """The node's identity, and its list of drives."""
        return self.slots.plan

    @property
    def drives(self) -> Sequence[Drive]:
        """All drives of the node, in the order in which they were formatted."""
        return self.slots.drives

    @property
    def credentials(self) -> AccessKeyLookup:
        """The lookup of access keys."""
        return self.core.credentials

    @property
    def directory(self) -> Directory:
        """Users, access keys and policies."""
        return self.core.directory

    @property
    def layout(self) -> Layout:
        """The current layout."""
        return self.core.layout

    @property
    def is_removed(self) -> bool:
        """Whether `storectl node remove` has ended this node's membership.

        A node that was down during its removal never receives the new layout. It infers the removal when no peer is up
        and a majority refuses it as a non-member. A minority that does so may merely have an outdated layout.
        """
        if all(entry.node != self.plan.node for entry in self.layout.nodes):
            return True
        peers = self.core.peers.known()
        refusals = sum(NOT_A_MEMBER in peer.refusal for peer in peers)
        return 2 * refusals > len(peers) and not any(peer.is_up for peer in peers)

    def is_assigned(self, number: int) -> bool:
        """Returns whether the cluster-wide work item with this number falls to this node, among those that are up."""
        up = sorted(entry.node for entry in self.layout.nodes if self.core.is_up(entry.node))
        return bool(up) and up[number % len(up)] == self.core.me

    async def replace_master_key(self) -> KeyPair | None:
        """See ClusterKeys.replace_key. Nodes that join from now on get the new key."""
        pair = await self.keyring.replace_key()
        if pair is not None:
            self._update_joining()
        return pair

    def open_joining(self) -> None:
        """Lets new nodes join, if this one has a peer port. They get the master key unless a key server has it."""
        if self.member is not None:
            key = self.core.vault.key
            self.member.open(key, is_wrapped=self.keyring.master_key.is_wrapped(key))

    def _update_joining(self) -> None:
        if self.member is not None and self.member.join_server is not None:
            self.open_joining()

    async def keep_key_shares(self) -> None:
        """Gives each new drive a share of the master key and a copy of the node's key. Runs until cancelled."""
        while True:
            drives = self.slots.by_id
            await self.keyring.master_key.renew_shares()
            if self.member is not None:
                roots = self.slots.find_open_directories()
                await copy_node_key(self.member.identity, roots, self.core.runtime)
            if self.slots.by_id is drives:
                await self.slots.wait_changed()

    def set_waiting(self, error: Exception) -> None:
        """Records why the start cannot finish. Clients get 503 until it does."""
        match error:
            case _ if self.core.excluded.is_set():
                what, error = "the operator: this node was excluded", ConfigError(EXCLUDED)
            case _ if self.is_removed:
                what, error = "the operator: this node was removed", ConfigError(REMOVED)
            case QuorumError():
                what = "drives: too few answer to read the layout and the keys"
            case KeyServerError():
                what = "the key server"
            case SealedError():
                what = "the master key"
            case UnavailableError():
                what = "the first node"
            case _:
                what = "the operator"
        waits = NodeWaits(what, str(error))
        if waits != self.waits:
            self.waits = waits
            self._emit(waits)

    def describe_refusal(self) -> str:
        """Returns why all requests get 503, for the log, or an empty string if they are served."""
        if self.copy_refusal:
            return self.copy_refusal
        return (
            ""
            if self.waits is None
            else f"the node waits for {self.waits.what}: {self.waits.reason}"
        )

    def describe_absence(self) -> str:
        """Returns why this node itself serves nothing, or an empty string if it serves. The text is public."""
        if self.copy_refusal:
            return "the other nodes refuse this node as a copy"
        if self.waits is not None:
            return f"waiting for {self.waits.what}"
        return "this node was removed from the cluster" if self.is_removed else ""

    async def stop_when_excluded(self) -> None:
        """Stops serving clients once a peer reports that a forced recovery has excluded this node."""
        await self.core.excluded.wait()
        self.set_waiting(ConfigError(EXCLUDED))
        await trio.sleep_forever()

    async def stop_while_refused(self) -> None:
        """Serves no clients while the peers refuse this node as a copy. Runs until cancelled."""
        while True:
            before, self.copy_refusal = (
                self.copy_refusal,
                find_refusal(self.core, self.copy_refusal),
            )
            if self.copy_refusal and not before:
                self._emit(NodeWaits("the operator: this node is a copy", self.copy_refusal))
            await trio.sleep(RETRY_SECONDS)

    async def ready(self) -> tuple[bool, str]:
        """Returns whether the node is ready for requests, and a one-line explanation, which is public."""
        lost = self.describe_absence() or self.core.describe_lost_quorum()
        if not (lost or self.core.gateways.are_ready):
            lost = "a gateway of this node does not reach a quorum of drives yet"
        if self.core.maintenance.is_on and not lost:
            return (
                False,
                "in maintenance: requests are served, and new ones should go to other nodes",
            )
        return not lost, lost or "ready"


def find_state_directory(config: Config, paths: Sequence[DriveLocation]) -> Path:
    """Returns the directory for the node's identity, keys and sockets. Raises ConfigError if it is on a drive."""
    if config.state:
        state = Path(config.state).absolute()
    elif isinstance(paths[0], Path):
        state = paths[0].parent / DEFAULT_STATE
    else:
        raise ConfigError(
            f"the node's master key is not stored in {paths[0]}: name a directory for it with --state DIR"
        )
    if set(paths) & {state, *state.parents}:
        raise ConfigError(
            f"node.state: {state} is on a drive, so its keys would be lost or stolen with it: choose another directory"
        )
    return state


@asynccontextmanager
async def open_node(
    config: Config,
    runtime: Runtime,
    environment: Mapping[str, str],
    options: StartOptions | None = None,
    *,
    write_counters: mmap.mmap | None = None,
    write_locks: ProcessLocks | None = None,
) -> AsyncIterator[Node]:
    """Runs the node for the duration of the block.

    After a restart, the block may begin while the node is still waiting for its master key or for a quorum of drives.
    `Node.ready` reports that. `write_counters` and `write_locks` are shared with the node's gateways, if it has any.

    Raises:
        ConfigError: The configuration or the drives need the operator's attention.
        QuorumError: A new single-node store has too few working drives.
    """
    options = options if options is not None else StartOptions()
    paths = expand_drives(config.drives)
    state = open_state_directory(find_state_directory(config, paths))
    given = read_root_key_pair(environment, allow_well_known=config.allow_well_known_keys)
    files = FileOps()
    admission = await enter_cluster(config, options, paths, state, runtime)
    names = admission.names if admission is not None else None
    plan = await runtime.offload(
        partial(prepare_drives, config, paths, state, options.bootstrap, runtime, files, names)
    )
    for found in plan.left_out:
        runtime.emit(DirectoryLeftOut(str(found.path), found.detail))
    profile = parse_profile(plan.code)
    codec_for(profile.k, profile.m)
    async with AsyncExitStack() as stack:
        background, counted = BackgroundSwitch(), WriteCounts(plan.node, write_counters)
        settings = await runtime.offload(
            partial(_drive_settings, config, plan, background, counted)
        )
        slots = await stack.enter_async_context(
            open_slots(plan, runtime, settings=settings, files=files, state=state.path)
        )
        await wait_for_open_drive(slots, lambda why: runtime.emit(NodeWaits("its drives", why)))
        layout = await runtime.offload(partial(_find_layout, plan, slots, admission, config))
        addresses = AddressBook(plan.node, lambda: layout, options.seeds)
        peer_watermarks = await runtime.offload(partial(PeerWatermarks, state.path))
        port = await stack.enter_async_context(
            open_peer_port(
                config, state, plan.node, addresses, runtime, slots.find_open_directories()
            )
        )
        nursery = await stack.enter_async_context(trio.open_nursery())
        stack.callback(nursery.cancel_scope.cancel)
        core = Core(
            plan.node,
            layout,
            own=lambda: slots.by_id,
            addresses=addresses,
            transport=port.transport if port is not None else NoTransport(),
            runtime=runtime,
            nursery=nursery,
            settings=core_settings(config, write_locks, is_restart=not plan.is_new),
            background=background,
            writes=counted,
        )
        # No task has run since the port was opened, so no peer has connected without a challenge.
        await _guard_port(core, port, peer_watermarks, options.take_over_from)
        suspicion = await _start_core(core, config, state, slots, nursery)
        shares = KeyShares(slots.find_open_directories, profile.k, runtime.rng)
        keyring = ClusterKeys(
            state, given, core.table, core.vault, core.credentials, core.directory, runtime, shares,
            state.members_secret, adopts_given=options.adopts_root, allows_well_known=config.allow_well_known_keys,
            ask_peers=partial(fetch_master_keys, core), key_server=options.key_server,
        )  # fmt: skip
        await keyring.recall()
        member = (
            ClusterMember(port, config, state, core, options.secret) if port is not None else None
        )
        node_drives = NodeDrives(slots, state, core.agreement, runtime)
        node = Node(slots, node_drives, core, keyring, member, suspicion, runtime.emit)

        start = _Start(node, state, runtime, files, options.bootstrap, admission)
        services: dict[str, Callable[[], Awaitable[object]]] = {
            "root credentials": keyring.follow,
            "key shares": node.keep_key_shares,
            "rotation": partial(node.rotation.run, lambda: not node.describe_absence()),
            "deletion of encryption keys": partial(delete_due_keys, core, node.is_assigned),
            "exclusion": node.stop_when_excluded,
            "suspicion of a copy": partial(suspicion.keep, lambda: node.waits is None),
            "drives that left": node_drives.follow_layout,
            "outages of drives": node.recent_writes.watch,
            "unequal drives": partial(log_unequal_drives, core, runtime),
        }
        if member is not None:
            if admission is not None and state.has_key:
                # The first nodes of a cluster need each other to finish their starts.
                member.open(await runtime.offload(state.read_key))
            services |= {
                "joining": member.serve_joining,
                "key shares": partial(member.with_each_identity, node.keep_key_shares),
                "own entry": partial(member.with_each_identity, member.keep_entry),
                "certificate": partial(member.with_each_identity, member.renew),
                "watermarks of peers": partial(peer_watermarks.keep, core),
                "refusal as a copy": node.stop_while_refused,
            }
        else:
            services["own entry"] = partial(
                keep_own_entry, core, name=config.node_name, zone=config.zone
            )
        # Wait for the peers before listening. Clients then go to other nodes, which is better than a 503 from this one.
        await core.wait_quorum(PEERS_SECONDS)
        try:
            await start.finish()
        except UnavailableError as error:
            if plan.forming and len(core.layout.nodes) == 1 and isinstance(error, QuorumError):
                raise
            node.set_waiting(error)
            services["start"] = start.retry
        nursery.start_soon(keep_all_running, services, runtime.emit)
        yield node


class _Start(msgspec.Struct, frozen=True):
    """The last step of startup. It needs a quorum of drives, and is retried until there is one."""

    node: Node
    state: StateDirectory
    runtime: Runtime
    files: FileOps
    bootstrap: int
    admission: Admission | None  # set if the node is joining or bootstrapping a cluster

    async def finish(self) -> None:
        """Agrees on the layout, loads or creates the keys, and records the start.

        Raises ConfigError or UnavailableError.
        """
        node = self.node
        for drive in node.slots.drives:
            # The wall clock may have been ahead before this start. Drives refuse operations that are dated minutes
            # before their latest ballots, so the hybrid clock starts above those.
            node.core.clock.advance_past(drive.fenced)
        is_first = node.layout.nodes[0].node == node.plan.node
        await _agree_on_layout(node.core, node.plan, is_first=is_first)
        has_peers = len(node.layout.nodes) > 1
        await node.keyring.open(may_make=is_first, has_peers=has_peers)
        if self.admission is not None and self.admission.uses:
            # Record the join tokens that were used before the cluster could store anything.
            await add_uses(node.table, self.admission.uses)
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
        """Retries `finish` until it succeeds. A wrong key or drive that appears meanwhile does not stop the node."""
        pause = _FIRST_RETRY_SECONDS
        while self.node.waits is not None:
            await trio.sleep(pause)
            pause = min(2 * pause, RETRY_SECONDS)
            try:
                await self.finish()
            except (UnavailableError, ConfigError, OSError) as error:
                self.node.set_waiting(error)


async def _guard_port(
    core: Core, port: PeerPort | None, peer_watermarks: PeerWatermarks, take_over_from: str
) -> None:
    """Makes the transport refuse copies of other nodes. Raises ConfigError if this process is a copy itself."""
    if port is None:
        return
    if take_over_from and take_over_from == core.addresses.own:
        raise ConfigError(
            f"--take-over-from names this node's own address, {take_over_from}: a node that answers at the original's "
            "address takes its place without that option"
        )
    core.copies.takes_over_from = take_over_from
    peer_watermarks.recall(core)
    port.transport.use_claims(core.copies.claim, core.copies)
    await inquire_of_peers(core, port.transport)


async def _start_core(
    core: Core, config: Config, state: StateDirectory, slots: DriveSlots, nursery: trio.Nursery
) -> CopySuspicion:
    """Starts the core's services, but first turns outbound work off if the drives were copied or moved."""
    suspicion, record = CopySuspicion(core, slots), await core.runtime.offload(state.read_record)
    await suspicion.examine(record.drives if record else {}, is_enabled=config.suspect_copies)
    await core.agreement.open()
    for drive in slots.drives:
        if drive.incarnations is not None:
            drive.incarnations.record()  # so that the first ping already learns of all commits
    await core.clock_watch.persist_jumps_in(state.path / CLOCK_JUMP_FILE)
    nursery.start_soon(core.run)
    nursery.start_soon(core.agreement.fail_when_too_old)
    return suspicion


def _drive_settings(
    config: Config, plan: Plan, background: BackgroundSwitch, writes: WriteCounts
) -> DriveSettings:
    """Returns the settings for all drives. Blocking, because it queries the file systems."""
    return DriveSettings(
        cache_bytes=config.row_cache_mib << 20,
        read_grace_ms=int(config.read_grace_seconds * 1000),
        min_free_bytes=config.min_free_mib << 20,
        min_free_ratio=config.min_free_ratio,
        ballast_bytes=ballast_bytes(only_directories(slot.path for slot in plan.slots)),
        hung_seconds=config.drive_timeout_seconds,
        scrubber=partial(Scrubber, period_seconds=config.scrub_days * 86400),
        background=background,
        on_write=writes.add,
    )


def core_settings(
    config: Config, write_locks: ProcessLocks | None, *, is_restart: bool = True
) -> CoreSettings:
    """Derives the settings of the store for one process."""
    ack: AckPolicy = "node" if config.ack == "node" else "shards"
    return CoreSettings(
        is_restart=is_restart,
        write_locks=write_locks,
        objects=ObjectSettings(
            ack=ack,
            buffer_budget=(config.buffer_mib or BUFFERS_MIB) << 20,
            record_cache_bytes=config.row_cache_mib << 20,
        ),
        access=LeaseSettings(outage=config.outage_seconds),
        healing=HealingSettings(
            rebuild_drive_seconds=60 * config.rebuild_drive_minutes,
            rebuild_node_seconds=60 * config.rebuild_node_minutes,
        ),
        feed=FeedSettings(
            max_queue_ratio=config.max_queue_ratio,
            max_queue_bytes=int(config.max_queue_mib * (1 << 20)),
        ),
        peers=PeerSettings().with_timeout(config.peer_timeout_seconds),
    )


def _find_layout(
    plan: Plan, slots: DriveSlots, admission: Admission | None, config: Config
) -> Layout:
    """Returns the newest layout on the drives, or else that of the cluster being joined, or else a new one.

    Raises ConfigError if there is none and a new one cannot be made, or if `config` asks for another code.
    """
    copies = [drive.layout.data for drive in slots.drives if drive.layout is not None]
    held = [found for copy in copies if (found := agreement.read_copy(copy)) is not None]
    if held:
        newest = max(held, key=lambda layout: layout.epoch)
        check_requested_code(newest, config.erasure)
        return inherit_layout(newest, plan.cluster, plan.ancestors)
    if admission is not None:
        return admission.layout
    if not plan.forming:
        raise ConfigError(
            "cannot start, because none of the drives that are open holds the cluster's layout: mount the other drives "
            "of this node, or run `storectl drive readmit --all` to see why they are out"
        )
    entry = LayoutNode(
        node=plan.node,
        address="",
        name=config.node_name,
        version=__version__,
        supported_level=SUPPORTED_LEVEL,
    )
    drives = [slot.member.drive for slot in plan.slots]
    return first_layout(plan.cluster, {entry: drives}, parse_profile(plan.code))


async def _agree_on_layout(core: Core, plan: Plan, *, is_first: bool) -> None:
    """Reads the layout register, or writes it at the first start.

    Raises ConfigError if the layout is missing or names another codec.
    """
    table = core.table
    if await table.read_document(agreement.LAYOUT_DOCUMENT) is None:
        if not plan.forming:
            raise ConfigError(
                "these drives were in use, but have no layout: were they rolled back? Restore them."
            )
        if not is_first:
            first = name_of(core.layout, core.layout.nodes[0].node)
            raise UnavailableError(
                f"the cluster is still being formed: node {first} has to finish its first start"
            )
        if await table.create_document(agreement.LAYOUT_DOCUMENT, core.agreement.encoded):
            return
    agreed = await core.agreement.refresh(table)
    if agreed.codec != CODEC:
        raise ConfigError(
            f"the cluster uses the erasure codec {agreed.codec}, but this program uses {CODEC}"
        )
