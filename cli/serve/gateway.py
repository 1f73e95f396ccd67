"""Runs a gateway: a stateless process that serves S3 clients alongside its node's storage process (ADR 24)."""

import signal
import socket
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack
from functools import partial

import msgspec
import trio
from msgspec.structs import replace

from cli.serve.front_end import FrontEnd, load_certificate
from cli.serve.idle_memory import free_memory_when_idle
from cli.serve.log import Log, open_log
from cli.serve.runtime import SystemRuntime, tune_garbage_collector
from cli.serve.shared_state import SharedState
from cluster.admin.service import execute_in_storage
from cluster.base.ids import NodeId
from cluster.base.lookups import install_resolver
from cluster.base.supervision import Background, keep_all_running
from cluster.engine.local.file_system.file_ops import FileOps
from cluster.erasure.codec import codec_for
from cluster.layout.encoding import decode_layout
from cluster.membership.monitor import PeerChanged
from cluster.node.gateways.channel import SOCKETS_PER_GATEWAY, GatewayChannel, GatewayTransport
from cluster.node.gateways.core import GatewayCore
from cluster.node.gateways.messages import (
    AnswerChallenge,
    CheckHealth,
    FileReply,
    GatewayReport,
    GatewayRequest,
    GatewayUpdate,
    HealthCheckName,
    ListShardLinks,
    ProcessReport,
    StorageReply,
)
from cluster.node.gateways.shard_files import ShardFiles
from cluster.node.preparation import find_state_directory
from cluster.node.queries import EncodedQuery
from cluster.node.settings import core_settings
from cluster.objects.write_counts import WriteCounts
from cluster.state.config import Config, expand_drives
from cluster.transport.base import PeerDownError, TransportError
from cluster.transport.claims import CLAIMS, Claim
from cluster.transport.peer_transport import PeerTransport, open_peer_transport
from cluster.transport.tls.identity import PeerCredentials
from ext.api import Extension, connect_consumers, connect_queries
from ext.audit.recorder import Recorder
from s3.http.certificate_files import PemFiles

_PEERS_SECONDS = 5.0  # to connect to the peers that are up, one of which may just have died
_DIAL_AHEAD_SECONDS = 1.0  # after which a gateway serves without its connections for shards
_LAST_MESSAGES_SECONDS = 0.05  # time to flush one-way messages such as LEARN before exiting
_STOP_NOTICE_SECONDS = 1.0  # how long a gateway that got SIGTERM waits to hear that its node stops
# The timeouts of forwarded health checks. They are fixed, because a load balancer has its own and needs an answer.
_HEALTH_SECONDS = 3.0
_STOP_CHECK_SECONDS = 30.0
_REQUESTS = msgspec.msgpack.Decoder(GatewayUpdate | EncodedQuery)
_REPLIES = msgspec.msgpack.Decoder(StorageReply)
_FILE_REPLIES = msgspec.msgpack.Decoder(list[FileReply])
_LINKS = msgspec.msgpack.Decoder(set[tuple[NodeId, int]])
_CONFIG = msgspec.msgpack.Decoder(Config)


def run_gateway(
    config: Config,
    shared: SharedState,
    extensions: Mapping[str, Extension],
    number: int,
    sockets: list[socket.socket],
) -> None:
    """Runs a gateway until its storage process stops it or closes the channel, or until it receives SIGTERM.

    Args:
        config: The settings at the node's start. The storage process sends the current ones.
        shared: The state that the node's processes share.
        extensions: The enabled extensions, by name.
        number: The number of this gateway, starting at 1.
        sockets: The sockets of the GatewayChannel, followed by the listeners of the S3 port.
    """
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl-C reaches the storage process, too
    with open_log(
        as_json=config.log_format == "json", requests=config.log_requests, gateway=number
    ) as log:
        trio.run(lambda: _Gateway(shared, extensions, number, sockets, log).run())


