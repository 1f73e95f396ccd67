"""The server for RPCs from other nodes, most of which address this node's drives.

Each RPC has its own stream and is executed at most once.
"""

from collections import defaultdict
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial

import attrs
import msgspec
import trio

from cluster.base.clock import HybridClock
from cluster.base.clock_trust import ClockReading
from cluster.base.ids import ClusterId, DriveId, NodeId
from cluster.base.meters import CounterMeter
from cluster.base.runtime import Runtime
from cluster.base.supervision import run_together
from cluster.base.wire import (
    CallRefused,
    Header,
    Refusal,
    WireError,
    make_header,
    merge_clock,
    refuse_header,
)
from cluster.drives.contention import NodeLoad
from cluster.engine.hosted_drive import HostedDrive
from cluster.layout.members import EXCLUDED, NOT_A_MEMBER
from cluster.membership.gossip import Rumors
from cluster.rpc import messages as rpc
from cluster.rpc.calls import Call
from cluster.rpc.drive_requests import (
    NO_SUCH_DRIVE,
    Caller,
    RegisterAnswers,
    serve_drive_request,
)
from cluster.rpc.framing import FramingError
from cluster.rpc.replay import ReplayGuard
from cluster.rpc.shard_requests import FindDrive, serve_stage, serve_transfers
from cluster.transport.base import CallStream, TransportError

OnStop = Callable[[NodeId, rpc.AnnounceStop], Awaitable[rpc.StopOutlook]]
OnForward = Callable[[NodeId, rpc.Forward], Awaitable[rpc.Forwarded]]
_SERVED = CounterMeter(
    "rpc_requests_total",
    "RPCs that the node has accepted from peers and from its own gateways.",
    "method",
)


class CallMalformed(msgspec.Struct, frozen=True):
    """Event: a peer has violated the protocol."""

    peer: NodeId
    reason: str


class _RefusedError(Exception):
    """Ends a peer's stream of register operations with a refusal."""

    def __init__(self, refused: CallRefused) -> None:
        super().__init__(refused.detail)
        self.refused = refused


@attrs.frozen(kw_only=True)
class ServingSettings:
    """The limits on incoming RPCs."""

    max_calls: int = 1024  # concurrent RPCs from all peers together; see `_is_counted`
    max_operations: int = 8192  # unanswered register operations per stream


async def _refuse_forward(_peer: NodeId, _request: rpc.Forward) -> rpc.Forwarded:
    """Answers a forwarded admin operation while the node is still starting."""
    return rpc.Forwarded(503, b"the node is still starting; try again in a moment", 0)


