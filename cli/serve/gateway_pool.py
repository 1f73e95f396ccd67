"""Starts and ends a node's gateways as its load requires, and serves their RPCs. Runs in the storage process."""

import os
import socket
import time
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path

import attrs
import msgspec
import trio

from cli.serve.demand import GatewayDemand
from cli.serve.front_end import FrontEnd
from cli.serve.runtime import SystemRuntime
from cli.serve.shared_state import SharedState
from cli.serve.supervisor import GATEWAY_EXIT, START_GATEWAY, describe_exit
from cluster.admin.service import AdminService
from cluster.base.meters import CounterMeter, GaugeMeter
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
    ProcessReport,
    ProcessState,
    StorageReply,
)
from cluster.node.health import NodeHealth
from cluster.state.config import Config
from cluster.transport.base import TransportError
from cluster.transport.claims import CLAIMS
from cluster.transport.dedicated.handover import SocketHandover
from s3.http.certificate import Certificate
from s3.http.connection_counts import ConnectionCounts

_RETRY_SECONDS = 1.0  # restart delay for a gateway that exited before it ever answered
_EXIT_SECONDS = 3.0  # time for a gateway to exit after its grace period for requests
# A gateway that is no longer needed exits when it has been dispensable for this long. By then it has finished the work
# that outlives a request, and its meters have been read.
_LINGER_SECONDS = 30.0
_RELIEVING_GATEWAYS = 2  # with fewer, the storage process has time for its share of the clients
_Request = GatewayRequest | FileRequests | ListShardLinks
_REQUESTS = msgspec.msgpack.Decoder(_Request)
_REPORTS = msgspec.msgpack.Decoder(ProcessReport)
_ANSWERS = msgspec.msgpack.Decoder(bytes)
_RESTARTS = CounterMeter("gateway_restarts_total", "Gateways that have exited and were replaced.")
_RUNNING = GaugeMeter("gateways", "Gateways that are running. A quiet node has none.")


class GatewaysStart(msgspec.Struct, frozen=True):
    """Event: the node's load needs more than the storage process."""

    gateways: int


class GatewaysEnd(msgspec.Struct, frozen=True):
    """Event: the node has been quiet for minutes. Its gateways finish their requests, and exit."""


class GatewayReplaced(msgspec.Struct, frozen=True):
    """Event: a gateway has exited and is being replaced. Its clients must reconnect."""

    gateway: int
    reason: str


class GatewayNotStarted(msgspec.Struct, frozen=True):
    """Event: the process of a gateway cannot be created. The node serves without it, and keeps trying."""

    gateway: int
    reason: str
    advice: str = "raise the limit on tasks (pids.max, TasksMax) or memory, or lower node.workers"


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

    async def wait_for_exit(self) -> tuple[int, int, int]:
        """Waits until a gateway exits. Returns the fields of GATEWAY_EXIT."""
        await trio.lowlevel.wait_readable(self._sock)
        number, status, fork_errno = GATEWAY_EXIT.unpack(self._sock.recv(GATEWAY_EXIT.size))
        return number, status, fork_errno


@attrs.define(eq=False)
class _Gateway:
    """One gateway process, as the storage process sees it. Times are Trio's."""

    number: int
    channel: GatewayChannel
    counts: ConnectionCounts
    is_restart: bool  # it replaces one that has died
    needed_at: float  # when it was last wanted, or not dispensable
    reported_at: float
    cpu_seconds: float = 0.0  # in that report
    has_answered: trio.Event = attrs.field(factory=trio.Event)
    is_introduced: bool = False  # see GatewayGroup.introduce
    is_dismissed: bool = False  # it has been told to exit, because it is no longer needed


