"""Runs a member's peer port: admits new nodes, keeps its layout entry up to date, and renews its certificate."""

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import NamedTuple

import msgspec
import trio

from cluster.base.activity import ActivityWatch
from cluster.base.errors import ConfigError, UnavailableError
from cluster.base.ids import NodeId
from cluster.base.runtime import Runtime
from cluster.layout.document import Layout
from cluster.layout.names import name_of
from cluster.layout.partitions import SYSTEM
from cluster.membership.addresses import AddressBook
from cluster.node.core import Core
from cluster.node.join.address import peer_address
from cluster.node.join.cluster_secret import MEMBER_QUERY_PREFIX, ClusterSecret
from cluster.node.join.key_copies import copy_node_key, restore_node_key
from cluster.node.join.member_queries import answer_member_query
from cluster.node.join.outdated_authority import is_authority_outdated
from cluster.node.join.own_entry import keep_own_entry
from cluster.node.join.peer_identity import (
    PeerIdentity,
    read_authority,
    read_identity,
    recover_identity,
)
from cluster.node.join.renewal import renew_certificate
from cluster.node.join.secret_history import SecretHistory, write_secret_history
from cluster.node.join.server import ClusterSecrets, JoiningNode, JoinPendingError, JoinServer
from cluster.node.join.succession import JOIN_AS_NEW
from cluster.node.join.token_uses import check_maker, use_token
from cluster.node.mounts import DriveMounts
from cluster.node.recovery_advice import LAST_RESORT
from cluster.state.authority_files import (
    activate_next_authority,
    finish_activation,
    read_next_authority,
)
from cluster.state.backup import RESTORE_NEWEST
from cluster.state.config import Config
from cluster.state.directory import AUTHORITY_FILE, NEXT_AUTHORITY_FILE, StateDirectory
from cluster.topology.changes.members import add_node, add_successor
from cluster.topology.stopping import drives_on
from cluster.transport.acceptor import join_address
from cluster.transport.dialling import is_running_at, split_address
from cluster.transport.join_channel import JoinChannel
from cluster.transport.peer_transport import PeerTransport, open_peer_transport
from cluster.transport.tls.identity import Authority, PeerName, fingerprint, key_fingerprint
from cluster.transport.tls.keyring import Keyring


class NodeAdmitted(msgspec.Struct, frozen=True):
    """Event: a node has joined a running cluster that has a cluster secret, which takes no action of an operator."""

    node: str
    address: str
    advice: str


class PeerPort(NamedTuple):
    """A node's open transport, and the identity with which it authenticates."""

    transport: PeerTransport
    identity: PeerIdentity


