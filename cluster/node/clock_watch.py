"""Monitors the wall clocks of this node and its peers, and reports those that cannot be trusted (ADR 22).

Lifecycle rules, the expiry of uploads and retention periods depend on the date, so they ask for `ClockWatch.verdict`.
"""

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path

import msgspec
import trio
from msgspec.structs import replace

from cluster.base.clock import MAX_SKEW_MS, Ballot, HybridClock
from cluster.base.clock_history import ClockHistory, ClockSample, OffsetChange
from cluster.base.clock_trust import (
    FIRST_DATE_MS,
    ClockReading,
    ClockVerdict,
    ForwardJump,
    JumpDetector,
    find_shared_doubt,
    has_steady_majority,
    judge_clock,
)
from cluster.base.downtime import Downtime, DowntimeDoubt
from cluster.base.ids import NodeId
from cluster.base.runtime import Runtime
from cluster.base.wakeups import seconds_to_beat
from cluster.layout.document import Layout
from cluster.layout.names import name_of
from cluster.state.late_writes import StateFile
from cluster.state.mirror import read_mirrored

_POLL_SECONDS = 2.0
_DATE_STORED_EVERY_MS = 3_600_000
_STORE_SECONDS = 2.0  # how long a stop or a forced recovery waits for the state directory


class ClockInDoubt(msgspec.Struct, frozen=True):
    """Event: this node's clock has jumped, or disagrees with the majority."""

    reason: str


class ClockTrusted(msgspec.Struct, frozen=True):
    """Event: this node trusts its clock again."""


class _StoredClock(msgspec.Struct, frozen=True):
    """What a node remembers of its clock across a restart. Version 1.3 knows only the first two fields."""

    wall_ms: int  # the last known date
    jumped_ms: int  # the sum of `jumps`
    jumps: list[ForwardJump] | None = None  # None in a file of version 1.3
    changes: tuple[OffsetChange, ...] = ()  # this and `sample` are the state of the ClockHistory
    sample: ClockSample | None = None
    is_behind: bool = False  # the clock showed an earlier date than `wall_ms`, or was not set
    downtimes: tuple[Downtime, ...] = ()

    def is_outdated_by(self, present: _StoredClock) -> bool:
        """Returns whether more has changed than that a little time has passed."""
        elapsed_ms = present.wall_ms - self.wall_ms
        is_date_current = -MAX_SKEW_MS <= elapsed_ms < _DATE_STORED_EVERY_MS
        return (
            not is_date_current
            or present.jumped_ms != self.jumped_ms
            or present.is_behind != self.is_behind
            or _list_sizes(present.downtimes) != _list_sizes(self.downtimes)
            or present.changes != self.changes
            or (present.sample is not None and self.sample is None)
        )


def _list_sizes(downtimes: Sequence[Downtime]) -> list[int]:
    return [downtime.size_ms for downtime in downtimes]


def explain_doubt(layout: Layout, node: NodeId, verdict: ClockVerdict) -> ClockVerdict:
    """Returns a verdict of `judge_clock` whose `doubt` also names the node, and says what it refrains from."""
    if not verdict.doubt:
        return verdict
    if verdict.ahead_ms is not None:
        effect = "expires objects and ends retention periods by the time without the jump"
    elif verdict.behind_ms is not None:
        effect = "expires nothing and ends no retention period"
    else:
        effect = "expires nothing, and neither begins nor ends a retention period"
    if verdict.lag_ms:
        effect += ". Presigned URLs and credentials expire there by the latest date that may be right, even new ones"
    name = name_of(layout, node)
    return replace(
        verdict, doubt=f"the clock of node {name} {verdict.doubt}. Until then that node {effect}"
    )


