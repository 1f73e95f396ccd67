"""Connects to a peer. RPCs prefer QUIC and shards prefer TCP with TLS 1.3; each falls back to the other protocol."""

import socket
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from typing import Literal

import trio
from trio.abc import Stream

from cluster.base.ids import NodeId
from cluster.base.lookups import is_temporary_lookup_failure
from cluster.base.supervision import Background
from cluster.base.timeouts import move_on_after_waiting
from cluster.transport.base import (
    PREFERRED_MEDIUM,
    Medium,
    NoAnswerError,
    PeerDownError,
    PeerRefusedError,
    Traffic,
    WrongCertificateError,
)
from cluster.transport.claims import MUST_CLAIM, Claim, MakeClaim, answer_challenge, receive_claim
from cluster.transport.dedicated.handover import DEDICATED_SERVER_NAME
from cluster.transport.dedicated.stream import DedicatedStream
from cluster.transport.greeting import (
    GREETING_SECONDS,
    MAX_GREETING_SECONDS,
    Hello,
    receive_answer,
    send_hello,
)
from cluster.transport.mux.link import MuxLink, OnStream
from cluster.transport.mux.pipe import SocketPipe
from cluster.transport.quic.dial import dial_quic, find_path
from cluster.transport.tls.identity import IdentityError, ValidityError
from cluster.transport.tls.keyring import Keyring
from cluster.transport.tls.stream import TlsStream

DIAL_SECONDS = 2.0  # until the first answer; the handshake may then take longer
_PROBE_SECONDS = 5.0  # a node that answers later is judged by the commits of its drives instead
_INQUIRER = 2  # as Hello.gateway, so that the peer sends no RPCs; those of gateways are odd
_NO_LOOKUP = socket.NI_NUMERICHOST | socket.NI_NUMERICSERV
_INVALID_NODE = NodeId(0)  # never assigned to a node
Preference = Literal["auto", "quic", "tcp"]
_Dial = Callable[[Hello, str, OnStream], Awaitable[MuxLink]]