class _Gateway:
    """The running gateway."""

    def __init__(
        self,
        shared: SharedState,
        extensions: Mapping[str, Extension],
        number: int,
        sockets: Sequence[socket.socket],
        log: Log,
    ) -> None:
        self._shared = shared
        self._number = number
        self._log = log
        self._extensions = extensions
        self._events = connect_consumers(log, extensions.values())
        self._runtime = SystemRuntime(self._emit, shared.boot_ns)
        self._recorder = Recorder(log, self._events, self._runtime)
        log.on_event = self._recorder.add_log_event
        self._channel = GatewayChannel(sockets[:SOCKETS_PER_GATEWAY], is_gateway=True)
        self._listeners = [
            trio.SocketListener(trio.socket.from_stdlib_socket(sock))
            for sock in sockets[SOCKETS_PER_GATEWAY:]
        ]
        self._has_update = trio.Event()
        self._is_serving = trio.Event()
        self._updated = trio.lowlevel.ParkingLot()
        self._update: GatewayUpdate  # the latest that was applied, once `_has_update` is set
        self._core: GatewayCore  # these exist once `_is_serving` is set
        self._files: ShardFiles
        self._front_end: FrontEnd
        self._network: PeerTransport | None = None
        self._has_reached_peers = False

    async def run(self) -> None:
        """See run_gateway."""
        install_resolver()
        async with trio.open_nursery() as nursery:

            async def follow_storage() -> None:
                await self._channel.run(_REQUESTS, self._answer, self._emit)
                nursery.cancel_scope.cancel()

            nursery.start_soon(follow_storage)
            await self._has_update.wait()
            await self._serve()
            nursery.cancel_scope.cancel()

    async def _serve(self) -> None:
        """Opens this process's view of the store, and serves clients until it is stopped."""
        process = self._update.process
        config = _CONFIG.decode(process.config)
        transport = GatewayTransport(self._update.node.node, self._channel)
        self._log.configure(config)
        self._recorder.configure(config)
        self._runtime.clock_error_ms = process.clock_error_ms
        async with AsyncExitStack() as stack:
            stack.callback(self._recorder.close)
            signals = stack.enter_context(trio.open_signal_receiver(signal.SIGTERM))
            nursery = await stack.enter_async_context(trio.open_nursery())
            stack.callback(nursery.cancel_scope.cancel)
            self._make_core(config, transport, nursery)
            # Only a member of a cluster has credentials, and peers to connect to.
            if process.credentials is not None:
                network = self._open_network(config, _peer_credentials(*process.credentials))
                transport.network = self._network = await stack.enter_async_context(network)
                self._network.use_claims(self._claim)
            await self._apply(self._update)
            nursery.start_soon(keep_all_running, self._list_services(), self._emit)
            self._front_end = self._make_front_end(config, process.s3_certificate)
            self._front_end.take_clients(is_wanted=False)
            tune_garbage_collector()
            await self._core.wait_for_peers(_PEERS_SECONDS)
            await self._prepare_for_shards()
            nursery.start_soon(self._stop_at, signals)
            async with self._front_end.running_extensions(), trio.open_nursery() as clients:
                await clients.start(self._front_end.serve, self._listeners)
                self._is_serving.set()
            await self._wait_for_drain()
            await trio.sleep(_LAST_MESSAGES_SECONDS)

    async def _prepare_for_shards(self) -> None:
        """Loads the erasure code and dials the connections for shards, so that no client has to wait for either."""
        code = self._core.layout.code
        codec_for(code.k, code.m)
        if self._network is None:
            return
        with trio.move_on_after(_DIAL_AHEAD_SECONDS):
            async with trio.open_nursery() as dials:
                for peer, shards in self._core.count_shards_by_peer().items():
                    dials.start_soon(self._network.dial_ahead, peer, shards)

    def _make_core(
        self, config: Config, transport: GatewayTransport, nursery: trio.Nursery
    ) -> None:
        """Sets `_files` and `_core`, and lets the core answer the queries of the storage process."""
        state = self._update.node
        self._files = ShardFiles(
            decode_layout(state.layout).origin,
            partial(self._channel.ask, replies=_FILE_REPLIES),
            Background(nursery, self._emit),
            FileOps(),
            config.drive_timeout_seconds,
        )
        settings = core_settings(
            self._shared.for_process(config),
            self._shared.write_locks,
            is_restart=self._update.process.is_restart,
        )
        self._core = GatewayCore(
            state,
            transport=transport,
            runtime=self._runtime,
            nursery=nursery,
            settings=settings,
            writes=WriteCounts(state.node, self._shared.write_counters),
            files=self._files,
        )
        self._recorder.connect(
            self._core, find_state_directory(config, expand_drives(config.drives))
        )
        connect_queries(self._core, self._extensions.values())

    def _open_network(
        self, config: Config, credentials: PeerCredentials
    ) -> AbstractAsyncContextManager[PeerTransport]:
        return open_peer_transport(
            credentials,
            self._runtime,
            "",
            self._core.addresses,
            config.transport,
            timeout_seconds=config.peer_timeout_seconds,
            is_gateway=True,
        )

    def _list_services(self) -> dict[str, Callable[[], Awaitable[None]]]:
        """Returns the background tasks of this process, by their names in the log."""
        core = self._core
        services: dict[str, Callable[[], Awaitable[None]]] = {
            "store": core.run,
            "idle memory": lambda: free_memory_when_idle(
                core.drop_caches, lambda: len(core.layout.nodes)
            ),
        }
        if self._network is not None:
            services["shards of other nodes"] = partial(
                self._network.serve_handed_over,
                self._channel.handover,
                core.server.handle,
                self._list_links,
            )
        return services

    def _make_front_end(self, config: Config, certificate: PemFiles | None) -> FrontEnd:
        """`certificate` is that of the storage process, which is used if the files cannot be loaded now."""
        return FrontEnd(
            config,
            self._core,
            health=_ForwardedHealth(self._ask, self._core),
            refusal=lambda: self._update.process.refusal,
            certificate=load_certificate(config, self._runtime, certificate),
            runtime=self._runtime,
            log=self._log,
            shared=self._shared,
            extensions=self._extensions.values(),
            number=self._number,
            execute=partial(execute_in_storage, self._ask),
        )

    async def _wait_for_drain(self) -> None:
        """Goes on serving the shards of other nodes for as long as this node's stop waits for their uploads."""
        # SIGTERM may have reached all processes at once.
        with trio.move_on_after(_STOP_NOTICE_SECONDS):
            while self._network is not None and not self._update.process.is_stopping:
                await self._updated.park()
        while self._update.process.is_stopping and not self._update.process.is_drained:
            await self._updated.park()

    async def _stop_at(self, signals: AsyncIterator[int]) -> None:
        async for _ in signals:
            self._front_end.stop()

    async def _answer(self, request: GatewayUpdate | EncodedQuery) -> ProcessReport | bytes:
        if isinstance(request, EncodedQuery):
            return self._core.queries.answer_encoded(request)
        return await self._answer_update(request)

    async def _answer_update(self, update: GatewayUpdate) -> ProcessReport:
        """Applies an update. The first answer tells the storage process that this gateway is running."""
        if not self._has_update.is_set():
            self._update = update
            self._has_update.set()
        await self._is_serving.wait()
        before = self._update.process
        if update.process.drive_paths != before.drive_paths:  # a drive was opened or closed
            await self._core.peers.node(self._core.me).refresh_drives()
        report = await self._apply(update)
        self._follow_demand()
        if update.process.is_stopping:
            self._front_end.stop()
        if update.process.reloads > before.reloads:
            config = _CONFIG.decode(update.process.config)
            self._log.configure(config)
            self._recorder.configure(config)
            await self._front_end.configure(config)
        is_starting = not self._has_reached_peers  # so it has no client that it could fail
        is_ready = (report.is_ready or is_starting) and not update.process.refusal
        return ProcessReport(
            view=replace(report, is_ready=is_ready),
            cpu_seconds=time.process_time(),
            is_dispensable=is_ready and self._has_nothing_left(),
        )

    def _has_nothing_left(self) -> bool:
        has_clients = self._shared.connections.for_process(self._number).own > 0
        has_dedicated = self._network is not None and self._network.serves_dedicated
        return not has_clients and not has_dedicated and self._recorder.is_settled

    def _follow_demand(self) -> None:
        """Takes clients while the node wants that, but not before this process serves them as well as the others."""
        self._has_reached_peers = self._has_reached_peers or self._core.reaches_peers()
        is_wanted = self._update.process.takes_clients and self._has_reached_peers
        self._front_end.take_clients(is_wanted=is_wanted)
        if self._network is not None:
            self._network.keeps_dedicated = is_wanted

    async def _apply(self, update: GatewayUpdate) -> GatewayReport:
        if update.node.number >= self._update.node.number:
            before = self._update.process
            process = update.process
            self._update = update
            self._runtime.clock_error_ms = process.clock_error_ms
            self._files.paths = process.drive_paths
            self._files.inject_delays(process.drive_delays)
            self._files.report_activity()
            self._updated.unpark_all()
            if self._network is not None and process.credentials is not None:
                self._network.cut_off(is_cut_off=process.is_cut_off)
                if process.credentials != before.credentials:
                    self._network.replace_credentials(_peer_credentials(*process.credentials))
        return await self._core.apply(update.node)

    async def _ask(self, request: GatewayRequest) -> StorageReply:
        try:
            return await self._channel.ask(request, _REPLIES)
        except TransportError:
            return StorageReply(ok=False, reason="the storage process of this node does not answer")

    async def _list_links(self) -> set[tuple[NodeId, int]]:
        try:
            return await self._channel.ask(ListShardLinks(), _LINKS)
        except TransportError:
            return set()

    async def _claim(self, challenge: int) -> Claim:
        reply = await self._ask(AnswerChallenge(challenge))
        if not reply.ok:
            raise PeerDownError(reply.reason)
        return CLAIMS.decode(reply.response)

    def _emit(self, event: object) -> None:
        if not isinstance(event, PeerChanged):  # the storage process logs these for the whole node
            self._events(event)


