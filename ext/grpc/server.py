"""The gRPC listener, which accepts calls, authenticates and limits them, and stops gracefully (ADR 53)."""

from collections.abc import AsyncIterator, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from functools import partial

import grpc
import msgspec
import trio
from grpc import StatusCode

from cluster.base.errors import ClusterError
from cluster.base.listening import is_loopback_host, listener_url
from cluster.base.supervision import run_isolated
from cluster.state.config import Config
from ext.grpc.calls import CallStatus, GrpcCall
from ext.grpc.exchange import GrpcExchange, decode_message, status_of_error
from ext.grpc.limits import (
    ENDED_STREAMS_FACTOR,
    MAX_ANONYMOUS_CALLS,
    MAX_CONNECTIONS,
    WINDOW_BYTES,
    GrpcLimits,
)
from ext.grpc.meters import GRPC_CALLS, GRPC_CALLS_IN_FLIGHT
from ext.grpc.objects import OBJECT_METHODS
from ext.grpc.schema import OBJECTS_SERVICE, PROTO
from ext.grpc.standard import StandardServices
from ext.identity.authenticator import Authenticator
from ext.site import ListenerSite
from s3.authorization.reauthorization import identify_again
from s3.delegation import S3Caller
from s3.errors import S3Error
from s3.http.certificate import Certificate
from s3.http.certificate_files import PemFiles
from s3.http.guard import MAX_HEAD_BYTES, HeadError
from s3.protocol.messages import BodyError, RequestHead

_MAX_MESSAGE_BYTES = (1 << 20) + (64 << 10)  # the data of a Put, and its header
_READ_BYTES = 64 << 10  # the buffer for reading from one connection
_SPARE_THREADS = 32  # for calls whose token is being checked, or that are being refused
_HOW_TO_AUTHENTICATE = (
    "Send the metadata `authorization: Bearer TOKEN` with a valid token or session. "
    "`storectl token create` makes one."
)


class GrpcListening(msgspec.Struct, frozen=True):
    """Event: the gRPC listener accepts calls, up to the number that fits the memory limit."""

    url: str
    calls: int


class GrpcListenerUnencrypted(msgspec.Struct, frozen=True):
    """Event: other machines can reach the gRPC listener without TLS."""

    address: str


