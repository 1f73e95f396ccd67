"""The production Transport: streams to and from peers over QUIC or TCP."""

import copy
import math
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Sequence
from contextlib import asynccontextmanager, closing, suppress
from functools import partial
from random import Random

import attrs
import trio

from cluster.base.ids import NodeId
from cluster.base.path_sizes import MULTIPLEXED_SHARD_BYTES
from cluster.base.runtime import Runtime
from cluster.base.supervision import Background, Emit, keep_all_running, run_isolated
from cluster.base.wakeups import Wakeup
from cluster.transport.acceptor import PeerAcceptor, join_address
from cluster.transport.base import (
    CallStream,
    Medium,
    PeerDirectory,
    PeerDownError,
    StreamHandler,
    Traffic,
)
from cluster.transport.claims import Claim, Claimant, ClaimJudge, MakeClaim
from cluster.transport.dedicated.handover import SocketHandover
from cluster.transport.dedicated.pool import DedicatedPool
from cluster.transport.dedicated.stream import DedicatedStream
from cluster.transport.dialling import DIAL_SECONDS, Dialler, Preference
from cluster.transport.greeting import Hello
from cluster.transport.join_channel import JoinHandler
from cluster.transport.links import (
    PEER_TIMEOUT_SECONDS,
    SWEEP_SECONDS,
    Key,
    LinkEntry,
    Links,
    LinkStatus,
)
from cluster.transport.mux.link import MuxLink, OnStream
from cluster.transport.mux.stream import PeerStream
from cluster.transport.quic.listener import QuicListener
from cluster.transport.quic.self_test import check_quic
from cluster.transport.sockets import NetworkSockets, open_sockets
from cluster.transport.tls.identity import PeerCredentials
from cluster.transport.tls.keyring import Keyring

_RETURN_SECONDS = 10.0  # how often the preferred protocol is tried again after a fallback
_SPARE_STREAMS = 4  # that shards leave free, so that slow uploads cannot block register operations


@attrs.define
class _Dial:
    """A connection attempt, shared by all tasks that need the connection."""

    done: trio.Event = attrs.field(factory=trio.Event)
    link: MuxLink | None = None
    error: PeerDownError = attrs.field(factory=lambda: PeerDownError("the node is stopping"))

    def finish(self, result: MuxLink | PeerDownError) -> None:
        """Ends the attempt with a connection or an error, unless it has already ended."""
        if self.done.is_set():
            return
        if isinstance(result, PeerDownError):
            self.error = result
        else:
            self.link = result
        self.done.set()


