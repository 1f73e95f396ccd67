"""The age rule (I8), which limits how late data can enter a register.

Unreferenced data that is older than the limit can never become referenced, so a drive may collect it.
"""

import attrs

from cluster.base.ids import DataId, data_id_hlc
from cluster.register.mutations import record_data
from cluster.register.records import Register

# Maximum time from the start of a commit to the last ballot that may introduce its version.
OP_TTL_MS = 5 * 60 * 1000
# Maximum time from generating a data id to the start of the commit that refers to it.
MAX_PUT_MS = 24 * 60 * 60 * 1000
# The ceiling is raised this far ahead, so that it costs at most one durable write per second.
CEILING_LEASE_MS = 1000
# Covers several seconds of writes. An operation whose promise was evicted may need a second attempt.
PROMISES_KEPT = 16_384


@attrs.frozen(kw_only=True)
class Limits:
    """The limits of the age rule and of the acceptor.

    Times are in milliseconds of the hybrid clock. The simulator uses much smaller values than the defaults.
    """

    op_ttl_ms: int = OP_TTL_MS
    max_put_ms: int = MAX_PUT_MS
    ceiling_lease_ms: int = CEILING_LEASE_MS
    promises_kept: int = PROMISES_KEPT


def is_collectable(chosen: Register, data_id: DataId, *, seen_chosen: bool, limits: Limits) -> bool:
    """Returns whether the shards of a plain (not multipart) PUT may be deleted (I7).

    They may if no state refers to them now, and none can do so later. The latter is certain if the data was referenced
    and then dropped, or if the register has reached a ballot at which the age rule refuses to introduce it.

    Args:
        chosen: A chosen state of the register that owns the data.
        data_id: The data, whose id tells when it was created.
        seen_chosen: Whether this drive has seen an earlier chosen state that referred to the data.
        limits: The limits of the age rule.
    """
    assert chosen.chosen
    if data_id in record_data(chosen.state):
        return False
    if seen_chosen or any(data_id in applied.removed for applied in chosen.state.ring):
        return True
    return chosen.ballot.hlc > data_id_hlc(data_id) + limits.max_put_ms + limits.op_ttl_ms