class ClockWatch:
    """The clock monitor of a node. Every query reads the clock afresh, and `run` logs changes and persists them."""

    def __init__(
        self,
        me: NodeId,
        layout: Callable[[], Layout],
        peer_clock: Callable[[NodeId], ClockReading | None],
        hybrid: HybridClock,
        runtime: Runtime,
    ) -> None:
        """`peer_clock` returns the latest reading of a peer's clock, or None if the peer is down."""
        self._me = me
        self._layout = layout
        self._peer_clock = peer_clock
        self._runtime = runtime
        self._hybrid = hybrid
        self._detector = JumpDetector(self._offset_ms(), runtime.steady_ms())
        self._downtimes = DowntimeDoubt(self._detector.trusted_offset_ms)
        self._history = ClockHistory()
        self._agreeing: set[NodeId] = set()  # the peers that had this time when last heard
        self._file: StateFile | None = None
        self._stored: _StoredClock | None = None  # what this process has written to that file
        self._storing = trio.Lock()

    async def persist_in(self, file: Path, last_use_ms: int = 0) -> None:
        """Continues from what this file says about the time before the restart, and keeps the file up to date.

        Without that file, the downtime counts from `last_use_ms`, the latest date that the drives show.
        """
        try:
            data = await self._runtime.offload(partial(read_mirrored, file))
            stored = msgspec.json.decode(data, type=_StoredClock)
        except OSError, UnicodeDecodeError, msgspec.MsgspecError:
            self._restore_downtimes((), last_use_ms)
        else:
            self._restore(stored)
            self._restore_downtimes(stored.downtimes, stored.wall_ms - stored.jumped_ms)
        self._file = StateFile(file, self._runtime.emit)
        await self._store()

    def own(self) -> ClockReading:
        """Reads this node's clock."""
        now_ms = self._runtime.steady_ms()
        reading = self._detector.read(self._offset_ms(), now_ms)
        downtime_ms = self._downtimes.read(self._detector.trusted_offset_ms, now_ms)
        return replace(reading, downtime_ms=downtime_ms)

    def verdict(self) -> ClockVerdict:
        """Returns how far this node's clock can be trusted now."""
        peers = self._read_peers()
        self._share_doubt(peers)
        own = self.own()
        heard = [own, *peers.values()]
        verdict = judge_clock(own, heard, self._count_members(), self._runtime.steady_ms())
        return explain_doubt(self._layout(), self._me, verdict)

    def problems(self) -> Mapping[NodeId, str]:
        """Returns the doubt about each node whose clock is known to be untrustworthy."""
        clocks = {self._me: self.own()} | self._read_peers()
        now_ms = self._runtime.steady_ms()
        members = self._count_members()
        verdicts = {
            node: judge_clock(clock, clocks.values(), members, now_ms)
            for node, clock in clocks.items()
        }
        return {
            node: explain_doubt(self._layout(), node, verdict).doubt
            for node, verdict in verdicts.items()
            if verdict.doubt
        }

    def history(self) -> ClockHistory:
        """Returns the history of this node's clocks up to now."""
        own = self.own()
        if own.jumped_ms >= 0:  # a clock that has jumped back is not recorded
            wall_ms = self._runtime.steady_ms() + own.offset_ms
            self._history.observe(self._hybrid.tick().hlc, wall_ms)
        return self._history

    def ahead_ms(self, peer: NodeId) -> int | None:
        """Returns how far a peer's clock is ahead of this node's, or None if that is unknown."""
        clock = self._peer_clock(peer)
        return None if clock is None else clock.offset_ms - self._offset_ms()

    async def accept(self) -> None:
        """Accepts the jumps and downtimes. The clock must still agree with the majority to be trusted."""
        self._accept()
        await self._store()

    async def store_now(self) -> None:
        """Writes the file even if it is not outdated, so that hybrid time continues from here after a crash."""
        with trio.move_on_after(_STORE_SECONDS):
            await self._store(always=True)

    async def run(self, refresh_peers: Callable[[], None]) -> None:
        """Polls the clocks until cancelled. `refresh_peers` exchanges readings with the peers whose pings rest."""
        logged = ""
        try:
            while True:
                await trio.sleep(seconds_to_beat(_POLL_SECONDS))
                if logged or self.own().jumped_ms:
                    refresh_peers()
                self._accept_if_confirmed()
                await self._store()
                doubt = self.verdict().doubt
                if doubt != logged:
                    logged = doubt
                    self._runtime.emit(ClockInDoubt(doubt) if doubt else ClockTrusted())
        finally:
            if self._file is not None:
                # The next start takes all time since the stored date for downtime.
                with trio.move_on_after(_STORE_SECONDS, shield=True):
                    await self._store(always=True)

    def _offset_ms(self) -> int:
        """Returns the wall clock minus the steady clock, which changes only when the wall clock is set or drifts."""
        return self._runtime.wall_ms() - self._runtime.steady_ms()

    def _share_doubt(self, peers: Mapping[NodeId, ClockReading]) -> None:
        """Distrusts this clock if it shows the same time as a clock in doubt, and no majority vouches for it.

        This node may have started with the same wrong time. The check runs only when a peer begins to agree, so that
        the nodes do not renew each other's doubt.
        """
        own = self.own()
        agreeing = {peer for peer, clock in peers.items() if own.agrees_with(clock)}
        has_news = not agreeing <= self._agreeing
        self._agreeing = self._agreeing.difference(peers) | agreeing
        if not has_news:
            return
        jump_ms, downtime_ms = find_shared_doubt(own, peers.values(), self._count_members())
        if jump_ms and not own.jumped_ms:
            self._detector.doubt(jump_ms, self._runtime.steady_ms())
        if downtime_ms and not self.own().downtime_ms:
            self._downtimes.add(downtime_ms, self._runtime.steady_ms())

    def _accept_if_confirmed(self) -> None:
        """Accepts the time of this clock if a majority has it without doubt."""
        own = self.own()
        peers = self._read_peers().values()
        if not own.is_steady and has_steady_majority(own, peers, self._count_members()):
            self._accept()

    def _accept(self) -> None:
        """Trusts the clock from now on, unless it has not been set."""
        if self._runtime.wall_ms() >= FIRST_DATE_MS:
            self._detector.accept(self._offset_ms(), self._runtime.steady_ms())
            self._downtimes.accept()

    def _count_members(self) -> int:
        return len(self._layout().members)

    def _read_peers(self) -> dict[NodeId, ClockReading]:
        """Returns the last reading of each peer that answers."""
        peers = (entry.node for entry in self._layout().nodes if entry.node != self._me)
        return {peer: clock for peer in peers if (clock := self._peer_clock(peer)) is not None}

    def _restore(self, stored: _StoredClock) -> None:
        """Continues the detection of jumps and the history from what the previous process has stored."""
        jumps = stored.jumps
        if jumps is None:
            jumps = [ForwardJump(stored.jumped_ms, stored.wall_ms)]
        now_ms = self._runtime.steady_ms()
        self._detector = JumpDetector(self._offset_ms(), now_ms)
        self._detector.restore(stored.wall_ms, jumps, now_ms)
        self._history = ClockHistory(stored.changes, stored.sample)
        if stored.sample is not None:
            # The history relies on a hybrid clock that does not go back, even if this start has an earlier date.
            self._hybrid.advance_past(Ballot(stored.sample.hybrid_ms, 0, 0))
        if stored.is_behind and self.own().jumped_ms >= 0:
            self._record_correction_while_stopped(stored)

    def _restore_downtimes(self, saved: Sequence[Downtime], last_date_ms: int) -> None:
        """Doubts the time by which the trusted date has advanced since `last_date_ms`, unless that is no date."""
        now_ms = self._runtime.steady_ms()
        self.own()  # the downtime may have ended the doubt about a jump, which then counts as downtime too
        offset_ms = self._detector.trusted_offset_ms
        stopped_ms = now_ms + offset_ms - last_date_ms if last_date_ms >= FIRST_DATE_MS else 0
        self._downtimes = DowntimeDoubt(offset_ms)
        self._downtimes.restore(saved, stopped_ms, now_ms)

    def _record_correction_while_stopped(self, stored: _StoredClock) -> None:
        """Treats the apparent downtime as a correction, because the clock was behind when the node stopped."""
        last = stored.sample or ClockSample(stored.wall_ms, 0)
        # The date is stored periodically, so the node has stopped at most one period after the stored one.
        latest_stop_ms = stored.wall_ms - last.offset_ms + _DATE_STORED_EVERY_MS
        stop_ms = min(latest_stop_ms, self._hybrid.tick().hlc)
        self._history = ClockHistory(stored.changes, last)
        self._history.observe(stop_ms, self._runtime.wall_ms())

    async def _store(self, *, always: bool = False) -> None:
        """Brings the history up to date, and writes the file `always` or if it is outdated."""
        history = self.history()
        if self._file is None:
            return
        async with self._storing:
            is_behind = self.own().jumped_ms < 0
            now_ms = self._runtime.steady_ms()
            wall_ms, jumps = self._detector.save(now_ms)
            downtimes = self._downtimes.save(now_ms)
            jumped_ms = sum(jump.size_ms for jump in jumps)
            present = _StoredClock(
                wall_ms, jumped_ms, jumps, history.changes, history.sample, is_behind, downtimes
            )
            is_outdated = self._stored is None or self._stored.is_outdated_by(present)
            if not (always or is_outdated):
                return
            await self._file.store(msgspec.json.encode(present))
            if not self._file.problem:
                self._stored = present
