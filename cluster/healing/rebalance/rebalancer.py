"""Keeps the partitions spread over the usable drives.

The first reachable node does this. It lists new drives, marks drives as failed and as returned, runs the planner when
the usable drives have changed, begins and ends the planned moves, and leads a change of the code. The nodes of the new
drives do the copying. All state that matters is in the layout, so any node can take over, and two that act at once only
race for the same compare-and-set.
"""

import math
from collections.abc import Awaitable, Callable, Collection, Mapping
from contextlib import suppress
from functools import partial
from typing import NamedTuple

import attrs
import msgspec
import trio
from msgspec.structs import replace

from cluster.base.activity import ActivityWatch
from cluster.base.errors import ClusterError, ConfigError
from cluster.base.ids import DriveId, NodeId
from cluster.base.runtime import Runtime
from cluster.drives.drive import ANSWERING, DriveState
from cluster.drives.throttle import BackgroundSwitch
from cluster.healing.rebalance.absences import (
    Absences,
    find_copying,
    find_dead,
    find_overdue,
    find_replaced,
)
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
from cluster.healing.rebalance.system_spreading import SystemSetSpreader
from cluster.healing.settings import HealingSettings
from cluster.layout.document import Layout
from cluster.layout.members import DriveEntry, NodeEntry
from cluster.layout.partitions import Code, CodeChange, DriveRef, Partition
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
    placed_drives,
)
from cluster.topology.changes.refusals import WrongStepError
from cluster.topology.layout_drives import LayoutDrives
from cluster.topology.planner.model import Disk, ShortageError
from cluster.topology.planning import disks_of, plan_assignment, with_plan

_CHECK_SECONDS = 2.0
_MEASURE_SECONDS = 300.0  # between two measurements of the drives' sizes
_TRIED_ALONE = 8  # of the overdue drives, if the others cannot replace them all
_RETRY_SECONDS = 60.0  # between two attempts to rebuild drives for which the others had no place
_HELD = (
    "new drives are not used, because spreading the data over their machines would greatly reduce the usable space: "
    "see `storectl layout plan`, and then add more drives or run `storectl layout apply`"
)
_NEEDED = (
    "Objects may need shards that a new drive got before it could vote. Bring the absent drives back. If they are lost "
    "for good, delete the objects that `storectl heal status` lists as unreadable"
)


class RebuildRefused(msgspec.Struct, frozen=True):
    """The event that drives have been out of service for long, but cannot be rebuilt on the others."""

    drives: tuple[DriveId, ...]
    reason: str


class _PlanInputs(NamedTuple):
    """The circumstances in which the planner has run. It takes seconds, so it runs again only when they change."""

    disks: tuple[Disk, ...]
    code_change: CodeChange | None
    # Where the data is, or None during moves. The planner thus runs once more after any moves, even if another node
    # has made them while this one was paused.
    partitions: tuple[Partition, ...] | None
    # The epoch of a layout whose plan cannot be carried out, or else 0. Each such layout gets one attempt.
    stuck_epoch: int


class _HoldInputs(NamedTuple):
    """The circumstances in which new drives were left to an operator. The decision is made again when they change."""

    new: frozenset[DriveRef]
    listed: tuple[DriveEntry, ...]
    nodes: tuple[NodeEntry, ...]
    code: Code
    code_change: CodeChange | None


@attrs.define
class _NewDrives:
    """The drives that nodes have reported and that wait to be listed. Times are those of Trio's clock."""

    _refs: frozenset[DriveRef] = frozenset()
    unchanged_since: float = 0.0
    _held_for: _HoldInputs | None = None

    def update(self, refs: Collection[DriveRef], now: float) -> None:
        """Records which drives are waiting now."""
        if frozenset(refs) != self._refs:
            self._refs = frozenset(refs)
            self.unchanged_since = now

    def hold(self, layout: Layout) -> None:
        """Leaves the drives to an operator, until they, the other drives, the nodes or the code change."""
        self._held_for = self._hold_inputs(layout)

    def is_held(self, layout: Layout) -> bool:
        """Returns whether the last call of `hold` still applies."""
        return bool(self._refs) and self._held_for == self._hold_inputs(layout)

    def is_waiting(self, layout: Layout) -> bool:
        """Returns whether there are drives that will be listed without an operator."""
        return bool(self._refs) and not self.is_held(layout)

    def _hold_inputs(self, layout: Layout) -> _HoldInputs:
        return _HoldInputs(
            self._refs, layout.drives, layout.nodes, layout.target_code, layout.code_change
        )


