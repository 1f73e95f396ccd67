"""Runs a node: composes the store, the S3 front end, and this machine's clock, randomness and threads."""

import functools
import json
import os
import random
import signal
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import ExitStack, asynccontextmanager
from pathlib import Path
from typing import TYPE_CHECKING

import attrs
import trio

from cli.serve import admin_socket
from cli.serve.idle_memory import free_memory_when_idle
from cli.serve.log import Log, open_log
from cli.serve.machine import (
    Machine,
    allow_many_files,
    calm_collector,
    deadline,
    files_for_clients,
    waiting_tasks,
    wake_threads_gently,
)
from cli.serve.reloading import LiveConfig, receiving_sighup
from cli.serve.systemd import ServiceManager
from cluster.access.resolve import Holder
from cluster.admin.index_renewal import IndexRenewal
from cluster.base.listening import bound_port, open_listeners
from cluster.base.supervision import keep_all_running
from cluster.node.health import NodeHealth
from cluster.node.join.admission import StartOptions
from cluster.node.running import Node, find_state_folder, open_node
from cluster.state.config import Config, expand_drives
from cluster.state.directory import ENDPOINT_FILE, SOCKET
from s3.errors import S3Error
from s3.expirer import Expirer, ExpirySettings
from s3.gateway import Gateway, GatewaySettings
from s3.http.proxies import TrustedProxies
from s3.http.server import HttpServer, ServerSettings
from s3.http.tls import Certificate
from s3.messages import Handler
from s3.policies.language import BUILT_IN, DENIED, EVERYTHING, Grants, grants_of
from s3.rate_limits import RateLimit, RateLimits
from s3.request import Context, Credential, Identity

if TYPE_CHECKING:
    from cluster.node.join.server import JoinDesk

_STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM)
_OPERATORS = 16  # connections to the admin socket at a time
_DRIVES_SECONDS = 20.0  # to close the drives, once the requests are through


async def serve(settings: LiveConfig, options: StartOptions | None = None) -> None:
    """Runs a node until SIGINT or SIGTERM. SIGHUP reloads its certificate and its reloadable settings.

    Raises ConfigError, QuorumError, OSError (the address is taken).
    """
    os.umask(0o077)  # small objects lie in the index in the clear
    wake_threads_gently()
    allow_many_files()
    options = options if options is not None else StartOptions()
    config = settings.current
    as_json = config.log_format == "json"
    with open_log(as_json=as_json, requests=config.log_requests) as log:
        with (
            trio.open_signal_receiver(*_STOP_SIGNALS) as signals,
            receiving_sighup() as sighups,
            ExitStack() as stopping,
        ):
            async with trio.open_nursery() as nursery:
                running = _Running(config, log, stopping)
                nursery.start_soon(running.stop_at, signals)
                services: dict[str, Callable[[], Awaitable[None]]] = {
                    "reloads": functools.partial(running.reload_at, sighups, settings),
                    "reports to systemd": running.report_to_systemd,
                }
                nursery.start_soon(keep_all_running, services, log)
                await running.run(options)
                nursery.cancel_scope.cancel()


@attrs.frozen(kw_only=True)
class _FrontEnd:
    """What serves the S3 clients of an open node."""

    node: Node
    gateway: Gateway
    server: HttpServer


