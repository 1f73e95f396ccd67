"""Runs the first start of a node that will have peers: it bootstraps a new cluster, or joins an existing one."""

import hashlib
from collections.abc import AsyncIterator, Sequence, Set as AbstractSet
from contextlib import asynccontextmanager
from functools import partial

import attrs
import msgspec
import trio
from msgspec.structs import replace

from cluster.access.master_key import master_key_made
from cluster.base.errors import ConfigError
from cluster.base.ids import ClusterId, DriveId, NodeId
from cluster.base.runtime import Runtime
from cluster.base.version import __version__
from cluster.drive_lifecycle.spare_record import SpareRecord
from cluster.layout.document import Layout
from cluster.layout.encoding import decode_layout, encode_layout
from cluster.layout.levels import SUPPORTED_LEVEL, FeatureLevelError, check_upgraded
from cluster.layout.members import NodeEntry
from cluster.node.join.address import listen_for_proof, peer_address
from cluster.node.join.admission import (
    Admission,
    JoinOptions,
    StartOptions,
    keep_admission,
    read_admission,
)
from cluster.node.join.bootstrap import ClusterBootstrap, NoMembers
from cluster.node.join.client import request_join, try_tokens
from cluster.node.join.discovery import FormCluster, digest_seeds
from cluster.node.join.known_peers import recall_seeds
from cluster.node.join.lost_volumes import LostVolumes, SuccessionRefusedError
from cluster.node.join.messages import PROTOCOL, JoinAccepted, JoinRequest
from cluster.node.join.peer_identity import (
    PeerIdentity,
    make_identity,
    read_identity,
    read_key,
    write_identity,
)
from cluster.node.join.renewal import renew_certificate
from cluster.node.join.server import (
    BootstrapNode,
    ClusterSecrets,
    JoiningNode,
    JoinPendingError,
    JoinServer,
    node_of,
)
from cluster.node.join.survey import SeedSurvey
from cluster.node.join.tokens import TokenError, decode_token
from cluster.node.preparation import MAY_BE_MEMBER, find_clusters
from cluster.state.config import Config
from cluster.state.directory import KEY_BYTES, StateDirectory
from cluster.state.locations import DriveLocation
from cluster.transport.base import PeerDownError
from cluster.transport.dialling import split_address
from cluster.transport.peer_transport import open_peer_transport
from cluster.transport.tls.identity import (
    Authority,
    fingerprint,
    key_fingerprint,
    make_request,
    request_fingerprint,
)


class BootstrapWaits(msgspec.Struct, frozen=True):
    """Event: the first node of a cluster waits for the others."""

    present: int
    wanted: int
    address: str
    advice: str


async def enter_cluster(
    config: Config,
    options: StartOptions,
    paths: Sequence[DriveLocation],
    state: StateDirectory,
    spare: SpareRecord,
    runtime: Runtime,
) -> Admission | None:
    """Bootstraps or joins a cluster, or resumes doing so. Raises ConfigError.

    Returns None for a restart or a single-node store.
    """
    known = await runtime.offload(partial(read_admission, state))
    was_joining = state.is_joining and not options.bootstrap
    if known is not None or not (options.wants_peers or was_joining):
        return known
    seeds = await runtime.offload(partial(recall_seeds, options, spare.path))
    if options.secret is not None:
        volumes = LostVolumes(config, seeds, options.secret, state, runtime)
        await volumes.give_up_identity()
    clusters = await runtime.offload(partial(find_clusters, config, state, options.bootstrap))
    if clusters:
        if options.join is not None:
            _refuse_foreign_drives(options.join, clusters)
        return None  # a restart
    if not options.wants_peers:
        alone = "" if config.peer_listen else ". For a standalone store: --bootstrap 1"
        raise ConfigError(
            f"this node has not finished joining a cluster ({state.path}): start it as before, "
            f"with --seed or --bootstrap NODES{alone}"
        )
    if not config.peer_listen:
        raise ConfigError("a node of a cluster needs a peer port: set --peer-listen HOST:PORT")
    if not state.is_joining:
        await runtime.offload(state.archive_former_store)
    if options.join is None:
        return await bootstrap_cluster(config, options, paths, state, runtime)
    if options.join.secret is None:
        return await join_cluster(config, options.join, paths, state, runtime)
    return await _form_or_join(config, options, paths, state, spare, runtime)


