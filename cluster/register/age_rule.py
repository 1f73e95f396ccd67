"""The age rule limits how late data can enter a register: so a drive can tell when unreferenced data is garbage."""

import attrs

from cluster.base.ids import DataId, data_id_hlc
from cluster.register.mutations import record_data
from cluster.register.records import Register

# From the start of a commit to the last ballot that may introduce its version.
OP_TTL_MS = 5 * 60 * 1000
MAX_PUT_MS = 24 * 60 * 60 * 1000  # from drawing a data id to the start of the commit that names it
CEILING_LEASE_MS = 1000  # the ceiling is raised this far ahead: at most one durable write a second
# The writes of several seconds. An operation whose promise is older needs a second attempt.
PROMISES_KEPT = 16_384


@attrs.frozen(kw_only=True)
class Limits:
    """Limits of the age rule, and of the acceptor.

    Times are in ms of the hybrid clock; the simulator makes them tiny.
    """

    op_ttl_ms: int = OP_TTL_MS
    max_put_ms: int = MAX_PUT_MS
    ceiling_lease_ms: int = CEILING_LEASE_MS
    promises_kept: int = PROMISES_KEPT


def is_collectable(chosen: Register, data_id: DataId, *, seen_chosen: bool, limits: Limits) -> bool:
    """Whether a shard of a direct PUT may be removed, given this chosen state of its owner.

    `seen_chosen`: this drive knew a chosen state that referred to the data. Otherwise the ring must show that the data
    was removed, or the state must be so new that the age rule refuses any later introduction.
    """
    assert chosen.chosen
    if data_id in record_data(chosen.state):
        return False
    if seen_chosen or any(data_id in applied.removed for applied in chosen.state.ring):
        return True
    return chosen.ballot.hlc > data_id_hlc(data_id) + limits.max_put_ms + limits.op_ttl_ms
