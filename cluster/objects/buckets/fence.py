"""Raises a bucket's fence on the drives, so that they refuse writes from older epochs of the bucket."""

import trio
from msgspec.structs import replace

from cluster.base.errors import QuorumError
from cluster.drives.slow_drives import DriveAccess, SlowDrives
from cluster.layout.position_set import NO_POSITIONS, PositionSet
from cluster.metadata.cover import Cover
from cluster.metadata.register_client import RegisterClient
from cluster.metadata.rounds import Round, RoundTimer
from cluster.register.messages import Done, Fence, Reply, StaleEpoch

FENCE_SECONDS = 5.0  # for drives that refuse; slow ones are awaited as in any round
_RETRY_SECONDS = 0.05
_STRAGGLER_SECONDS = 0.1  # extra wait for drives beyond the quorum; only fenced drives may be read


async def fence_cover(cover: Cover, fence: Fence, registers: RegisterClient) -> Cover:
    """Fences enough drives of every partition that no write from an older epoch can be chosen. Raises QuorumError.

    Returns `cover` with reads restricted to the fenced drives. The other drives may still accept such a write, so
    their rows of the bucket prove nothing.
    """
    fencing = _Fencing(cover, replace(fence, epoch=cover.epoch), registers.timer)
    await fencing.reach_quorums()
    await fencing.wait_for_stragglers(registers.slow_drives)
    return cover.restricted_to(fencing.finish().bitmap)


class _Fencing:
    """One fence on its way to the drives of a cover. The sets in this class hold indexes into `cover.drives`."""

    def __init__(self, cover: Cover, fence: Fence, timer: RoundTimer) -> None:
        self._fence = fence
        self._drives = cover.drives
        self._everyone = PositionSet.first(len(cover.drives))
        self._fenced = NO_POSITIONS
        self._refused = NO_POSITIONS  # since they were last asked
        self._unmet = list(cover.accepts)  # the accept quorums that still lack fenced drives
        self._stragglers = NO_POSITIONS  # the drives that are awaited after the quorums are met
        self._has_seen_newer_layout = False
        self._round = Round(cover.drives, self._on_reply, timer)

    async def reach_quorums(self) -> None:
        """Asks all drives, and those that refuse again, until every quorum is met or there is no hope of that."""
        to_ask = self._everyone
        deadline = trio.current_time() + FENCE_SECONDS
        while (seconds_left := deadline - trio.current_time()) > 0:
            for index in to_ask:
                self._round.ask(index, self._fence)
            has_timed_out = not await self._round.wait(seconds_left, self._can_still_succeed)
            if has_timed_out or not self._unmet or self._has_seen_newer_layout:
                return
            await trio.sleep(_RETRY_SECONDS)  # an overloaded node refuses at once
            to_ask = self._refused
            self._refused = NO_POSITIONS
            self._round.reopen()

    async def wait_for_stragglers(self, slow_drives: SlowDrives) -> None:
        """Waits briefly for the drives beyond the quorums, so that the caller can read from more of them.

        It does not wait for slow voters, and enters those for which it has waited in vain.
        """
        if self._unmet:
            return
        avoided = slow_drives.find(DriveAccess.VOTE)
        unfenced = self._everyone - self._fenced
        self._stragglers = PositionSet.of(
            index for index in unfenced if self._drives[index].drive_id not in avoided
        )
        if not self._stragglers:
            return
        self._round.reopen()
        await self._round.wait(_STRAGGLER_SECONDS)
        silent = self._stragglers & PositionSet(self._round.expected)
        late = [self._drives[index].drive_id for index in silent]
        slow_drives.note_slow(DriveAccess.VOTE, late, trio.current_time())

    def finish(self) -> PositionSet:
        """Ends the round, and returns the fenced drives. Raises QuorumError if they are too few."""
        self._round.close()
        if self._unmet:
            quorum = self._unmet[0]
            fenced_members = PositionSet(quorum.members) & self._fenced
            raise QuorumError(quorum.needed, len(fenced_members), "were fenced")
        return self._fenced

    def _on_reply(self, index: int, reply: Reply) -> bool:
        """Counts a reply, and returns whether the wait is over, either by success or because a quorum is lost."""
        drive = PositionSet.of([index])
        if isinstance(reply, Done):
            self._fenced |= drive
            self._unmet = [group for group in self._unmet if not group.is_met(self._fenced.bitmap)]
            if self._stragglers:
                return self._stragglers.issubset(self._fenced)
            return not self._unmet
        self._refused |= drive
        if isinstance(reply, StaleEpoch) and reply.epoch > self._fence.epoch:
            self._has_seen_newer_layout = True
        return any(group.is_lost(self._refused.bitmap) for group in self._unmet)

    def _can_still_succeed(self) -> bool:
        """Returns whether all quorums would be met if the drives that have not replied yet were fenced, too."""
        reachable = self._fenced | PositionSet(self._round.expected)
        return all(group.is_met(reachable.bitmap) for group in self._unmet)