async def _form_or_join(
    config: Config,
    options: StartOptions,
    paths: Sequence[DriveLocation],
    state: StateDirectory,
    spare: SpareRecord,
    runtime: Runtime,
) -> Admission:
    """Forms a cluster with the seeds or joins theirs, by the cluster secret. Raises ConfigError.

    Refusals are logged and retried, because their cause may be on another node, or a name that does not resolve yet.
    """
    assert options.join is not None
    assert options.secret is not None
    peer_address(config)  # fails early for an address that other nodes could not dial
    key = await runtime.offload(partial(read_key, state.path))
    seeds = await runtime.offload(partial(recall_seeds, options, spare.path))
    survey = SeedSurvey(seeds, options.secret, key, runtime)
    volumes = LostVolumes(config, seeds, options.secret, state, runtime)
    me = node_of(request_fingerprint(make_request(key)))
    while True:
        decision = await survey.wait_for_decision(config.peer_listen, volumes.report)
        if isinstance(decision, FormCluster):
            await runtime.offload(spare.check_may_form)
            _refuse_lone_seed(options)
            return await bootstrap_cluster(config, options, paths, state, runtime)
        try:
            predecessor = await volumes.find_predecessor(me, decision.tokens)
        except PeerDownError as error:
            await volumes.pause(str(error))
            continue
        except SuccessionRefusedError as refusal:
            if options.join.token:
                # An operator has invited the node, which then displaces no member.
                return await join_cluster(config, options.join, paths, state, runtime)
            await volumes.remember_member(refusal)
            raise
        async with _open_request(config, key, paths) as request:
            outcome = await try_tokens(
                decision.tokens, replace(request, predecessor=predecessor), runtime
            )
        if isinstance(outcome, JoinAccepted):
            drives = _drive_ids(key, paths)
            return await runtime.offload(partial(_store_membership, state, outcome, drives))
        await volumes.pause(outcome)


def _refuse_lone_seed(options: StartOptions) -> None:
    """Raises ConfigError if the node is its own only seed, and so has nobody who could tell it that it is not new."""
    if options.has_lone_seed:
        raise ConfigError(
            f"this node has no drives, and is its own only seed. It does not form a store, because {MAY_BE_MEMBER}. "
            "For a new store of one node, start it once with --bootstrap 1 in place of the seed and the secret"
        )


def _refuse_foreign_drives(join: JoinOptions, clusters: AbstractSet[ClusterId]) -> None:
    """Raises ConfigError unless one of the drives belongs to the token's cluster."""
    try:
        invited = decode_token(join.token).cluster
    except TokenError:
        return  # a restart needs no token
    if invited not in clusters:
        listed = " and ".join(sorted(cluster.hex()[:8] for cluster in clusters))
        raise ConfigError(
            f"these drives belong to cluster {listed}, and the token is for cluster {invited.hex()[:8]}: a node "
            "joins with empty directories and a new state directory. To use these drives as they are, start without "
            "--seed"
        )


async def bootstrap_cluster(
    config: Config,
    options: StartOptions,
    paths: Sequence[DriveLocation],
    state: StateDirectory,
    runtime: Runtime,
) -> Admission:
    """Waits until --bootstrap nodes, or else all seeds, have joined, and lays out their drives. Raises ConfigError."""
    assert options.bootstrap_admin is not None
    wanted = options.bootstrap or len(options.seeds)
    identity = await runtime.offload(partial(_bootstrap_identity, state, runtime))
    master_key = await runtime.offload(state.read_key)
    name = identity.name
    secrets = ClusterSecrets(
        cluster=name.cluster, authority=identity.authority, master_key=master_key
    )
    async with open_peer_transport(
        identity.credentials,
        runtime,
        config.peer_listen,
        NoMembers(),
    ) as transport:
        entry = _describe_first_node(config, identity, transport.address)
        drives = _drive_ids(identity.credentials.key, paths)
        bootstrap = ClusterBootstrap(
            name.cluster, BootstrapNode(entry, drives), wanted, config.erasure or None
        )
        waiting = _BootstrapWait(bootstrap, entry.address, _advise(options, wanted, state), runtime)
        join_server = JoinServer(
            secrets,
            runtime,
            waiting.admit,
            shared=options.secret,
            forming=digest_seeds(options.seeds),
        )
        async with options.bootstrap_admin(join_server), trio.open_nursery() as nursery:
            waiting.log_progress()
            nursery.start_soon(transport.serve_joining, join_server.handle)
            nursery.start_soon(renew_certificate, identity, state.path, transport, runtime)
            if wanted > 1:
                await waiting.is_complete.wait()
            nursery.cancel_scope.cancel()
    layout = await runtime.offload(bootstrap.layout)
    admission = Admission(name.node, drives, encode_layout(layout), bootstrap.uses)
    return await runtime.offload(partial(keep_admission, state, admission))


