"""Runs the storage process of a node: the store, the admin socket, background work, and its gateways."""

import errno
import functools
import importlib
import json
import math
import os
import random
import signal
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import ExitStack, asynccontextmanager, suppress
from pathlib import Path

import attrs
import trio

from cli.serve.front_end import (
    FrontEnd,
    client_limits,
    find_s3_dialect,
    list_s3_operations,
    load_certificate,
)
from cli.serve.gateway_pool import GatewayPool, GatewayReplaced, SupervisorClient
from cli.serve.idle_memory import free_memory_when_idle
from cli.serve.launch import Launch, describe_node
from cli.serve.log import Log, open_log
from cli.serve.operations import node_operations
from cli.serve.reloading import LiveConfig, receiving_sighup
from cli.serve.runtime import (
    SystemRuntime,
    deadline,
    tune_garbage_collector,
    waiting_tasks,
)
from cli.serve.shared_state import SharedState
from cli.serve.state_watch import StateWatch
from cli.serve.systemd import ServiceManager
from cluster.admin.handlers.settings import settings_operation
from cluster.admin.index_renewal import IndexRenewal
from cluster.admin.new_volumes import NewVolumes
from cluster.admin.redundancy import LowRedundancy, warn_of_redundancy
from cluster.admin.replaced_drives import release_replaced_drives
from cluster.admin.service import AdminService, OperationTable
from cluster.base.errors import ConfigError
from cluster.base.listening import adopt_listeners, bound_port, listener_url, open_listeners
from cluster.base.lookups import install_resolver
from cluster.base.private_socket import remove_private_socket
from cluster.base.supervision import keep_all_running
from cluster.base.wakeups import wait_for_any
from cluster.drives.drive import DriveStatus
from cluster.node.health import NodeHealth
from cluster.node.join.admission import StartOptions
from cluster.node.join.server import JoinServer
from cluster.node.preparation import find_state_directory
from cluster.node.running import IMPORTING, Node
from cluster.node.startup import open_node
from cluster.state.config import OR_ANY_PORT, Config, expand_drives
from cluster.state.directory import ENDPOINT_FILE, SOCKET
from cluster.state.late_writes import write_eventually
from cluster.state.mirror import remove_mirrored, write_mirrored
from ext.admin_api import admin_socket
from ext.api import Extension, connect_consumers, connect_queries
from ext.audit.recorder import Recorder
from ext.doctor.operation import diagnosis_operation
from ext.sharing import S3Port
from ext.snapshots.keeper import SnapshotKeeper
from s3.buckets.expirer import Expirer, ExpirySettings
from s3.delegation import DelegatedS3
from s3.http.certificate import Certificate
from s3.http.server import HttpServer, ServerSettings
from s3.operations import all_actions
from s3.protocol.messages import Handler
lazy from cli.serve.declaration import DeclarationApplier
lazy from cli.serve.declared_file import DeclaredFile
lazy from ext.admin_api.site import AdminListener

_GREETING_SECONDS = 2.0  # the greeting waits this long for the status of the drives
_STDOUT = 1
_STDERR = 2
_STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM)
_MAX_ADMIN_CONNECTIONS = 16  # concurrent connections to the admin socket
_DRIVES_SECONDS = 20.0  # time to close the drives after the last request


async def serve(
    settings: LiveConfig,
    options: StartOptions,
    shared: SharedState,
    extensions: Mapping[str, Extension],
    launch: Launch,
    supervisor: SupervisorClient | None = None,
) -> None:
    """Runs a node until SIGINT or SIGTERM. SIGHUP reloads its certificate and its reloadable settings.

    `supervisor` starts the gateways, and is None for one worker. Raises ConfigError, QuorumError, or OSError if
    the S3 address is in use.
    """
    install_resolver()
    config = settings.current
    as_json = config.log_format == "json"
    with open_log(as_json=as_json, requests=config.log_requests) as log:
        with (
            trio.open_signal_receiver(*_STOP_SIGNALS) as signals,
            receiving_sighup() as sighups,
            ExitStack() as stopping,
        ):
            async with trio.open_nursery() as nursery:
                running = _Running(config, log, stopping, shared, extensions, launch, supervisor)
                nursery.start_soon(running.stop_at, signals)
                services: dict[str, Callable[[], Awaitable[None]]] = {
                    "reloads": functools.partial(running.reload_at, sighups, settings),
                    "reports to systemd": running.report_to_systemd,
                }
                nursery.start_soon(keep_all_running, services, log)
                await running.run(options)
                nursery.cancel_scope.cancel()


