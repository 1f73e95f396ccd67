"""Keeps a drive that has lost writes from bringing back a key whose tombstone was purged (ADR 109). Pure.

An old copy of a row usually loses against a higher ballot, but a purged key has none. So if only one drive of a quorum
has a row, and that is old enough, further drives are asked. If a read quorum lacks the row, the lone copy is ignored.
The protocol allows that, because it may use any read quorum. One drive never outvotes another, though, since it may
itself have lost the write that created the row.
"""

from collections.abc import Mapping

from cluster.base.clock import BALLOT_ZERO, Ballot
from cluster.register.age_rule import OP_TTL_MS
from cluster.register.records import Register

LEAST_TO_OUTVOTE = 2  # drives that lack the row


def may_be_purged(ballot: Ballot, now_ms: int) -> bool:
    """Returns whether the state at `ballot` is so old that a tombstone may have replaced it and been purged.

    A tombstone is purged no sooner than OP_TTL_MS after it was written (I9). `now_ms` is hybrid time.
    """
    return ballot.hlc < now_ms - OP_TTL_MS


def find_lone_holder(registers: Mapping[int, Register]) -> int | None:
    """Returns the index of the only drive that has a row, given the states of the drives by index.

    The result is None if several drives have it or none does, and if only one drive has replied. It is also None if the
    copy is a tombstone, which cannot bring a key back.
    """
    holder = None
    for index, register in registers.items():
        if register.ballot != BALLOT_ZERO:
            if holder is not None:
                return None
            holder = index
    if holder is None or len(registers) == 1 or registers[holder].state.is_tombstone:
        return None
    return holder
