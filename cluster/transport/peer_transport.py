"""Implements the transport of a real node: streams to and from its peers over QUIC, TCP or unix sockets."""

import copy
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from random import Random
from typing import Protocol

import attrs
import trio

from cluster.base.ids import NodeId
from cluster.base.runtime import Runtime
from cluster.base.supervision import Background, Emit, keep_all_running, run_isolated
from cluster.base.timers import shared_deadline
from cluster.transport.acceptor import Acceptor, join_address
from cluster.transport.base import CallStream, Medium, PeerDownError, StreamHandler, Traffic
from cluster.transport.dialling import DIAL_SECONDS, Dialler, Preference
from cluster.transport.greeting import Hello
from cluster.transport.join_channel import JoinHandler
from cluster.transport.links import BEAT_SECONDS, Key, LinkEntry, Links, LinkStatus
from cluster.transport.mux.link import MuxLink, OnStream
from cluster.transport.mux.stream import PeerStream
from cluster.transport.quic.listener import QuicListener
from cluster.transport.sockets import Sockets, open_sockets
from cluster.transport.tls.identity import PeerCredentials
from cluster.transport.tls.keyring import Keyring

_Serve = Callable[[trio.SocketStream], Awaitable[None]]


class AddressSearch(Protocol):
    """Suggests where a peer may have moved; cluster.membership.addresses implements it."""

    def alternatives(self, node: NodeId) -> Sequence[str]:
        """Returns the addresses to try for a peer that does not answer at its usual one."""
        ...

    def confirm(self, node: NodeId, address: str) -> object:
        """Notes that the peer has proved its identity at this address."""
        ...


@attrs.frozen(kw_only=True)
class TransportSettings:
    """The settings of the transport."""

    prefer: Preference = "auto"  # QUIC for calls, TCP for shards, or what gets through
    sockets: Path | None = (
        None  # folder of the unix sockets of this machine's nodes; None: they are not used
    )


@attrs.define
class _Dial:
    """A connection that is being made. All who need it wait for it."""

    done: trio.Event = attrs.field(factory=trio.Event)
    link: MuxLink | None = None
    error: PeerDownError = attrs.field(factory=lambda: PeerDownError("the node stops"))

    def finish(self, found: MuxLink | PeerDownError) -> None:
        if self.done.is_set():
            return
        if isinstance(found, PeerDownError):
            self.error = found
        else:
            self.link = found
        self.done.set()


