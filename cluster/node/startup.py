"""Starts a node: opens its drives, loads or creates the layout, and reads the keys.

This is the composition root of the `cluster` package.
"""

import mmap
from collections.abc import AsyncIterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial

import attrs
import msgspec
import trio

from cluster.access.keyring import ClusterKeys
from cluster.base.errors import ConfigError
from cluster.base.runtime import Runtime
from cluster.base.supervision import keep_all_running, run_together
from cluster.drive_lifecycle.slots import DriveSlots, open_slots
from cluster.drive_lifecycle.spare_record import SpareRecord
from cluster.drive_lifecycle.start_plan import Plan
from cluster.drives.throttle import BackgroundSwitch
from cluster.engine.local.file_system.file_ops import FileOps
from cluster.erasure.codec import codec_for
from cluster.layout.document import Layout
from cluster.membership.addresses import AddressBook
from cluster.metadata.write_locks import ProcessLocks
from cluster.node.activation import Activation
from cluster.node.copies.guard import CopyGuard, make_copy_guard
from cluster.node.copies.later_history import LaterHistory
from cluster.node.copies.refusal import inquire_of_peers
from cluster.node.copies.suspicion import CopySuspicion
from cluster.node.core import Core
from cluster.node.drive_return import is_needed_by, wait_for_open_drive
from cluster.node.drives import NodeDrives
from cluster.node.initial_layout import find_layout
from cluster.node.join.admission import Admission, StartOptions
from cluster.node.join.first_start import enter_cluster
from cluster.node.join.known_peers import remember_peers
from cluster.node.join.lost_volumes import LostVolumes
from cluster.node.join.member import ClusterMember, PeerPort, open_peer_port
from cluster.node.join.peer_watermarks import PeerWatermarks
from cluster.node.join.secret_history import read_secret_history
from cluster.node.preparation import (
    find_state_directory,
    open_state_directory,
    prepare_drives,
)
from cluster.node.rotation import fetch_master_keys
from cluster.node.running import Node
from cluster.node.services import list_services
from cluster.node.settings import core_settings, drive_settings
from cluster.node.state_disk import StateDisk
from cluster.node.state_scrub import StateScrub
from cluster.node.waits import NodeWaits
from cluster.objects.write_counts import WriteCounts
from cluster.state.config import Config, expand_drives
from cluster.state.directory import CLOCK_JUMP_FILE, StateDirectory
from cluster.state.key_shares import KeyShares
from cluster.state.secrets import KeyPair, read_root_key_pair
from cluster.transport.base import NoTransport

_PEERS_SECONDS = 3.0  # how long a start waits for peers that are silent


class DirectoryLeftOut(msgspec.Struct, frozen=True):
    """Event: a configured directory holds no drive of this node. It is ignored, and never written to."""

    path: str
    reason: str


@attrs.frozen(kw_only=True)
class _Start:
    """The inputs of a start, and what it has found out before it opens the drives."""

    config: Config
    runtime: Runtime
    options: StartOptions
    state: StateDirectory
    scrub: StateScrub
    spare: SpareRecord
    files: FileOps
    given_root: KeyPair | None  # the root key pair from the environment
    admission: Admission | None  # None for a restart or a single node
    plan: Plan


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
    start = await _prepare(config, runtime, environment, options or StartOptions())
    plan = start.plan
    background = BackgroundSwitch()
    writes = WriteCounts(plan.node, write_counters)
    async with AsyncExitStack() as stack:
        slots = await _open_drives(start, stack, background, writes)
        peer_watermarks = PeerWatermarks(slots.witnesses)
        layout = await _load_layout(start, slots)
        addresses = AddressBook(plan.node, lambda: layout, start.options.seeds)
        roots = slots.find_open_directories()
        port = await stack.enter_async_context(
            open_peer_port(config, start.state, plan.node, addresses, runtime, roots)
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
            writes=writes,
        )
        if port is not None:
            port.transport.on_disconnect = core.peers.stay_alert  # the peer may have exited
        # No task has run since the port was opened, so no peer has connected without a challenge.
        guard = await _guard_port(core, port, peer_watermarks, start.options.take_over_from)
        if port is not None:
            services = {"watermarks of peers": partial(peer_watermarks.keep, core)}
            nursery.start_soon(keep_all_running, services, runtime.emit)
            stack.push_async_callback(peer_watermarks.store, core)
        # The drives had to be open before the layout could be read from them.
        slots.is_needed = partial(is_needed_by, core)
        suspicion = await _start_core(start, core, slots, nursery)
        node = await _make_node(start, core, slots, port, guard, suspicion)
        await _activate(start, node, nursery)
        yield node