class Rebalancer:
    """Makes the automatic changes of the layout, while `run` is running and this node is the first that is reachable.

    The methods use these terms for drives. One is *down* if it does not answer now, and *overdue* if it has been down
    for so long that it should be marked as failed. It is *dropped* if its node has removed it for good, and *dead* if
    its positions are to be rebuilt from the other drives. A node is *replaced* if it is absent, and its successor is
    ready.
    """

    def __init__(
        self,
        me: NodeId,
        agreement: LayoutAgreement,
        registers: RegisterClient,
        layout_drives: LayoutDrives,
        is_routable: Callable[[NodeId], bool],
        in_maintenance: Callable[[NodeId], bool],
        can_lose: Callable[[Collection[DriveId]], Awaitable[bool]],
        runtime: Runtime,
        settings: HealingSettings,
        switch: BackgroundSwitch,
    ) -> None:
        """`can_lose` returns whether the drives in service are shown to have every object without the given ones."""
        self._me = me
        self._agreement = agreement
        self._registers = registers
        self._drives = layout_drives
        self._is_routable = is_routable
        self._in_maintenance = in_maintenance
        self._can_lose = can_lose
        self._runtime = runtime
        self._settings = settings
        self._switch = switch
        self._absences = Absences()
        self._idle = trio.CancelScope()
        self._new_drives = _NewDrives()
        self._measure_at = -math.inf  # when the drives are next due to be measured
        # The last finding that overdue drives cannot be replaced, its time, and the drives that were listed then.
        self._refusal: RebuildRefused | None = None
        self._refused_at = -math.inf
        self._refused_with: tuple[DriveEntry, ...] = ()
        self._planned_for: _PlanInputs | None = None
        self._code = CodeChanger(self._ask_drives, runtime, settings)

    async def run(self, spreader: SystemSetSpreader) -> None:
        """Runs until cancelled. Each check ends with a step of the `spreader`."""
        watch = ActivityWatch(self._switch.activity)
        while True:
            layout = self._agreement.current
            is_waiting = True
            # Without a quorum, or after another change, the next check tries again.
            with suppress(ClusterError):
                is_waiting = await self._step(layout)
            is_spreader_waiting = await spreader.step()
            with trio.CancelScope() as self._idle:
                if not is_waiting and not is_spreader_waiting:
                    with trio.move_on_at(self._measure_at if self.is_acting else math.inf):
                        await watch.rest()
                await self._agreement.wait_for(layout.epoch + 1, _CHECK_SECONDS)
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
        return _HELD if self._new_drives.is_held(self._agreement.current) else ""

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

    async def _step(self, layout: Layout) -> bool:
        """Tries each kind of change in the order of urgency, and stops when the layout has changed.

        Each decision is therefore based on the current layout. Every node tracks the absences, so that it can take
        over. Returns whether another check is needed even if nothing happens in a steady cluster.
        """
        states = {ref.drive: self._drives.drive(ref).state for ref in self.known_drives()}
        down = {drive for drive, state in states.items() if state not in ANSWERING}
        # A drive whose index is being moved is down on purpose.
        failing = {drive for drive in down if states[drive] is not DriveState.MOVING}
        absences = self._absences.update(layout, failing, trio.current_time())
        if not self.is_acting:
            self._planned_for = None
            self._refusal = None
            return False
        replaced = find_replaced(layout, self._list_absent(layout), down)
        dead = find_dead(layout, absences, self._drives.find_dropped(), replaced)
        was_refused = False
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
            try:
                await act()
            except ConfigError:  # a step that is refused must not hold up the others
                was_refused = True
            if self._agreement.current is not layout:
                return True
        return was_refused or self._new_drives.is_waiting(layout)

    def _list_absent(self, layout: Layout) -> list[NodeId]:
        """Returns the members that are not reachable."""
        return [node for node in layout.members if not self._is_routable(node)]

    async def _remove_replaced(self, layout: Layout, replaced: Collection[NodeId]) -> None:
        """Removes the first of the replaced nodes that holds no data any more."""
        if unused := [node for node in replaced if not is_in_use(layout, node)]:
            await self._propose_after(layout, remove_node(layout, unused[0]))

    # -- the list of drives

    async def _update_list(self, layout: Layout) -> None:
        """Brings the layout's list of drives up to date: adds new drives, corrects sizes, and retires dropped drives.

        All of this needs a measurement of the drives. That takes seconds, so it is made only if there is a drive to add
        or to retire, or if the last one is old.
        """
        now = trio.current_time()
        urgent, optional = self._find_drives_to_list(layout, now)
        is_measurement_due = now >= self._measure_at
        if not (urgent or optional or self._has_dropped_drives(layout) or is_measurement_due):
            return
        await probe_retired_drives(layout, self._drives)
        inventory = await self.take_inventory()
        self._measure_at = now + _MEASURE_SECONDS
        entries = inventory.entries()
        optional_entries = [entry for entry in entries if entry.ref in optional]
        if await self._needs_consent(layout, inventory, optional_entries):
            self._new_drives.hold(layout)
            self._switch.activity.note()  # so that the refusal is published
            optional = set()
        added = urgent | optional
        await self._list(
            [entry for entry in entries if entry.ref in added or entry.drive in layout.entries]
        )

    def _find_drives_to_list(
        self, layout: Layout, now: float
    ) -> tuple[set[DriveRef], set[DriveRef]]:
        """Returns the unlisted drives that must be listed now, and the optional ones that may be.

        A drive must be listed if it already holds data, or if its node replaces another one. The others wait until no
        more have come for a while, because nodes and drives are often added together.
        """
        unlisted = {ref for ref in self.known_drives() if ref.drive not in layout.entries}
        in_use = set(layout.all_drives())
        successors = layout.successors.values()
        urgent = {ref for ref in unlisted if ref in in_use or ref.node in successors}
        optional = unlisted - urgent
        # Without parity, each further drive makes a loss more likely, so the operator decides about it.
        if layout.target_code.m == 0 and not _has_leaving_drives(layout):
            optional = set()
        self._new_drives.update(urgent | optional, now)
        may_get_more = now < self._new_drives.unchanged_since + self._settings.grow_after_seconds
        if may_get_more or self._new_drives.is_held(layout):
            optional = set()
        return urgent, optional

    async def _needs_consent(
        self, layout: Layout, inventory: Inventory, new: Collection[DriveEntry]
    ) -> bool:
        """Returns whether new drives must wait for an operator, because they would greatly reduce the usable space.

        They never wait while another drive is leaving, because they may be needed in its place.
        """
        if not new or _has_leaving_drives(layout):
            return False
        return await self._runtime.offload(partial(would_shrink, inventory, new))

    def _has_dropped_drives(self, layout: Layout) -> bool:
        """Returns whether a drive that its node has dropped must yet be marked as retiring, or can leave the list.

        A node would remove a drive again that a snapshot brings back while it is still listed as retiring.
        """
        departed = self._drives.find_departed() - placed_drives(layout)
        if any(self._is_routable(layout.entries[drive].node) for drive in departed):
            return True
        return any(
            layout.entries[drive].state != "retiring" or not layout.positions_of(drive)
            for drive in self._drives.find_dropped() & layout.entries.keys()
        )

    async def _list(self, entries: Collection[DriveEntry]) -> None:
        """Proposes a layout that lists these drives with these sizes and retires the dropped ones, unless it is so."""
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
        """Takes back the failed drives that respond, or else marks overdue ones as failed if others can replace them.

        `absences` has the seconds for which each drive has been down. The drives of a node in maintenance are spared.
        """
        given_up = layout.given_up
        failed = (
            entry.drive
            for entry in layout.drives
            if entry.state == "failed" and entry.node not in layout.excluded
        )
        returned = [drive for drive in failed if drive not in down and drive not in given_up]
        if returned:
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
            await self._mark_failed(layout, overdue, find_copying(layout, replaced))

    def _was_just_refused(self, layout: Layout, overdue: tuple[DriveId, ...]) -> bool:
        """Returns whether the same drives were recently found irreplaceable. Finding that out takes seconds."""
        if self._refusal is None or self._refusal.drives != overdue:
            return False
        is_recent = trio.current_time() < self._refused_at + _RETRY_SECONDS
        return is_recent and layout.drives == self._refused_with

    async def _mark_failed(
        self, layout: Layout, overdue: tuple[DriveId, ...], copying: Collection[DriveId]
    ) -> None:
        """Marks all overdue drives as failed if the others can replace them, or else the first one that they can.

        If they cannot replace all, the reason is kept for `refusal`, and emitted unless it is the same as before.
        """
        inventory = await self.take_inventory()
        candidates = [overdue]
        if len(overdue) > 1:
            candidates += [(drive,) for drive in overdue[:_TRIED_ALONE]]
        for drives in candidates:
            obstacle = await self._describe_obstacle(inventory, drives, copying)
            if not obstacle:
                await self._agreement.propose(
                    self._registers, partial(set_drive_state, drives=drives, state="failed")
                )
                return
            if drives == overdue:
                refusal = RebuildRefused(overdue, obstacle)
                if refusal != self._refusal:
                    self._refusal = refusal
                    self._runtime.emit(refusal)
        self._refused_at = trio.current_time()
        self._refused_with = layout.drives

    async def _describe_obstacle(
        self, inventory: Inventory, drives: Collection[DriveId], copying: Collection[DriveId]
    ) -> str:
        """Returns why the other drives cannot replace these, or "".

        The drives in `copying` would lose their shards at once, for which a timeout is not enough (I32).
        """
        forgotten = [drive for drive in drives if drive in copying]
        if forgotten and not await self._can_lose(forgotten):
            return _NEEDED
        shortage = await self._runtime.offload(partial(find_shortage, inventory, drives))
        return "" if shortage is None else shortage.describe()

    # -- moves

    async def _plan(self, layout: Layout) -> None:
        """Runs the planner if its inputs have changed, and proposes a layout that names the planned moves."""
        if any(position.drive not in layout.entries for position in layout.distinct_positions):
            return  # the planner needs the size of every drive, so `_update_list` goes first
        disks = tuple(disks_of(layout))
        usable = {disk.id for disk in disks}
        is_stuck = _has_stranded_position(layout, usable) or _has_impossible_move(layout, usable)
        inputs = _PlanInputs(
            disks,
            layout.code_change,
            partitions=None if layout.has_moves else layout.partitions,
            stuck_epoch=layout.epoch if is_stuck else 0,
        )
        if inputs == self._planned_for:
            return
        try:
            assignment = await self._runtime.offload(partial(plan_assignment, layout))
            planned = with_plan(layout, assignment)
        except ShortageError, WrongStepError:  # there are too few drives, or nothing to change
            self._planned_for = inputs
            return
        await self._propose_after(layout, planned)
        # These are the inputs of the layout that was just proposed, which needs no further plan.
        self._planned_for = inputs._replace(partitions=None, stuck_epoch=0)

    async def _end_handovers(
        self, layout: Layout, states: Mapping[DriveId, DriveState], dead: Collection[DriveId]
    ) -> None:
        """Cancels the handovers that cannot go on, and finishes those whose reads already use the new drive.

        To finish one, the layout must record a bound on the ballots that the old drive has promised. So the drives of
        these partitions are asked for their floors.
        """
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
        """Begins the most urgent kind of move that is possible.

        Rebuilding the positions of dead drives comes first, then moving the system set, and then the next wave of
        handovers. Only the last of these waits while background work is paused.
        """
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
            if inventory.layout is layout:  # it may have changed during the measurement
                await self._take_steps(plan_wave(inventory, movable))

    async def _take_steps(self, steps: Mapping[PositionRef, PositionStep]) -> None:
        """Proposes one epoch in which these positions take their steps, if there are any."""
        if steps:
            await self._agreement.propose(self._registers, partial(change_positions, steps=steps))

    async def _propose_after(self, layout: Layout, changed: Layout | None) -> None:
        """Proposes `changed` unless it is None. Raises WrongStepError if `layout`, its basis, is no longer current."""
        if changed is not None:
            await self._agreement.propose(self._registers, partial(_only_after, layout, changed))

    # -- the code

    async def _end_resizes(
        self, layout: Layout, states: Mapping[DriveId, DriveState], dead: Collection[DriveId]
    ) -> None:
        """Proposes the next step of the partitions that are gaining or losing positions for a change of the code."""
        if layout.code_change is not None:
            gone = self._drives.find_dropped()
            await self._propose_after(
                layout, await self._code.end_resizes(layout, states, dead, gone)
            )

    async def _change_code(self, layout: Layout, states: Mapping[DriveId, DriveState]) -> None:
        """Proposes the next step of a change of the code, if one is in progress and can go on."""
        changed = await self._code.advance(layout, states, is_paused=self.is_paused)
        await self._propose_after(layout, changed)

    async def _ask_drives(self, layout: Layout) -> Mapping[DriveId, HoldingsReport]:
        """Returns the reports of all known drives that respond in this layout's epoch."""
        drives = (self._drives.drive(ref) for ref in self.known_drives())
        return await ask_holdings(self._registers, drives, layout.epoch)