class GatewayPool:
    """The gateways of a running node, numbered from 1 to `shared.gateways`. They run while `demand` is high."""

    def __init__(
        self,
        service: AdminService,
        health: NodeHealth,
        config: Config,
        runtime: SystemRuntime,
        shared: SharedState,
        supervisor: SupervisorClient,
        certificate: Certificate | None,
        before_exit: Callable[[], Awaitable[None]],
    ) -> None:
        """`before_exit` is called before a gateway that is no longer needed is told to exit."""
        self._before_exit = before_exit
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
        self._front_end: FrontEnd | None = None  # of the storage process, once it serves clients
        self._serving = trio.CancelScope()
        self._is_stopping = False
        self._is_drained = False
        self._accepting: deque[SocketHandover] = (
            deque()
        )  # one for each gateway that accepts clients
        self._unneeded = trio.lowlevel.ParkingLot()  # where the tasks of absent gateways wait
        self.demand = GatewayDemand(
            now=trio.current_time,
            cpu_seconds=time.process_time,
            count_requests=shared.connections.count_busy,
            on_change=self._follow_demand,
        )
        if self._node.member is not None:
            self._accepting = self._node.member.transport.gateways
            self._node.member.transport.on_dedicated_rpc = self.demand.note_request
        _RUNNING.set(0)

    async def serve(
        self,
        listeners: Sequence[trio.SocketListener],
        front_end: FrontEnd,
        *,
        task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
    ) -> None:
        """Runs gateways on the S3 port as needed, until `stop` is called and they have finished their requests.

        `front_end` serves the same port in this process. `stop` closes the listeners.
        """
        self._listeners = [listener.socket for listener in listeners]
        self._front_end = front_end
        task_status.started()
        async with trio.open_nursery() as reports:
            reports.start_soon(self._log_exits)
            with self._serving:
                async with trio.open_nursery() as nursery:
                    for number in range(1, self._shared.gateways + 1):
                        nursery.start_soon(self._supervise, partial(self._keep_gateway, number))
            reports.cancel_scope.cancel()

    async def configure(self, config: Config) -> None:
        """Makes all gateways apply the reloadable settings and reload the TLS certificate."""
        self._config = config
        self._encoded_config = msgspec.msgpack.encode(config)
        self._reloads += 1
        await self._node.core.gateways.sync()

    def stop(self) -> None:
        """Makes all gateways stop accepting clients, and answer their requests in flight. `release` must follow."""
        self._is_stopping = True
        self._serving.deadline = trio.current_time() + self._config.stop_seconds + _EXIT_SECONDS
        self._unneeded.unpark_all()
        self._node.core.gateways.wake()
        for listener in self._listeners:
            listener.close()

    def release(self) -> None:
        """Lets the gateways exit, because the uploads of other nodes no longer need them."""
        self._is_drained = True
        self._node.core.gateways.wake()

    def _follow_demand(self) -> None:
        is_high = self.demand.is_high
        self._runtime.emit(GatewaysStart(self._shared.gateways) if is_high else GatewaysEnd())
        self._unneeded.unpark_all()
        self._node.core.gateways.wake()
        self._divide_clients()

    def _divide_clients(self) -> None:
        """Lets this process serve clients, unless it needs its time for the RPCs of the gateways."""
        is_relieved = self.demand.is_high and len(self._accepting) >= _RELIEVING_GATEWAYS
        if self._front_end is not None:
            self._front_end.take_clients(is_wanted=not is_relieved)

    async def _supervise(self, work: Callable[[], Awaitable[None]]) -> None:
        await keep_running(work, task="a gateway", emit=self._runtime.emit)

    async def _log_exits(self) -> None:
        unforked: set[int] = set()  # gateways whose last fork has failed, which is logged only once
        while True:
            number, status, fork_errno = await self._supervisor.wait_for_exit()
            if not fork_errno:
                unforked.discard(number)
            elif number not in unforked:
                unforked.add(number)
                self._runtime.emit(GatewayNotStarted(number, os.strerror(fork_errno)))
            if status and not self._is_stopping:
                _RESTARTS.add()
                self._runtime.emit(GatewayReplaced(number, describe_exit(status)))

    async def _keep_gateway(self, number: int) -> None:
        """Runs one gateway whenever it is needed.

        One that dies is replaced in any case, because its successor makes all nodes look for the hints that it lost.
        """
        has_died = False
        while not self._is_stopping:
            if not has_died and not self.demand.is_high:
                await self._unneeded.park()
                continue
            gateway = _Gateway(
                number,
                await self._start_gateway(number),
                self._shared.connections.for_process(number),
                is_restart=has_died,
                needed_at=trio.current_time(),
                reported_at=trio.current_time(),
            )
            await self._run_gateway(gateway)
            has_died = not gateway.is_dismissed
            if not gateway.has_answered.is_set() and not self._is_stopping:
                await trio.sleep(_RETRY_SECONDS)

    async def _run_gateway(self, gateway: _Gateway) -> None:
        """Serves a gateway until it exits or hangs."""
        core = self._node.core
        channel = gateway.channel
        leases = GatewayLeases(lambda: self._node.slots.by_id)

        async def watch() -> None:
            await core.gateways.follow(partial(self._update, gateway), channel.heard_at)
            self._runtime.emit(GatewayHangs(gateway.number))
            nursery.cancel_scope.cancel()

        answer = partial(self._answer, leases)
        serve = partial(core.server.handle, core.me)
        _RUNNING.add(1)
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(watch)
                nursery.start_soon(self._introduce, gateway)
                await channel.run(_REQUESTS, answer, self._runtime.emit, serve)
                nursery.cancel_scope.cancel()
        finally:
            _RUNNING.add(-1)
            leases.revoke_all()
            core.gateways.serving.pop(gateway.number, None)
            gateway.counts.clear()
            self._note_accepting(gateway)

    async def _introduce(self, gateway: _Gateway) -> None:
        group = self._node.core.gateways
        await gateway.has_answered.wait()
        with suppress(TransportError):  # it has exited
            await group.introduce(gateway.number, partial(gateway.channel.ask, replies=_ANSWERS))
            gateway.is_introduced = True
            group.wake()

    async def _update(self, gateway: _Gateway, state: NodeState) -> GatewayReport:
        """Sends a heartbeat, and acts on the reply. Raises TransportError."""
        update = GatewayUpdate(state, self._describe_process(gateway))
        report = await gateway.channel.ask(update, _REPORTS)
        now = trio.current_time()
        gateway.has_answered.set()
        self.demand.note_gateway(
            report.cpu_seconds - gateway.cpu_seconds, now - gateway.reported_at
        )
        gateway.cpu_seconds = report.cpu_seconds
        gateway.reported_at = now
        if self.demand.is_high or not report.is_dispensable:
            gateway.needed_at = now
        elif now - gateway.needed_at >= _LINGER_SECONDS and not gateway.is_dismissed:
            await self._before_exit()
            gateway.is_dismissed = True
        self._note_accepting(gateway)
        return report.view

    def _note_accepting(self, gateway: _Gateway) -> None:
        """Hands the dedicated connections of other nodes to a gateway for as long as it accepts clients."""
        handover = gateway.channel.handover
        if gateway.counts.is_accepting and handover not in self._accepting:
            self._accepting.append(handover)
        elif not gateway.counts.is_accepting and handover in self._accepting:
            self._accepting.remove(handover)
        self._divide_clients()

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

    def _describe_process(self, gateway: _Gateway) -> ProcessState:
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
            refusal=node.find_refusal(),
            takes_clients=self.demand.is_high and gateway.is_introduced,
            is_restart=gateway.is_restart,
            is_stopping=self._is_stopping or gateway.is_dismissed,
            is_drained=self._is_drained or gateway.is_dismissed,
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
        claim = await self._node.copy_guard.claim(request.challenge)
        return StorageReply(ok=True, response=CLAIMS.encode(claim))