class GrpcServer:
    """The listener of a storage process. Creating it opens the port, and raises OSError if that fails."""

    def __init__(self, site: ListenerSite, limits: GrpcLimits) -> None:
        config = site.config()
        self._site = site
        self._limits = limits
        self._open_calls = 0
        self._authenticator = Authenticator(site.port.core)
        self._standard = StandardServices(site, MAX_ANONYMOUS_CALLS)
        self._token = trio.lowlevel.current_trio_token()
        self._nursery: trio.Nursery | None = None  # while calls are accepted
        threads = limits.calls + MAX_ANONYMOUS_CALLS + _SPARE_THREADS
        self._threads = ThreadPoolExecutor(threads, thread_name_prefix="grpc")
        self._server = grpc.server(
            self._threads, options=_options(config, limits), maximum_concurrent_rpcs=threads
        )
        paths = [
            f"/{OBJECTS_SERVICE.full_name}/{method.name}" for method in OBJECTS_SERVICE.methods
        ]
        for path in (*paths, *self._standard.methods):
            # All methods look alike on the wire. For a unary one, the library would wait for the request before the
            # token is checked, and without a time limit.
            handler: grpc.RpcMethodHandler[bytes, bytes]
            handler = grpc.stream_stream_rpc_method_handler(partial(self._accept, path))
            _, service, name = path.split("/")
            generic = grpc.method_handlers_generic_handler(service, {name: handler})
            self._server.add_generic_rpc_handlers([generic])
        self.url = self._open_port(config)

    @asynccontextmanager
    async def serving(self) -> AsyncIterator[None]:
        """Serves during the block, and then gives the open calls s3.stop_seconds to finish."""
        site = self._site
        try:
            async with trio.open_nursery() as self._nursery:
                self._server.start()
                site.port.emit(GrpcListening(self.url, self._limits.calls))
                yield
                has_stopped = self._server.stop(site.limits().stop_seconds)
                await trio.to_thread.run_sync(has_stopped.wait, abandon_on_cancel=True)
                self._nursery.cancel_scope.cancel()
        finally:
            self._nursery = None
            self._server.stop(0)
            self._threads.shutdown(wait=False)

    def _open_port(self, config: Config) -> str:
        assert config.grpc_address is not None
        host, port = config.grpc_address
        certificate = self._site.certificate
        bound_host = host or "::"
        address = f"[{bound_host}]:{port}" if ":" in bound_host else f"{bound_host}:{port}"
        try:
            if certificate is None:
                port = self._server.add_insecure_port(address)
            else:
                port = self._server.add_secure_port(address, _credentials(certificate))
        except RuntimeError:
            raise OSError(
                f"cannot listen at {config.grpc_listen} (grpc.listen): the port is in use, or the "
                "address is not one of this machine"
            ) from None
        if certificate is None and not (is_loopback_host(host) or config.trusted_proxies):
            self._site.port.emit(GrpcListenerUnencrypted(config.grpc_listen))
        return listener_url(host, port, is_secure=certificate is not None)

    def _accept(
        self, path: str, requests: Iterator[bytes], context: grpc.ServicerContext
    ) -> Iterator[bytes]:
        """Hands a call over to Trio. It runs on the thread of that call."""
        call = GrpcCall(context, self._token)
        self._token.run_sync_soon(self._start, path, call)
        return call.perform(requests)

    def _start(self, path: str, call: GrpcCall) -> None:
        if self._nursery is None:
            call.finish(CallStatus(StatusCode.UNAVAILABLE, "This node is stopping."))
        else:
            self._nursery.start_soon(self._run, path, call)

    async def _run(self, path: str, call: GrpcCall) -> None:
        status = CallStatus(StatusCode.CANCELLED)

        async def answer() -> None:
            nonlocal status
            status = await self._answer(path, call)

        try:
            if not await run_isolated(answer, task=f"gRPC call {path}", emit=self._site.port.emit):
                status = status_of_error(S3Error("InternalError"))
        finally:
            code = StatusCode.CANCELLED if call.has_ended else status.code
            GRPC_CALLS.add(1, (path[1:], code.name))
            call.finish(status)

    async def _answer(self, path: str, call: GrpcCall) -> CallStatus:
        try:
            if path in self._standard.methods:
                return await self._standard.answer(path, call)
            return await self._answer_objects(path.rpartition("/")[2], call)
        except S3Error as error:
            return status_of_error(error)
        except HeadError as error:
            return CallStatus(StatusCode.INVALID_ARGUMENT, str(error))
        except ClusterError:  # its message may name nodes and paths
            return status_of_error(S3Error("ServiceUnavailable"))
        except BodyError:
            return CallStatus(StatusCode.CANCELLED)

    async def _answer_objects(self, name: str, call: GrpcCall) -> CallStatus:
        exchange = await self._authenticate(call)
        if self._open_calls >= self._limits.calls:
            message = (
                f"This node serves {self._limits.calls} calls already, which is all that grpc.max_calls and its "
                "memory limit allow."
            )
            return CallStatus(StatusCode.RESOURCE_EXHAUSTED, message)
        self._count_open(1)
        try:
            kind = getattr(PROTO, OBJECTS_SERVICE.methods_by_name[name].input_type.name)
            data = await call.receive(exchange.limits.upload_pause_seconds)
            response = await OBJECT_METHODS[name](exchange, decode_message(kind, data))
            if response is not None:
                await exchange.send(response)
        finally:
            self._count_open(-1)
        return CallStatus()

    def _count_open(self, change: int) -> None:
        self._open_calls += change
        GRPC_CALLS_IN_FLIGHT.set(self._open_calls)

    async def _authenticate(self, call: GrpcCall) -> GrpcExchange:
        """Checks the token before any message is read. Raises S3Error, HeadError or ClusterError."""
        site = self._site
        site.port.check_serving()
        limits = site.limits()
        s3 = site.port.find_s3()
        head = limits.proxies.resolve(
            RequestHead(
                method="POST",
                path=b"/",
                query=b"",
                headers=call.headers,
                remote=call.remote,
                scheme="http" if site.certificate is None else "https",
            )
        )
        scheme, _, bearer = (call.headers.get(b"authorization") or "").partition(" ")
        credential = await self._authenticator.find_bearer(bearer.strip())
        if credential is None or scheme.lower() != "bearer":
            error = S3Error("InvalidToken", _HOW_TO_AUTHENTICATE)
            s3.record_refusal(head.remote, error)
            raise error
        caller = S3Caller(
            identify=partial(identify_again, site.port.credentials, credential),
            remote=head.remote,
            is_secure=head.scheme == "https",
            is_relayed=head.is_relayed,
        )
        return GrpcExchange(
            call=call,
            s3=s3,
            caller=caller,
            session_token=credential.token,
            limits=limits,
            is_stopping=site.is_stopping,
        )


def _options(config: Config, limits: GrpcLimits) -> list[tuple[str, int]]:
    """Returns the channel arguments, which grpc/impl/channel_arg_names.h describes."""
    return [
        ("grpc.so_reuseport", 0),  # a second node must not share the port unnoticed
        ("grpc.max_allowed_incoming_connections", MAX_CONNECTIONS),
        ("grpc.max_concurrent_streams", limits.streams),
        # Without it, the library refuses a call that replaces one which has ended, but is not freed yet.
        ("grpc.http2.max_deallocating_streams", ENDED_STREAMS_FACTOR * limits.streams),
        ("grpc.server_handshake_timeout_ms", _milliseconds(config.head_seconds)),
        ("grpc.max_connection_idle_ms", _milliseconds(config.idle_seconds)),
        ("grpc.keepalive_time_ms", _milliseconds(config.idle_seconds)),
        ("grpc.max_metadata_size", MAX_HEAD_BYTES),
        ("grpc.max_receive_message_length", _MAX_MESSAGE_BYTES),
        # A fixed window, because the library would otherwise let it grow with the speed of the network.
        ("grpc.http2.bdp_probe", 0),
        ("grpc.http2.lookahead_bytes", WINDOW_BYTES),
        ("grpc.experimental.tcp_max_read_buffer_size", _READ_BYTES),
        ("grpc.compression_enabled_algorithms_bitset", 1),  # none
    ]


def _milliseconds(seconds: float) -> int:
    return min(int(seconds * 1000), 2**31 - 1)


def _credentials(certificate: Certificate) -> grpc.ServerCredentials:
    """Returns credentials that follow the certificate of the S3 port when it is reloaded."""
    in_use: PemFiles | None = None

    def fetch_if_changed() -> grpc.ServerCertificateConfiguration | None:
        nonlocal in_use
        pem = certificate.pem
        if pem == in_use:
            return None
        in_use = pem
        chain, key = pem
        return grpc.ssl_server_certificate_configuration([(key, chain)])

    initial = fetch_if_changed()
    assert initial is not None
    return grpc.dynamic_ssl_server_credentials(initial, fetch_if_changed)  # type: ignore[arg-type]  # None keeps it