class PeerTransport:
    """Implements cluster.transport.base.Transport. Made by `open_peer_transport`."""

    def __init__(
        self,
        keyring: Keyring,
        nursery: trio.Nursery,
        emit: Emit,
        *,
        address_of: Callable[[NodeId], str | None],
        is_member: Callable[[NodeId], bool],
        why_refused: Callable[[NodeId], str],
        settings: TransportSettings,
        search: AddressSearch | None = None,
    ) -> None:
        self._keyring, self._emit = keyring, emit
        self._background = Background(nursery, emit)
        self._address_of, self._is_member = address_of, is_member
        self._links = Links(keyring.name.node, is_member)
        self._search, self._searching = search, set[NodeId]()
        self._dials: dict[Key, _Dial] = {}
        self._serving: tuple[Background, StreamHandler] | None = None
        self._dialler = Dialler(
            keyring, self._background, prefer=settings.prefer, sockets=settings.sockets
        )
        self._acceptor = Acceptor(
            keyring, self._background, is_member=is_member, on_stream=self._streams_of,
            keep=self._keep_accepted, why_refused=why_refused,
        )  # fmt: skip
        self.address = (
            ""  # where peers reach this node, with the real port; empty: over unix sockets alone
        )
        self._is_closed = self._is_cut_off = False

    # -- see Transport

    async def open_stream(self, peer: NodeId, traffic: Traffic = Traffic.CALLS) -> CallStream:
        """See Transport."""
        if self._is_closed:  # a service that ends later than the transport still asks for streams
            await trio.lowlevel.checkpoint()
            raise PeerDownError("the node stops")
        link = self._links.find((peer, traffic))
        if link is None:
            link = await self._dial((peer, traffic))
        return await link.open_stream()

    async def serve(self, handler: StreamHandler) -> None:
        """See Transport."""
        async with trio.open_nursery() as nursery:
            self._serving = Background(nursery, self._emit), handler
            try:
                await trio.sleep_forever()
            finally:
                self._serving = None

    # -- beside that

    def statuses(self) -> Sequence[LinkStatus]:
        """Describes all connections."""
        return [entry.status for entry in self._links]

    def cut_off(self, *, is_cut_off: bool) -> None:
        """Behaves as if the network lost everything from and to all peers, until this is called with False."""
        self._is_cut_off = is_cut_off
        for entry in self._links:
            entry.link.is_cut |= is_cut_off

    def replace_credentials(self, credentials: PeerCredentials) -> None:
        """Replaces the credentials for new connections. Connections that are up stay."""
        self._keyring.replace(credentials)

    async def serve_joining(self, handler: JoinHandler) -> None:
        """Lets nodes without a certificate talk to `handler`, and to nothing else, until cancelled."""
        self._acceptor.join_handler = handler
        try:
            await trio.sleep_forever()
        finally:
            self._acceptor.join_handler = None

    # -- connections

    async def _dial(self, key: Key) -> MuxLink:
        """Waits for a connection, whether this node or the peer makes it. Raises PeerDownError."""
        dial = self._dials.get(key)
        if dial is None:
            dial = self._dials[key] = _Dial()
            self._background.start_soon(self._carry_out, key, dial)
        await dial.done.wait()
        if dial.link is None:
            raise copy.copy(dial.error)  # one for each that waits
        return dial.link

    async def _carry_out(self, key: Key, dial: _Dial) -> None:
        entry = None
        try:
            entry = await self._reach(*key, self._address_of(key[0]))
            dial.finish(entry.link)
        except PeerDownError as error:
            dial.finish(error)
            if self._search is not None and key[0] not in self._searching:
                self._searching.add(key[0])
                self._background.start_soon(self._look_elsewhere, key[0], self._search)
        finally:
            del self._dials[key]
            dial.done.set()
        if entry is not None:
            await self._keep(entry)

    async def _look_elsewhere(self, peer: NodeId, search: AddressSearch) -> None:
        """Tries the other addresses that a peer may have. No call waits for this: most such peers are just down."""
        entry = None
        try:
            for address in search.alternatives(peer):
                with suppress(PeerDownError):
                    entry = await self._reach(peer, Traffic.CALLS, address)
                    search.confirm(peer, address)
                    break
        finally:
            self._searching.remove(peer)
        if entry is not None:
            await self._keep(entry)

    async def _reach(self, peer: NodeId, traffic: Traffic, address: str | None) -> LinkEntry:
        """Dials the peer at an address. Raises PeerDownError."""
        if address is None or not self._is_member(peer):
            raise PeerDownError(f"node {peer} is not in the layout")
        if self._is_cut_off:
            await trio.sleep(DIAL_SECONDS)
            raise PeerDownError("no answer")
        link, medium = await self._dialler.dial(peer, traffic, address, self._streams_of(peer))
        return LinkEntry(link, peer, traffic, medium, address, dialler=self._keyring.name.node)

    async def _keep_accepted(
        self, link: MuxLink, hello: Hello, medium: Medium, address: str
    ) -> None:
        peer = hello.caller.node
        await self._keep(LinkEntry(link, peer, hello.traffic, medium, address, dialler=peer))

    async def _keep(self, entry: LinkEntry) -> None:
        entry.link.is_cut = self._is_cut_off
        self._links.add(entry)
        dial = self._dials.get((entry.peer, entry.traffic))
        if dial is not None:
            dial.finish(entry.link)
        try:
            await entry.link.run()
        finally:
            self._links.remove(entry)

    async def _beat(self) -> None:
        while True:
            due = trio.current_time() + self._links.beat_seconds
            await trio.sleep_until(due)
            self._links.beat(is_late=trio.current_time() > due + BEAT_SECONDS)

    def close(self) -> None:
        """Tells all peers that the node stops, and opens no more streams."""
        self._is_closed = True
        for entry in self._links:
            entry.link.close("the node stops")

    # -- streams of peers

    def _streams_of(self, peer: NodeId) -> OnStream:
        return partial(self._take_stream, peer)

    def _take_stream(self, peer: NodeId, stream: PeerStream) -> None:
        if self._serving is None:
            self._background.start_soon(trio.aclose_forcefully, stream)
        else:
            background, handler = self._serving
            background.start_soon(_handle, handler, peer, stream)

    # -- listening

    async def run(self, sockets: Sockets, rng: Random) -> None:
        """Accepts peers, and pings those that are silent, until cancelled."""
        acceptor, network = self._acceptor, sockets.network
        services: dict[str, Callable[[], Awaitable[object]]] = {"heartbeat": self._beat}
        if network is not None:
            serve_tcp = self._alone(acceptor.serve_tcp)
            self._quic = [
                QuicListener(udp, self._keyring, rng, acceptor.accept_quic) for udp in network.udp
            ]
            for udp, listener in zip(network.udp, self._quic, strict=True):
                services[f"QUIC at {join_address(*udp.address)}"] = listener.run
            services["TCP"] = partial(trio.serve_listeners, serve_tcp, network.tcp)
        if sockets.unix is not None:
            serve_unix = self._alone(acceptor.serve_unix)
            services["unix sockets"] = partial(trio.serve_listeners, serve_unix, [sockets.unix])
        await keep_all_running(services, self._emit)

    def _alone(self, serve: _Serve) -> _Serve:
        """Runs a connection's task so that a bug in it does not end the others."""

        async def serve_alone(stream: trio.SocketStream) -> None:
            await run_isolated(partial(serve, stream), task="a connection", emit=self._emit)

        return serve_alone