class Dialler:
    """The client side of the TLS handshake and the greeting."""

    def __init__(
        self, keyring: Keyring, background: Background, prefer: Preference, gateway: int = 0
    ) -> None:
        """`prefer` may restrict the protocols to one. `gateway` identifies this process, as in Hello."""
        self._keyring = keyring
        self._background = background
        self._gateway = gateway
        self.make_claim: MakeClaim | None = None  # None while this process is not a member yet
        self._timeouts: dict[NodeId, float] = {}  # of peers whose last handshake took too long
        # For each address at which a member has answered, the result of its last lookup.
        self._numeric_addresses: dict[str, str] = {}
        self._protocols: dict[Medium, _Dial] = {}
        if prefer != "tcp":
            self._protocols[Medium.QUIC] = self._dial_quic
        self.may_use_tcp = prefer != "quic"
        if self.may_use_tcp:
            self._protocols[Medium.TCP] = self._dial_tcp

    async def dial(
        self,
        peer: NodeId,
        traffic: Traffic,
        address: str,
        on_stream: OnStream,
        *,
        may_fall_back: bool = True,
    ) -> tuple[MuxLink, Medium]:
        """Connects to the peer, and exchanges the greeting. Raises PeerDownError.

        A handshake that times out doubles the time for the next call, so that even a very slow peer completes one.

        It tries the protocol that the traffic prefers and then, with `may_fall_back`, the other one. The error is a
        NoAnswerError unless the peer is certainly down. `on_stream` is called with each stream that the peer opens.
        """
        hello = Hello(self._keyring.name, peer, traffic, self._gateway)
        preferred = PREFERRED_MEDIUM[traffic]
        media = [preferred] if preferred in self._protocols else []
        if may_fall_back:
            media += [medium for medium in self._protocols if medium is not preferred]
        errors = []
        is_surely_down = False
        seconds = self._timeouts.pop(peer, GREETING_SECONDS)
        for medium in media:
            dial = self._protocols[medium]
            try:
                async with move_on_after_waiting(seconds):
                    return await dial(hello, address, on_stream), medium
            except PeerRefusedError:
                raise
            except PeerDownError as error:
                errors.append(f"{medium.value}: {error}")
                # A firewall may reject UDP although the peer is running.
                if medium is Medium.TCP or not self.may_use_tcp:
                    is_surely_down = not isinstance(error, NoAnswerError)
                continue
            # mypy does not know that the timeout can end its block.
            errors.append(f"{medium.value}: no handshake in {seconds:.0f} s")  # type: ignore[unreachable]
            self._timeouts[peer] = min(2 * seconds, MAX_GREETING_SECONDS)
        error_class = PeerDownError if is_surely_down else NoAnswerError
        raise error_class("; ".join(errors))

    def reset_timeout(self, peer: NodeId) -> None:
        """Forgets the handshakes that have timed out, because the peer is down rather than slow."""
        self._timeouts.pop(peer, None)

    async def dial_dedicated(
        self, peer: NodeId, address: str, on_end: Callable[[DedicatedStream], None]
    ) -> DedicatedStream | None:
        """Opens a dedicated connection, or returns None if that fails. See DedicatedStream for `on_end`."""
        hello = Hello(self._keyring.name, peer, Traffic.SHARDS, self._gateway, is_dedicated=True)
        # Uploads wait for this connection, so it goes to the address that the last lookup has given.
        numeric = self._numeric_addresses.get(address, address)
        with trio.move_on_after(MAX_GREETING_SECONDS), suppress(PeerDownError):
            tcp, tls = await self._connect_tcp(hello, address, via=numeric)
            return DedicatedStream(tcp, tls, on_end)
        self._numeric_addresses.pop(address, None)
        return None

    async def ask(self, peer: NodeId, address: str, challenge: int) -> Claim | None:
        """Asks the node at an address whether it was given `challenge`. Returns its claim, or None without an answer.

        It waits for at most five seconds, and uses TCP, on which a closed port is known at once.
        """
        hello = Hello(self._keyring.name, peer, Traffic.CALLS, question=challenge)
        claim = None
        with suppress(PeerDownError):
            async with move_on_after_waiting(_PROBE_SECONDS):
                _, stream = await self._connect_tcp(hello, address)
                async with _closing_on_error(stream):
                    claim = await receive_claim(stream)
                await trio.aclose_forcefully(stream)
        return claim

    async def inquire(self, peer: NodeId, address: str, make_claim: MakeClaim) -> str:
        """Returns why the peer would refuse this process, or "" if it would accept it or does not answer."""
        hello = Hello(self._keyring.name, peer, Traffic.CALLS, _INQUIRER)
        try:
            _, stream = await self._connect_tcp(hello, address, make_claim)
        except PeerDownError as error:
            return error.quoted if isinstance(error, PeerRefusedError) else ""
        await trio.aclose_forcefully(stream)
        return ""

    async def _dial_tcp(self, hello: Hello, address: str, on_stream: OnStream) -> MuxLink:
        """Returns a multiplexed connection over TCP, after the greeting. Raises PeerDownError."""
        tcp, tls = await self._connect_tcp(hello, address)
        return MuxLink(SocketPipe(tcp, tls), on_stream, dialled=True)

    async def _connect_tcp(
        self, hello: Hello, address: str, make_claim: MakeClaim | None = None, *, via: str = ""
    ) -> tuple[trio.SocketStream, TlsStream]:
        """Connects by TCP, and completes the TLS handshake and the greeting. Raises PeerDownError.

        `via` is a numeric form of the address, which saves a lookup. `make_claim` answers a challenge in place of the
        dialler's own function.
        """
        host, port = split_address(via or address)
        try:
            tcp = await _reach(trio.open_tcp_stream, host, port)
        except OSError as error:
            kind = NoAnswerError if is_temporary_lookup_failure(error) else PeerDownError
            raise kind(f"{address}: {error}") from error
        name = DEDICATED_SERVER_NAME if hello.is_dedicated else None
        stream = TlsStream(tcp, self._keyring.client_context, server_name=name)
        async with _closing_on_error(stream):
            await stream.do_handshake()
            await self._check_and_greet(stream, stream.peer_certificate, hello, address, make_claim)
        with suppress(OSError):  # the peer has hung up
            numeric_host, _ = socket.getnameinfo(tcp.socket.getpeername(), _NO_LOOKUP)
            self._numeric_addresses[address] = f"[{numeric_host}]:{port}"
        return tcp, stream

    async def _dial_quic(self, hello: Hello, address: str, on_stream: OnStream) -> MuxLink:
        """Returns a multiplexed connection over QUIC, after the greeting. Raises PeerDownError."""
        host, port = split_address(address)
        path = await _reach(find_path, host, port)
        link = await dial_quic(self._keyring.credentials, path, self._background)
        try:
            await self._check_and_greet(link, link.core.peer_certificate, hello, address)
        except (trio.BrokenResourceError, trio.ClosedResourceError) as error:
            link.close("the handshake failed")
            raise PeerDownError(f"the handshake failed: {error}") from error
        except BaseException as error:
            link.close(f"the connection was aborted: {error}")
            raise
        return MuxLink(link, on_stream, dialled=True)

    async def _check_and_greet(
        self,
        stream: Stream,
        certificate: bytes | None,
        hello: Hello,
        address: str,
        make_claim: MakeClaim | None = None,
    ) -> None:
        """Verifies the server's identity and sends the Hello. Raises PeerRefusedError if either side refuses."""
        try:
            name = self._keyring.verify(certificate)
        except ValidityError as error:
            # Send a Hello that the peer is certain to refuse, only to learn its wall clock from the answer.
            answer = await send_hello(stream, Hello(hello.caller, _INVALID_NODE, hello.traffic))
            wall_ms = answer.wall_ms if error.name.node == hello.called else None
            raise PeerRefusedError(f"at {address} {error}", wall_ms) from error
        except IdentityError as error:
            reason = f"the server at {address} is still joining, or is not a member: {error}"
            raise WrongCertificateError(reason) from error
        if name.node != hello.called:
            raise PeerRefusedError(f"the server at {address} is node {name.node}")
        answer = await send_hello(stream, hello)
        make_claim = make_claim or self.make_claim
        if answer.refusal == MUST_CLAIM and make_claim is not None:
            await answer_challenge(stream, make_claim)
            answer = await receive_answer(stream)
        if answer.refusal:
            reason = f"node {hello.called} refuses this node: {answer.refusal}"
            raise PeerRefusedError(reason, answer.wall_ms, quoted=answer.refusal)


