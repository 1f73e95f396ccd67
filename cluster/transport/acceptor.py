"""Accepts peer connections over QUIC and over TCP with TLS 1.3, and authenticates them before serving any stream."""

import ssl
from collections import deque
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial

import trio
from trio.abc import Stream

from cluster.base.ids import NodeId
from cluster.base.supervision import Background
from cluster.base.timeouts import move_on_after_waiting
from cluster.transport.base import Medium, PeerDirectory, TransportError
from cluster.transport.claims import (
    A_COPY,
    CLAIMS,
    AskNode,
    Claimant,
    ClaimJudge,
    CopyError,
    challenge_client,
    send_claim,
)
from cluster.transport.dedicated.handover import SocketHandover, announces_dedicated
from cluster.transport.dedicated.pool import MAX_ACCEPTED
from cluster.transport.dedicated.stream import DedicatedStream
from cluster.transport.greeting import (
    GREETING_SECONDS,
    MAX_GREETING_SECONDS,
    GreetingError,
    Hello,
    answer,
    read_hello,
)
from cluster.transport.join_channel import JOINING_SECONDS, MAX_JOINING, JoinHandler, serve_joining
from cluster.transport.mux.link import MuxLink, OnStream
from cluster.transport.mux.pipe import Pipe, SocketPipe
from cluster.transport.quic.link import QuicLink
from cluster.transport.slots import MAX_HANDSHAKES, FairSlots
from cluster.transport.tls.contexts import JOIN_ALPN, PEER_ALPN
from cluster.transport.tls.identity import IdentityError, PeerName, ValidityError
from cluster.transport.tls.keyring import Keyring
from cluster.transport.tls.stream import TlsStream

_REFUSAL_SECONDS = 1.0  # time for a refused client to read the reason

_RunLink = Callable[[MuxLink, Hello, Claimant | None, Medium, str], Awaitable[None]]
_Verified = PeerName | ValidityError  # the result of verifying a client certificate
_CLIENT_ERRORS = (
    IdentityError,
    GreetingError,
    TransportError,
    ssl.SSLError,
    trio.BrokenResourceError,
    trio.ClosedResourceError,
)