class _Running:
    """The running node. While it starts, and perhaps waits for other nodes, a signal stops it at once."""

    def __init__(self, config: Config, log: Log, stopping: ExitStack) -> None:
        self._config, self._log, self._stopping = config, log, stopping
        self._machine = Machine(log)
        self._operations = admin_socket.node_operations()
        self._state = find_state_folder(config, expand_drives(config.drives))
        self._starting = trio.CancelScope()
        self._servers: list[HttpServer] = []
        self._is_stopping = trio.Event()
        self._certificate: Certificate | None = None
        self._front_end: _FrontEnd | None = None
        self._most_connections = config.max_connections  # that the limit of open files allows
        self._systemd = ServiceManager(os.environ)
        self._stage = "starting"  # while the node accepts no clients; empty otherwise

    async def report_to_systemd(self) -> None:
        """Keeps systemd informed, until cancelled."""
        await self._systemd.follow(self._readiness)

    async def _readiness(self) -> tuple[bool, str]:
        if self._stage or self._front_end is None:
            return False, self._stage
        return await self._front_end.node.ready()

    async def reload_at(self, sighups: AsyncIterator[int], settings: LiveConfig) -> None:
        """Reloads the settings and the certificate at each signal."""
        async for _ in sighups:
            outcome = await trio.to_thread.run_sync(settings.reload, abandon_on_cancel=True)
            config = self._config = settings.current
            self._log.configure(as_json=config.log_format == "json", requests=config.log_requests)
            if self._front_end is not None:
                self._front_end.gateway.configure(_gateway_settings(config))
                self._front_end.server.configure(self._server_settings())
            if self._certificate is not None:
                await self._certificate.reload(Path(config.tls_certificate), Path(config.tls_key))
            self._log(outcome)

    async def stop_at(self, signals: AsyncIterator[int]) -> None:
        """Stops the node at the first signal, after it has answered the requests in flight."""
        async for number in signals:
            self._log.line("stopping", signal=signal.Signals(number).name)
            self._stage = "stopping"
            self._systemd.report_stopping()
            root = trio.lowlevel.current_root_task()
            assert root is not None
            give_up = functools.partial(_give_up, self._log, root)
            seconds = self._config.stop_seconds + _DRIVES_SECONDS
            self._stopping.enter_context(deadline(seconds, give_up))
            self._is_stopping.set()
            if not self._servers:
                self._starting.cancel()
            for server in self._servers:
                server.stop()
            return

    async def run(self, options: StartOptions) -> None:
        """Opens the node, and serves S3 clients and operators until the node is stopped."""
        config, machine, log = self._config, self._machine, self._log
        if config.tls_certificate:
            self._certificate = Certificate(
                Path(config.tls_certificate), Path(config.tls_key), log, machine.now
            )
        options = attrs.evolve(options, lobby=self._open_lobby)
        with self._starting:
            async with open_node(config, machine, os.environ, options) as node:
                listeners = await _open_port(config.address)
                admin = self._admin_server(admin_socket.open_admin(node, self._operations, log))
                self._front_end = self._open_front_end(node)
                s3_server = self._front_end.server
                self._servers = [s3_server, admin]
                services: dict[str, Callable[[], Awaitable[None]]] = {
                    "expiry": _expirer(config, node, machine, log).run,
                    "damaged indexes": IndexRenewal(node, log).run,
                    "idle memory": functools.partial(
                        free_memory_when_idle,
                        node.core.drop_caches,
                        lambda: len(node.core.layout.nodes) - 1,
                    ),
                }
                async with trio.open_nursery() as upkeep:
                    upkeep.start_soon(keep_all_running, services, log)
                    async with trio.open_nursery() as nursery:
                        nursery.start_soon(self._drain, node)
                        await nursery.start(admin.serve, [await admin_socket.listen(self._state)])
                        await nursery.start(s3_server.serve, listeners)
                        self._announce(node, listeners)
                        calm_collector()
                    upkeep.cancel_scope.cancel()
        for name in (ENDPOINT_FILE, SOCKET):
            (self._state / name).unlink(missing_ok=True)

    async def _drain(self, node: Node) -> None:
        """After the signal, keeps the drives open for the uploads of other nodes that are in flight."""
        await self._is_stopping.wait()
        await node.core.maintenance.drain(self._config.stop_seconds)

    def _open_front_end(self, node: Node) -> _FrontEnd:
        self._most_connections = files_for_clients(len(node.drives))
        gateway = _gateway(self._config, node, self._machine, self._log)
        server = HttpServer(
            gateway, self._server_settings(), emit=self._log, certificate=self._certificate,
        )  # fmt: skip
        return _FrontEnd(node=node, gateway=gateway, server=server)

    def _server_settings(self) -> ServerSettings:
        config, most = self._config, self._most_connections
        if most < config.max_connections:
            reason = "raise the hard limit of open files (ulimit -Hn, LimitNOFILE)"
            self._log.line("few_connections", most=most, reason=reason)
        return ServerSettings(
            max_connections=min(config.max_connections, most),
            max_connections_per_address=config.max_connections_per_address,
            head_seconds=config.head_seconds,
            idle_seconds=config.idle_seconds,
            upload_pause_seconds=config.upload_pause_seconds,
            download_pause_seconds=config.download_pause_seconds,
            stop_seconds=config.stop_seconds,
            proxies=TrustedProxies(config.trusted_proxies),
        )

    def _announce(self, node: Node, listeners: Sequence[trio.SocketListener]) -> None:
        """Tells operators that the node serves clients."""
        endpoint = _write_endpoint(self._config, self._state, listeners, os.getpid())
        self._stage = ""
        self._log.line(
            "listening", endpoint=endpoint, code=node.plan.code, drives=len(node.drives)
        )  # fmt: skip

    @asynccontextmanager
    async def _open_lobby(self, desk: "JoinDesk") -> AsyncIterator[None]:
        """Serves operators while the first nodes of a cluster gather, because these need join tokens."""
        server = self._admin_server(
            admin_socket.open_bootstrap_admin(desk, self._operations, self._log)
        )
        async with trio.open_nursery() as nursery:
            await nursery.start(server.serve, [await admin_socket.listen(self._state)])
            self._stage = "waiting for the other nodes: make their token with `storectl node token`"
            self._systemd.report_waiting(self._stage)
            yield
            self._stage = "starting"
            nursery.cancel_scope.cancel()

    def _admin_server(self, handler: Handler) -> HttpServer:
        return HttpServer(handler, ServerSettings(max_connections=_OPERATORS), emit=self._log)