class PeerTransport:
    """The Transport of a process. Use `open_peer_transport` to create it."""

    def __init__(
        self,
        keyring: Keyring,
        nursery: trio.Nursery,
        emit: Emit,
        peers: PeerDirectory,
        prefer: Preference,
        gateway: int,
        timeout_seconds: float,
    ) -> None:
        """`gateway` is sent as Hello.gateway."""
        self._keyring = keyring
        self._emit = emit
        self._peers = peers
        self._background = Background(nursery, emit)
        self._links = Links(
            keyring.name.node,
            lambda node: not peers.why_refused(node),
            timeout_seconds,
            is_gateway=bool(gateway),
        )
        self._pool = DedicatedPool(is_gateway=bool(gateway))
        self._searching = set[NodeId]()  # peers whose other addresses are being tried
        self._dials: dict[Key, _Dial] = {}
        self._serving: tuple[Background, StreamHandler] | None = None
        self._dialler = Dialler(keyring, self._background, prefer, gateway)
        self._acceptor = PeerAcceptor(
            keyring,
            self._background,
            peers=peers,
            ask=self.ask,
            on_stream=self._stream_callback,
            run_link=self._run_accepted,
            run_dedicated=self._run_dedicated,
            is_gateway=bool(gateway),
        )
        self.gateways = self._acceptor.gateways
        # A gateway that is no longer needed clears this, and so gives up its dedicated connections.
        self.keeps_dedicated = True
        self.on_dedicated_rpc: Callable[[DedicatedStream], None] = lambda _: None
        self._quic: list[QuicListener] = []
        self.address = ""  # the bound address; empty if the transport does not listen
        self._is_closed = self.is_cut_off = False
        self._activity = Wakeup()  # a connection or a stream was opened
        # The earliest time for the next `_leave_fallbacks`. It is infinite while one is running.
        self._return_at = trio.current_time() + _RETURN_SECONDS
        self.on_disconnect: Callable[[], None] = lambda: None  # called when a connection has ended

    # -- see Transport

    async def open_stream(
        self, peer: NodeId, traffic: Traffic = Traffic.CALLS, size: int = 0
    ) -> CallStream:
        """See Transport. Large shards get a dedicated connection if possible, and other streams are multiplexed."""
        if self._is_closed:  # services may outlive the transport during shutdown
            await trio.lowlevel.checkpoint()
            raise PeerDownError("the node is stopping")
        self._activity.set()
        if size > MULTIPLEXED_SHARD_BYTES and not self.is_cut_off:
            stream = self._pool.take(peer) or await self._add_dedicated(peer)
            if stream is not None:
                return stream
        link = self._links.find((peer, traffic)) or await self._dial((peer, traffic))
        return await link.open_stream(_SPARE_STREAMS if size else 0)

    async def serve(self, handler: StreamHandler) -> None:
        """See Transport."""
        async with trio.open_nursery() as nursery:
            self._serving = Background(nursery, self._emit), handler
            try:
                await trio.sleep_forever()
            finally:
                self._serving = None

    def probe(self, peer: NodeId) -> float:
        """See Transport."""
        now = trio.current_time()
        return max(self._links.probe(peer, now), self._pool.poll_progress(peer, now))

    def disconnect_silent(self, peer: NodeId, since: float) -> None:
        """See Transport."""
        self._links.close_silent(peer, since, trio.current_time())
        self._dialler.reset_timeout(peer)

    # -- for the node

    def statuses(self) -> Sequence[LinkStatus]:
        """Returns the state of the connections to the storage processes of other nodes."""
        return [entry.status for entry in self._links if not entry.gateway]

    def cut_off(self, *, is_cut_off: bool) -> None:
        """Starts or ends a simulated network partition, in which all peer traffic is dropped."""
        self.is_cut_off = is_cut_off
        for entry in self._links:
            entry.link.is_cut |= is_cut_off
            if entry.link.is_cut and not is_cut_off:
                entry.link.close("the connection has lost bytes in a simulated partition")
        self._pool.sweep(self._why_unlinked)

    @property
    def credentials(self) -> PeerCredentials:
        """The credentials for new connections."""
        return self._keyring.credentials

    def replace_credentials(self, credentials: PeerCredentials) -> None:
        """Replaces the credentials for new connections. Established connections are not affected."""
        self._keyring.replace(credentials)

    def use_claims(self, make_claim: MakeClaim, judge: ClaimJudge | None = None) -> None:
        """Makes this process answer challenges. With a judge, it also challenges its peers."""
        self._dialler.make_claim = make_claim
        self._acceptor.judge = judge

    async def ask(self, peer: NodeId, address: str, challenge: int) -> Claim | None:
        """Asks the node at an address whether it was given `challenge`. Returns its claim, or None if it is silent."""
        return await self._dialler.ask(peer, address, challenge)

    async def inquire(self, peer: NodeId, make_claim: MakeClaim) -> str:
        """Returns why the peer would refuse this process, or "" if it would accept it or does not answer."""
        return await self._dialler.inquire(peer, self._peers.address_of(peer) or "", make_claim)

    async def serve_joining(self, handler: JoinHandler) -> None:
        """Passes the connections of join clients to `handler` until cancelled. They can reach nothing else."""
        self._acceptor.join_handler = handler
        try:
            await trio.sleep_forever()
        finally:
            self._acceptor.join_handler = None

    # -- connections

    async def _dial(self, key: Key) -> MuxLink:
        """Dials the peer, and waits for a connection in either direction. Raises PeerDownError."""
        dial = self._dials.get(key)
        if dial is None:
            dial = self._dials[key] = _Dial()
            self._background.start_soon(self._run_dial, key)
        await dial.done.wait()
        if dial.link is None:
            raise copy.copy(dial.error)  # each waiting task needs its own exception
        return dial.link

    async def _run_dial(self, key: Key) -> None:
        """Makes the attempt that `_dial` waits for, and then runs the connection until it ends.

        After a failure, the peer's other addresses are tried in the background.
        """
        peer, traffic = key
        dial = self._dials[key]
        entry = None
        try:
            entry = await self._connect(peer, traffic, self._peers.address_of(peer))
            dial.finish(entry.link)
        except PeerDownError as error:
            dial.finish(error)
            if peer not in self._searching:
                self._searching.add(peer)
                self._background.start_soon(self._try_alternatives, peer)
        finally:
            del self._dials[key]
            dial.done.set()
        del dial  # it may refer to a connection that the peer dialled, which this one can outlive
        if entry is not None:
            await self._run_link(entry)

    async def _try_alternatives(self, peer: NodeId) -> None:
        """Tries a peer's other possible addresses. RPCs do not wait for this, since the peer is usually just down."""
        entry = None
        judge = self._acceptor.judge
        try:
            for address in self._peers.alternatives(peer):
                if judge is not None and not await judge.may_dial(peer, address, self.ask):
                    continue
                with suppress(PeerDownError):
                    entry = await self._connect(peer, Traffic.CALLS, address)
                    self._peers.confirm(peer, address)
                    break
        finally:
            self._searching.remove(peer)
        if entry is not None:
            await self._run_link(entry)

    async def _leave_fallbacks(self) -> None:
        """Dials the preferred protocol again wherever it has failed, since the cause is often a brief stall.

        It dials one peer at a time, because many handshakes at once would cause the next stall.
        """
        try:
            for old in self._links.find_fallbacks():
                with suppress(PeerDownError):
                    entry = await self._connect(
                        old.peer, old.traffic, old.address, may_fall_back=False
                    )
                    self._background.start_soon(self._run_link, entry)
        finally:
            self._return_at = trio.current_time() + _RETURN_SECONDS

    async def _connect(
        self, peer: NodeId, traffic: Traffic, address: str | None, *, may_fall_back: bool = True
    ) -> LinkEntry:
        """Dials the peer at an address. Raises PeerDownError."""
        if address is None or self._peers.why_refused(peer):
            raise PeerDownError(f"node {peer} is not in the layout")
        if not address:
            raise PeerDownError("it has no address")
        if self.is_cut_off:
            await trio.sleep(DIAL_SECONDS)
            raise PeerDownError("no answer")
        link, medium = await self._dialler.dial(
            peer, traffic, address, self._stream_callback(peer), may_fall_back=may_fall_back
        )
        return LinkEntry(link, peer, traffic, medium, address, dialler=self._keyring.name.node)

    async def _run_accepted(
        self, link: MuxLink, hello: Hello, holder: Claimant | None, medium: Medium, address: str
    ) -> None:
        """Runs a multiplexed connection that a peer has dialled, until it ends."""
        peer = hello.caller.node
        await self._run_link(
            LinkEntry(
                link,
                peer,
                hello.traffic,
                medium,
                address,
                dialler=peer,
                gateway=hello.gateway,
                holder=holder,
            )
        )

    async def _run_link(self, entry: LinkEntry) -> None:
        """Offers a connection to new streams, and runs it until it ends. Its dedicated connections end with it.

        Tasks that are waiting for a dial to the same peer use this connection, even if the peer has dialled it.
        """
        entry.link.is_cut = self.is_cut_off
        self._links.close_forgotten(entry, trio.current_time())
        self._links.add(entry)
        self._activity.set()
        dial = self._dials.get((entry.peer, entry.traffic))
        if dial is not None and not entry.gateway:
            dial.finish(entry.link)
        del dial  # see _run_dial
        try:
            await entry.link.run()
        finally:
            self._links.remove(entry)
            self.on_disconnect()
            self._pool.sweep(self._why_unlinked)

    async def _sweep(self) -> None:
        """Sends keepalives, and closes or replaces connections, until cancelled. It sleeps while all are idle."""
        while True:
            await trio.sleep(SWEEP_SECONDS)
            now = trio.current_time()
            self._links.sweep(now)
            self._pool.sweep(self._why_unlinked)
            if now >= self._return_at and self._links.find_fallbacks():
                self._return_at = math.inf
                self._background.start_soon(self._leave_fallbacks)
            if self._pool.is_empty:
                await self._activity.wait(self._links.find_next_work() - now)

    def close(self) -> None:
        """Closes all connections, and refuses new streams."""
        self._is_closed = True
        for entry in self._links:
            entry.link.close("the node is stopping")

    # -- dedicated connections

    async def dial_ahead(self, peer: NodeId, count: int) -> None:
        """Opens the connection for shards to a peer, and up to `count` dedicated ones, before an RPC needs them.

        It ignores failures, because an RPC dials whatever it lacks. The dials go on if this is cancelled.
        """
        self._activity.set()
        with suppress(PeerDownError):
            address = await self._find_dedicated_address(peer)
            if address is None:
                return
            for _ in range(count):
                self._start_dedicated_dial(peer, address)
            while await self._pool.wait_for_dial(peer):
                pass

    async def _add_dedicated(self, peer: NodeId) -> DedicatedStream | None:
        """Dials dedicated connections until one is free, and returns it, or None if the multiplexer must be used.

        That is so if shards do not travel over TCP, if the limits allow no further connection, or if the dials take too
        long. Waiting is worthwhile, because the multiplexer limits shards to one window for each round trip, and the
        queries of GETs would queue behind them.
        """
        address = await self._find_dedicated_address(peer)
        if address is None:
            return None
        while (stream := self._pool.take(peer)) is None:
            self._start_dedicated_dial(peer, address)
            if not await self._pool.wait_for_dial(peer):
                return None
        return stream

    async def _find_dedicated_address(self, peer: NodeId) -> str | None:
        """Returns where to dial dedicated connections, or None if shards do not travel over TCP.

        It first opens the multiplexed connection for shards, on which they depend. Raises PeerDownError.
        """
        if self._links.find((peer, Traffic.SHARDS)) is None:
            await self._dial((peer, Traffic.SHARDS))
        entry = self._links.find_entry(peer, Traffic.SHARDS)
        address = self._peers.address_of(peer)
        if entry is None or entry.medium is not Medium.TCP or not address:
            return None
        if not self._dialler.may_use_tcp:
            return None
        return address

    def _start_dedicated_dial(self, peer: NodeId, address: str) -> None:
        """Dials one dedicated connection in the background, if the limits allow it."""
        if self._pool.begin_dial(peer):
            self._background.start_soon(self._dial_dedicated, peer, address)

    async def _dial_dedicated(self, peer: NodeId, address: str) -> None:
        """Dials one dedicated connection, and reports the result to the pool."""
        stream = None
        on_end = partial(self._pool.put, peer)
        try:
            stream = await self._dialler.dial_dedicated(peer, address, on_end)
        finally:
            self._pool.end_dial(peer, stream)
            if self._is_closed:
                self._pool.sweep(self._why_unlinked)

    def _why_unlinked(self, peer: NodeId, gateway: int) -> str:
        """Returns why the dedicated connections of a process must end, or "" while its connection for shards is up."""
        entry = self._links.find_entry(peer, Traffic.SHARDS, gateway)
        is_linked = entry is not None and not entry.link.is_cut
        return "" if is_linked else f"the connection for shards to node {peer} has ended"

    async def _run_dedicated(self, stream: DedicatedStream, hello: Hello) -> None:
        """Serves the RPCs of an accepted connection, one after another."""
        peer = hello.caller.node
        done = trio.Event()

        async def serve(handler: StreamHandler) -> None:
            try:
                while await stream.wait_for_rpc():
                    self.on_dedicated_rpc(stream)
                    # The storage process gives up those that it has accepted before it had gateways.
                    stream.begin(is_last=bool(self.gateways) or not self.keeps_dedicated)
                    await handler(peer, stream)
                    stream.close_now()
            finally:
                done.set()

        if self._serving is not None and not self.is_cut_off:
            background, handler = self._serving
            self._pool.accepted[stream] = peer, hello.gateway
            try:
                background.start_soon(serve, handler)
                await done.wait()
            finally:
                del self._pool.accepted[stream]
                stream.disconnect("the connection has ended")

    @property
    def serves_dedicated(self) -> bool:
        """Whether this process has accepted a dedicated connection that is still open."""
        return bool(self._pool.accepted)

    def list_shard_links(self) -> list[tuple[NodeId, int]]:
        """Returns the node and Hello.gateway of each process whose dedicated connections may stay open."""
        processes = {(entry.peer, entry.gateway) for entry in self._links}
        return [process for process in processes if not self._why_unlinked(*process)]

    async def serve_handed_over(
        self,
        handover: SocketHandover,
        handler: StreamHandler,
        list_links: Callable[[], Awaitable[Collection[tuple[NodeId, int]]]],
    ) -> None:
        """Serves, in a gateway, the dedicated connections that its storage process has accepted. Runs until cancelled.

        `list_links` calls `list_shard_links` in the storage process.
        """

        async def follow_links() -> None:
            while True:
                await trio.sleep(SWEEP_SECONDS)
                accepted = dict(self._pool.accepted)
                linked = await list_links() if accepted else ()
                for stream, process in accepted.items():
                    if process not in linked:
                        stream.disconnect("the connection for shards has ended")

        async def serve(tcp: trio.SocketStream) -> None:
            with tcp.socket:
                await self._serve_tcp(tcp)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.serve, handler)
            nursery.start_soon(follow_links)
            while (tcp := await handover.receive()) is not None:
                nursery.start_soon(serve, tcp)

    # -- incoming streams

    def _stream_callback(self, peer: NodeId) -> OnStream:
        """Returns the function that a connection to `peer` calls with each stream that the peer opens."""
        return partial(self._accept_stream, peer)

    def _accept_stream(self, peer: NodeId, stream: PeerStream) -> None:
        """Starts the handler for a stream that a peer has opened, or resets it if `serve` is not running."""
        self._activity.set()
        if self._serving is None:
            self._background.start_soon(trio.aclose_forcefully, stream)
        else:
            background, handler = self._serving
            background.start_soon(_handle_stream, handler, peer, stream)

    # -- listening

    def start(self, sockets: NetworkSockets, rng: Random) -> None:
        """Starts accepting peers on the sockets and sending keepalives."""
        services: dict[str, Callable[[], Awaitable[object]]] = {"keepalive": self._sweep}
        for udp in sockets.udp:
            self._quic.append(QuicListener(udp, self._keyring, rng, self._acceptor.accept_quic))
            services[f"QUIC at {join_address(*udp.address)}"] = self._quic[-1].run
        if sockets.tcp:
            self.address = join_address(*sockets.udp[0].address)
            services["TCP"] = partial(trio.serve_listeners, self._serve_tcp, sockets.tcp)
        self._background.start_soon(keep_all_running, services, self._emit)

    async def _serve_tcp(self, stream: trio.SocketStream) -> None:
        """Serves an accepted TCP connection. An unexpected error is reported, and ends only that connection."""
        serve = partial(self._acceptor.serve_tcp, stream)
        await run_isolated(serve, task="a connection", emit=self._emit)