class _Running:
    """The running storage process. During startup, which may wait for other nodes, a signal stops it at once."""

    def __init__(
        self,
        config: Config,
        log: Log,
        stopping: ExitStack,
        shared: SharedState,
        extensions: Mapping[str, Extension],
        launch: Launch,
        supervisor: SupervisorClient | None,
    ) -> None:
        self._config = config
        self._log = log
        self._stopping = stopping
        self._shared = shared
        self._launch = launch
        self._supervisor = supervisor
        self._extensions = extensions
        self._emit = connect_consumers(log, extensions.values())
        self._runtime = SystemRuntime(self._emit, shared.boot_ns)
        self._recorder = Recorder(log, self._emit, self._runtime)
        log.on_event = self._recorder.add_log_event
        self._log.configure(config)
        self._recorder.configure(config)
        stopping.callback(self._recorder.close)
        self._emit.subscribe(GatewayReplaced, lambda _: self._recorder.note_crash())
        self._operations = self._make_operations()
        self._s3_url = ""
        self._state = find_state_directory(config, expand_drives(config.drives))
        self._starting = trio.CancelScope()
        self._node: Node | None = None  # once it serves clients
        self._certificate: Certificate | None = None
        self._front_end: FrontEnd | None = None
        self._gateways: GatewayPool | None = None
        self._admin_listener: AdminListener | None = None
        self._appliers: list[DeclarationApplier] = []
        self._socket_servers: list[HttpServer] = []  # one for each directory; see StateWatch
        self._creating: list[trio.CancelScope] = []  # see `_create_entry`
        self._is_stopping = trio.Event()
        self._is_imported = trio.Event()  # set when no import keeps the clients waiting
        self._systemd = ServiceManager(os.environ)
        self._stage = "starting"  # the status for systemd; empty while the node accepts clients

    def _make_operations(self) -> OperationTable:
        extensions = self._extensions.values()
        s3_operations = list_s3_operations(extensions)
        admin_operations = [
            *(operation for extension in extensions for operation in extension.admin_operations),
            settings_operation(lambda: self._config),
            diagnosis_operation(
                lambda: self._config, all_actions(s3_operations), find_s3_dialect(extensions)
            ),
        ]
        return node_operations(admin_operations, self._find_s3_port, s3_operations)

    async def report_to_systemd(self) -> None:
        """Keeps systemd informed, until cancelled."""
        await self._systemd.follow(self._readiness)

    async def _readiness(self) -> tuple[bool, str]:
        if self._stage or self._node is None:
            return False, self._stage
        return await self._node.ready()

    async def reload_at(self, sighups: AsyncIterator[int], settings: LiveConfig) -> None:
        """Reloads the settings and the certificate at each signal."""
        async for _ in sighups:
            outcome = await trio.to_thread.run_sync(settings.reload, abandon_on_cancel=True)
            config = self._config = settings.current
            self._log.configure(config)
            self._recorder.configure(config)
            for server in (self._front_end, self._gateways):
                if server is not None:
                    await server.configure(config)
            if self._admin_listener is not None:
                self._admin_listener.configure(config)
            for applier in self._appliers:
                applier.apply_again()
            self._emit(outcome)

    async def stop_at(self, signals: AsyncIterator[int]) -> None:
        """Stops the node at the first signal, after it has answered the requests in flight."""
        async for number in signals:
            if self._is_stopping.is_set():
                continue  # Ctrl-C and systemd reach this process twice: directly, and through its parent
            self._log.line("stopping", signal=signal.Signals(number).name)
            self._stage = "stopping"
            self._systemd.report_stopping()
            root = trio.lowlevel.current_root_task()
            assert root is not None
            give_up = functools.partial(_give_up, self._log, root)
            seconds = self._config.stop_seconds + _DRIVES_SECONDS
            self._stopping.enter_context(deadline(seconds, give_up))
            self._is_stopping.set()
            if self._node is None:
                self._starting.cancel()

    async def run(self, options: StartOptions) -> None:
        """Opens the node, and serves S3 clients and operators until the node is stopped."""
        config = self._config
        state_watch = await self._runtime.offload(functools.partial(StateWatch, self._state))
        # The certificate is loaded first, so that a mistake is reported before any drive is formatted.
        self._certificate = load_certificate(config, self._runtime)
        _import_optional_parts(config)
        extensions = self._extensions.values()
        key_servers = (extension.key_server for extension in extensions if extension.key_server)
        options = attrs.evolve(
            options, bootstrap_admin=self._open_bootstrap_admin, key_server=next(key_servers, None)
        )
        with self._starting:
            async with (
                open_node(
                    self._shared.for_process(config),
                    self._runtime,
                    os.environ,
                    options,
                    write_counters=self._shared.write_counters,
                    write_locks=self._shared.write_locks,
                ) as node,
                trio.open_nursery() as background,
            ):
                self._connect_import(node)
                self._recorder.connect(node.core, self._state)
                background.start_soon(self._recorder.begin_history, self._state)
                connect_queries(node.core, extensions)
                background.start_soon(
                    keep_all_running, self._list_services(node, config), self._emit
                )
                await self._serve(node, background, state_watch)
                background.cancel_scope.cancel()
        # The next start replaces what cannot be removed.
        with suppress(OSError):
            remove_mirrored(self._state / ENDPOINT_FILE)
        with suppress(OSError):
            remove_private_socket(self._state / SOCKET)

    def _list_services(
        self, node: Node, config: Config
    ) -> dict[str, Callable[[], Awaitable[None]]]:
        """Returns the background tasks that the layers above the store add, by their names in the log."""
        services: dict[str, Callable[[], Awaitable[None]]] = {
            "new volumes": NewVolumes(node).run,
            "index renewal": IndexRenewal(node, self._emit).run,
            "replaced drives": functools.partial(release_replaced_drives, node),
            "expiry": functools.partial(self._expire, node, _expirer(config, node, self._runtime)),
            "snapshots": SnapshotKeeper(node, self._emit).run,
            "idle memory": functools.partial(
                free_memory_when_idle,
                node.core.drop_caches,
                lambda: len(node.core.layout.nodes) - 1 + len(node.core.gateways.serving),
            ),
        }
        for name, extension in self._extensions.items():
            if extension.task is not None:
                services[f"extension {name}"] = functools.partial(extension.task, node, self._emit)
        return services

    def _connect_import(self, node: Node) -> None:
        if self._launch.volume_import is not None:
            self._launch.volume_import.connect(node.core)
        elif node.layout.import_stage:
            raise ConfigError(
                "some objects of this store are only in MinIO's files: start it with `storectl server DIR...` on the "
                "volumes that hold them. If they are lost, also set STORECTL_IMPORT_IGNORED_CHANGES=unreadable, and "
                "then run `storectl node remove-minio-files`"
            )

    async def _serve(self, node: Node, background: trio.Nursery, state_watch: StateWatch) -> None:
        """Serves clients and operators until the signal, and then until the requests in flight are answered."""
        early = adopt_listeners(self._launch.s3_sockets)
        listeners = early or await _open_port(self._config.address, "node.listen")
        self._s3_url = _url(self._config, self._config.address, listeners)
        service = AdminService(node, self._operations, self._emit)
        self._gateways = self._make_gateways(service)
        front_end = self._front_end = self._make_front_end(node, service)
        node.core.server.on_forward = service.answer_peer
        volume_import = self._launch.volume_import
        if volume_import is not None:
            node.import_status = self._stage = IMPORTING
        s3 = front_end.delegated.with_refusal(lambda: node.import_status)
        handler = admin_socket.AdminHandler(self._operations, service.execute, s3)
        async with front_end.running_extensions(), trio.open_nursery() as nursery:
            open_socket = functools.partial(self._open_socket, handler, nursery)
            await self._create_entry(SOCKET, open_socket, nursery)
            admin_url = await self._start_admin_listener(service, s3, nursery)
            is_open = trio.Event()
            if volume_import is not None:
                held = volume_import.hold(front_end.service, self._config.domains, is_open)
                nursery.start_soon(
                    self._hold_requests, front_end, held, _duplicate(listeners), is_open
                )
                await self._publish_endpoint(admin_url, nursery)
                await background.start(
                    volume_import.run, service, front_end.delegated, self._config
                )
            self._is_imported.set()
            await self._start_appliers(node, nursery)
            if self._gateways is not None:
                await nursery.start(self._gateways.serve, _duplicate(listeners), front_end)
            await nursery.start(front_end.serve, _duplicate(listeners))
            is_open.set()
            site = front_end.listener_site(lambda: self._config, self._is_stopping)
            for extension in self._extensions.values():
                if extension.listener is not None:
                    await nursery.start(extension.listener, site)
            self._node = node
            await self._publish_endpoint(admin_url, nursery)
            self._announce(node, admin_url)
            for listener in listeners:
                listener.socket.close()
            tune_garbage_collector()
            nursery.start_soon(self._greet, node, admin_url)

            async def serve_operators() -> None:
                await open_socket()
                await self._publish_endpoint(admin_url, nursery)

            follow = functools.partial(
                state_watch.run, node.layout.cluster, node.core.me, serve_operators
            )
            await wait_for_any(self._is_stopping.wait, follow)
            await self._drain(node)

    async def _open_socket(self, handler: admin_socket.AdminHandler, nursery: trio.Nursery) -> None:
        """Serves operators at a new socket in the state directory. Raises OSError or ConfigError."""
        listener = await admin_socket.listen(self._state)
        server = self._admin_server(handler)
        self._socket_servers.append(server)
        await nursery.start(server.serve, [listener])

    async def _drain(self, node: Node) -> None:
        for scope in self._creating:
            scope.cancel()
        servers = (*self._socket_servers, self._admin_listener, self._front_end, self._gateways)
        for component in (*self._appliers, *servers):
            if component is not None:
                component.stop()
        # The drives stay open for the uploads of other nodes that are in flight.
        await node.core.maintenance.drain(self._config.stop_seconds)
        if self._gateways is not None:
            self._gateways.release()

    async def _hold_requests(
        self,
        front_end: FrontEnd,
        handler: Handler,
        listeners: Sequence[trio.SocketListener],
        is_open: trio.Event,
    ) -> None:
        """Serves the S3 port until `is_open` is set, and then the requests that have waited for that."""
        config = self._config
        limits = attrs.evolve(front_end.server_settings(config), stop_seconds=math.inf)
        server = HttpServer(handler, limits, emit=self._emit, certificate=self._certificate)
        async with trio.open_nursery() as nursery:
            await nursery.start(server.serve, listeners)
            await is_open.wait()
            server.stop()
            await self._is_stopping.wait()
            nursery.cancel_scope.deadline = trio.current_time() + config.stop_seconds

    async def _expire(self, node: Node, expirer: Expirer) -> None:
        await self._is_imported.wait()
        # While keys are being imported, the listings of expiry would do the work of the import without its throttle.
        while node.layout.import_stage == "keys":
            await node.core.agreement.wait_for(node.layout.epoch + 1, math.inf)
        await expirer.run()

    async def _greet(self, node: Node, admin_url: str | None) -> None:
        """Prints the greeting if the command has one, and states there or in the log what redundancy is lacking."""
        drives: Sequence[DriveStatus] = ()
        with trio.move_on_after(_GREETING_SECONDS):
            drives = await node.core.drive_statuses()
        warning = warn_of_redundancy(node.layout, drives)
        if self._launch.greets:
            _print_in_background(describe_node(self._s3_url, admin_url, self._state, warning))
            if self._launch.prints_api_line:
                _print_in_background(f"API: {self._s3_url}\n", _STDERR)
        elif warning:
            self._emit(LowRedundancy(warning))

    async def _start_appliers(self, node: Node, nursery: trio.Nursery) -> None:
        """Starts applying the declarations of the command and `apply.file`, and waits for their first outcomes."""
        planners = dict(self._launch.planners)
        file = self._config.apply_file
        if not planners and not file:
            return
        conclusions = {}
        if file:
            declared = DeclaredFile(Path(file), node.core)
            planners[file] = declared.plan
            conclusions[file] = declared.conclude
        for name, plan in planners.items():
            node.declarations[name] = "pending"
            applier = DeclarationApplier(
                name,
                plan,
                self._state,
                self._emit,
                node.note_declaration,
                node.find_refusal,
                conclusions.get(name),
            )
            self._appliers.append(applier)
            nursery.start_soon(applier.run)
            await applier.wait_settled()

    async def _start_admin_listener(
        self, service: AdminService, s3: DelegatedS3, nursery: trio.Nursery
    ) -> str | None:
        """Starts the admin listener and returns its URL, or returns None if the node has none. Raises OSError."""
        address = self._config.admin_address
        if address is None:
            return None
        or_any = self._config.admin_listen.endswith(OR_ANY_PORT)
        listeners = await _open_port(address, "admin.listen", or_any=or_any)
        self._admin_listener = AdminListener(
            service,
            s3,
            self._config,
            certificate=self._certificate,
            limits=_admin_limits,
            now=self._runtime.now,
            extensions=self._extensions.values(),
        )
        await nursery.start(self._admin_listener.serve, listeners)
        self._shared.admin_port[0] = bound_port(listeners)
        return _url(self._config, address, listeners)

    def _find_s3_port(self) -> S3Port:
        assert self._front_end is not None  # it is made before any operation can run
        return S3Port(self._config, self._s3_url, self._front_end.delegated)

    def _make_front_end(self, node: Node, service: AdminService) -> FrontEnd:
        """Returns this process's S3 front end, which also serves admin callers."""
        return FrontEnd(
            self._config,
            node.core,
            health=NodeHealth(node),
            refusal=node.find_refusal,
            certificate=self._certificate,
            runtime=self._runtime,
            log=self._log,
            shared=self._shared,
            extensions=self._extensions.values(),
            execute=service.execute,
            on_request=None if self._gateways is None else self._gateways.demand.note_request,
        )

    def _make_gateways(self, service: AdminService) -> GatewayPool | None:
        if self._supervisor is None:
            return None
        return GatewayPool(
            service,
            NodeHealth(service.node),
            self._config,
            self._runtime,
            self._shared,
            self._supervisor,
            self._certificate,
            functools.partial(self._recorder.take_from_gateways, service.node.core),
        )

    async def _create_entry(
        self, name: str, create: Callable[[], Awaitable[None]], nursery: trio.Nursery
    ) -> None:
        """Creates an entry of the state directory: now, or else in the background as soon as its disk allows."""
        was_tried = trio.Event()

        async def keep_trying() -> None:
            with trio.CancelScope() as scope:
                self._creating.append(scope)
                await write_eventually(self._state / name, create, self._emit, was_tried.set)
            was_tried.set()

        nursery.start_soon(keep_trying)
        await was_tried.wait()

    async def _publish_endpoint(self, admin_url: str | None, nursery: trio.Nursery) -> None:
        write = functools.partial(self._write_endpoint, admin_url)
        await self._create_entry(ENDPOINT_FILE, lambda: self._runtime.offload(write), nursery)

    def _write_endpoint(self, admin_url: str | None) -> None:
        """Writes the file from which programs learn the node's addresses. Blocking."""
        fields = {
            "s3": self._s3_url,
            "admin": str(self._state / SOCKET),
            "admin_url": admin_url,
            "pid": os.getpid() if self._supervisor is None else os.getppid(),
        }
        write_mirrored(self._state / ENDPOINT_FILE, json.dumps(fields).encode() + b"\n")

    def _announce(self, node: Node, admin_url: str | None) -> None:
        self._stage = "stopping" if self._is_stopping.is_set() else ""
        self._log.line(
            "listening",
            endpoint=self._s3_url,
            code=f"{node.layout.k}+{node.layout.m}",
            drives=len(node.drives),
            workers=self._shared.workers,
            admin=admin_url,
        )

    @asynccontextmanager
    async def _open_bootstrap_admin(self, join_server: JoinServer) -> AsyncIterator[None]:
        """Serves the admin socket during bootstrap, so that the operator can create join tokens."""
        server = self._admin_server(
            admin_socket.open_bootstrap_admin(join_server, self._operations, self._emit)
        )
        async with trio.open_nursery() as nursery:
            await nursery.start(server.serve, [await admin_socket.listen(self._state)])
            self._stage = "waiting for the other nodes: make their token with `storectl node token`"
            self._systemd.report_waiting(self._stage)
            yield
            self._stage = "starting"
            nursery.cancel_scope.cancel()

    def _admin_server(self, handler: Handler) -> HttpServer:
        limits = ServerSettings(max_connections=_MAX_ADMIN_CONNECTIONS)
        return HttpServer(handler, limits, emit=self._emit, is_s3_port=False)


