"""Raises a bucket's fence on the drives, so that they refuse writes from older epochs of the bucket."""

import trio
from msgspec.structs import replace

from cluster.base.errors import QuorumError
from cluster.metadata.cover import Cover
from cluster.metadata.rounds import Round, RoundTimer
from cluster.register.messages import Done, Fence, Reply, StaleEpoch

FENCE_SECONDS = 5.0  # for drives that refuse; slow ones are awaited as in any round
_RETRY_SECONDS = 0.05
_STRAGGLER_SECONDS = 0.1  # extra wait for drives beyond the quorum; only fenced drives may be read


async def fence_cover(cover: Cover, fence: Fence, timer: RoundTimer) -> Cover:
    """Fences enough drives of every partition that no write from an older epoch can be chosen. Raises QuorumError.

    Returns `cover` with reads restricted to the fenced drives. The other drives may still accept such a write, so
    their rows of the bucket prove nothing.
    """
    done = refused = wanted = 0
    drives = cover.drives
    unmet = list(cover.accepts)
    fence = replace(fence, epoch=cover.epoch)
    is_outdated = False

    def count_reply(index: int, reply: Reply) -> bool:
        nonlocal done, refused, is_outdated, unmet
        if isinstance(reply, Done):
            done |= 1 << index
            unmet = [group for group in unmet if not group.is_met(done)]
            return not unmet and done.bit_count() >= wanted
        refused |= 1 << index
        is_outdated |= isinstance(reply, StaleEpoch) and reply.epoch > cover.epoch
        return any(group.is_lost(refused) for group in unmet)

    def needs_slow_drives() -> bool:
        return all(group.is_met(done | fencing.expected) for group in unmet)

    fencing = Round(drives, count_reply, timer)
    to_ask = (1 << len(drives)) - 1
    until = trio.current_time() + FENCE_SECONDS
    while (left := until - trio.current_time()) > 0:
        for index in range(len(drives)):
            if to_ask >> index & 1:
                fencing.ask(index, fence)
        if not await fencing.wait(left, needs_slow_drives) or not unmet or is_outdated:
            break
        await trio.sleep(_RETRY_SECONDS)  # an overloaded node refuses at once
        to_ask = refused
        refused = 0
        fencing.reopen()
    if not unmet and done.bit_count() < len(drives):
        wanted = len(drives)
        fencing.reopen()
        await fencing.wait(_STRAGGLER_SECONDS)
    fencing.close()
    if unmet:
        raise QuorumError(unmet[0].needed, (unmet[0].members & done).bit_count(), "were fenced")
    return cover.restricted_to(done)
