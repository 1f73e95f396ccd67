"""Keeps the partitions spread over the usable drives (ADR 55).

The first reachable node does this. It lists new drives, marks drives as failed and as returned, runs the planner when
the usable drives have changed, begins and ends the planned moves, and leads a change of the code. The nodes of the new
drives do the copying. All state that matters is in the layout, so any node can take over, and two that act at once only
race for the same compare-and-set.
"""

import math
from collections.abc import Callable, Collection, Hashable, Mapping
from contextlib import suppress
from functools import partial

import msgspec
import trio
from msgspec.structs import replace

from cluster.base.errors import ClusterError, ConfigError
from cluster.base.ids import DriveId, NodeId
from cluster.base.runtime import Runtime
from cluster.drives.drive import ANSWERING, DriveState
from cluster.drives.throttle import BackgroundSwitch
from cluster.healing.rebalance.absences import Absences, find_dead, find_overdue, find_replaced
from cluster.healing.rebalance.code_changes import CodeChanger
from cluster.healing.rebalance.inventory import (
    Inventory,
    ask_holdings,
    probe_retired_drives,
    take_inventory,
)
from cluster.healing.rebalance.next_steps import (
    find_movable,
    plan_endings,
    plan_rebuilds,
    plan_system_change,
    plan_wave,
)
from cluster.healing.rebalance.removal import find_shortage, would_shrink
from cluster.healing.settings import HealingSettings
from cluster.layout.document import Layout
from cluster.layout.members import DriveEntry
from cluster.layout.partitions import Code, DriveRef
from cluster.metadata.register_client import RegisterClient
from cluster.register.anti_entropy import HoldingsReport
from cluster.topology.agreement import LayoutAgreement
from cluster.topology.changes.checked import as_checked
from cluster.topology.changes.code import begin_code_change
from cluster.topology.changes.drive_list import list_drives, set_drive_state, usable_drives
from cluster.topology.changes.handover import finished
from cluster.topology.changes.members import is_in_use, remove_node
from cluster.topology.changes.positions import (
    PositionRef,
    PositionStep,
    change_positions,
    list_moving,
)
from cluster.topology.changes.refusals import WrongStepError
from cluster.topology.layout_drives import LayoutDrives
from cluster.topology.planner.model import ShortageError
from cluster.topology.planning import disks_of, plan_assignment, with_plan

_CHECK_SECONDS = 2.0
_MEASURE_SECONDS = 300.0  # between two measurements of the drives' sizes
_TRIED_ALONE = 8  # of the overdue drives, if the others cannot replace them all
_RETRY_SECONDS = 60.0  # between two attempts to rebuild drives for which the others had no place
_HELD = (
    "new drives are not used, because spreading the data over their machines would greatly reduce the usable space: "
    "see `storectl layout plan`, and then add more drives or run `storectl layout apply`"
)


class RebuildRefused(msgspec.Struct, frozen=True):
    """The event that drives have been out of service for long, but cannot be rebuilt on the others."""

    drives: tuple[DriveId, ...]
    reason: str


