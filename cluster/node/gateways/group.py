"""The storage process's side of the gateways: sends them the node's state, and collects their reports.

Other nodes do not address gateways. When they notify this node, for example of a revoked key or a planned stop, the
storage process forwards the notification to every gateway before it replies.
"""

import math
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Any

import attrs
import trio
from msgspec.structs import replace

from cluster.base.estimates import Patience
from cluster.base.ids import NodeId
from cluster.base.wakeups import Wakeup
from cluster.node.gateways.messages import GatewayReport, NodeState
from cluster.node.queries import EncodedQuery, ProcessQuery
from cluster.objects.write_monitor import merge_left_out
from cluster.rpc.messages import StopOutlook
from cluster.transport.base import TransportError

HEARTBEAT_SECONDS = 0.5
# Equal to the lease on access keys, after which a gateway that has not answered rereads them anyway.
_SYNC_SECONDS = 2.0
# The shortest silence after which a gateway counts as hung. It is long, because killing a gateway fails its requests.
_HUNG_SECONDS = 12.0
_POLLS = 6  # they are counted, so that a pause of the whole machine costs only one
# A watcher repeats its query within this time, and a process records for it only once it has been asked.
_RECENT_SECONDS = 5.0
_RECENT_QUERIES = 1024


SendQuery = Callable[[EncodedQuery], Awaitable[bytes]]  # raises TransportError
SendState = Callable[[NodeState], Awaitable[GatewayReport]]  # raises TransportError
# Builds the state for a gateway, given its layout epoch and the invalidated documents.
DescribeNode = Callable[[int, Sequence[bytes]], NodeState]


@attrs.define(eq=False)
class _Gateway:
    send: SendState
    report: GatewayReport | None = None  # the latest