def _peer_credentials(
    certificate: bytes, key: bytes, authorities: tuple[bytes, ...]
) -> PeerCredentials:
    return PeerCredentials(certificate=certificate, key=key, authorities=authorities)


class _ForwardedHealth:
    """An s3.http.health.Health that forwards the checks to the storage process."""

    def __init__(
        self, ask: Callable[[GatewayRequest], Awaitable[StorageReply]], core: GatewayCore
    ) -> None:
        self._ask = ask
        self.describe_faults = core.describe_faults

    async def ready(self) -> tuple[bool, str]:
        """See Health."""
        return await self._check("ready")

    async def can_write(self) -> tuple[bool, str]:
        """See Health."""
        return await self._check("can_write")

    async def can_read(self) -> tuple[bool, str]:
        """See Health."""
        return await self._check("can_read")

    async def can_stop(self) -> tuple[bool, str]:
        """See Health."""
        return await self._check("can_stop", _STOP_CHECK_SECONDS)

    async def is_declared(self) -> tuple[bool, str]:
        """See Health."""
        return await self._check("is_declared")

    async def _check(
        self, name: HealthCheckName, seconds: float = _HEALTH_SECONDS
    ) -> tuple[bool, str]:
        with trio.move_on_after(seconds):
            reply = await self._ask(CheckHealth(name))
            return reply.ok, reply.reason
        return False, "the storage process of this node does not answer"
