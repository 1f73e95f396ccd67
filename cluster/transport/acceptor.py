"""Accepts peers over QUIC, TCP with TLS 1.3, or a unix socket. Callers are identified before anything is served."""

import ssl
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress

import trio
from trio.abc import Stream

from cluster.base.ids import NodeId
from cluster.base.supervision import Background
from cluster.layout.document import NOT_A_MEMBER
from cluster.transport.base import Medium, PeerDownError
from cluster.transport.greeting import GreetingError, Hello, answer, hear_hello
from cluster.transport.join_channel import MAX_JOINING, JoinHandler, serve_joining
from cluster.transport.mux.link import MuxLink, OnStream
from cluster.transport.mux.pipe import Pipe, SocketPipe
from cluster.transport.quic.link import QuicLink
from cluster.transport.tls.contexts import JOIN_ALPN, PEER_ALPN
from cluster.transport.tls.identity import IdentityError, PeerName, ValidityError
from cluster.transport.tls.keyring import Keyring
from cluster.transport.tls.stream import TlsStream
from cluster.transport.unix import is_same_user

GREETING_SECONDS = 5.0  # from the first byte until the caller is known
_REFUSAL_SECONDS = 1.0  # for a caller to read why it is refused
MAX_GREETINGS = 128  # under way over TCP
MAX_OF_ADDRESS = 256  # connections over TCP; a machine may run many nodes

Keep = Callable[[MuxLink, Hello, Medium, str], Awaitable[None]]
# What a caller's certificate has shown. None: it has none, and the machine vouches for it.
_Proof = PeerName | ValidityError | None
_TURNED_AWAY = (
    IdentityError, GreetingError, PeerDownError, ssl.SSLError, trio.BrokenResourceError, trio.ClosedResourceError,
)  # fmt: skip


class Reception:
    """Greets callers, and hands their connections on."""

    def __init__(
        self,
        keyring: Keyring,
        background: Background,
        *,
        is_member: Callable[[NodeId], bool],
        why_refused: Callable[[NodeId], str],
        on_stream: Callable[[NodeId], OnStream],
        keep: Keep,
    ) -> None:
        """`keep` runs a connection until it ends; `on_stream` returns the function that gets a peer's streams."""
        self._keyring, self._background = keyring, background
        self._is_member, self._on_stream, self._keep = is_member, on_stream, keep
        self._why_refused = why_refused
        self._greetings = self._joining = 0
        self._of_address: Counter[str] = Counter()
        self.join_handler: JoinHandler | None = None  # None: nobody may join here

    # -- QUIC

    def accept_quic(self, link: QuicLink) -> None:
        """Accepts a QUIC connection whose handshake has begun."""
        self._background.start_soon(self._serve_quic, link)

    async def _serve_quic(self, link: QuicLink) -> None:
        greeted = None
        try:
            with trio.move_on_after(GREETING_SECONDS):
                greeted = await self._greet_quic(link)
        except _TURNED_AWAY as error:
            link.close(str(error))
        if greeted is None:
            link.close("the greeting took too long")
        else:
            await self._keep(*greeted, Medium.QUIC, join_address(*link.address))

    async def _greet_quic(self, link: QuicLink) -> tuple[MuxLink, Hello]:
        await link.wait_established()
        hello = await self._welcome(link, self._identify(link.core.peer_certificate))
        return MuxLink(link, self._on_stream(hello.caller.node), dialled=False), hello

    # -- TCP and unix sockets

    async def serve_tcp(self, tcp: trio.SocketStream) -> None:
        """Serves a TCP connection until it ends."""
        try:
            host, port = tcp.socket.getpeername()[:2]
        except OSError:
            return  # it has gone already
        if self._greetings >= MAX_GREETINGS or self._of_address[host] >= MAX_OF_ADDRESS:
            return
        self._of_address[host] += 1
        try:
            stream = TlsStream(tcp, self._keyring.server_context, server_side=True)
            await self._serve_tls(tcp, stream, join_address(host, port))
        finally:
            self._of_address[host] -= 1
            if not self._of_address[host]:
                del self._of_address[host]

    async def serve_unix(self, stream: trio.SocketStream) -> None:
        """Serves a connection from a process of this machine until it ends."""
        if is_same_user(stream):
            await self._serve_peer(stream, SocketPipe(stream), None, Medium.UNIX, "this machine")

    async def _serve_tls(self, tcp: trio.SocketStream, stream: TlsStream, address: str) -> None:
        protocol = None
        with self._greeting():
            await stream.do_handshake()
            protocol = stream.protocol
        if protocol == JOIN_ALPN:
            await self._serve_joining(stream)
        elif protocol == PEER_ALPN:
            with suppress(IdentityError):
                proof = self._identify(stream.peer_certificate)
                await self._serve_peer(stream, SocketPipe(tcp, stream), proof, Medium.TCP, address)

    async def _serve_peer(
        self, stream: Stream, pipe: Pipe, proof: _Proof, medium: Medium, address: str
    ) -> None:
        """Greets and serves a peer."""
        hello = None
        with self._greeting():
            hello = await self._welcome(stream, proof)
        if hello is not None:
            on_stream = self._on_stream(hello.caller.node)
            await self._keep(MuxLink(pipe, on_stream, dialled=False), hello, medium, address)

    async def _serve_joining(self, stream: Stream) -> None:
        if self.join_handler is None or self._joining >= MAX_JOINING:
            return
        self._joining += 1
        try:
            await serve_joining(stream, self._keyring.credentials.issuer, self.join_handler)
        finally:
            self._joining -= 1

    # -- common

    @contextmanager
    def _greeting(self) -> Iterator[None]:
        """Bounds the time and the number of greetings, and keeps a caller's faults from this node."""
        self._greetings += 1
        try:
            with trio.move_on_after(GREETING_SECONDS), suppress(*_TURNED_AWAY):
                yield
        finally:
            self._greetings -= 1

    def _identify(self, certificate_untrusted: bytes | None) -> _Proof:
        """Checks a caller's certificate. Raises IdentityError, but a caller is told when only the dates are wrong."""
        try:
            return self._keyring.verify(certificate_untrusted)
        except ValidityError as error:
            return error

    async def _welcome(self, stream: Stream, proof: _Proof) -> Hello:
        """Answers the greeting of a caller that may be served. Others are told why not. Raises GreetingError."""
        try:
            hello = await hear_hello(stream)
            self._judge(hello, proof)
        except GreetingError as error:
            await answer(stream, self._keyring.wall_ms(), str(error))
            with trio.move_on_after(_REFUSAL_SECONDS):
                await stream.receive_some(1)  # until the caller closes: QUIC drops what is unsent
            await stream.aclose()
            raise
        await answer(stream, self._keyring.wall_ms())
        return hello

    def _judge(self, hello: Hello, proof: _Proof) -> None:
        me, caller = self._keyring.name, hello.caller
        if caller.cluster != me.cluster:
            raise GreetingError(
                f"it belongs to cluster {caller.cluster.hex()}, this node to {me.cluster.hex()}"
            )
        if isinstance(proof, ValidityError):
            raise GreetingError(str(proof))
        if proof is not None and caller != proof:
            raise GreetingError(
                f"it says that it is node {caller.node}, and proves that it is {proof.node}"
            )
        if hello.called != me.node:
            raise GreetingError(f"this is node {me.node}")
        if not self._is_member(caller.node):
            why = self._why_refused(caller.node)
            raise GreetingError(why or f"node {caller.node} {NOT_A_MEMBER}")


def join_address(host: str, port: int) -> str:
    """Makes `host:port`, with brackets around an IPv6 host."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