class Rebalancer:
    """Acts on this node while `run` is running and the node is the first that is reachable."""

    def __init__(
        self,
        me: NodeId,
        agreement: LayoutAgreement,
        registers: RegisterClient,
        layout_drives: LayoutDrives,
        is_routable: Callable[[NodeId], bool],
        in_maintenance: Callable[[NodeId], bool],
        runtime: Runtime,
        settings: HealingSettings,
        switch: BackgroundSwitch,
    ) -> None:
        self._me = me
        self._agreement = agreement
        self._registers = registers
        self._drives = layout_drives
        self._is_routable = is_routable
        self._in_maintenance = in_maintenance
        self._runtime = runtime
        self._settings = settings
        self._switch = switch
        self._absences = Absences()
        self._idle = trio.CancelScope()
        self._new: tuple[set[DriveRef], float] = set(), 0.0  # unlisted drives, and since when
        # The new drives that wait for an operator, with the drives that were listed then.
        self._held: tuple[set[DriveRef], tuple[DriveEntry, ...]] = set(), ()
        self._measured_at = self._refused_at = -math.inf
        self._refusal: RebuildRefused | None = None
        self._refused_with: tuple[DriveEntry, ...] = ()
        self._planned_for: Hashable = None
        self._code = CodeChanger(self._ask_drives, runtime, settings)

    async def run(self) -> None:
        """Runs until cancelled."""
        while True:
            layout = self._agreement.current
            # Without a quorum, or after another change, the next check tries again.
            with suppress(ClusterError):
                await self._step(layout)
            with trio.move_on_after(_CHECK_SECONDS) as self._idle:
                if self._agreement.current is layout:
                    await self._agreement.wait_changed()
            # The requests that an epoch has interrupted can finish meanwhile.
            await trio.sleep(_CHECK_SECONDS / 10)

    def wake(self) -> None:
        """Ends the wait for the next check, if there is one."""
        self._idle.cancel()

    @property
    def is_acting(self) -> bool:
        """Whether this node plans the moves, because it is the first that is reachable."""
        layout = self._agreement.current
        first = next((node for node in layout.members if self._is_routable(node)), self._me)
        return first == self._me

    @property
    def is_paused(self) -> bool:
        """Whether background work is paused, or its settings are not known yet."""
        return self._switch.settings is None or self._switch.settings.is_paused

    @property
    def refusal(self) -> str:
        """Why overdue drives are not rebuilt or new ones not used, or "". Only the node that acts knows it."""
        if self._refusal is not None:
            ids = ", ".join(drive.hex()[:8] for drive in self._refusal.drives)
            return f"the data of these drives cannot be rebuilt on the others: {ids}. {self._refusal.reason}"
        return _HELD if self._is_held else ""

    @property
    def _is_held(self) -> bool:
        return bool(self._new[0]) and self._held == (self._new[0], self._agreement.current.drives)

    def known_drives(self) -> list[DriveRef]:
        """Returns the drives of the layout, followed by those that nodes have reported and it does not list yet."""
        layout = self._agreement.current
        free = self._drives.free_drives()
        reported = (DriveRef(drive, node) for node, drives in free.items() for drive in drives)
        return list(dict.fromkeys((*layout.named_drives.values(), *reported)))

    async def take_inventory(self) -> Inventory:
        """Measures all drives of the cluster, which takes up to ten seconds. Silent drives have no report."""
        return await take_inventory(self._registers, self._drives, self.known_drives())

    async def list_drives(self) -> None:
        """Lists all new drives now, even those that wait for an operator. Raises ClusterError."""
        await self._list((await self.take_inventory()).entries())

    async def change_code(self, target: Code, inventory: Inventory) -> None:
        """Begins a change of the code that was checked for this inventory, and lists its new drives in the same epoch.

        Raises OutdatedCheckError, or another ClusterError.
        """

        def change(layout: Layout) -> Layout:
            with suppress(WrongStepError):  # they are listed already
                layout = replace(list_drives(layout, inventory.entries()), epoch=layout.epoch)
            return begin_code_change(layout, target)

        await self._agreement.propose(
            self._registers, as_checked(inventory.with_new_drives(), change)
        )

    async def _step(self, layout: Layout) -> None:
        """Makes at most one change, so that each decision is based on the current layout."""
        states = {ref.drive: self._drives.drive(ref).state for ref in self.known_drives()}
        down = {drive for drive, state in states.items() if state not in ANSWERING}
        failing = {drive for drive in down if states[drive] is not DriveState.MOVING}
        absences = self._absences.update(layout, failing, trio.current_time())
        if not self.is_acting:
            self._planned_for = self._refusal = None
            return
        replaced = find_replaced(layout, self._list_absent(layout), down)
        dead = find_dead(layout, absences, self._drives.find_dropped(), replaced)
        for act in (
            partial(self._end_handovers, layout, states, dead),
            partial(self._end_resizes, layout, states, dead),
            partial(self._update_list, layout),
            partial(self._judge_absences, layout, absences, down, replaced),
            partial(self._remove_replaced, layout, replaced),
            partial(self._plan, layout),
            partial(self._begin_moves, layout, states, dead),
            partial(self._change_code, layout, states),
        ):
            with suppress(ConfigError):  # a step that is refused must not hold up the others
                await act()
            if self._agreement.current is not layout:
                return

    def _list_absent(self, layout: Layout) -> list[NodeId]:
        return [node for node in layout.members if not self._is_routable(node)]

    async def _remove_replaced(self, layout: Layout, replaced: Collection[NodeId]) -> None:
        if unused := [node for node in replaced if not is_in_use(layout, node)]:
            await self._propose_after(layout, remove_node(layout, unused[0]))

    # -- the list of drives

    async def _update_list(self, layout: Layout) -> None:
        """Lists new drives once no more have come for a while, because nodes and drives are often added together.

        Unless a drive is leaving, new drives wait for an operator if the code has no parity, or if using them would
        greatly reduce the usable space. This also measures the listed drives periodically, and retires those that
        their nodes have dropped.
        """
        now = trio.current_time()
        unlisted = {ref for ref in self.known_drives() if ref.drive not in layout.entries}
        # These drives are listed without delay, because they are to replace a node or already hold positions.
        urgent = {ref for ref in unlisted if ref.node in layout.successors.values()}
        urgent.update(layout.all_drives())
        is_leaving = len(usable_drives(layout)) < len(layout.drives)
        # Without parity, each further drive makes a loss more likely, so the operator decides about it.
        if not is_leaving and not layout.target_code.m:
            unlisted &= urgent
        ready = unlisted & urgent if self._must_wait(unlisted, now) else unlisted
        has_dropped = self._has_dropped_drives(layout)
        if not ready and not has_dropped and now < self._measured_at + _MEASURE_SECONDS:
            return
        await probe_retired_drives(layout, self._drives)
        inventory = await self.take_inventory()
        self._measured_at = now
        entries = inventory.entries()
        optional = [entry for entry in entries if entry.ref in ready - urgent]
        check = partial(would_shrink, inventory, optional)
        if optional and not is_leaving and await self._runtime.offload(check):
            self._held = (self._new[0], layout.drives)
            ready &= urgent
        await self._list(
            [entry for entry in entries if entry.ref in ready or entry.drive in layout.entries]
        )

    def _must_wait(self, unlisted: set[DriveRef], now: float) -> bool:
        """Takes note of the unlisted drives, and returns whether they wait for further ones or for an operator."""
        if unlisted != self._new[0]:
            self._new = set(unlisted), now
        _, unchanged_since = self._new
        return self._is_held or now < unchanged_since + self._settings.grow_after_seconds

    def _has_dropped_drives(self, layout: Layout) -> bool:
        """Returns whether a drive that its node has dropped must yet be marked as retiring, or can leave the list."""
        return any(
            layout.entries[drive].state != "retiring" or not layout.positions_of(drive)
            for drive in self._drives.find_dropped() & layout.entries.keys()
        )

    async def _list(self, entries: Collection[DriveEntry]) -> None:
        change = partial(list_drives, entries=entries, dropped=self._drives.find_dropped())
        with suppress(WrongStepError):
            change(self._agreement.current)  # it raises if there is nothing to propose
            await self._agreement.propose(self._registers, change)

    async def _judge_absences(
        self,
        layout: Layout,
        absences: Mapping[DriveId, float],
        down: Collection[DriveId],
        replaced: Collection[NodeId],
    ) -> None:
        """Takes back the failed drives that respond, and marks overdue ones as failed if others can replace them."""
        given_up = layout.given_up
        failed = (
            entry.drive
            for entry in layout.drives
            if entry.state == "failed" and entry.node not in layout.excluded
        )
        if returned := [drive for drive in failed if drive not in down and drive not in given_up]:
            await self._agreement.propose(
                self._registers, partial(set_drive_state, drives=returned, state="active")
            )
            return
        absent = self._list_absent(layout)
        spared = [
            entry.node
            for entry in layout.nodes
            if entry.in_maintenance or self._in_maintenance(entry.node)
        ]
        overdue = tuple(find_overdue(layout, absences, absent, spared, self._settings, replaced))
        if not overdue or self.is_paused:
            self._refusal = None
            return
        if not self._was_just_refused(layout, overdue):
            await self._mark_failed(layout, overdue)

    def _was_just_refused(self, layout: Layout, overdue: tuple[DriveId, ...]) -> bool:
        """Returns whether the same drives were recently found irreplaceable. Finding that out takes seconds."""
        if self._refusal is None or self._refusal.drives != overdue:
            return False
        is_recent = trio.current_time() < self._refused_at + _RETRY_SECONDS
        return is_recent and layout.drives == self._refused_with

    async def _mark_failed(self, layout: Layout, overdue: tuple[DriveId, ...]) -> None:
        """Marks all overdue drives as failed if the others can replace them, or else the first that they can."""
        inventory = await self.take_inventory()
        singles = [(drive,) for drive in overdue[:_TRIED_ALONE]]
        for drives in dict.fromkeys([overdue, *singles]):
            shortage = await self._runtime.offload(partial(find_shortage, inventory, drives))
            if shortage is None:
                await self._agreement.propose(
                    self._registers, partial(set_drive_state, drives=drives, state="failed")
                )
                return
            if drives == overdue:
                refusal = RebuildRefused(overdue, shortage.describe())
                if refusal != self._refusal:
                    self._refusal = refusal
                    self._runtime.emit(refusal)
        self._refused_at = trio.current_time()
        self._refused_with = layout.drives

    # -- moves

    async def _plan(self, layout: Layout) -> None:
        """Runs the planner if the disks have changed, a planned move cannot be made, or all moves have ended."""
        disks = disks_of(layout)
        positions = [
            position for partition in layout.representatives for position in partition.positions
        ]
        if any(position.drive not in layout.entries for position in positions):
            return  # they are listed first
        usable = {disk.id for disk in disks}
        is_stranded = any(
            position.drive not in usable and position.learner is None for position in positions
        )
        needs_plan = is_stranded or _has_impossible_move(layout, usable)
        given = tuple(disks), layout.code_change
        # Planning is expensive, so it is repeated only if this key differs from that of the last plan. While a plan is
        # needed, the key includes the epoch, so that a failed attempt is repeated once for each new layout.
        situation = given, not layout.has_moves, layout.epoch if needs_plan else 0
        if situation == self._planned_for:
            return
        try:
            assignment = await self._runtime.offload(partial(plan_assignment, layout))
            planned = with_plan(layout, assignment)
        except (ShortageError, WrongStepError):
            self._planned_for = situation
            return
        await self._propose_after(layout, planned)
        # This is the key of a layout with moves, so the planner runs again when they have ended.
        self._planned_for = given, False, 0

    async def _end_handovers(
        self, layout: Layout, states: Mapping[DriveId, DriveState], dead: Collection[DriveId]
    ) -> None:
        steps = plan_endings(layout, states, dead)
        switched = [
            target for target, position in list_moving(layout) if position.handover == "switched"
        ]
        drives = {
            drive.drive_id: drive
            for target in switched
            for drive in self._drives.members_of(target.partition)
        }
        reports = await ask_holdings(self._registers, drives.values(), layout.epoch)
        floors = {drive: report.floor_ms for drive, report in reports.items()}
        gone = self._drives.find_dropped() if switched else ()
        finish = partial(finished, epoch=layout.epoch, floors=floors, gone=gone)
        await self._take_steps(steps | dict.fromkeys(switched, finish))

    async def _begin_moves(
        self, layout: Layout, states: Mapping[DriveId, DriveState], dead: Collection[DriveId]
    ) -> None:
        if steps := plan_rebuilds(layout, states, dead):
            await self._take_steps(steps)
            return
        if layout.drives and (change := plan_system_change(layout, states, dead)) is not None:
            with suppress(ConfigError):
                await self._agreement.propose(self._registers, change)
                return
        if self.is_paused or not layout.has_moves:
            return
        if movable := await self._runtime.offload(partial(find_movable, layout, states)):
            inventory = await self.take_inventory()
            if inventory.layout is layout:
                await self._take_steps(plan_wave(inventory, movable))

    async def _take_steps(self, steps: Mapping[PositionRef, PositionStep]) -> None:
        if steps:
            await self._agreement.propose(self._registers, partial(change_positions, steps=steps))

    async def _propose_after(self, layout: Layout, changed: Layout | None) -> None:
        if changed is not None:
            await self._agreement.propose(self._registers, partial(_only_after, layout, changed))

    # -- the code

    async def _end_resizes(
        self, layout: Layout, states: Mapping[DriveId, DriveState], dead: Collection[DriveId]
    ) -> None:
        if layout.code_change is not None:
            gone = self._drives.find_dropped()
            await self._propose_after(
                layout, await self._code.end_resizes(layout, states, dead, gone)
            )

    async def _change_code(self, layout: Layout, states: Mapping[DriveId, DriveState]) -> None:
        changed = await self._code.advance(layout, states, is_paused=self.is_paused)
        await self._propose_after(layout, changed)

    async def _ask_drives(self, layout: Layout) -> Mapping[DriveId, HoldingsReport]:
        drives = (self._drives.drive(ref) for ref in self.known_drives())
        return await ask_holdings(self._registers, drives, layout.epoch)


def _has_impossible_move(layout: Layout, usable: Collection[bytes]) -> bool:
    """Returns whether a learner is not usable any more, or holds another position of its partition and stays there."""
    for partition in layout.representatives:
        staying = [position for position in partition.positions if position.handover != "copying"]
        staying_drives = {position.drive for position in staying}
        learners = [position.learner.drive for position in staying if position.learner is not None]
        if any(learner in staying_drives or learner not in usable for learner in learners):
            return True
    return False


def _only_after(base: Layout, changed: Layout, now: Layout) -> Layout:
    if now.epoch != base.epoch:
        raise WrongStepError("the layout has changed while it was being planned")
    return changed