async def _handle(handler: StreamHandler, peer: NodeId, stream: PeerStream) -> None:
    try:
        await handler(peer, stream)
    finally:
        if not stream.is_closed:
            await trio.aclose_forcefully(stream)  # noqa: ASYNC102 - does not block


@asynccontextmanager
async def open_peer_transport(
    credentials: PeerCredentials,
    runtime: Runtime,
    listen: str,
    *,
    address_of: Callable[[NodeId], str | None],
    is_member: Callable[[NodeId], bool],
    why_refused: Callable[[NodeId], str] = lambda _: "",
    settings: TransportSettings | None = None,
    search: AddressSearch | None = None,
) -> AsyncIterator[PeerTransport]:
    """Opens a node's transport at `listen` (host:port, for UDP and TCP; port 0: any). Raises ConfigError.

    `address_of` gives "" for a member that is reached over a unix socket alone, as this node is without `listen`. It
    and `is_member` are called again and again: addresses change, and a removed node is refused within a second.
    `search` names further addresses for peers that do not answer; None: no others are tried.
    `why_refused` may give a reason that a caller who is not a member is told.
    """
    settings = settings if settings is not None else TransportSettings()
    keyring = Keyring(credentials, runtime.wall_ms)
    sockets = await open_sockets(listen, keyring.name, settings.sockets)
    with sockets:
        async with trio.open_nursery() as nursery:
            transport = PeerTransport(
                keyring, nursery, runtime.emit, address_of=address_of, is_member=is_member, settings=settings,
                search=search,
                why_refused=why_refused,
            )  # fmt: skip
            if sockets.network is not None:
                transport.address = join_address(*sockets.network.udp[0].address)
            nursery.start_soon(transport.run, sockets, runtime.rng)
            try:
                yield transport
            finally:
                transport.close()
                nursery.cancel_scope.cancel()
