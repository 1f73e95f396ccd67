"""The RPC client for one peer. It batches register operations, and pings the peer to track its state."""

import math
from collections.abc import AsyncIterator, Callable, Collection, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from itertools import count

import attrs
import msgspec
import trio

from cluster.base.clock import MAX_SKEW_MS, HybridClock
from cluster.base.clock_trust import ClockReading
from cluster.base.ids import ClusterId, DriveId, NodeId
from cluster.base.runtime import Runtime
from cluster.base.wire import CallRefused, Header, WireError, make_header, merge_clock
from cluster.drives.contention import NodeLoad
from cluster.drives.distance import SmoothedLatency
from cluster.drives.drive import DriveState
from cluster.drives.inflow import Inflow
from cluster.layout.members import EXCLUDED
from cluster.membership.detector import DetectorSettings
from cluster.membership.gossip import Rumors
from cluster.membership.monitor import PeerMonitor
from cluster.register.messages import Accept, Failed, Learn, Prepare, Query, ReadBody, Withdraw
from cluster.rpc import messages as rpc
from cluster.rpc.calls import Call
from cluster.rpc.errors import CALL_ERRORS, TooLargeError
from cluster.rpc.framing import MAX_MESSAGE
from cluster.rpc.operations import OnAnswer, OpenOperations, StreamRequest
from cluster.rpc.register_stream import RegisterStream, traffic_for
from cluster.transport.base import (
    NoAnswerError,
    PeerDownError,
    PeerRefusedError,
    StreamBrokenError,
    Traffic,
    Transport,
    TransportError,
    WrongCertificateError,
)

_MAX_SMALL_SHARDS = 256
_SINGLE_ROW_REQUESTS = (Query, Prepare, Accept, Learn, ReadBody)


class RefusedError(TransportError):
    """The peer refused the RPC without executing it."""

    def __init__(self, refused: CallRefused) -> None:
        super().__init__(f"{refused.kind.value}: {refused.detail}")
        self.kind = refused.kind


class CallerIdentity(msgspec.Struct, frozen=True, kw_only=True):
    """The identity of the calling process, and the callbacks through which it learns from replies."""

    cluster: ClusterId
    node: NodeId
    epoch: Callable[[], int]
    start: int  # random per process start, 63 bits
    is_gateway: bool = False  # false in the node's storage process
    is_restart: bool = True  # see CoreSettings
    on_newer: Callable[[NodeId], None] = lambda _: None  # a peer uses a newer layout
    on_rumors: Callable[[NodeId, Rumors], None] = lambda _node, _rumors: None
    on_excluded: Callable[[], None] = lambda: None  # a peer has refused this node with EXCLUDED
    name_of: Callable[[NodeId], str] = str  # a node's display name
    # Called at each turn while a peer is down, until a majority has marked it as offline.
    on_still_down: Callable[[], None] = lambda: None
    is_offline: Callable[[NodeId], bool] = lambda _: False
    is_told: Callable[[NodeId], bool] = lambda _: False  # see PeerMonitor
    on_news: Callable[[], None] = lambda: None  # likewise; also for a drive's state or a refusal
    on_commits: Callable[[], None] = lambda: None  # a pong shows new commits


class PeerView(msgspec.Struct, frozen=True, array_like=True):
    """What a storage process knows about a peer. It tells its gateways, so that they need not ping."""

    reason: str  # why the peer is down; empty while it is up
    is_late: bool  # see PeerMonitor
    pongs: int  # how many pings the peer has answered
    states: dict[DriveId, DriveState]
    latency_seconds: float


@attrs.frozen(kw_only=True)
class PeerSettings(DetectorSettings):
    """The timeouts and limits for RPCs to one peer."""

    # The last resort against a lost answer. The detector notices a dead peer sooner, and the peer a hung drive.
    call_seconds: float = 30.0
    max_waiting: int = 4096  # register operations on one stream that are queued or unanswered


