"""Monitors the wall clocks of this node and its peers, and reports those that cannot be trusted (ADR 22).

Lifecycle rules, the expiry of uploads and the end of retention periods depend on the date, so they call
`ClockWatch.doubt` first.
"""

from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path

import msgspec
import trio

from cluster.base.clock import MAX_SKEW_MS
from cluster.base.clock_trust import ClockReading, JumpDetector, describe_problem, is_confirmed
from cluster.base.ids import NodeId
from cluster.base.runtime import Runtime
from cluster.layout.document import Layout
from cluster.layout.names import name_of
from cluster.state.mirror import read_mirrored, remove_mirrored, write_mirrored

_POLL_SECONDS = 2.0


class ClockInDoubt(msgspec.Struct, frozen=True):
    """Event: this node's clock has jumped, or disagrees with the majority."""

    reason: str


class ClockTrusted(msgspec.Struct, frozen=True):
    """Event: this node trusts its clock again."""


class JumpNotStored(msgspec.Struct, frozen=True):
    """Event: the state directory is not writable, so a clock jump will not be remembered across a restart."""

    reason: str


class _StoredJump(msgspec.Struct, frozen=True):
    """A forward jump of the clock. It is kept in the state directory, because a restart does not correct the clock."""

    wall_ms: int  # when it was noticed
    jumped_ms: int


def explain_doubt(layout: Layout, node: NodeId, problem: str) -> str:
    """Builds the message for operators and clients from a result of `describe_problem`."""
    return (
        f"the clock of node {name_of(layout, node)} {problem}. Until then that node "
        "expires nothing and ends no retention period"
    )


class ClockWatch:
    """The clock monitor of a node. Every query reads the clock afresh, and `run` logs changes and persists jumps."""

    def __init__(
        self,
        me: NodeId,
        layout: Callable[[], Layout],
        peer_clock: Callable[[NodeId], ClockReading | None],
        runtime: Runtime,
    ) -> None:
        """`peer_clock` returns the latest reading of a peer's clock, or None if the peer is down."""
        self._me, self._layout, self._peer_clock, self._runtime = me, layout, peer_clock, runtime
        self._detector = JumpDetector(self._offset_ms(), runtime.steady_ms())
        self._file: Path | None = None
        self._stored_ms = 0  # the jump in that file
        self._is_store_failing = False

    async def persist_jumps_in(self, file: Path) -> None:
        """Persists jumps in this file. A jump from before the restart is restored, unless the clock was set back."""
        self._file = file
        try:
            stored = msgspec.json.decode(
                await self._runtime.offload(partial(read_mirrored, file)), type=_StoredJump
            )
        except (OSError, UnicodeDecodeError, msgspec.MsgspecError):
            return
        self._stored_ms = stored.jumped_ms
        if self._runtime.wall_ms() > stored.wall_ms - MAX_SKEW_MS:
            self._detector.accept(self._offset_ms() - stored.jumped_ms, self._runtime.steady_ms())

    def own(self) -> ClockReading:
        """Reads this node's clock."""
        return self._detector.read(self._offset_ms(), self._runtime.steady_ms())

    def doubt(self) -> str:
        """Returns why this node's clock cannot be trusted and what to do, or an empty string if it is trusted."""
        own = self.own()
        problem = describe_problem(own, [own, *self._others()])
        return problem and explain_doubt(self._layout(), self._me, problem)

    def problems(self) -> Mapping[NodeId, str]:
        """Returns the equivalent of `doubt` for each node whose clock is known to be untrustworthy."""
        clocks = {self._me: self.own()} | self._read_peers()
        found = {node: describe_problem(clock, clocks.values()) for node, clock in clocks.items()}
        return {
            node: explain_doubt(self._layout(), node, problem)
            for node, problem in found.items()
            if problem
        }

    def ahead_ms(self, peer: NodeId) -> int | None:
        """Returns how far a peer's clock is ahead of this node's, or None if that is unknown."""
        clock = self._peer_clock(peer)
        return None if clock is None else clock.offset_ms - self._offset_ms()

    async def accept(self) -> None:
        """Accepts a jump of the clock. The clock must still agree with the majority to be trusted."""
        self._detector.accept(self._offset_ms(), self._runtime.steady_ms())
        await self._store()

    async def run(self) -> None:
        """Polls the clocks until cancelled."""
        logged = ""
        while True:
            await trio.sleep(_POLL_SECONDS)
            own, nodes = self.own(), len(self._layout().nodes)
            if own.jumped_ms and is_confirmed(own, self._others(), nodes):
                self._detector.accept(own.offset_ms, self._runtime.steady_ms())
            await self._store()
            if (doubt := self.doubt()) != logged:
                logged = doubt
                self._runtime.emit(ClockInDoubt(doubt) if doubt else ClockTrusted())

    def _offset_ms(self) -> int:
        return self._runtime.wall_ms() - self._runtime.steady_ms()

    def _others(self) -> list[ClockReading]:
        return list(self._read_peers().values())

    def _read_peers(self) -> dict[NodeId, ClockReading]:
        """Returns the last reading of each peer that answers."""
        peers = (entry.node for entry in self._layout().nodes if entry.node != self._me)
        return {peer: clock for peer in peers if (clock := self._peer_clock(peer)) is not None}

    async def _store(self) -> None:
        jumped_ms = max(self.own().jumped_ms, 0)
        if self._file is None or abs(jumped_ms - self._stored_ms) <= MAX_SKEW_MS:
            return
        data = msgspec.json.encode(_StoredJump(self._runtime.wall_ms(), jumped_ms))
        write = partial(write_mirrored, self._file, data)
        remove = partial(remove_mirrored, self._file)
        try:
            await self._runtime.offload(write if jumped_ms else remove)
        except OSError as error:
            if not self._is_store_failing:
                self._runtime.emit(JumpNotStored(str(error)))
            self._is_store_failing = True
        else:
            self._stored_ms, self._is_store_failing = jumped_ms, False
