"""Spreads the system set over machines automatically, and checks whether an unused drive can take a position.

The first reachable node spreads the system set. It is safe for two nodes to do so concurrently, because each change is
a compare-and-set on the layout register.
"""

from collections.abc import Callable
from contextlib import suppress
from functools import partial

import trio

from cluster.base.errors import ClusterError
from cluster.base.ids import NodeId
from cluster.drives.drive import VOTING
from cluster.healing.row_repair import Copier
from cluster.healing.settings import HealingSettings
from cluster.layout.partitions import SYSTEM, DriveRef, KeySpace
from cluster.metadata.register_client import RegisterClient
from cluster.register.anti_entropy import FIRST_ROW, ListRows, RowKind, RowPage
from cluster.register.messages import StaleEpoch
from cluster.topology.agreement import LayoutAgreement
from cluster.topology.changes.drive_list import usable_drives
from cluster.topology.changes.system_set import begin_system_change
from cluster.topology.layout_drives import LayoutDrives
from cluster.topology.system_size import find_system_size

# The number of tries while a new layout propagates, and the delay between them.
_ADOPTION_TRIES = 20
_ADOPTION_SECONDS = 0.1


class SystemSetSpreader:
    """Spreads the system set. The rebalancer's task calls `step`."""

    def __init__(
        self,
        me: NodeId,
        agreement: LayoutAgreement,
        registers: RegisterClient,
        layout_drives: LayoutDrives,
        is_routable: Callable[[NodeId], bool],
        settings: HealingSettings,
    ) -> None:
        self._me = me
        self._agreement = agreement
        self._registers = registers
        self._layout_drives = layout_drives
        self._is_routable = is_routable
        self._settings = settings
        # The members and drives as of the last step, and the Trio time since which they have been the same.
        self._shape: object = None
        self._unchanged_since = 0.0

    async def step(self) -> bool:
        """Spreads the system set once members and drives stop changing, since nodes often join together.

        A forced system set tolerates no failure at all, so it waits only for the next step. Returns whether another
        step is needed even if nothing changes.
        """
        layout = self._agreement.current
        # A move makes new epochs for hours, so only the list of drives counts.
        shape = (
            (layout.members, usable_drives(layout))
            if layout.drives
            else (layout, self._layout_drives.free_drives())
        )
        if shape != self._shape:
            self._shape = shape
            self._unchanged_since = trio.current_time()
            return True
        if len(layout.nodes) == 1 and layout.recovery is None and layout.system_set != SYSTEM:
            return False  # a single node has no other machine to spread to
        is_quiet = trio.current_time() - self._unchanged_since >= self._settings.grow_after_seconds
        if is_quiet or (layout.system_forced and layout.drives):
            with suppress(ClusterError):  # no quorum: the next step tries again
                await self._spread_system_set()
                return not is_quiet
        return True

    async def is_fresh(self, ref: DriveRef) -> bool:
        """Returns whether an unused drive responds and holds no rows. Old rows could resurrect deleted data."""
        copier = Copier(self._registers, KeySpace.SYSTEM, self._settings)
        reply = None
        for _ in range(_ADOPTION_TRIES):
            request = ListRows(
                kind=RowKind.CHOSEN, start=FIRST_ROW, stop=None, limit=1, epoch=copier.epoch
            )
            reply = await copier.ask(self._layout_drives.drive(ref), request)
            if not isinstance(reply, StaleEpoch):
                break
            await trio.sleep(_ADOPTION_SECONDS)  # the layout has just changed
        return isinstance(reply, RowPage) and not reply.rows and reply.next is None

    async def _spread_system_set(self) -> None:
        """On the first reachable node, begins to move the system set if it would then survive more failures."""
        layout = self._agreement.current
        reachable = (entry.node for entry in layout.nodes if self._is_routable(entry.node))
        if next(reachable, None) != self._me:
            return
        down = [
            ref.drive
            for ref in layout.named_drives.values()
            if self._layout_drives.drive(ref).state not in VOTING
        ]
        size = find_system_size(layout, down)
        if size is not None:
            change = partial(begin_system_change, size=size, avoid=down)
            await self._agreement.propose(self._registers, change)