class RemoteNode:
    """The client for one peer and its drives. `run` must be running. The peer counts as down until it replies."""

    def __init__(
        self,
        transport: Transport,
        peer: NodeId,
        *,
        me: CallerIdentity,
        clock: HybridClock,
        runtime: Runtime,
        numbers: count[int],
        settings: PeerSettings | None = None,
    ) -> None:
        """`numbers` generates the RPC numbers, and must be shared by all clients for this peer in this process."""
        self._transport = transport
        self.peer = peer
        self._me = me
        self._clock = clock
        self._runtime = runtime
        self._numbers = numbers
        self.drive_paths: dict[DriveId, str] = {}  # as the peer has last reported them
        self.settings = settings if settings is not None else PeerSettings()
        self._streams = {
            traffic: RegisterStream(
                OpenOperations(self.set_state),
                partial(self.open, traffic),
                lambda submit: self.encode(submit, self.settings.call_seconds),
                self._decode,
            )
            for traffic in Traffic
        }
        self._nursery: trio.Nursery | None = None
        self._states: dict[DriveId, DriveState] = {}
        self._denied: set[DriveId] = set()  # requested drives that the peer did not have
        self.watermarks: rpc.Watermarks = {}  # replaced as a whole by each ping
        self.monitor = PeerMonitor(
            lambda: self.name,
            self.settings,
            runtime.emit,
            probe=lambda: transport.probe(peer),
            is_told=self._is_told,
            may_rest=self._may_rest,
            on_news=me.on_news,
        )
        self._is_calm = False  # see `_shows_calm`
        self._pongs = 0
        self._followed = PeerView("unknown", is_late=False, pongs=0, states={}, latency_seconds=0)
        self.wait_up = self.monitor.wait_up
        self.while_up = self.monitor.while_up
        self.watching = self.monitor.watching
        self.wall_clock: ClockReading | None = None  # None if the last ping failed
        self.may_be_copy = True  # as of the last ping
        self.load = NodeLoad()  # likewise
        self._clock_read_at = -math.inf
        self.inflow = Inflow()
        self._latency = SmoothedLatency()
        self._refusal = ""
        self._has_wrong_certificate = False
        self.has_compared = (
            trio.Event()
        )  # the peer has checked this node's drives against its watermarks

    @property
    def name(self) -> str:
        """The peer's display name."""
        return self._me.name_of(self.peer)

    # -- the peer's state

    @property
    def is_up(self) -> bool:
        """Whether the peer answers, according to the failure detector."""
        return self.monitor.detector.is_up

    @property
    def reason(self) -> str:
        """Why the peer is down; empty while it is up."""
        return self.monitor.detector.reason

    @property
    def refusal(self) -> str:
        """Why the peer is down, if that is because it has refused this node, and otherwise empty.

        Unlike `reason`, it never quotes a server that has not been authenticated, so it is safe to act on.
        """
        return self._refusal if self._refusal == self.reason else ""

    @property
    def has_wrong_certificate(self) -> bool:
        """Whether the peer is down because this node does not accept the certificate of the server at its address."""
        return self._has_wrong_certificate and bool(self.refusal)

    def state(self, drive: DriveId) -> DriveState:
        """Returns the drive's state as of the latest reply, or MISSING if it is unknown or the peer is down."""
        if not self.is_up:
            return DriveState.MISSING
        return self._states.get(drive, DriveState.MISSING)

    @property
    def drives(self) -> Collection[DriveId]:
        """The peer's drives, whether or not they are in the layout. It is empty while the peer is down."""
        return self._states.keys() if self.is_up else ()

    @property
    def cost(self) -> float:
        """The average round-trip time in seconds, or infinity while the peer is down."""
        return self._latency.seconds if self.is_up else math.inf

    def set_state(self, drive: DriveId, state: DriveState | None) -> None:
        """Records the drive state from a reply. None means that the peer has no such drive."""
        if state is not self._states.get(drive):
            self._me.on_news()
        if state is not None:
            self._states[drive] = state
        else:
            self._states.pop(drive, None)
            self._denied.add(drive)

    def has_dropped(self, drive: DriveId) -> bool:
        """Returns whether the peer is known to have removed a drive. A restored snapshot can bring one back."""
        return drive in self._denied and drive not in self._states

    @property
    def view(self) -> PeerView:
        """The peer's state, for `follow` in another process."""
        is_late = self.monitor.is_late
        states = dict(self._states)
        return PeerView(self.reason, is_late, self._pongs, states, self._latency.seconds)

    def follow(self, view: PeerView) -> None:
        """Adopts the view of the storage process. A peer that has returned is pinged once, which connects to it."""
        before = self._followed
        self._followed = view
        if not self.is_up:
            if view.reason:
                self.monitor.mark_down(view.reason)
            else:
                self.monitor.ping_now()
        elif view.reason and not before.reason:  # the storage process has just lost the peer
            self.monitor.mark_down(view.reason)
            self._disconnect(trio.current_time())
        elif view.pongs != before.pongs:  # otherwise replies may have brought newer states
            self._states = view.states
            self._latency.seconds = view.latency_seconds

    def _is_told(self) -> bool:
        """Returns whether the storage process watches the peer for this gateway.

        A gateway that has reached the peer before its storage process must watch it itself until then.
        """
        is_ahead = self.is_up and bool(self._followed.reason)
        return not is_ahead and self._me.is_told(self.peer)

    def _may_rest(self) -> bool:
        """Returns whether the peer is calm, all its drives are in service, and no register operation is open.

        The pings of a gateway never rest, since it exists only under load. Those of a peer that is down rest once it
        is offline: when it returns, it pings this node.
        """
        if self._me.is_gateway or any(map(len, self._streams.values())):
            return False
        if not self.is_up:
            return self._me.is_offline(self.peer)
        if not self._is_calm or not all(map(self._me.is_offline, self.monitor.detector.suspects)):
            return False
        return all(state is DriveState.ACTIVE for state in self._states.values())

    def _merge_watermarks(self, pong: rpc.Pong) -> None:
        """Keeps each drive's highest commit number across all its incarnations, so that any rollback is detected.

        The peer has already compared its drives with the old watermarks before replying.
        """
        known = self.watermarks
        merged: rpc.Watermarks = {}
        for drive, latest in (known | pong.watermarks).items():
            if drive in pong.states:
                earlier = known.get(drive, latest)
                merged[drive] = latest._replace(durable=max(latest.durable, earlier.durable))
        self.watermarks = merged
        if merged != known:
            self._me.on_commits()

    def _note_incarnations(self, pong: rpc.Pong) -> None:
        """Notices that the peer has restarted, perhaps between two pings, if it has reopened all its drives."""
        known = self.watermarks
        are_reopened = [
            drive not in known or known[drive].incarnation != latest.incarnation
            for drive, latest in pong.watermarks.items()
        ]
        if are_reopened and all(are_reopened):
            self.monitor.detector.on_restart(trio.current_time())

    def _mark_down(self, problem: str, error: Exception) -> None:
        """Marks the peer as down. `problem` continues the sentence "node NAME ...", and `error` is the cause."""
        reason = f"node {self.name} {problem}: {error}"
        before = self.refusal
        # Other errors may quote a server that has not been authenticated, such as its reason for closing a connection.
        self._refusal = reason if isinstance(error, (PeerRefusedError, RefusedError)) else ""
        self._has_wrong_certificate = isinstance(error, WrongCertificateError)
        if EXCLUDED in self._refusal:
            self._me.on_excluded()
        is_refusal = isinstance(error, PeerRefusedError)
        may_be_joining = self.monitor.detector.may_be_joining(trio.current_time())
        if self._has_wrong_certificate and may_be_joining:
            # A new member signs its own certificate until it learns of its admission.
            is_refusal = False
        self.monitor.mark_down(reason, is_refusal=is_refusal)
        if self.refusal != before:
            self._me.on_news()

    def _note_clock(self, reading: ClockReading) -> None:
        """Records a reading of the peer's wall clock, and when it was taken."""
        self.wall_clock = reading
        self._clock_read_at = trio.current_time()

    # -- RPCs

    @asynccontextmanager
    async def open_call(self, request: rpc.NodeRequest, *, seconds: float) -> AsyncIterator[Call]:
        """Sends a request without a payload, and yields the RPC for receiving replies. Raises CALL_ERRORS."""
        call = await self.begin_call(request, seconds=seconds)
        try:
            yield call
        finally:
            await call.abandon()  # noqa: ASYNC102 - shielded in itself

    async def begin_call(self, request: rpc.NodeRequest, *, seconds: float, size: int = 0) -> Call:
        """Sends a request and returns the open RPC, which the caller must end. See `open`. Raises CALL_ERRORS."""
        call = await self.open(rpc.traffic_of(request), size)
        try:
            # An RPC that was numbered before a slow dial could fall out of the peer's replay window.
            await call.send(self.encode(request, seconds))
        except BaseException:
            await call.abandon()  # noqa: ASYNC102 - shielded in itself
            raise
        return call

    def encode(self, request: rpc.NodeRequest, seconds: float) -> bytes:
        """Encodes a request with a new header and a timeout of `seconds`. Raises TooLargeError."""
        message = rpc.REQUESTS.encode(rpc.RequestMessage(self._make_header(seconds), request))
        if len(message) > MAX_MESSAGE:
            raise TooLargeError(f"a request of {len(message)} bytes")
        return message

    async def open(self, traffic: Traffic, size: int = 0) -> Call:
        """Opens an RPC with about `size` bytes of shards, which the caller must end. Raises PeerDownError.

        If a peer that is up does not complete the handshake, it is dialled again for up to `call_seconds`.
        """
        try:
            return Call(await self._transport.open_stream(self.peer, traffic, size))
        except PeerDownError as error:
            self._note_failed_dial(error)
            if not self.is_up:
                raise
        # The peer is up, but too busy to finish a handshake in time.
        with trio.move_on_after(self.settings.call_seconds), self.while_up():
            while True:
                await trio.sleep(self.settings.ping_seconds)
                try:
                    return Call(await self._transport.open_stream(self.peer, traffic, size))
                except PeerDownError as error:
                    self._note_failed_dial(error)
        raise NoAnswerError(f"node {self.name} accepts no connection for {traffic.value}")

    def _note_failed_dial(self, error: PeerDownError) -> None:
        """Marks the peer as down, unless the attempt has only timed out. Silence is for the detector to judge."""
        if isinstance(error, PeerRefusedError) and error.wall_ms is not None:
            offset_ms = error.wall_ms - self._runtime.steady_ms()
            self._note_clock(ClockReading(offset_ms, downtime_ms=None))
        if not self.is_up or not isinstance(error, NoAnswerError):
            self._mark_down("cannot be reached", error)

    async def ask(self, request: rpc.NodeRequest) -> rpc.NodeReply:
        """Sends a request and returns its single reply. Raises CALL_ERRORS."""
        with self.watching():
            return await self._exchange(request)

    async def _exchange(self, request: rpc.NodeRequest) -> rpc.NodeReply:
        """Like `ask`, but lets the pings rest."""
        with trio.move_on_after(self.settings.call_seconds):
            async with self.open_call(request, seconds=self.settings.call_seconds) as call:
                return await self.receive(call)
        raise TransportError(f"node {self.name} did not answer in time")

    async def refresh_drives(self) -> None:
        """Refreshes the peer's drive states without waiting for the next ping. Errors leave them unchanged."""
        with suppress(*CALL_ERRORS), self.while_up():
            reply = await self.ask(self._make_ping())
            if isinstance(reply, rpc.Pong):
                self._states = {DriveId(drive): state for drive, state in reply.states.items()}

    async def invalidate_documents(self, names: Sequence[bytes]) -> None:
        """Makes the peer drop its cached copies of these system documents. Raises CALL_ERRORS."""
        await self.ask(rpc.InvalidateDocuments(tuple(names)))

    async def receive(self, call: Call) -> rpc.NodeReply:
        """Returns the next reply. Raises CALL_ERRORS, which include RefusedError if the peer refused the RPC."""
        return self._decode(await call.receive_message())

    def _decode(self, data_untrusted: bytes) -> rpc.NodeReply:
        """Decodes a reply, and learns the peer's clock and layout epoch from its header, even if it is a refusal.

        Raises RefusedError, or WireError for a reply that is malformed or from another cluster.
        """
        message = rpc.REPLIES.decode(data_untrusted)
        is_ours = message.header.cluster == self._me.cluster
        if is_ours:
            merge_clock(message.header, self._clock)
            if message.header.epoch > self._me.epoch():
                self._me.on_newer(self.peer)
        if isinstance(message.reply, CallRefused):
            raise RefusedError(message.reply)
        if not is_ours:
            raise WireError("the reply comes from another cluster")
        self.monitor.detector.reset_silence(trio.current_time())
        return message.reply

    def _make_header(self, seconds: float) -> Header:
        """Returns the header of a new request, with the next RPC number and a timeout of `seconds`."""
        me = self._me
        return make_header(
            cluster=me.cluster,
            epoch=me.epoch(),
            source=me.node,
            now=self._clock.tick(),
            start=me.start,
            number=next(self._numbers),
            timeout_ms=int(seconds * 1000),
        )

    def spawn(self, work: Callable[[], object]) -> bool:
        """Runs an async function in the background. Returns False, and does nothing, if `run` is not running."""
        if self._nursery is None or self._nursery.cancel_scope.cancel_called:
            return False
        self._nursery.start_soon(work)  # type: ignore[arg-type]
        return True

    # -- register operations

    @property
    def takes_small_shards(self) -> bool:
        """Whether a StoreShard may be submitted. The limit bounds the memory of those that a hung drive holds up."""
        return len(self._streams[Traffic.SHARDS]) < _MAX_SMALL_SHARDS

    def submit(self, drive: DriveId, request: StreamRequest, reply: OnAnswer) -> Withdraw | None:
        """Queues a register operation for one of the peer's drives. All those of one Trio tick share a message.

        `reply` gets Failed at once if the peer is down or too many operations wait. For a read, the result is a
        function that withdraws it.
        """
        stream = self._streams[traffic_for(request)]
        if isinstance(request, _SINGLE_ROW_REQUESTS):
            # Use the stream on which the row is being written, because overtaking that write would cost a round.
            for other in self._streams.values():
                if other.is_writing(request.row):
                    stream = other
                    break
        if not self.is_up:
            reply(Failed(self.reason))
            return None
        if len(stream) >= self.settings.max_waiting:
            reply(Failed(f"{len(stream)} operations wait for node {self.name}"))
            return None
        if isinstance(request, Accept):
            self.monitor.stay_alert()  # so that the watermarks include this write
        else:
            self.monitor.note_call()
        return stream.submit(drive, request, reply)

    async def run(self) -> None:
        """Sends submitted operations and pings the peer, until cancelled."""
        try:
            async with trio.open_nursery() as self._nursery:
                self._nursery.start_soon(self.monitor.run, self._ping, self._after_turn)
                for stream in self._streams.values():
                    self._nursery.start_soon(stream.run)
        finally:
            self._nursery = None

    def dismiss(self) -> None:
        """Marks a former member as down, and fails the operations that wait for it. `run` must not be running."""
        self.monitor.mark_down(f"node {self.name} is no longer a member")
        for stream in self._streams.values():
            stream.fail(self.reason)

    # -- pings

    def _make_ping(self) -> rpc.Ping:
        """Returns the next ping.

        If the first RPC of a process is a gateway's ping, the peer assumes that a gateway has died with its hints, and
        compares all rows. One that starts because of load therefore pings as its storage process would, until it has
        had an answer.
        """
        is_new_and_harmless = not self._me.is_restart and not self._pongs
        return rpc.Ping(self.watermarks, self._me.is_gateway and not is_new_and_harmless)

    async def _ping(self, *, may_repeat: bool = True) -> None:
        """Pings the peer once, marks it as up or down, and records what its answer says about its drives and clock.

        With `may_repeat`, a ping whose connection broke is sent once more if the peer is alive on another connection.
        """
        asked_at = trio.current_time()
        asked_ms = self._runtime.steady_ms()
        try:
            pong = await self._exchange(self._make_ping())
            if not isinstance(pong, rpc.Pong):
                raise WireError(f"{type(pong).__name__} is not a valid reply to a ping")
        except PeerDownError:
            return  # `open` has marked the peer down
        except CALL_ERRORS as error:
            is_broken = self.is_up and isinstance(error, StreamBrokenError)
            if may_repeat and is_broken and self._transport.probe(self.peer) > asked_at:
                await self._ping(may_repeat=False)  # one connection has ended, but others work
            else:
                self._mark_down("does not answer", error)
            return
        self._latency.add(trio.current_time() - asked_at)
        # Assume that the peer read its clock halfway through the round trip.
        offset_ms = pong.wall_ms - (asked_ms + self._runtime.steady_ms()) // 2
        self._note_clock(ClockReading(offset_ms, pong.jumped_ms, pong.downtime_ms))
        self._pongs += 1
        if pong.states != self._states:
            self._me.on_news()
        self._states = {DriveId(drive): state for drive, state in pong.states.items()}
        self._note_incarnations(pong)
        self._merge_watermarks(pong)
        self.may_be_copy = pong.may_be_copy
        self.load = NodeLoad(pong.waiting_thousandths / 1000, pong.is_repairing)
        self._is_calm = _shows_calm(pong, self._runtime.wall_ms())
        self._me.on_rumors(self.peer, pong.rumors)
        self.monitor.detector.suspects = pong.rumors.suspects
        self.monitor.mark_up()

    def _disconnect(self, silent_since: float) -> None:
        """Closes the connections that are silent since the given Trio time, and fails the bulk operations."""
        self._transport.disconnect_silent(self.peer, silent_since)
        self._streams[Traffic.SHARDS].fail(self.reason)

    def _after_turn(self, began_at: float) -> None:
        """Cleans up after the turn of the monitor that began at the Trio time `began_at`.

        It disconnects a peer that is down, and forgets an older reading of its clock. It also expires overdue
        operations, and ends idle register streams.
        """
        if not self.is_up:
            self._disconnect(began_at)
            if not self._me.is_offline(self.peer):
                self._me.on_still_down()
            if self._clock_read_at < began_at:
                self.wall_clock = None
        for stream in self._streams.values():
            stream.expire(trio.current_time(), self.settings.call_seconds)


def _shows_calm(pong: rpc.Pong, wall_ms: int) -> bool:
    """Returns whether a peer reports nothing whose end this node, with the time `wall_ms`, should notice at once."""
    is_working = pong.waiting_thousandths > 0 or pong.is_repairing
    has_wrong_clock = pong.jumped_ms != 0 or abs(pong.wall_ms - wall_ms) > MAX_SKEW_MS
    return not (is_working or has_wrong_clock or pong.rumors.layout or pong.may_be_copy)