async def _prepare(
    config: Config, runtime: Runtime, environment: Mapping[str, str], options: StartOptions
) -> _Start:
    """Opens the state directory, forms or joins a cluster if the node is new, and formats new drives."""
    paths = expand_drives(config.drives)
    state = open_state_directory(find_state_directory(config, paths))
    scrub = StateScrub(state.path, runtime)
    await scrub.scrub()
    given_root = read_root_key_pair(environment, allow_well_known=config.allow_well_known_keys)
    files = FileOps()
    zone = config.zone if options.find_zone is None else await options.find_zone()
    spare = SpareRecord.locate(paths, environment, config.peer_listen)
    admission = await enter_cluster(
        attrs.evolve(config, zone=zone), options, paths, state, spare, runtime
    )
    names = admission.names if admission is not None else None
    plan = await runtime.offload(
        partial(prepare_drives, config, paths, state, options.bootstrap, runtime, files, names)
    )
    for directory in plan.left_out:
        runtime.emit(DirectoryLeftOut(str(directory.path), directory.detail))
    return _Start(
        config=config,
        runtime=runtime,
        options=options,
        state=state,
        scrub=scrub,
        spare=spare,
        files=files,
        given_root=given_root,
        admission=admission,
        plan=plan,
    )


async def _open_drives(
    start: _Start,
    stack: AsyncExitStack,
    background: BackgroundSwitch,
    writes: WriteCounts,
) -> DriveSlots:
    """Opens the drives for as long as `stack` lasts, and waits until one of them can tell the layout."""
    runtime = start.runtime
    settings = await runtime.offload(
        partial(drive_settings, start.config, start.plan, background, writes, runtime.rng)
    )
    spare = await runtime.offload(start.spare.read_fates)
    slots = await stack.enter_async_context(
        open_slots(
            start.plan,
            runtime,
            settings=settings,
            files=start.files,
            state=start.state.path,
            spare=spare,
        )
    )
    await wait_for_open_drive(slots, lambda why: runtime.emit(NodeWaits("its drives", why)))
    return slots


async def _load_layout(start: _Start, slots: DriveSlots) -> Layout:
    """Returns the layout to start with. A node that has lost its state directory then fetches its keys from a peer."""
    options = start.options
    layout = await start.runtime.offload(
        partial(
            find_layout,
            start.plan,
            slots,
            start.admission,
            start.config,
            has_seeds=bool(options.seeds),
        )
    )
    codec_for(layout.k, layout.m)  # fails early if this code cannot be built
    if options.secret is not None:
        volumes = LostVolumes(
            start.config, options.seeds, options.secret, start.state, start.runtime
        )
        await volumes.fetch_state(start.plan, layout)
    return layout


async def _make_node(
    start: _Start,
    core: Core,
    slots: DriveSlots,
    port: PeerPort | None,
    guard: CopyGuard,
    suspicion: CopySuspicion,
) -> Node:
    """Adds to a running core what the simulator does without: the secrets, the membership and the state directory."""
    runtime = start.runtime
    state = start.state
    keyring = _make_keyring(start, core, slots)
    await keyring.recall()
    member = await _make_member(port, start.config, state, core, start.options)
    node_drives = NodeDrives(slots, state, core.agreement, runtime)
    state_disk = await runtime.offload(
        partial(StateDisk, state, start.spare, slots, core, start.scrub)
    )
    node = Node(
        slots, node_drives, state_disk, core, keyring, member, guard, suspicion, runtime.emit
    )
    if member is not None and start.admission is not None and state.has_key:
        # The first nodes of a cluster need each other to finish their starts.
        member.open(await runtime.offload(state.read_key))
    return node