class GatewayGroup:
    """The running gateways of a node. If there are none, all methods return at once."""

    def __init__(self, describe: DescribeNode, on_heard: Callable[[NodeId, float], None]) -> None:
        """`on_heard` is called with a late peer, and the Trio time at which a gateway last had a sign of its life."""
        self._describe = describe
        self._on_heard = on_heard
        self._gateways: list[_Gateway] = []
        self._started = Wakeup()
        self._woken = trio.Event()
        self.serving: dict[int, SendQuery] = {}  # the gateways that answer queries, by number
        self._recent: deque[tuple[float, ProcessQuery[Any]]] = deque(maxlen=_RECENT_QUERIES)

    async def follow(
        self, send: SendState, heard_at: Callable[[], float] = lambda: -math.inf
    ) -> None:
        """Sends heartbeats to one gateway, and returns when it counts as hung.

        It is hung after more than _POLLS polls in a row without a sign of life. An answer to a heartbeat is such a
        sign, and so are any other bytes, unless heartbeats are failing. `heard_at` returns the Trio time of its latest
        bytes.
        """
        gateway = _Gateway(send)
        patience = Patience(_HUNG_SECONDS)
        silent_polls = 0
        is_failing = False

        async def beat() -> None:
            nonlocal silent_polls, is_failing
            while True:
                woken = self._woken
                sent_at = trio.current_time()
                is_failing = await self._update(gateway) is None
                if not is_failing:
                    silent_polls = 0
                    patience.add(trio.current_time() - sent_at)
                with trio.move_on_after(HEARTBEAT_SECONDS):
                    await woken.wait()

        self._gateways.append(gateway)
        self._started.set()
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(beat)
                while silent_polls <= _POLLS:
                    since = trio.current_time()
                    await trio.sleep(patience.seconds / _POLLS)
                    is_working = heard_at() > since and not is_failing
                    silent_polls = 1 if is_working else silent_polls + 1
                nursery.cancel_scope.cancel()
        finally:
            self._gateways.remove(gateway)

    def wake(self) -> None:
        """Sends the next heartbeats now, because the state has changed."""
        woken = self._woken
        self._woken = trio.Event()
        woken.set()

    async def wait_running(self) -> None:
        """Waits until at least one gateway is running. It is not a checkpoint if one is already."""
        while not self._gateways:
            await self._started.wait()

    def count_waiting(self) -> float:
        """Returns the average number of waiting requests in the latest reports of the running gateways."""
        return sum(
            gateway.report.waiting for gateway in self._gateways if gateway.report is not None
        )

    @property
    def are_ready(self) -> bool:
        """Whether every gateway that has reported so far was ready in its latest report."""
        return all(gateway.report is None or gateway.report.is_ready for gateway in self._gateways)

    async def sync(self, invalidated: Sequence[bytes] = ()) -> list[GatewayReport | None]:
        """Updates all gateways, and waits up to 2 s for their reports. A missing report is None.

        A gateway that has never reported is left out. It is starting, and takes clients only with a later state.
        """
        gateways = [gateway for gateway in self._gateways if gateway.report is not None]
        reports: list[GatewayReport | None] = [None] * len(gateways)

        async def update(index: int) -> None:
            reports[index] = await self._update(gateways[index], invalidated)

        if gateways:
            with trio.move_on_after(_SYNC_SECONDS):
                async with trio.open_nursery() as nursery:
                    for index in range(len(gateways)):
                        nursery.start_soon(update, index)
        return reports

    async def introduce(self, number: int, send: SendQuery) -> None:
        """Includes a new gateway in `ask`, and repeats the recent queries to it. Raises TransportError.

        A gateway takes clients only afterwards, so that a running watch or trace misses none of their requests.
        """
        self.serving[number] = send
        self._forget_old_queries()
        for _, query in list(self._recent):
            await send(query.encode())

    def _forget_old_queries(self) -> None:
        while self._recent and self._recent[0][0] < trio.current_time() - _RECENT_SECONDS:
            self._recent.popleft()

    async def ask[R](self, query: ProcessQuery[R]) -> dict[int, R]:
        """Returns the answers of the gateways by their numbers. Those that take more than 2 s are left out."""
        answers: dict[int, R] = {}
        self._forget_old_queries()
        self._recent.append((trio.current_time(), query))

        async def ask_one(number: int, send: SendQuery) -> None:
            with suppress(TransportError):
                answers[number] = query.decode_answer(await send(query.encode()))

        if self.serving:
            with trio.move_on_after(_SYNC_SECONDS):
                async with trio.open_nursery() as nursery:
                    for number, send in self.serving.items():
                        nursery.start_soon(ask_one, number, send)
        return answers

    async def add_outlooks(self, own: StopOutlook, sender: NodeId | None) -> StopOutlook:
        """Forwards the stop notices to the gateways, and merges their views into that of the storage process.

        `sender` is the node whose notice is being answered, or None for a mere query. A gateway that does not answer
        counts as an upload in flight.
        """
        down = set(own.down)
        uploads = own.uploads
        settle_seconds = own.settle_ms / 1000
        slow = set(own.slow)
        left_out = list(own.left_out.items())
        queued = own.queued
        for report in await self.sync():
            if report is None:
                if sender is not None:
                    uploads += 1
                continue
            down.update(report.down)
            slow.update(report.slow)
            queued += report.queued
            left_out += report.left_out.items()
            if sender is None:
                settle_seconds = max(settle_seconds, report.all_settle_seconds)
            else:
                uploads += report.uploads.get(sender, 0)
                settle_seconds = max(settle_seconds, report.settle_seconds.get(sender, 0.0))
        return replace(
            own,
            down=tuple(sorted(down)),
            uploads=uploads,
            settle_ms=int(1000 * settle_seconds),
            slow=tuple(sorted(slow)),
            left_out=merge_left_out(left_out),
            queued=queued,
        )

    async def _update(
        self, gateway: _Gateway, invalidated: Sequence[bytes] = ()
    ) -> GatewayReport | None:
        """Sends the node's state to a gateway, and returns its report, or None if its channel has broken."""
        epoch = 0 if gateway.report is None else gateway.report.epoch
        with suppress(TransportError):
            gateway.report = await gateway.send(self._describe(epoch, invalidated))
            for peer, seconds in gateway.report.silent_seconds.items():
                self._on_heard(peer, trio.current_time() - seconds)
            return gateway.report
        return None
