"""The store of a node that runs several worker processes.

Each worker is a node of the layout, with erasure sets of its own on all disks. They name one machine, because they are
lost together. Worker 0 has the folders that the operator named, worker N their subfolders `workerN`. So a store of one
worker has the same folders as a store without workers.
"""

from collections.abc import Sequence
from functools import partial
from pathlib import Path

import attrs
import msgspec
import trio

from cluster.base.errors import ClusterError, ConfigError
from cluster.base.ids import DriveId, NodeId
from cluster.base.runtime import Runtime
from cluster.drives.slots.start_plan import find_owner, inspect_folders
from cluster.erasure.profile import Profile, parse_profile
from cluster.layout.document import Layout, NodeEntry, encode_layout
from cluster.node.core import Core
from cluster.node.join.address import peer_address
from cluster.node.join.admission import (
    Admission,
    StartOptions,
    keep_admission,
    read_admission,
)
from cluster.node.join.bootstrap import first_layout
from cluster.node.join.entering import found_identity
from cluster.node.join.peer_identity import (
    PeerIdentity,
    read_identity,
    read_key,
    recover_identity,
    sign_for_itself,
)
from cluster.node.join.server import Founder, node_of
from cluster.node.join.worker_folders import worker_folder
from cluster.node.join.worker_parts import drive_ids, with_addresses
from cluster.node.preparation import find_clusters, open_state_folder
from cluster.offline.drives import open_offline_drives
from cluster.state.config import MIN_BUFFERS_MIB, Config, expand_drives
from cluster.state.directory import (
    CERTIFICATE_FILE,
    CERTIFICATE_KEY_FILE,
    FORMING_FILE,
    KEY_FILE,
    SOCKETS,
    StateFolder,
)
from cluster.state.secrets import write_private
from cluster.topology.changes.members import add_node
from cluster.topology.formation import assign_positions
from cluster.transport.identity import PeerName, key_fingerprint, make_request, request_fingerprint

_RETRY_SECONDS = 0.5


class WorkersAdded(msgspec.Struct, frozen=True):
    """Event: a store got further workers."""

    workers: int
    advice: str


