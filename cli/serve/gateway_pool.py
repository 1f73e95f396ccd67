"""Keeps a node's gateways running, and serves their RPCs. Runs in the storage process."""

import os
import socket
from collections.abc import Awaitable, Callable, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import msgspec
import trio

from cli.serve.runtime import SystemRuntime
from cli.serve.shared_state import SharedState
from cli.serve.supervisor import GATEWAY_EXIT, START_GATEWAY, describe_exit
from cluster.admin.service import AdminService
from cluster.base.meters import CounterMeter
from cluster.base.supervision import keep_running
from cluster.drives.drive import ANSWERING
from cluster.node.gateways.channel import SOCKETS_PER_GATEWAY, GatewayChannel
from cluster.node.gateways.leases import GatewayLeases
from cluster.node.gateways.messages import (
    CheckHealth,
    ExecuteAdmin,
    FileRequests,
    GatewayReport,
    GatewayRequest,
    GatewayUpdate,
    ListShardLinks,
    NodeState,
    ProcessState,
    StorageReply,
)
from cluster.node.health import NodeHealth
from cluster.state.config import Config
from cluster.transport.claims import CLAIMS
from s3.http.certificate import Certificate

_RETRY_SECONDS = 1.0  # restart delay for a gateway that exited before it ever answered
_EXIT_SECONDS = 3.0  # time for a gateway to exit after its grace period for requests
_Request = GatewayRequest | FileRequests | ListShardLinks
_REQUESTS = msgspec.msgpack.Decoder(_Request)
_REPORTS = msgspec.msgpack.Decoder(GatewayReport)
_ANSWERS = msgspec.msgpack.Decoder(bytes)
_RESTARTS = CounterMeter("gateway_restarts_total", "Gateways that have exited and were replaced.")


class GatewayReplaced(msgspec.Struct, frozen=True):
    """Event: a gateway has exited and is being replaced. Its clients must reconnect."""

    gateway: int
    reason: str


class GatewayHangs(msgspec.Struct, frozen=True):
    """Event: a gateway does not answer its storage process, and is killed."""

    gateway: int


class SupervisorClient:
    """The connection of the storage process to its parent."""

    def __init__(self, sock: socket.socket) -> None:
        self._sock = sock
        self._sending = trio.Lock()

    async def start_gateway(
        self, number: int, sockets: Sequence[socket.socket | trio.socket.SocketType]
    ) -> None:
        """Asks the supervisor to fork a gateway with copies of these sockets. Raises OSError.

        An earlier gateway with the same number is killed.
        """
        async with self._sending:
            await trio.lowlevel.wait_writable(self._sock)
            socket.send_fds(
                self._sock, [START_GATEWAY.pack(number)], [sock.fileno() for sock in sockets]
            )

    async def wait_for_exit(self) -> tuple[int, str]:
        """Waits until a gateway exits. Returns its number and a description of its exit status."""
        await trio.lowlevel.wait_readable(self._sock)
        number, status = GATEWAY_EXIT.unpack(self._sock.recv(GATEWAY_EXIT.size))
        return number, describe_exit(status)