@attrs.frozen
class _BootstrapWait:
    """The first node's wait for the others. `is_complete` is set when the last of them has joined."""

    _bootstrap: ClusterBootstrap
    _address: str
    _advice: str
    _runtime: Runtime
    is_complete: trio.Event = attrs.field(factory=trio.Event, init=False)

    def log_progress(self) -> None:
        """Tells the operator how many nodes have joined, and how to start the others."""
        bootstrap = self._bootstrap
        event = BootstrapWaits(bootstrap.present, bootstrap.wanted, self._address, self._advice)
        self._runtime.emit(event)

    async def admit(self, joining: JoiningNode) -> Layout:
        """Adds a node, and always raises an error: there is no layout yet, so the node has to ask again later."""
        bootstrap = self._bootstrap
        before = bootstrap.present
        bootstrap.add(joining)
        if bootstrap.present > before:
            self.log_progress()
        if bootstrap.present == bootstrap.wanted:
            self.is_complete.set()
            raise JoinPendingError("all nodes have joined: the cluster is being formed")
        raise JoinPendingError(
            f"the cluster is waiting for more nodes: {bootstrap.present} of {bootstrap.wanted} have joined"
        )


def _describe_first_node(config: Config, identity: PeerIdentity, listen: str) -> NodeEntry:
    """Returns this node's entry in the first layout. `listen` is the address that its peer port is bound to."""
    _, port = split_address(listen)
    return NodeEntry(
        node=identity.name.node,
        address=peer_address(config, port),
        machine=config.machine,
        fingerprint=key_fingerprint(identity.credentials.certificate),
        name=config.node_name,
        authority=fingerprint(identity.authority.certificate),
        version=__version__,
        supported_level=SUPPORTED_LEVEL,
        zone=config.zone,
    )


def _advise(options: StartOptions, wanted: int, state: StateDirectory) -> str:
    if options.secret is not None:
        return "the other seeds join by themselves"
    return (
        f"`storectl node token --uses {wanted - 1} --state {state.path}` prints a token: start the other nodes "
        "with it (--token-file), and with this address as --seed"
    )


def _bootstrap_identity(state: StateDirectory, runtime: Runtime) -> PeerIdentity:
    """Creates the identity of a new cluster. A retry reuses it, because tokens that were issued refer to it."""
    if not state.has_key:
        state.write_key(runtime.rng.randbytes(KEY_BYTES))
        runtime.emit(master_key_made(state))
    known = read_identity(state.path)
    if known is not None:
        return known
    cluster = ClusterId(runtime.rng.randbytes(16))
    node = node_of(request_fingerprint(make_request(read_key(state.path))))
    return make_identity(state.path, cluster, node, runtime.wall_ms())


async def join_cluster(
    config: Config,
    join: JoinOptions,
    paths: Sequence[DriveLocation],
    state: StateDirectory,
    runtime: Runtime,
) -> Admission:
    """Joins the cluster of the seeds. Waits for seeds that do not answer. Raises ConfigError."""
    key = await runtime.offload(partial(read_key, state.path))
    async with _open_request(config, key, paths) as request:
        accepted = await request_join(join, request, runtime)
    drives = _drive_ids(key, paths)
    return await runtime.offload(partial(_store_membership, state, accepted, drives))


@asynccontextmanager
async def _open_request(
    config: Config, key: bytes, paths: Sequence[DriveLocation]
) -> AsyncIterator[JoinRequest]:
    """Yields this node's request without a token, and meanwhile lets seeds verify the address in it."""
    signing_request = make_request(key)
    drives = _drive_ids(key, paths)
    async with listen_for_proof(config.peer_listen, request_fingerprint(signing_request)) as port:
        yield JoinRequest(
            protocol=PROTOCOL,
            token="",
            signing_request=signing_request,
            address=peer_address(config, port),
            machine=config.machine,
            drives=drives,
            now_ms=0,
            name=config.node_name,
            version=__version__,
            supported_level=SUPPORTED_LEVEL,
            zone=config.zone,
        )


def _drive_ids(key: bytes, paths: Sequence[DriveLocation]) -> tuple[DriveId, ...]:
    """Derives ids for new drives. They are deterministic, so that a repeated request carries the same ids."""
    return tuple(DriveId(hashlib.sha256(key + str(path).encode()).digest()[:16]) for path in paths)


def _store_membership(
    state: StateDirectory, accepted: JoinAccepted, drives: tuple[DriveId, ...]
) -> Admission:
    """Writes the identity and the secrets that a seed has sent to the state directory. Raises FeatureLevelError."""
    _check_level_of_cluster(accepted)
    write_identity(
        state.path, Authority(accepted.authority, accepted.authority_key), accepted.certificate
    )
    if accepted.master_key and not (state.has_key and state.read_key() == accepted.master_key):
        state.write_key(accepted.master_key)
    return keep_admission(state, Admission(NodeId(accepted.node), drives, accepted.layout))


def _check_level_of_cluster(accepted: JoinAccepted) -> None:
    """Raises FeatureLevelError if the cluster that has admitted this node is too old for this version.

    A node with only a token cannot find that out earlier, because a seed reveals its layout only when it admits a node.
    """
    try:
        check_upgraded(decode_layout(accepted.layout).feature_level)
    except FeatureLevelError as error:
        raise FeatureLevelError(
            f"{error}, but the cluster already lists this node. First remove it, by running "
            f"`storectl node remove {accepted.node}` on a member"
        ) from error