class ClusterMember:
    """This node as a member of the cluster."""

    def __init__(
        self,
        port: PeerPort,
        config: Config,
        state: StateDirectory,
        core: Core,
        secret: ClusterSecret | None,
        history: SecretHistory,
    ) -> None:
        self.transport, self.identity = port
        self.join_server: JoinServer | None = None  # None until `open` is called
        self._config = config
        self._state = state
        self._secret = secret
        self._core = core
        self._runtime = core.runtime
        self._history = history
        self._opened = trio.Event()
        self._replaced = trio.Event()  # set and replaced by `replace_identity`

    @property
    def cluster_secret_id(self) -> bytes:
        """The id of the cluster secret with which this node was started, or b""."""
        return b"" if self._secret is None else self._secret.id

    @property
    def is_secret_revoked(self) -> bool:
        """Whether this node was started with a cluster secret that a revocation has ended."""
        return self._history.is_revoked(self._core.layout)

    @property
    def replace_volumes(self) -> str:
        """The setting node.replace_volumes, which is "never" if the file of the cluster secret is damaged (ADR 112)."""
        return "never" if self._secret is None else self._config.replace_volumes

    def open(self, master_key: bytes, *, is_wrapped: bool = False) -> None:
        """Enables the join server with this master key. Called after startup, and whenever the key is replaced."""
        secrets = ClusterSecrets(
            cluster=self.identity.name.cluster,
            authority=self.identity.authority,
            master_key=master_key,
            is_wrapped=is_wrapped,
        )
        if self.join_server is None:
            self.join_server = JoinServer(
                secrets,
                self._runtime,
                self._admit,
                lambda: self._core.layout.token_salt,
                shared=self._secret,
                is_revoked=lambda: self.is_secret_revoked,
                clock_lag_ms=self._core.access_clock.lag_ms,
            )
            self._opened.set()
        self.join_server.secrets = secrets

    async def replace_identity(self, identity: PeerIdentity) -> None:
        """Uses this identity for new connections, and has the layout pin its key."""
        self.transport.replace_credentials(identity.credentials)
        # The gateways come first, because the peers refuse their old key once the new one is pinned.
        await self._core.gateways.sync()
        self.transport.replace_credentials(identity.credentials)  # in case of a renewal meanwhile
        replaced = self._replaced
        self.identity = identity
        self._replaced = trio.Event()
        replaced.set()

    async def with_each_identity(self, service: Callable[[], Awaitable[None]]) -> None:
        """Runs a service that depends on the identity, and restarts it for each new one, until cancelled."""
        while True:
            replaced = self._replaced
            async with trio.open_nursery() as nursery:
                nursery.start_soon(service)
                await replaced.wait()
                nursery.cancel_scope.cancel()

    async def serve_joining(self) -> None:
        """Runs the join server until cancelled."""
        # With a cluster secret, a peer may need its state from this node before there is a quorum.
        if self._secret is None:
            await self._opened.wait()
        await self.transport.serve_joining(self._answer)

    async def _answer(self, channel: JoinChannel) -> None:
        """Answers one message on the join channel: the query of a node that has lost volumes, or a request to join."""
        message = await channel.receive()
        if self._secret is not None and message.startswith(MEMBER_QUERY_PREFIX):
            await channel.send(
                await answer_member_query(
                    message,
                    self._secret,
                    self._core,
                    self.transport.ask,
                    self._list_authorities,
                    self._history.is_revoked,
                )
            )
        elif self.join_server is not None:
            await channel.send(await self.join_server.reply_to(message))

    def _list_authorities(self) -> list[Authority]:
        following = read_next_authority(self._state.path)
        if following is None:
            return [self.identity.authority]
        return [self.identity.authority, following]

    async def _admit(self, joining: JoiningNode) -> Layout:
        """Adds a node to the layout. Raises JoinPendingError, TokenError or ClusterError."""
        core = self._core
        entry = joining.entry
        known = {(node.node, node.fingerprint) for node in core.layout.nodes}
        if (entry.node, entry.fingerprint) in known and entry.node not in core.layout.excluded:
            # A repeated request: the reply was lost, or the cluster has only just been formed.
            return core.layout
        if lost := core.describe_lost_quorum(SYSTEM):
            raise UnavailableError(f"{lost}, so no node can join. {LAST_RESORT}")
        credentials = self.identity.credentials
        if self.identity.authority.certificate != credentials.authorities[-1]:
            raise UnavailableError(
                "the certificate authority is about to be replaced. Finish that rotation and make a new token, or "
                "cancel it: see `storectl cluster rotate`"
            )
        await check_maker(core, joining.token)
        if joining.predecessor is not None:
            await require_dispensable(core, joining.predecessor)
        await use_token(core, joining.token, entry.fingerprint)

        def add(layout: Layout) -> Layout:
            assert self.join_server is not None
            # Check again, because this node's layout may have missed a removal that revoked the token.
            self.join_server.check_token(joining.token, layout.token_salt)
            if joining.predecessor is not None:
                return add_successor(layout, entry, joining.predecessor)
            return add_node(layout, entry)

        layout = await core.agreement.propose(core.registers, add)
        if self._secret is not None:
            advice = "if you did not expect this node, remove it and change the cluster secret"
            self._runtime.emit(NodeAdmitted(name_of(layout, entry.node), entry.address, advice))
        return layout

    async def keep_entry(self, recorded: trio.Event, mounts: DriveMounts) -> None:
        """Updates this node's name, address, key, machine and revoked secrets in the layout, until cancelled."""
        await self._opened.wait()
        await self._note_secret()
        await keep_own_entry(
            self._core,
            recorded,
            list_revoked=self._history.list_revoked,
            name=self._config.node_name,
            address=self._core.addresses.own,
            machine=self._config.machine,
            zone=self._config.fixed_zone,
            list_depths=mounts.list_depths,
            has_secret=self._secret is not None,
            fingerprint=key_fingerprint(self.identity.credentials.certificate),
            authority=fingerprint(self.identity.authority.certificate),
        )

    async def _note_secret(self) -> None:
        """Adds the cluster secret with which this node runs to its stored history.

        It needs a current layout, because a new secret would otherwise seem older than a revocation.
        """
        history = self._history.with_current(self._core.layout)
        if history != self._history:
            noted = history.noted or {}
            await self._runtime.offload(partial(write_secret_history, self._state, noted))
            self._history = history

    async def renew(self) -> None:
        """Keeps the certificate valid, until cancelled."""
        rest = ActivityWatch(self._core.activity).rest
        await renew_certificate(
            self.identity, self._state.path, self.transport, self._runtime, rest
        )


async def require_dispensable(core: Core, predecessor: NodeId) -> None:
    """Raises JoinPendingError unless the drives of the other members are shown to have every object (I40).

    The new node keeps asking, because the obstacle may be another node that is restarting or catching up.
    """
    layout = core.layout
    if predecessor not in layout.members:
        raise JoinPendingError("it does not know the member whose place this node is to take")
    if not await core.stop_gate.can_lose(drives_on(layout, [predecessor])):
        raise JoinPendingError(
            f"this node does not take the place of node {name_of(layout, predecessor)} yet, because some objects may "
            "need the disks that it had. Put them back, and bring back all other absent drives. If the disks are lost "
            "for good, delete the objects that `storectl heal status` lists as unreadable. To go on without that, set "
            f"STORECTL_NODE_REPLACE_VOLUMES=never, {JOIN_AS_NEW}"
        )