class GatewayPool:
    """The gateways of a running node, numbered from 1 to `shared.gateways`."""

    def __init__(
        self,
        service: AdminService,
        health: NodeHealth,
        config: Config,
        runtime: SystemRuntime,
        shared: SharedState,
        supervisor: SupervisorClient,
        certificate: Certificate | None,
    ) -> None:
        self._certificate = certificate
        self._service = service
        self._node = service.node
        self._health = health
        self._runtime = runtime
        self._shared = shared
        self._supervisor = supervisor
        self._config = config
        self._encoded_config = msgspec.msgpack.encode(config)
        self._reloads = 0
        self._listeners: list[trio.socket.SocketType] = []
        self._serving = trio.CancelScope()
        self._is_stopping = self._is_drained = False

    async def serve(
        self,
        listeners: Sequence[trio.SocketListener],
        *,
        task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
    ) -> None:
        """Runs the gateways on the S3 port until `stop` is called and they have finished their requests.

        The task counts as started once every gateway accepts clients. `stop` closes the listeners.
        """
        self._listeners = [listener.socket for listener in listeners]
        async with trio.open_nursery() as reports:
            reports.start_soon(self._log_exits)
            if self._certificate is not None and not self._shared.storage_serves:
                reports.start_soon(self._supervise, self._certificate.watch, "the certificate")
            with self._serving:
                async with trio.open_nursery() as nursery:
                    started = [trio.Event() for _ in range(self._shared.gateways)]
                    for number, event in enumerate(started, 1):
                        keep = partial(self._keep_gateway, number, event)
                        nursery.start_soon(self._supervise, keep, "a gateway")
                    for event in started:
                        await event.wait()
                    task_status.started()
            reports.cancel_scope.cancel()

    async def configure(self, config: Config) -> None:
        """Makes all gateways apply the reloadable settings and reload the TLS certificate."""
        # A storage process that serves clients keeps its certificate current in its front end.
        if self._certificate is not None and not self._shared.storage_serves:
            await self._certificate.reload(Path(config.tls_certificate), Path(config.tls_key))
        self._config = config
        self._encoded_config = msgspec.msgpack.encode(config)
        self._reloads += 1
        await self._node.core.gateways.sync()

    def stop(self) -> None:
        """Makes all gateways stop accepting clients, and answer their requests in flight. `release` must follow."""
        self._is_stopping = True
        self._serving.deadline = trio.current_time() + self._config.stop_seconds + _EXIT_SECONDS
        self._node.core.gateways.wake()
        for listener in self._listeners:
            listener.close()

    def release(self) -> None:
        """Lets the gateways exit, because the uploads of other nodes no longer need them."""
        self._is_drained = True
        self._node.core.gateways.wake()

    async def _supervise(self, work: Callable[[], Awaitable[None]], task: str) -> None:
        await keep_running(work, task=task, emit=self._runtime.emit)

    async def _log_exits(self) -> None:
        while True:
            number, reason = await self._supervisor.wait_for_exit()
            if not self._is_stopping:
                _RESTARTS.add()
                self._runtime.emit(GatewayReplaced(number, reason))

    async def _keep_gateway(self, number: int, started: trio.Event) -> None:
        while not self._is_stopping:
            has_answered = await self._run_gateway(number, started)
            if not has_answered and not self._is_stopping:
                await trio.sleep(_RETRY_SECONDS)
        started.set()

    async def _run_gateway(self, number: int, started: trio.Event) -> bool:
        """Starts a gateway, and serves it until it ends or hangs. Returns whether it has ever answered."""
        core = self._node.core
        has_answered = False
        channel = await self._start_gateway(number)
        cleanup = ExitStack()
        leases = GatewayLeases(lambda: self._node.slots.by_id)
        cleanup.callback(leases.revoke_all)

        async def send(state: NodeState) -> GatewayReport:
            nonlocal has_answered
            report = await channel.ask(GatewayUpdate(state, self._describe_process()), _REPORTS)
            if not has_answered and (member := self._node.member) is not None:
                member.transport.gateways.append(channel.handover)
                cleanup.callback(member.transport.gateways.remove, channel.handover)
            has_answered = True
            core.gateways.serving[number] = partial(channel.ask, replies=_ANSWERS)
            started.set()
            return report

        async def watch() -> None:
            await core.gateways.follow(send, channel.heard_at)
            self._runtime.emit(GatewayHangs(number))
            nursery.cancel_scope.cancel()

        answer = partial(self._answer, leases)
        serve = partial(core.server.handle, core.me)
        with cleanup:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(watch)
                await channel.run(_REQUESTS, answer, self._runtime.emit, serve)
                nursery.cancel_scope.cancel()
        core.gateways.serving.pop(number, None)
        self._shared.connections.for_process(number).clear()
        return has_answered

    async def _start_gateway(self, number: int) -> GatewayChannel:
        """Raises OSError if this process is out of file descriptors."""
        with ExitStack() as stack:
            pairs = [
                [stack.enter_context(end) for end in socket.socketpair()]
                for _ in range(SOCKETS_PER_GATEWAY)
            ]
            await self._supervisor.start_gateway(
                number, [*(theirs for _, theirs in pairs), *self._listeners]
            )
            return GatewayChannel([ours.dup() for ours, _ in pairs], is_gateway=False)

    def _describe_process(self) -> ProcessState:
        node = self._node
        transport = None if node.member is None else node.member.transport
        credentials = None
        if transport is not None:
            current = transport.credentials
            credentials = current.certificate, current.key, current.authorities
        open_drives = {drive.drive_id for drive in node.drives if drive.state in ANSWERING}
        return ProcessState(
            config=self._encoded_config,
            reloads=self._reloads,
            refusal=node.describe_refusal(),
            is_stopping=self._is_stopping,
            is_drained=self._is_drained,
            credentials=credentials,
            s3_certificate=None if self._certificate is None else self._certificate.pem,
            drive_paths={
                slot.member.drive: os.fsencode(slot.path)
                for slot in node.plan.slots
                if slot.member.drive in open_drives and isinstance(slot.path, Path)
            },
            drive_delays={
                drive: keeper.injector.seconds for drive, keeper in node.slots.keepers.items()
            },
            clock_error_ms=self._runtime.clock_error_ms,
            is_cut_off=transport is not None and transport.is_cut_off,
        )

    async def _answer(self, leases: GatewayLeases, request: _Request) -> object:
        if isinstance(request, FileRequests):
            return await leases.answer(request)
        if isinstance(request, ListShardLinks):
            member = self._node.member
            return [] if member is None else member.transport.list_shard_links()
        if isinstance(request, CheckHealth):
            return StorageReply(*await getattr(self._health, request.name)())
        if isinstance(request, ExecuteAdmin):
            return await self._service.answer_gateway(request)
        claim = await self._node.core.copies.claim(request.challenge)
        return StorageReply(ok=True, response=CLAIMS.encode(claim))