def _has_leaving_drives(layout: Layout) -> bool:
    """Returns whether a listed drive has failed or is being retired, by itself or with its node."""
    return len(usable_drives(layout)) < len(layout.drives)


def _has_stranded_position(layout: Layout, usable: Collection[bytes]) -> bool:
    """Returns whether a position is on a drive that is not usable, and no move is planned for it."""
    return any(
        position.drive not in usable and position.learner is None
        for position in layout.distinct_positions
    )


def _has_impossible_move(layout: Layout, usable: Collection[bytes]) -> bool:
    """Returns whether a move is planned, and has not begun, to a drive that cannot take the position.

    That drive, the learner, is either not usable any more, or holds another position of the partition that it is not
    handing over.
    """
    for partition in layout.representatives:
        staying = [position for position in partition.positions if position.handover != "copying"]
        staying_drives = {position.drive for position in staying}
        learners = [position.learner.drive for position in staying if position.learner is not None]
        if any(learner in staying_drives or learner not in usable for learner in learners):
            return True
    return False


def _only_after(base: Layout, changed: Layout, current: Layout) -> Layout:
    """Returns `changed`, which was derived from `base`. Raises WrongStepError if `current` is a later layout."""
    if current.epoch != base.epoch:
        raise WrongStepError("the layout has changed while it was being planned")
    return changed