class DriveServer:
    """The RPC server of a node. Pass its `handle` method to Transport.serve.

    Args:
        cluster: The id of this node's cluster.
        node: The id of this node.
        epoch: Returns the epoch of the layout in force.
        drives: Returns the drives that this process has open. A gateway has none.
        clock: The hybrid clock, into which the clock of every request is merged.
        runtime: Provides the wall clock, and takes the events.
        find_drive: Finds the drive for a request about shards. By default, it looks in `drives`.
        is_member: Returns whether a node may send RPCs.
        is_excluded: Returns whether a node must be told that it is excluded from the cluster.
        on_newer: Called with each peer that has a newer layout.
        on_ping: Called with each peer whose storage process pings this node.
        wall_clock: Returns a reading of this node's wall clock, of which peers learn the doubts.
        may_be_copy: Returns whether this node suspects that it is a copy (see cluster.node.copies.suspicion).
        load: Returns how busy this node is.
        rumors_for: Returns the gossip for a peer that has the layout of the given epoch.
        on_stop: Answers the announcement of a planned stop.
        settings: The limits on incoming RPCs.
        invalidate: Called with the names of system documents that have changed.
    """

    def __init__(
        self,
        *,
        cluster: ClusterId,
        node: NodeId,
        epoch: Callable[[], int],
        drives: Callable[[], Mapping[DriveId, HostedDrive]],
        clock: HybridClock,
        runtime: Runtime,
        find_drive: FindDrive | None = None,
        is_member: Callable[[NodeId], bool] = lambda _: True,
        is_excluded: Callable[[NodeId], bool] = lambda _: False,
        on_newer: Callable[[NodeId], None] = lambda _: None,
        on_ping: Callable[[NodeId], None] = lambda _: None,
        wall_clock: Callable[[], ClockReading] = lambda: ClockReading(0),
        may_be_copy: Callable[[], bool] = lambda: False,
        load: Callable[[], NodeLoad] = NodeLoad,
        rumors_for: Callable[[int], Rumors] = lambda _: Rumors(),
        on_stop: OnStop | None = None,
        settings: ServingSettings | None = None,
        invalidate: Callable[[Sequence[bytes]], Awaitable[None]] | None = None,
    ) -> None:
        self._is_member = is_member
        self._on_newer = on_newer
        self._rumors_for = rumors_for
        self._on_ping = on_ping
        self._is_excluded = is_excluded
        self._on_stop = on_stop
        self._wall_clock = wall_clock
        self._may_be_copy = may_be_copy
        self._load = load
        self.invalidate = invalidate
        self.gateway_starts = 0  # of all nodes; the first RPC of a gateway is a ping
        self.on_forward: OnForward = _refuse_forward  # until the node serves admin operations
        self.share_secrets: Callable[[], Awaitable[rpc.Secrets]] | None = None
        self._cluster = cluster
        self._node = node
        self._epoch = epoch
        self._drives = drives
        self._clock = clock
        self._runtime = runtime
        self._settings = settings if settings is not None else ServingSettings()
        self._find_drive: FindDrive = find_drive or (lambda drive: drives().get(drive))
        self._guards = defaultdict[NodeId, ReplayGuard](ReplayGuard)
        self._active_calls = 0

    async def handle(self, peer: NodeId, stream: CallStream) -> None:
        """Serves the RPC on one stream. No input from a peer can make it raise."""
        call = Call(stream)
        try:
            # The request may be queued behind others on a full link. If the peer dies, its connection is closed.
            await self._answer(peer, call, rpc.REQUESTS.decode(await call.receive_message()))
        except (FramingError, WireError) as error:
            self._runtime.emit(CallMalformed(peer, str(error)))
        except TransportError:
            pass  # the caller is gone, so no reply is needed
        finally:
            await call.abandon()  # noqa: ASYNC102 - shielded in itself

    async def _answer(self, peer: NodeId, call: Call, message: rpc.RequestMessage) -> None:
        """Refuses or serves the RPC that begins with `message`.

        A stream of register operations lasts for as long as the peer likes. Any other RPC ends at the caller's timeout.
        """
        caller = Caller(call, partial(self._make_reply_header, message.header))
        refused = self._find_refusal(peer, message)
        if refused is not None:
            await caller.reply(refused, last=True)
            return
        request = message.request
        if isinstance(request, rpc.Submit):
            await self._serve_registers(peer, caller, request)
            return
        is_counted = self._is_counted(peer, request)
        if is_counted:
            self._active_calls += 1
        try:
            with trio.move_on_after(message.header.timeout_ms / 1000):
                await self._serve_single(peer, caller, request, message.header.epoch)
        finally:
            if is_counted:
                self._active_calls -= 1

    async def _serve_registers(self, peer: NodeId, caller: Caller, submit: rpc.Submit) -> None:
        """Serves a peer's register operations, one batch after another, until the peer ends the stream."""

        def take(data_untrusted: bytes) -> None:
            message = rpc.REQUESTS.decode(data_untrusted)
            refused = self._find_refusal(peer, message)
            if answers.open > self._settings.max_operations:
                refused = CallRefused(Refusal.OVERLOADED, f"{answers.open} operations wait")
            if refused is not None:
                raise _RefusedError(refused)
            if not isinstance(message.request, rpc.Submit):
                raise WireError(f"{type(message.request).__name__} among register operations")
            answers.submit(message.request)

        async def listen() -> None:
            answers.submit(submit)
            try:
                await caller.call.deliver(take)
            except _RefusedError as error:
                answers.refuse(error.refused)

        failure = None
        async with trio.open_nursery() as nursery:
            answers = RegisterAnswers(caller, self._drives, nursery)
            try:
                await run_together(listen, answers.run)
            except (FramingError, WireError, TransportError) as error:
                failure = error  # raised below, outside the nursery that would wrap it
            finally:
                answers.withdraw_reads()
            nursery.cancel_scope.cancel()
        if failure is not None:
            raise failure

    def _find_refusal(self, peer: NodeId, message: rpc.RequestMessage) -> CallRefused | None:
        """Returns the reason for refusing an RPC, or None if it may be served.

        It also merges the caller's clock, records the RPC's number against replays, and reports a newer layout.
        """
        # Membership comes first, so that neither the clock nor the layout of a former member has any effect.
        if self._is_excluded(peer):
            return CallRefused(Refusal.STRANGER, EXCLUDED)
        if not self._is_member(peer):
            return CallRefused(Refusal.STRANGER, f"node {peer} {NOT_A_MEMBER}")
        header = message.header
        refused = refuse_header(header, cluster=self._cluster)
        if header.cluster == self._cluster:
            merge_clock(header, self._clock)
        if refused is not None:
            return refused
        if header.source != peer:
            return CallRefused(Refusal.MALFORMED, f"the header names node {header.source}")
        guard = self._guards[peer]
        is_gateway_ping = isinstance(message.request, rpc.Ping) and message.request.is_from_gateway
        if is_gateway_ping and not guard.knows(header.start):
            self.gateway_starts += 1
        if not guard.is_new(header.start, header.number):
            return CallRefused(Refusal.REPEATED, "duplicate RPC")
        is_full = self._active_calls >= self._settings.max_calls
        if is_full and self._is_counted(peer, message.request):
            return CallRefused(Refusal.OVERLOADED, f"{self._active_calls} calls are under way")
        if header.epoch > self._epoch():
            self._on_newer(peer)
        _SERVED.add(1, (type(message.request).__name__,))
        return None

    def _is_counted(self, peer: NodeId, request: object) -> bool:
        """Returns whether an RPC counts towards `max_calls`.

        Those of this node's own gateways do not, because the limit on client connections bounds them. Pings must always
        be answered, and register operations have their own limit. A stage stays open for as long as its client likes,
        so its sender limits the number, and divides it among the clients (ADR 103).
        """
        return peer != self._node and not isinstance(request, (rpc.Submit, rpc.Ping, rpc.OpenStage))

    def _make_reply_header(self, request: Header) -> Header:
        """Returns the header for a reply, with this node's current clock and the identity of the request."""
        return make_header(
            cluster=self._cluster,
            epoch=self._epoch(),
            source=self._node,
            now=self._clock.tick(),
            start=request.start,
            number=request.number,
        )

    async def _serve_single(
        self, peer: NodeId, caller: Caller, request: rpc.SingleRequest, epoch: int
    ) -> None:
        """Serves a request that has a stream of its own, and sends its replies. `epoch` is the caller's."""
        if isinstance(request, rpc.Ping):
            await caller.reply(self._answer_ping(request, epoch), last=True)
            if not request.is_from_gateway:
                self._on_ping(peer)
        elif isinstance(request, rpc.AnnounceStop):
            if self._on_stop is None:
                raise WireError("this node does not accept stop announcements")
            await caller.reply(await self._on_stop(peer, request), last=True)
        elif isinstance(request, rpc.Forward):
            await caller.reply(await self.on_forward(peer, request), last=True)
        elif isinstance(request, rpc.InvalidateDocuments):
            if self.invalidate is not None:
                await self.invalidate(request.names)
            await caller.reply(rpc.Invalidated(), last=True)
        elif isinstance(request, rpc.FetchSecrets):
            secrets = await self.share_secrets() if self.share_secrets else rpc.Secrets()
            await caller.reply(secrets, last=True)
        elif isinstance(request, rpc.TransferShards):
            await serve_transfers(caller, self._find_drive, request)
        else:
            drive = self._find_drive(DriveId(request.drive))
            if drive is None:
                await caller.reply(NO_SUCH_DRIVE, last=True)
            elif isinstance(request, rpc.OpenStage):
                await serve_stage(caller, drive, request)
            else:
                await serve_drive_request(caller, drive, request)

    def _answer_ping(self, ping: rpc.Ping, epoch: int) -> rpc.Pong:
        """Checks this node's drives against the peer's watermarks, and then reports their states."""
        drives = self._drives()
        for drive_id, watermark in ping.watermarks.items():
            drive = drives.get(DriveId(drive_id))
            if drive is not None:
                drive.check_rollback(watermark)
        states = {bytes(drive_id): drive.state for drive_id, drive in drives.items()}
        watermarks = {
            bytes(drive_id): drive.incarnations.report()
            for drive_id, drive in drives.items()
            if drive.incarnations is not None
        }
        load = self._load()
        wall_clock = self._wall_clock()
        return rpc.Pong(
            states=states,
            watermarks=watermarks,
            wall_ms=self._runtime.wall_ms(),
            jumped_ms=wall_clock.jumped_ms,
            rumors=self._rumors_for(epoch),
            may_be_copy=self._may_be_copy(),
            waiting_thousandths=round(1000 * load.waiting),
            is_repairing=load.is_repairing,
            downtime_ms=wall_clock.downtime_ms or 0,
        )
