"""Raises a bucket's fence on the drives of a set: afterwards they refuse writes that began at an older epoch."""

import attrs
import trio

from cluster.base.errors import QuorumError
from cluster.metadata.members import Members
from cluster.metadata.rounds import Round, RoundTimer
from cluster.register.messages import Done, Fence, Reply

FENCE_SECONDS = 5.0
REFUSED_SECONDS = 0.05
LATECOMER_SECONDS = 0.1  # for the drives above the quorum: each one that is fenced may answer reads


async def fence_set(members: Members, fence: Fence, watch: RoundTimer) -> Members:
    """Fences enough drives to refuse every write; the same members, read only through the fenced drives.

    The other drives may still accept such a write, so what they hold of the bucket proves nothing. Raises QuorumError.
    """
    done = refused = wanted = 0
    drives, electorate = members.drives, members.electorate

    def count_reply(index: int, reply: Reply) -> bool:
        nonlocal done, refused
        if isinstance(reply, Done):
            done |= 1 << index
        else:
            refused |= 1 << index
        enough = electorate.have_accepted(done) and done.bit_count() >= wanted
        return enough or electorate.cannot_accept(refused)

    asking = Round(drives, count_reply, watch)
    again = (1 << len(drives)) - 1
    until = trio.current_time() + FENCE_SECONDS
    while (left := until - trio.current_time()) > 0:
        for index in range(len(drives)):
            if again >> index & 1:
                asking.ask(index, fence)
        if not await asking.wait(left) or electorate.have_accepted(done):
            break
        await trio.sleep(REFUSED_SECONDS)  # an overloaded node refuses at once
        again, refused = refused, 0
        asking.reopen()
    if electorate.have_accepted(done) and done.bit_count() < len(drives):
        wanted = len(drives)
        asking.reopen()
        await asking.wait(LATECOMER_SECONDS)
    asking.close()
    if not electorate.have_accepted(done):
        raise QuorumError(electorate.accept[0].needed, done.bit_count(), "were fenced")
    return attrs.evolve(members, readers=[i for i in members.readers if done >> i & 1])