async def _handle_stream(handler: StreamHandler, peer: NodeId, stream: PeerStream) -> None:
    """Runs the handler for a stream, and resets the stream if the handler has left it open."""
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
    peers: PeerDirectory,
    prefer: Preference = "auto",
    *,
    is_gateway: bool = False,
    timeout_seconds: float = PEER_TIMEOUT_SECONDS,
) -> AsyncIterator[PeerTransport]:
    """Opens a node's transport for the duration of the block.

    Args:
        credentials: The node's certificate and key.
        runtime: Provides the wall clock against which certificates are checked.
        listen: The peer port for UDP and TCP, as host:port. Port 0 picks a free port. If this is empty, the transport
            only makes outgoing connections.
        peers: The members and their current addresses. A removed node is disconnected within a second of the next
            stream, or at its next keepalive.
        prefer: "auto" prefers QUIC for RPCs and TCP for shards. The other values allow only that protocol.
        is_gateway: Whether this process is a gateway. Other nodes cannot address one.
        timeout_seconds: The timeout of the failure detector, from which the keepalive intervals are derived.

    Raises:
        ConfigError: The port cannot be opened, or the installed aioquic does not authenticate peers.
    """
    if not is_gateway:  # the storage process has checked the same installation
        check_quic(credentials)
    keyring = Keyring(credentials, runtime.wall_ms, peers)
    sockets = await open_sockets(listen) if listen else NetworkSockets([], [])
    with closing(sockets):
        async with trio.open_nursery() as nursery:
            # The id of a gateway is odd, so that it is never 0, which stands for a storage process.
            gateway = (runtime.rng.getrandbits(64) | 1) if is_gateway else 0
            transport = PeerTransport(
                keyring, nursery, runtime.emit, peers, prefer, gateway, timeout_seconds
            )
            transport.start(sockets, runtime.rng)
            try:
                yield transport
            finally:
                transport.close()
                nursery.cancel_scope.cancel()