def _make_keyring(start: _Start, core: Core, slots: DriveSlots) -> ClusterKeys:
    shares = KeyShares(
        slots.find_open_directories,
        slots.count_directories,
        lambda: core.layout.k,
        start.runtime.rng,
    )
    return ClusterKeys(
        start.state,
        start.given_root,
        core.registers,
        core.vault,
        core.credentials,
        core.directory,
        start.runtime,
        shares,
        start.state.members_secret,
        adopts_given=start.options.adopts_root,
        allows_well_known=start.config.allow_well_known_keys,
        ask_peers=partial(fetch_master_keys, core),
        key_server=start.options.key_server,
        follows_changes=start.options.secret is not None,
    )


async def _meet_peers(start: _Start, node: Node, nursery: trio.Nursery) -> None:
    """Waits briefly for a quorum, and for the nodes that can tell that this one is outdated. Raises ConfigError.

    Clients go to other nodes meanwhile, which is better than a 503 from this one.
    """
    core = node.core
    if node.member is None:
        return
    # Peers that start at the same time may have to learn from this node that they are outdated.
    nursery.start_soon(keep_all_running, {"joining": node.member.serve_joining}, start.runtime.emit)
    nursery.start_soon(node.remember_exclusion)
    await core.wait_quorum(_PEERS_SECONDS)
    later_history = LaterHistory(core, node.copy_guard, node.slots, node.member, start.options)
    if not start.plan.forming:
        await run_together(
            partial(core.wait_compared, _PEERS_SECONDS), later_history.check_at_start
        )
    nursery.start_soon(later_history.watch)


async def _activate(start: _Start, node: Node, nursery: trio.Nursery) -> None:
    """Tries once to finish the start, and starts the node's services. One of them retries if that was too early."""
    await _meet_peers(start, node, nursery)
    services = list_services(node, start.config)
    if start.options.has_lone_seed and node.core.addresses.own in start.options.seeds:
        services["addresses of peers"] = partial(remember_peers, node.core, start.spare.path)
    activation = Activation(
        node, start.state, start.runtime, start.files, start.options.bootstrap, start.admission
    )
    has_started = await activation.attempt()
    services["start"] = node.suspicion.wait_lifted if has_started else activation.retry
    nursery.start_soon(activation.record_watermarks)
    node.core.on_peer_news = node.heed_refusals
    node.heed_refusals()
    nursery.start_soon(keep_all_running, services, start.runtime.emit)
    if node.waits is None:
        await activation.wait_registered()


async def _make_member(
    port: PeerPort | None, config: Config, state: StateDirectory, core: Core, options: StartOptions
) -> ClusterMember | None:
    """Returns this node as a member of a cluster, or None if it has no peer port."""
    if port is None:
        return None
    secret_id = b"" if options.secret is None else options.secret.id
    history = await core.runtime.offload(partial(read_secret_history, state, secret_id))
    return ClusterMember(port, config, state, core, options.secret, history)


async def _guard_port(
    core: Core, port: PeerPort | None, peer_watermarks: PeerWatermarks, take_over_from: str
) -> CopyGuard:
    """Makes the transport refuse copies of other nodes. Raises ConfigError if this process is a copy itself."""
    guard = make_copy_guard(core)
    if port is None:
        return guard
    if take_over_from and take_over_from == core.addresses.own:
        raise ConfigError(
            f"--take-over-from names this node's own address, {take_over_from}: a node that answers at the original's "
            "address takes its place without that option"
        )
    guard.takes_over_from = take_over_from
    peer_watermarks.recall(core)
    port.transport.use_claims(guard.claim, guard)
    await inquire_of_peers(core, guard, port.transport)
    return guard


async def _start_core(
    start: _Start, core: Core, slots: DriveSlots, nursery: trio.Nursery
) -> CopySuspicion:
    """Starts the core's services, but first turns outbound work off if the drives were copied or moved."""
    suspicion = CopySuspicion(core, slots, start.state)
    await suspicion.examine(is_enabled=start.config.suspect_copies)
    await core.agreement.open()
    for drive in slots.drives:
        if drive.incarnations is not None:
            drive.incarnations.record()  # so that the first ping already learns of all commits
    last_use_ms = max([start.options.last_use_ms, *(drive.fenced.hlc for drive in slots.drives)])
    await core.clock_watch.persist_in(start.state.path / CLOCK_JUMP_FILE, last_use_ms)
    nursery.start_soon(core.run)
    nursery.start_soon(core.agreement.fail_when_too_old)
    return suspicion