class PeerAcceptor:
    """The server side of the TLS handshake and the greeting."""

    def __init__(
        self,
        keyring: Keyring,
        background: Background,
        *,
        peers: PeerDirectory,
        ask: AskNode,
        on_stream: Callable[[NodeId], OnStream],
        run_link: _RunLink,
        run_dedicated: Callable[[DedicatedStream, Hello], Awaitable[None]],
        is_gateway: bool,
    ) -> None:
        """Creates the acceptor.

        `run_link` and `run_dedicated` run an accepted connection until it ends. `on_stream` returns the callback for
        the streams that a given peer opens.
        """
        self._keyring = keyring
        self._background = background
        self._ask = ask
        self._peers = peers
        self._on_stream = on_stream
        self._run_link = run_link
        self._run_dedicated = run_dedicated
        self._dedicated_count = 0
        self._handshakes = FairSlots(MAX_HANDSHAKES, trio.CancelScope.cancel)
        self._joins = FairSlots(MAX_JOINING, trio.CancelScope.cancel)
        self.join_handler: JoinHandler | None = None  # None while the join server is not running
        self._is_gateway = is_gateway
        self.gateways: deque[SocketHandover] = deque()  # they take dedicated connections in turn
        self.judge: ClaimJudge | None = None  # None while this process is not a member yet

    # -- QUIC

    def accept_quic(self, link: QuicLink, on_accepted: Callable[[], None]) -> None:
        """Serves a QUIC connection whose handshake has begun, in the background. See QuicListener."""
        self._background.start_soon(self._serve_quic, link, on_accepted)

    async def _serve_quic(self, link: QuicLink, on_accepted: Callable[[], None]) -> None:
        """Completes the handshake and the greeting of a QUIC connection, and then serves it until it ends.

        `on_accepted` frees the connection's handshake slot. A client that fails or is too slow is disconnected.
        """
        hello = None
        holder = None
        try:
            async with move_on_after_waiting(GREETING_SECONDS):
                await link.wait_established()
            if link.is_established:
                with trio.move_on_after(MAX_GREETING_SECONDS):
                    verified = self._identify(link.core.peer_certificate, link.address[0])
                    hello, holder = await self._answer_greeting(link, verified, link.address[0])
        except _CLIENT_ERRORS as error:
            link.close(str(error))
        if hello is None:
            link.close("the greeting took too long")
        elif hello.is_dedicated or hello.question is not None:
            link.close("a dedicated connection or a question must use TCP")
        else:
            on_accepted()
            await self._serve_peer(link, hello, holder, Medium.QUIC, join_address(*link.address))

    # -- TCP

    async def serve_tcp(self, tcp: trio.SocketStream) -> None:
        """Serves a TCP connection until it ends.

        The handshake and the greeting show what it is for: it is a dedicated connection, a multiplexed one, a question
        about a challenge, or the channel of a node that wants to join. A dedicated one may be passed to a gateway
        instead.
        """
        try:
            host, port = tcp.socket.getpeername()[:2]
        except OSError:
            return  # the client has already disconnected
        if not self._handshakes.admits(host):
            return
        stream = TlsStream(tcp, self._keyring.server_context, server_side=True)
        protocol = None
        hello = None  # stays None unless a peer is accepted
        holder = None
        with _in_slot(self._handshakes, host, MAX_GREETING_SECONDS):
            async with move_on_after_waiting(GREETING_SECONDS):  # the client may be a stranger
                is_for_gateway = self.gateways and await announces_dedicated(tcp)
                if is_for_gateway and self._hand_over(tcp):
                    return
                await stream.do_handshake()
                protocol = stream.protocol
            if protocol == PEER_ALPN:
                verified = self._identify(stream.peer_certificate, host)
                hello, holder = await self._answer_greeting(stream, verified, host)
        if hello is not None and hello.is_dedicated:
            self._dedicated_count += 1
            try:
                await self._run_dedicated(DedicatedStream(tcp, stream, lambda _: None), hello)
            finally:
                self._dedicated_count -= 1
        elif hello is not None and hello.question is None:
            pipe = SocketPipe(tcp, stream)
            await self._serve_peer(pipe, hello, holder, Medium.TCP, join_address(host, port))
        elif protocol == JOIN_ALPN and self.join_handler is not None and self._joins.admits(host):
            with _in_slot(self._joins, host, JOINING_SECONDS):
                await serve_joining(stream, self._keyring.credentials.issuer, self.join_handler)

    def _hand_over(self, tcp: trio.SocketStream) -> bool:
        """Passes the connection to the next gateway that can take it, and returns whether there was one."""
        self.gateways.rotate()
        return any(gateway.send(tcp) for gateway in self.gateways)

    # -- common

    async def _serve_peer(
        self, pipe: Pipe, hello: Hello, holder: Claimant | None, medium: Medium, address: str
    ) -> None:
        """Runs a multiplexer on an authenticated connection until it ends. `holder` is the result of the challenge."""
        link = MuxLink(pipe, self._on_stream(hello.caller.node), dialled=False)
        await self._run_link(link, hello, holder, medium, address)

    def _identify(self, certificate_untrusted: bytes | None, host: str) -> _Verified:
        """Verifies the certificate of a client at `host`, and returns the node's name.

        A ValidityError is returned instead of raised, so that it can be reported to the client. Any other IdentityError
        is raised.
        """
        try:
            name = self._keyring.verify(certificate_untrusted)
        except ValidityError as error:
            return error
        if self.judge is not None and self._peers.why_refused(name.node):
            self.judge.note_stranger(name.node, host)
        return name

    async def _answer_greeting(
        self, stream: Stream, verified: _Verified, host: str
    ) -> tuple[Hello, Claimant | None]:
        """Receives and answers the Hello. Returns it, and the client's process if that has passed a challenge.

        `verified` is the result of `_identify`, and `host` is the client's IP address. If the client is refused, this
        sends it the reason and raises GreetingError.
        """
        try:
            hello = await read_hello(stream)
            self._check_caller(hello, verified, host)
            holder = await self._challenge(stream, hello, host)
        except GreetingError as error:
            await answer(stream, self._keyring.wall_ms(), str(error))
            with trio.move_on_after(_REFUSAL_SECONDS):
                # Wait for the client to close first, because closing a QUIC connection discards unsent data.
                await stream.receive_some(1)
            await stream.aclose()
            raise
        await answer(stream, self._keyring.wall_ms())
        if hello.question is not None and self.judge is not None:
            await send_claim(stream, self.judge.answer(hello.caller.node, hello.question))
        return hello, holder

    async def _challenge(self, stream: Stream, hello: Hello, host: str) -> Claimant | None:
        """Makes the client show that it is not a copy of its node, and returns its process. Raises GreetingError.

        Nothing is asked, and the result is None, if this node has no judge yet or the client only has a question. A
        dedicated connection is exempt as well, because it lasts only as long as the client's connection for shards.
        """
        judge = self.judge
        is_exempt = hello.is_dedicated or hello.question is not None
        if judge is None or is_exempt:
            return None
        if isinstance(stream, QuicLink):
            stream.max_greeting += CLAIMS.max_bytes
        challenge = partial(challenge_client, stream, self._keyring.wall_ms())
        try:
            return await judge.admit(hello.caller.node, host, challenge, self._ask)
        except CopyError as error:
            raise GreetingError(str(error)) from error

    def _check_caller(self, hello: Hello, verified: _Verified, host: str) -> None:
        """Raises GreetingError unless the Hello matches the client's certificate, and this process may serve it."""
        me = self._keyring.name
        caller = hello.caller
        if caller.cluster != me.cluster:
            raise GreetingError(
                f"it belongs to cluster {caller.cluster.hex()}, this node to {me.cluster.hex()}"
            )
        if isinstance(verified, ValidityError):
            raise GreetingError(str(verified))
        if caller != verified:
            raise GreetingError(
                f"it claims to be node {caller.node}, but has the certificate of node {verified.node}"
            )
        if hello.called != me.node:
            raise GreetingError(f"this is node {me.node}")
        if self._is_gateway and (not hello.is_dedicated or hello.question is not None):
            raise GreetingError(
                "it has announced a dedicated connection, but asks for another kind"
            )
        if hello.question is not None:
            return  # it may come from a member that this node does not know yet
        if caller == me and not hello.gateway:
            if self.judge is not None:
                self.judge.note_probe(host)
            raise GreetingError(f"{A_COPY} of this node")
        if refusal := self._peers.why_refused(caller.node):
            raise GreetingError(refusal)
        if hello.is_dedicated and self._dedicated_count >= MAX_ACCEPTED:
            raise GreetingError("it has too many dedicated connections")


@contextmanager
def _in_slot(slots: FairSlots[trio.CancelScope], host: str, seconds: float) -> Iterator[None]:
    """Holds a slot while the block runs.

    Eviction and the timeout cancel the block. Errors that a client can cause are suppressed.
    """
    with trio.move_on_after(seconds) as scope, suppress(*_CLIENT_ERRORS):
        slots.acquire(host, scope)
        try:
            yield
        finally:
            slots.release(scope)


def join_address(host: str, port: int) -> str:
    """Formats `host:port`, with brackets around an IPv6 host."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
