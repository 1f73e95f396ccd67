"""Watches this node's wall clock and those of its peers, and tells whose cannot be trusted (ADR 22).

Lifecycle rules, the expiry of uploads and the end of retention periods depend on the date. They ask `doubt` first.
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
from cluster.state.secrets import write_private

_POLL_SECONDS = 2.0


class ClockInDoubt(msgspec.Struct, frozen=True):
    """Event: this node's clock has jumped, or disagrees with the majority."""

    reason: str


class ClockTrusted(msgspec.Struct, frozen=True):
    """Event: this node trusts its clock again."""


class JumpNotStored(msgspec.Struct, frozen=True):
    """Event: the state directory cannot be written, so a restart would forget whether the clock has jumped."""

    reason: str


class _StoredJump(msgspec.Struct, frozen=True):
    """A jump forward, as the state directory keeps it: a restart does not make the clock right."""

    wall_ms: int  # when it was noticed
    jumped_ms: int


def explain_doubt(layout: Layout, node: NodeId, problem: str) -> str:
    """Makes the message for operators and clients from a result of describe_problem."""
    return (
        f"the clock of node {name_of(layout, node)} {problem}. Until then that node "
        "expires nothing and ends no retention period"
    )


class ClockWatch:
    """Each question reads the clock anew. `run` logs changes, and stores a jump."""

    def __init__(
        self,
        me: NodeId,
        layout: Callable[[], Layout],
        peer_clock: Callable[[NodeId], ClockReading | None],
        runtime: Runtime,
    ) -> None:
        """`peer_clock` gives the last reading of a peer's clock; None: it does not answer."""
        self._me, self._layout, self._peer_clock, self._runtime = me, layout, peer_clock, runtime
        self._detector = JumpDetector(self._offset_ms(), runtime.steady_ms())
        self._file: Path | None = None
        self._stored_ms = 0  # the jump in that file

    async def keep_jumps_in(self, file: Path) -> None:
        """Store jumps in this file, and continue with one from before the restart unless the clock was set back."""
        self._file = file
        try:
            stored = msgspec.json.decode(
                await self._runtime.offload(file.read_bytes), type=_StoredJump
            )
        except (OSError, msgspec.MsgspecError):
            return
        self._stored_ms = stored.jumped_ms
        if self._runtime.wall_ms() > stored.wall_ms - MAX_SKEW_MS:
            self._detector.accept(self._offset_ms() - stored.jumped_ms, self._runtime.steady_ms())

    def own(self) -> ClockReading:
        """Read this node's clock."""
        return self._detector.read(self._offset_ms(), self._runtime.steady_ms())

    def doubt(self) -> str:
        """Why this node must not expire anything by its clock, and what to do; empty: it may."""
        own = self.own()
        problem = describe_problem(own, [own, *self._others()])
        return problem and explain_doubt(self._layout(), self._me, problem)

    def problems(self) -> Mapping[NodeId, str]:
        """The same for each node whose clock is in doubt, as far as this one knows."""
        clocks = {self._me: self.own()} | self._read_peers()
        found = {node: describe_problem(clock, clocks.values()) for node, clock in clocks.items()}
        return {
            node: explain_doubt(self._layout(), node, problem)
            for node, problem in found.items()
            if problem
        }

    def ahead_ms(self, peer: NodeId) -> int | None:
        """By how much a peer's clock is ahead of this node's; None: it is not known."""
        clock = self._peer_clock(peer)
        return None if clock is None else clock.offset_ms - self._offset_ms()

    async def accept(self) -> None:
        """Trust the clock although it has jumped. It still has to agree with the majority."""
        self._detector.accept(self._offset_ms(), self._runtime.steady_ms())
        await self._store()

    async def run(self) -> None:
        """Run until cancelled."""
        told = ""
        while True:
            await trio.sleep(_POLL_SECONDS)
            own, nodes = self.own(), len(self._layout().nodes)
            if own.jumped_ms and is_confirmed(own, self._others(), nodes):
                self._detector.accept(own.offset_ms, self._runtime.steady_ms())
            await self._store()
            if (doubt := self.doubt()) != told:
                told = doubt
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
        self._stored_ms = jumped_ms
        data = msgspec.json.encode(_StoredJump(self._runtime.wall_ms(), jumped_ms))
        write = partial(write_private, self._file, data)
        remove = partial(self._file.unlink, missing_ok=True)
        try:
            await self._runtime.offload(write if jumped_ms else remove)
        except OSError as error:
            self._runtime.emit(JumpNotStored(str(error)))