def _admin_limits(config: Config) -> ServerSettings:
    return client_limits(config, config.admin_max_connections)


def _import_optional_parts(config: Config) -> None:
    """Imports the large modules that these settings need, before peers depend on this node.

    An import blocks the event loop. With little CPU, that can last so long that the peers consider the node down.
    """
    if config.apply_file:
        importlib.import_module("cli.serve.declaration")
    if config.admin_listen:
        importlib.import_module("ext.admin_api.site")


async def _open_port(
    address: tuple[str, int], setting: str, *, or_any: bool = False
) -> Sequence[trio.SocketListener]:
    """Opens the port of a setting or, with `or_any`, a free one if that is in use. Raises OSError."""
    host, port = address
    try:
        return await open_listeners(host, port)
    except OSError as error:
        if or_any and error.errno == errno.EADDRINUSE:
            return await _open_port((host, 0), setting)
        why = error.strerror or str(error)
        raise OSError(
            f"cannot listen at {host or 'all addresses'}, port {port} ({setting}): {why}"
        ) from error


def _duplicate(listeners: Sequence[trio.SocketListener]) -> list[trio.SocketListener]:
    return [trio.SocketListener(listener.socket.dup()) for listener in listeners]


def _print_in_background(text: str, descriptor: int = _STDOUT) -> None:
    """Prints to a standard stream, whose reader may be stalled or gone."""

    def write() -> None:
        with suppress(OSError):
            os.write(descriptor, os.fsencode(text))

    threading.Thread(target=write, daemon=True).start()


def _give_up(log: Log, root: trio.lowlevel.Task) -> None:
    log.line("stop_hangs", tasks=waiting_tasks(root))
    log.close()


def _url(config: Config, address: tuple[str, int], listeners: Sequence[trio.SocketListener]) -> str:
    """Returns the URL at which a client on this machine reaches a listener."""
    return listener_url(address[0], bound_port(listeners), is_secure=bool(config.tls_certificate))


def _expirer(config: Config, node: Node, runtime: SystemRuntime) -> Expirer:
    return Expirer(
        objects=node.store,
        settings=ExpirySettings(
            day_seconds=config.lifecycle_day_seconds, upload_days=config.upload_days
        ),
        now=runtime.now,
        clock_verdict=node.core.clock_verdict,
        clock_history=node.core.clock_watch.history,
        is_mine=lambda bucket: node.is_assigned(int.from_bytes(bucket.bucket_id[:4], "big")),
        wait_running=node.core.wait_until_expiry_runs,
        backlog=node.core.feed.backlog,
        emit=runtime.emit,
        rng=random.Random(runtime.rng.getrandbits(64)),  # noqa: S311 - spreads work, no secrets
    )