async def _open_port(address: tuple[str, int]) -> Sequence[trio.SocketListener]:
    """Opens the S3 port. Raises OSError."""
    host, port = address
    try:
        return await open_listeners(host, port)
    except OSError as error:
        why = error.strerror or str(error)
        raise OSError(
            f"cannot listen at {host or 'all addresses'}, port {port} (node.listen): {why}"
        ) from error


def _give_up(log: Log, root: trio.lowlevel.Task) -> None:
    log.line("stop_hangs", tasks=waiting_tasks(root))
    log.close()


class _NodeCredentials:
    """s3.request.Credentials of a node."""

    def __init__(self, node: Node) -> None:
        self._node = node

    async def find(self, access_key: str) -> Credential | None:
        """See Credentials."""
        if self._node.waits is not None:
            reason = f"the node waits for {self._node.waits.what}: {self._node.waits.reason}"
            raise S3Error("ServiceUnavailable", headers=((b"Retry-After", b"5"),), reason=reason)
        holder = await self._node.credentials.find(access_key)
        return None if holder is None else _credential(access_key, holder)


@functools.lru_cache(maxsize=1024)
def _credential(access_key: str, holder: Holder) -> Credential:
    identity = Identity(
        access_key=access_key, owner=holder.account, grants=_grants(holder), user=holder.user,
        owner_id=holder.account_id, user_id=holder.user_id,
    )  # fmt: skip
    return Credential(identity=identity, secret=holder.secret)


def _grants(holder: Holder) -> Grants:
    if not holder.user:
        return EVERYTHING
    if holder.lacks_policy:
        return DENIED
    return grants_of((*holder.documents, *(BUILT_IN[name] for name in holder.built_in)))


def _gateway(config: Config, node: Node, machine: Machine, log: Log) -> Gateway:
    return Gateway(
        Context(
            objects=node.store,
            region=config.region,
            now=machine.now,
            clock_doubt=node.core.clock_watch.doubt,
            offload=machine.offload,
            data_keys=node.core.data_keys,
            find_id=node.directory.find_id,
        ),
        settings=_gateway_settings(config),
        credentials=_NodeCredentials(node),
        health=NodeHealth(node),
        rng=random.Random(machine.rng.getrandbits(64)),  # noqa: S311 - ids, no secrets
        emit=log,
    )


def _scheme(config: Config) -> str:
    return "https" if config.tls_certificate else "http"


def _gateway_settings(config: Config) -> GatewaySettings:
    return GatewaySettings(
        region=config.region,
        signature_v2=config.signature_v2,
        base_domains=config.domains,
        limits=RateLimits(
            address=RateLimit(config.requests_per_address),
            access_key=RateLimit(config.requests_per_key),
            bucket=RateLimit(config.requests_per_bucket),
        ),
    )


def _expirer(config: Config, node: Node, machine: Machine, log: Log) -> Expirer:
    return Expirer(
        objects=node.store,
        settings=ExpirySettings(
            day_seconds=config.lifecycle_day_seconds, upload_days=config.upload_days
        ),
        now=machine.now,
        clock_doubt=node.core.clock_watch.doubt,
        hybrid_ms=lambda: node.core.clock.tick().hlc,
        is_mine=lambda bucket: node.looks_after(int.from_bytes(bucket.bucket_id[:4], "big")),
        wait_running=node.core.wait_until_expiry_runs,
        emit=log,
        rng=random.Random(machine.rng.getrandbits(64)),  # noqa: S311 - spreads work, no secrets
    )


def _write_endpoint(
    config: Config, state: Path, listeners: Sequence[trio.SocketListener], process: int
) -> str:
    """Writes STATE/endpoint.json in one step, and returns the S3 endpoint. `process`: the one that runs the node."""
    host, _ = config.address
    shown = "127.0.0.1" if host in {"", "0.0.0.0", "::"} else host  # noqa: S104 - compared, not bound
    endpoint = (
        f"{_scheme(config)}://{f'[{shown}]' if ':' in shown else shown}:{bound_port(listeners)}"
    )
    scratch = state / f"{ENDPOINT_FILE}.new"
    scratch.write_text(
        json.dumps({"s3": endpoint, "admin": str(state / SOCKET), "pid": process}) + "\n"
    )
    scratch.replace(state / ENDPOINT_FILE)
    return endpoint
