"""Takes this node out of service for planned maintenance or a graceful stop (ADR 23).

The node announces its intent before it checks whether it can stop, so if two nodes try at once, at least one sees the
other. After the announcement, new uploads on all nodes avoid its drives, so the result of the check stays valid under
any write load.
"""

import math

import trio

from cluster.base.ids import DriveId
from cluster.node.stop_gate import Obstacle, Outlooks, StopGate
from cluster.objects.context import StoreContext
from cluster.objects.stop_notices import NOTICE_SECONDS
from cluster.rpc.messages import StopIntent

_RENEW_SECONDS = NOTICE_SECONDS / 4
_PREPARED_SECONDS = 4.0  # how long an announcement is kept for the next attempt
_RECENT_MS = 30_000  # older objects at risk must be repaired before any announcement
_POLL_SECONDS = 0.2
_LAST_REPAIR_SECONDS = 8.0  # how long a stop without maintenance waits for repairs


class Maintenance:
    """This node's intent to stop, which does not survive a restart. `run` must be running."""

    def __init__(self, context: StoreContext, gate: StopGate) -> None:
        self._context = context
        self._gate = gate
        self._intent = StopIntent.WITHDRAW
        self._nodes = [context.node_id]  # as the gate takes them
        self._kept_until = 0.0  # the Trio time at which an announced PREPARE is withdrawn
        # The drive that `release_drive` is waiting for, and the Trio time at which its notice expires.
        self._draining: tuple[DriveId | None, float] = None, 0.0
        self._announced = trio.Event()
        self._attempt = trio.Lock()
        self._announcing = trio.StrictFIFOLock()  # a renewal must not overtake a withdrawal

    @property
    def is_on(self) -> bool:
        """Whether this node is in maintenance. It then still serves requests, but reports itself as not ready."""
        context = self._context
        return context.stop_notices.is_in_maintenance(context.node_id, trio.current_time())

    async def enter(self, *, force: bool = False) -> Obstacle | None:
        """Makes one attempt, of up to a minute, to enter maintenance. Returns the obstacle if it fails.

        To keep the announcement alive, retry within a few seconds. A node that is already in maintenance remains in it
        whatever the result.
        """
        async with self._attempt:
            self._kept_until = math.inf
            try:
                obstacle = None if force else await self._find_obstacle()
                if obstacle is None:
                    await self._announce(StopIntent.MAINTAIN)
                return obstacle
            finally:
                self._kept_until = trio.current_time() + _PREPARED_SECONDS

    async def _find_obstacle(self) -> Obstacle | None:
        """Announces that this node is about to stop, and returns why it cannot yet, or None if it can.

        Enough drives must remain, the uploads that began before the announcement must have ended, and no object may
        need the shards of this node.
        """
        gate = self._gate
        nodes = self._nodes
        intent = self._intent
        if intent is StopIntent.WITHDRAW:
            # After the announcement, new objects get fewer data shards. Check first, so that this does not last
            # throughout a long repair.
            obstacle = await gate.check(nodes, spared_ms=_RECENT_MS)
            if obstacle is not None:
                return obstacle
            intent = StopIntent.PREPARE
        outlooks = await self._announce(intent)
        obstacle = gate.find_shortfall(nodes, outlooks)
        if obstacle is not None:
            if intent is StopIntent.PREPARE:
                await self._announce(StopIntent.WITHDRAW)
            return obstacle
        if uploads := sum(outlook.uploads for outlook in outlooks.values()):
            return Obstacle(f"uploads that may use its drives are still in flight ({uploads})")
        obstacle = await gate.find_exposure(nodes, outlooks)
        if obstacle is not None:
            return obstacle
        # A drive may have failed during the search.
        return gate.find_shortfall(nodes, await self._announce(intent))

    async def release_drive(self, drive: DriveId) -> Obstacle | None:
        """Returns why one drive cannot leave service now, or None. Retry within a few seconds.

        A running upload may already have lost another drive, such as the one that left before. So this waits for those
        uploads, with a notice that names no node.
        """
        async with self._attempt:
            if self._intent is not StopIntent.WITHDRAW:
                return Obstacle("its node is in maintenance, or about to stop")
            gate = self._gate
            draining, until = self._draining
            is_checked = draining == drive and trio.current_time() < until
            if not is_checked:
                obstacle = await gate.check_drive(drive)
                if obstacle is not None:
                    return obstacle
            with trio.move_on_after(NOTICE_SECONDS) as waiting:
                while True:
                    self._draining = drive, trio.current_time() + NOTICE_SECONDS
                    outlooks = await gate.announce((), StopIntent.PREPARE)
                    if not any(outlook.uploads for outlook in outlooks.values()):
                        break
                    await trio.sleep(_POLL_SECONDS)
            if waiting.cancelled_caught:
                return Obstacle("uploads that may need it are still in flight")
            self._draining = None, 0.0
            return gate.find_shortfall((), await gate.announce((), StopIntent.WITHDRAW), {drive})

    async def leave(self) -> None:
        """Ends maintenance, or the preparation for it."""
        async with self._attempt:
            await self._announce(StopIntent.WITHDRAW)

    async def drain(self, seconds: float) -> None:
        """Prepares this node for an unconditional stop, for at most `seconds`.

        It waits for the uploads on all nodes that may use its drives, and briefly for repairs that need them.
        """
        if len(self._context.layout().nodes) == 1:
            return  # no other node could take over
        with trio.move_on_after(seconds):
            async with self._attempt:
                self._kept_until = math.inf
                nodes = self._nodes
                intent = StopIntent.MAINTAIN if self.is_on else StopIntent.PREPARE
                outlooks = await self._announce(intent)
                while any(outlook.uploads for outlook in outlooks.values()):
                    await trio.sleep(_POLL_SECONDS)
                    outlooks = await self._announce(intent)
                if self._gate.find_shortfall(nodes, outlooks) is None:
                    with trio.move_on_after(_LAST_REPAIR_SECONDS):
                        await self._gate.find_exposure(nodes, outlooks)

    async def run(self) -> None:
        """Renews the announcement while there is one, until cancelled."""
        while True:
            await self._announced.wait()
            await trio.sleep(_RENEW_SECONDS)
            async with self._announcing:
                if self._intent is StopIntent.PREPARE and trio.current_time() > self._kept_until:
                    self._intent = StopIntent.WITHDRAW  # the operator has given up
                await self._gate.announce(self._nodes, self._intent)
                if self._intent is StopIntent.WITHDRAW:
                    self._announced = trio.Event()

    async def _announce(self, intent: StopIntent) -> Outlooks:
        """Makes this the node's intent, which `run` then renews, tells all nodes of it, and returns their replies."""
        async with self._announcing:
            self._intent = intent
            self._announced.set()
            return await self._gate.announce(self._nodes, intent)