def configure_worker(config: Config, state: Path, worker: int, nodes: Sequence[NodeId]) -> Config:
    """Makes the settings of one worker: its folders, and its share of what the node may use and let in."""
    share = 1 / len(nodes)  # keys are spread evenly over the workers, and so are requests
    return attrs.evolve(
        with_addresses(config, worker),
        drives=tuple(str(worker_folder(path, worker)) for path in expand_drives(config.drives)),
        state=str(worker_folder(state, worker)),
        machine=config.machine or str(nodes[0]),
        peer_sockets=str(state / SOCKETS),
        buffer_mib=config.buffer_mib and max(MIN_BUFFERS_MIB, config.buffer_mib // len(nodes)),
        workers=len(nodes),
        requests_per_address=config.requests_per_address * share,
        requests_per_key=config.requests_per_key * share,
        requests_per_bucket=config.requests_per_bucket * share,
    )


def prepare_workers(
    config: Config, state: Path, workers: int, options: StartOptions, runtime: Runtime
) -> tuple[NodeId, ...]:
    """Forms the store if there is none, and returns the workers' nodes. Blocking. Raises ConfigError.

    The starts of the workers format the drives. Where the node shall come into a cluster, the start of the first worker
    sees to that, and lets the others in.
    """
    first, paths = open_state_folder(state), expand_drives(config.drives)
    is_new = read_admission(first) is None and not find_clusters(config, first, options.bootstrap)
    code = ""
    if is_new and (
        options.wants_peers or (not options.bootstrap and _is_on_its_way(state, workers))
    ):
        if not first.is_joining:
            first.archive_former_store()
        folders = [open_state_folder(worker_folder(state, worker)) for worker in range(workers)]
        return tuple(node_of(_fingerprint_of(folder)) for folder in folders)
    if is_new:
        code, _ = assign_positions(
            config.erasure or None, len(paths)
        )  # refuses what no set can be made of
        if not first.is_joining:
            first.archive_former_store()
        write_private(state / FORMING_FILE, b"")
        found_identity(first, runtime)
    folders = [open_state_folder(worker_folder(state, worker)) for worker in range(workers)]
    identities = _identify(folders, paths, runtime)
    if is_new:
        machine = config.machine or str(identities[0].name.node)
        config = attrs.evolve(config, machine=machine)
        _form_store(config, folders, identities, paths, parse_profile(code))
    return tuple(identity.name.node for identity in identities)


def _is_on_its_way(state: Path, workers: int) -> bool:
    """Whether the node was stopped on its way into a cluster: then its further workers have keys, and nothing else."""
    folders = [worker_folder(state, worker) for worker in range(1, workers)]
    return any(
        (folder / CERTIFICATE_KEY_FILE).exists() and not (folder / CERTIFICATE_FILE).exists()
        for folder in folders
    )


def _fingerprint_of(folder: StateFolder) -> bytes:
    return request_fingerprint(make_request(read_key(folder.path)))


async def admit_workers(core: Core, config: Config, runtime: Runtime, *, may_add: bool) -> None:
    """Lets the further workers of a node start. Its first worker runs this, with its own settings.

    `may_add`: also those that the layout does not have yet. Their drives form sets by themselves, as those of any new
    node.
    """
    added, paths, state = 0, expand_drives(config.drives), Path(config.state)
    folders = [StateFolder(worker_folder(state, worker)) for worker in range(config.workers)]
    for worker, folder in enumerate(folders[1:], 1):
        own = [worker_folder(path, worker) for path in paths]
        if await runtime.offload(partial(is_admitted, folder, own)):
            continue
        identities = await runtime.offload(partial(_identify, folders, paths, runtime))
        identity = identities[worker]
        is_known = any(known.node == identity.name.node for known in core.layout.nodes)
        if not (is_known or may_add):
            continue
        entry = _entry_of(identity, config, worker)
        while all(known.node != entry.node for known in core.layout.nodes):
            try:
                await core.agreement.propose(core.table, partial(add_node, node=entry))
            except ClusterError:  # no quorum yet, or another change at the same time
                await trio.sleep(_RETRY_SECONDS)
        admit = partial(_admit, folder, identity, paths, worker, core.layout)
        await runtime.offload(admit)
        added += not is_known
    if added:
        advice = "buckets that exist stay with the earlier workers; new ones use all, as soon as there are new sets"
        runtime.emit(WorkersAdded(added, advice))


def is_admitted(folder: StateFolder, drives: Sequence[Path]) -> bool:
    """Whether the layout has the worker with these folders. Blocking. Raises ConfigError."""
    return _find_name(folder, drives) is not None or read_admission(folder) is not None


def _identify(
    folders: Sequence[StateFolder], paths: Sequence[Path], runtime: Runtime
) -> list[PeerIdentity]:
    """Reads the workers' identities, and makes the missing ones: of new workers, or of a state folder that was lost."""
    first, now_ms = read_identity(folders[0].path), runtime.wall_ms()
    if first is None:
        name = _find_name(folders[0], paths)
        if name is None:
            raise ConfigError(
                "the state directory does not say which node this is, and no drive can be read to find out: "
                "mount the drives, and start again"
            )
        has_peers = _has_other_machines(name, paths)
        first = recover_identity(folders[0].path, name, now_ms, has_peers=has_peers)
    identities = [first]
    for worker, folder in enumerate(folders[1:], 1):
        if not folder.key_path.is_symlink():
            folder.key_path.unlink(missing_ok=True)
            folder.key_path.symlink_to(Path("..") / KEY_FILE)  # all workers have one sealing key
        identity = read_identity(folder.path)
        if identity is None or identity.authority != first.authority:
            node = node_of(_fingerprint_of(folder))
            known = _find_name(folder, [worker_folder(path, worker) for path in paths])
            name = known or PeerName(first.name.cluster, node)
            identity = sign_for_itself(folder.path, first.authority, name, now_ms)
        identities.append(identity)
    return identities


def _has_other_machines(name: PeerName, paths: Sequence[Path]) -> bool:
    """Whether the cluster of the drives may have members beside the workers of this node. Raises ConfigError."""
    founds = inspect_folders(paths)
    own = [found.path for found in founds if found.format and found.format.cluster == name.cluster]
    with open_offline_drives(own) as drives:
        layout = drives.find_layout()
    return layout is None or sum(entry.worker == 0 for entry in layout.nodes) > 1


def _find_name(folder: StateFolder, drives: Sequence[Path]) -> PeerName | None:
    """Finds the node of a state folder, or else of its drives; None: it is new."""
    record = folder.read_record()
    if record is not None:
        return PeerName(record.cluster, record.node)
    founds = inspect_folders(drives)
    return PeerName(*find_owner(founds, None)) if any(found.format for found in founds) else None


def _form_store(
    config: Config,
    folders: Sequence[StateFolder],
    identities: Sequence[PeerIdentity],
    paths: Sequence[Path],
    profile: Profile,
) -> None:
    """Makes the first layout, and lets all workers start with it."""
    first = identities[0].name
    founders = [
        Founder(_entry_of(identity, config, worker), _drives_of(identity, paths, worker))
        for worker, identity in enumerate(identities)
    ]
    layout = first_layout(first.cluster, founders, profile)
    for worker in reversed(range(len(folders))):  # the first is the last: with it the store exists
        _admit(folders[worker], identities[worker], paths, worker, layout)


def _entry_of(identity: PeerIdentity, config: Config, worker: int) -> NodeEntry:
    """Makes a worker's entry in the layout. It has no address where all its peers are on this machine."""
    own = with_addresses(config, worker)
    return NodeEntry(
        node=identity.name.node, address=peer_address(own) if own.peer_listen else "",
        machine=config.machine, fingerprint=key_fingerprint(identity.credentials.certificate),
        worker=worker, name=config.node_name,
    )  # fmt: skip


def _drives_of(identity: PeerIdentity, paths: Sequence[Path], worker: int) -> tuple[DriveId, ...]:
    return drive_ids(identity.credentials.key, [worker_folder(path, worker) for path in paths])


def _admit(
    folder: StateFolder, identity: PeerIdentity, paths: Sequence[Path], worker: int, layout: Layout
) -> None:
    """Lets a worker start: it formats its drives, and takes up the layout."""
    drives = _drives_of(identity, paths, worker)
    keep_admission(folder, Admission(identity.name.node, drives, encode_layout(layout)))