async def is_running_at(keyring: Keyring, address: str) -> bool:
    """Returns whether another process with this node's identity answers at the address, within five seconds.

    Call it before this process listens. It uses TCP, on which every peer port listens, because a closed port is then
    known at once. The other process is greeted, so that it can report the copy.
    """
    is_found = False
    with suppress(PeerDownError, IdentityError, OSError):
        async with move_on_after_waiting(_PROBE_SECONDS):
            tcp = await _reach(trio.open_tcp_stream, *split_address(address))
            stream = TlsStream(tcp, keyring.client_context)
            async with _closing_on_error(stream):
                await stream.do_handshake()
                is_found = keyring.verify(stream.peer_certificate) == keyring.name
                if is_found:
                    await send_hello(stream, Hello(keyring.name, keyring.name.node, Traffic.CALLS))
            await trio.aclose_forcefully(stream)
    return is_found


async def _reach[T](connect: Callable[[str, int], Awaitable[T]], host: str, port: int) -> T:
    """Calls `connect`, and raises PeerDownError if the address does not answer in time."""
    async with move_on_after_waiting(DIAL_SECONDS):
        return await connect(host, port)
    raise NoAnswerError(f"no answer in {DIAL_SECONDS:.0f} s")


@asynccontextmanager
async def _closing_on_error(stream: Stream) -> AsyncIterator[None]:
    """Closes the stream if the block fails, and converts stream and TLS errors to PeerDownError."""
    try:
        yield
    except (trio.BrokenResourceError, trio.ClosedResourceError, ssl.SSLError) as error:
        await trio.aclose_forcefully(stream)
        cause = error.__cause__ or error
        reason = f"the handshake failed: {cause}"
        if isinstance(cause, ssl.SSLCertVerificationError):
            raise WrongCertificateError(reason) from error
        kind = PeerDownError if isinstance(error, ssl.SSLError) else NoAnswerError
        raise kind(reason) from error
    except BaseException:
        await trio.aclose_forcefully(stream)  # noqa: ASYNC102 - does not block
        raise


def split_address(address: str) -> tuple[str, int]:
    """Parses `host:port`, where an IPv6 host is in brackets. Raises PeerDownError if the address is malformed."""
    host, colon, port = address.rpartition(":")
    if not colon or not port.isdecimal() or int(port) > 65535:
        raise PeerDownError(f"{address!r} is not an address of the form host:port")
    return host.removeprefix("[").removesuffix("]"), int(port)
