"""Assigns free drives to the positions of retiring nodes and, with `auto_replace`, to those of failed drives.

The first reachable node does this. It is safe for two nodes to do so concurrently, because each change is a
compare-and-set on the layout register.

A drive is replaced after its node has reported it as faulty for a minute. A drive that hangs or is unreachable is
likely to return, so it is replaced only after an hour. This is safe, because if the old drive does return, the new one
reads from it whatever it still lacks. Time during which the drive's set has no quorum does not count. Drives that fail
together have a common cause, and when that is fixed, the first nodes to return must not replace the other drives.
"""

from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from functools import partial

import attrs
import trio

from cluster.base.errors import ClusterError
from cluster.base.ids import DriveId
from cluster.drives.drive import ANSWERING, DriveState
from cluster.drives.layout_drives import LayoutDrives
from cluster.healing.rebalance.growth import ClusterGrowth
from cluster.healing.settings import HealingSettings
from cluster.layout.document import DriveRef, Layout
from cluster.layout.quorum import Quorum
from cluster.metadata.table import Table
from cluster.topology.agreement import LayoutAgreement
from cluster.topology.changes.positions import (
    PositionRef,
    begin_move,
    begin_replacement,
    find_position,
    position_at,
)
from cluster.topology.changes.refusals import WrongStepError
from cluster.topology.spares import choose_successors, retiring_positions

_CHECK_SECONDS = 2.0
_RETIRED_SECONDS = 15.0  # the much shorter wait for an absent drive of a retiring node


@attrs.define
class Absences:
    """How long each drive has been continuously out of service. Times are in seconds on any one clock."""

    _since: dict[tuple[DriveId, bool], float] = attrs.field(factory=dict)

    def update(
        self, states: Mapping[DriveId, DriveState], now: float
    ) -> Mapping[tuple[DriveId, bool], float]:
        """Records the current states. Returns the seconds out of service, by (drive, whether it is faulty)."""
        out = {(d, s is DriveState.FAULTY) for d, s in states.items() if s not in ANSWERING}
        self._since = {key: self._since.get(key, now) for key in out}
        return {key: now - since for key, since in self._since.items()}


def without_outages(
    layout: Layout, states: Mapping[DriveId, DriveState], down: Collection[DriveId]
) -> dict[DriveId, DriveState]:
    """Returns `states` without the drives of sets that lack a write quorum because of the drives in `down`."""
    counted = dict(states)
    for erasure_set in layout.sets:
        drives = [position.drive for position in erasure_set.positions]
        if sum(drive not in down for drive in drives) < Quorum(len(drives)).accept:
            counted = {drive: state for drive, state in counted.items() if drive not in drives}
    return counted


def find_gone(
    layout: Layout, absences: Mapping[tuple[DriveId, bool], float], settings: HealingSettings
) -> set[DriveId]:
    """Returns the drives that may now be treated as dead and replaced by free drives."""
    retired = {position.drive for position in retiring_positions(layout)}
    gone = {
        position.drive for position in retiring_positions(layout) if position.recovery == "lost"
    }
    for (drive, is_faulty), seconds in absences.items():
        limit = settings.replace_faulty_seconds if is_faulty else settings.replace_away_seconds
        if drive in retired:
            limit = _RETIRED_SECONDS
        if (settings.auto_replace or drive in retired) and seconds >= limit:
            gone.add(drive)
    return gone


class SpareAssigner:
    """Assigns the cluster's free drives to positions while `run` is running."""

    def __init__(
        self,
        agreement: LayoutAgreement,
        table: Table,
        layout_drives: LayoutDrives,
        growth: ClusterGrowth,
        settings: HealingSettings,
    ) -> None:
        self._agreement, self._table = agreement, table
        self._layout_drives, self._growth, self._settings = layout_drives, growth, settings
        self._absences = Absences()

    async def run(self) -> None:
        """Runs until cancelled."""
        while True:
            await trio.sleep(_CHECK_SECONDS)
            layout = self._agreement.current
            if not (self._settings.auto_replace or retiring_positions(layout)):
                self._absences = Absences()
                await self._agreement.wait_changed()
                continue
            positions = [p for one in layout.sets for p in one.positions if p.learner is None]
            states = {p.drive: self._layout_drives.drive(p.ref).state for p in positions}
            counted = without_outages(layout, states, self._layout_drives.find_down())
            absences = self._absences.update(counted, trio.current_time())
            if self._growth.is_first():
                gone = find_gone(layout, absences, self._settings)
                moving = [
                    p.drive for p in retiring_positions(layout) if states[p.drive] in ANSWERING
                ]
                await self._use_free_drives(layout, gone, begin_replacement)
                await self._use_free_drives(layout, moving, _begin_move_if_retired)

    async def _use_free_drives(
        self, layout: Layout, drives: Collection[DriveId], begin: Callable[..., Layout]
    ) -> None:
        """Assigns the positions of these drives to free drives, as far as free drives and the layout allow."""
        if not drives:
            return
        fresh = await self._growth.choose_fresh(self._layout_drives.free_drives())
        for position_ref, new in choose_successors(layout, drives, fresh).chosen.items():
            old = position_at(layout, position_ref).drive
            change = partial(_begin, begin=begin, position_ref=position_ref, old=old, new=new)
            with suppress(ClusterError):  # no quorum, or another change: the next check tries again
                await self._agreement.propose(self._table, change)


def _begin_move_if_retired(layout: Layout, target: PositionRef, new: DriveRef) -> Layout:
    if position_at(layout, target) not in retiring_positions(layout):
        raise WrongStepError(f"{target} is moving already, or its node's retirement was stopped")
    return begin_move(layout, target, new)


def _begin(
    layout: Layout,
    *,
    begin: Callable[..., Layout],
    position_ref: PositionRef,
    old: DriveId,
    new: DriveRef,
) -> Layout:
    if find_position(layout, old) != position_ref:
        raise WrongStepError(f"{position_ref} has been assigned to another drive")
    return begin(layout, position_ref, new)