@asynccontextmanager
async def open_peer_port(
    config: Config,
    state: StateDirectory,
    me: NodeId,
    book: AddressBook,
    runtime: Runtime,
    drive_roots: Sequence[Path],
) -> AsyncIterator[PeerPort | None]:
    """Opens the peer port for the duration of the block. Yields None if there is none. Raises ConfigError."""
    layout = book.layout()
    if not config.peer_listen:
        if len(layout.nodes) > 1:
            raise ConfigError(
                "this node has peers: set the address at which it listens for them with --peer-listen HOST:PORT, "
                "or in STORECTL_NODE_PEER_LISTEN. It can do without one after `storectl node retire` and "
                "`storectl node remove` of all other nodes"
            )
        yield None
        return
    peer_address(config)  # fails early for an address that other nodes could not dial
    await runtime.offload(partial(_catch_up_with_layout, state.path, layout, me))
    await runtime.offload(partial(_refuse_outdated, state.path, layout, me))
    await restore_node_key(state, layout, me, drive_roots, runtime)
    identity = await runtime.offload(partial(_find_identity, state, layout, me, runtime))
    await _refuse_copy(identity, book, runtime)
    await copy_node_key(identity, drive_roots, runtime)
    listen = _listen_address(config, book.address_of(me))
    async with open_peer_transport(
        identity.credentials,
        runtime,
        listen,
        book,
        config.transport,
        timeout_seconds=config.peer_timeout_seconds,
    ) as transport:
        book.own = peer_address(config, split_address(transport.address)[1])
        yield PeerPort(transport, identity)


def _catch_up_with_layout(state: Path, layout: Layout, me: NodeId) -> None:
    """Activates the next CA if the layout shows that this node has used it before. Blocking.

    That happens when the node is restored from a backup that was made during a rotation, and has both CAs.
    """
    finish_activation(state)
    following = read_next_authority(state)
    if following is None:
        return
    wanted = fingerprint(following.certificate)
    if any(entry.node == me and entry.authority == wanted for entry in layout.nodes):
        activate_next_authority(state, with_new_key=False)


def _refuse_outdated(state: Path, layout: Layout, me: NodeId) -> None:
    """Raises ConfigError if a start with the CA of the state directory would undo a rotation. Blocking."""
    held = read_authority(state)
    has_next = read_next_authority(state) is not None
    if held is None or not held.is_intact or not held.is_of(layout.cluster):
        return  # `recover_identity` reports the problem
    if is_authority_outdated(layout, me, held, has_next=has_next):
        raise ConfigError(
            f"the certificate authority in {state} is not the one that these drives were last used with, as happens "
            f"with a backup that is older than the last rotation. {RESTORE_NEWEST}. If there is none, and no node has "
            f"its state directory, remove {AUTHORITY_FILE} and {NEXT_AUTHORITY_FILE} on all nodes, and see "
            "`storectl cluster new-authority --help`"
        )


async def _refuse_copy(identity: PeerIdentity, book: AddressBook, runtime: Runtime) -> None:
    """Raises ConfigError if this node is already running at its address in the layout.

    The drives are then copies. The peers would take the copy for the node itself, and condemn the original's drives.
    """
    me = identity.name.node
    address = book.address_of(me)
    keyring = Keyring(identity.credentials, runtime.wall_ms, book)
    if address and await is_running_at(keyring, address):
        raise ConfigError(
            f"node {name_of(book.layout(), me)} is already running at {address}, so these drives are copies of its "
            "drives, and starting them would damage its cluster. If they are to replace the original, stop that for "
            "good first. To use them as a separate store, run `storectl cluster fork`"
        )


def _find_identity(
    state: StateDirectory, layout: Layout, me: NodeId, runtime: Runtime
) -> PeerIdentity:
    """Reads or creates the node's identity. Blocking. Raises ConfigError."""
    identity = read_identity(state.path)
    if identity is None:
        name = PeerName(layout.cluster, me)
        has_peers = len(layout.nodes) > 1
        return recover_identity(state.path, name, runtime.wall_ms(), has_peers=has_peers)
    if (identity.name.cluster, identity.name.node) != (layout.cluster, me):
        raise ConfigError(
            f"the certificate in {state.path} belongs to another node: pass the state directory of these drives to "
            "--state"
        )
    return identity


def _listen_address(config: Config, known: str | None) -> str:
    """Returns the address to listen at. Port 0 becomes the port that the peers know, if they know one."""
    host, port = split_address(config.peer_listen)
    if port == 0 and known:
        port = split_address(known)[1]
    return join_address(host, port)
