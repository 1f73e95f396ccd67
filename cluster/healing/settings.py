"""Bounds, ages and periods of healing, and the rows of a set. Pure."""

import attrs

from cluster.base.ids import RowKey
from cluster.layout.document import SYSTEM, Layout
from cluster.metadata.table import RegisterRef
from cluster.register.age_rule import Limits
from cluster.register.eras import ANY_EPOCH
from cluster.register.keys import AFTER_SYSTEM


@attrs.frozen(kw_only=True)
class HealingSettings:
    """Settings of healing. `limits` must be those of the drives' acceptors."""

    limits: Limits = attrs.field(factory=Limits)
    purge_margin_ms: int = (
        10 * 60 * 1000
    )  # added to an age, so that a raised floor stops no live proposal
    rows: int = 256  # in one page, of any kind
    page_bytes: int = 1 << 20
    at_once: int = 64  # rows that are copied, or small bodies that are repaired, at a time
    layout_change_seconds: float = 5.0  # between two steps of a change of the layout
    grow_after_seconds: float = 10.0  # from the last free drive that came to new sets
    auto_replace: bool = False  # free drives take the places of drives that are gone
    replace_faulty_seconds: float = (
        60.0  # a drive is gone when its node has called it faulty so long
    )
    replace_away_seconds: float = 3600.0  # ... or when it does not answer so long
    layout_seconds: float = 30.0  # between two reads of layout and orders, if no peer tells of news
    catch_up_seconds: float = 2.0  # between two rounds that bring missed rows to this node's drives
    cleanup_seconds: float = 60.0  # between two passes of the walk over rows
    gone_buckets_seconds: float = (
        3600.0  # between two searches for deleted buckets of which drives do not know
    )
    repair_seconds: float = 2.0  # between two rounds over the heal debt of this node's drives
    repairs_at_once: int = 8  # larger bodies
    relief_seconds: float = 120.0  # between two rounds that move bodies out of full sets
    reference_seconds: float = 5.0  # between two rounds over the reference checks of this node
    reference_again_ms: int = 10_000  # before another try, where a drive or register did not answer
    reference_later_ms: int = 60_000  # before another check, where the register cannot decide yet
    reference_open_ms: int = 3_600_000  # before another check, where the upload is still open
    round_seconds: float = 5.0  # a drive that has not answered by then counts as silent

    @property
    def purge_after_ms(self) -> int:
        """The age from which a tombstone may be purged."""
        return self.limits.op_ttl_ms + self.purge_margin_ms


def span_of(set_id: int) -> tuple[RowKey, RowKey | None]:
    """The range of a set's rows in the index of its drives; SYSTEM: the system registers."""
    return (RowKey(b""), AFTER_SYSTEM) if set_id == SYSTEM else (AFTER_SYSTEM, None)


def healing_ref(row: RowKey, set_id: int) -> RegisterRef:
    """The address of a register for healing, which no fence of a live bucket refuses."""
    return RegisterRef(row, set_id, ANY_EPOCH)


def is_settled(layout: Layout, set_id: int) -> bool:
    """Whether only the voting members of a set hold its rows: no drive rebuilds."""
    if set_id == SYSTEM:
        if layout.system_next or layout.system_previous:
            return False
        if layout.system_set == SYSTEM:
            return True
        set_id = layout.system_set
    return all(position.voting for position in layout.erasure_set(set_id).positions)
