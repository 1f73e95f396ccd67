"""The limits and intervals of background work, and helpers that address the rows of a key space."""

import attrs

from cluster.base.ids import PartitionId, RowKey
from cluster.layout.document import Layout
from cluster.layout.partitions import SYSTEM, KeySpace
from cluster.metadata.register_client import RegisterRef
from cluster.register.age_rule import Limits
from cluster.register.eras import ANY_EPOCH
from cluster.register.keys import AFTER_SYSTEM


@attrs.frozen(kw_only=True)
class HealingSettings:
    """The tuning parameters of background work. A task that rests skips its rounds (see cluster.base.activity).

    Attributes:
        limits: The limits of the age rule. They must equal those of the drives' acceptors.
        purge_margin_ms: Added to the age of a purge, so that the raised floor refuses no running proposal.
        rows: The number of entries in a page of any kind.
        page_bytes: The size limit of a page.
        at_once: How many rows are copied, or small bodies repaired, concurrently.
        layout_change_seconds: The longest interval between two steps of a layout change.
        grow_after_seconds: How long the drives must stay the same before data or the system set is spread further.
        rebuild_drive_seconds: How long a drive must be out of service before it is rebuilt on the others.
        rebuild_node_seconds: The same for the drives of a node that does not respond.
        narrow_after_seconds: How long partitions keep their positions at least, for uploads begun with a wider code.
        layout_seconds: The interval at which the layout and the background settings are polled.
        catch_up_seconds: The interval between rounds that copy missed rows to this node's drives.
        cleanup_seconds: The interval between passes of the anti-entropy scan.
        gone_buckets_seconds: The interval between searches for deleted buckets that drives do not know about.
        repair_seconds: The interval between rounds over the repair queues.
        repairs_at_once: How many large bodies are repaired, moved or recoded concurrently.
        reference_seconds: The interval between rounds over the reference checks.
        reference_again_ms: The delay before a reference check is retried after a drive or register did not respond.
        reference_later_ms: The same delay if the register's state cannot decide the check yet.
        reference_open_ms: The longest such delay while the body's upload is open, or the age rule still admits it.
        round_seconds: The timeout of a request to a drive.
    """

    limits: Limits = attrs.field(factory=Limits)
    purge_margin_ms: int = 10 * 60 * 1000
    rows: int = 256
    page_bytes: int = 1 << 20
    at_once: int = 64
    layout_change_seconds: float = 5.0
    grow_after_seconds: float = 10.0
    rebuild_drive_seconds: float = 1800.0
    rebuild_node_seconds: float = 6 * 3600.0
    narrow_after_seconds: float = 30.0
    layout_seconds: float = 30.0
    catch_up_seconds: float = 2.0
    cleanup_seconds: float = 60.0
    gone_buckets_seconds: float = 3600.0
    repair_seconds: float = 2.0
    repairs_at_once: int = 8
    reference_seconds: float = 5.0
    reference_again_ms: int = 10_000
    reference_later_ms: int = 60_000
    reference_open_ms: int = 3_600_000
    round_seconds: float = 5.0

    @property
    def purge_after_ms(self) -> int:
        """The minimum age at which a tombstone may be purged."""
        return self.limits.op_ttl_ms + self.purge_margin_ms


def span_of(key_space: KeySpace) -> tuple[RowKey, RowKey | None]:
    """Returns the range of a key space's rows in a drive's index."""
    return (RowKey(b""), AFTER_SYSTEM) if key_space is KeySpace.SYSTEM else (AFTER_SYSTEM, None)


def healing_ref(row: RowKey) -> RegisterRef:
    """Returns a register reference for background work, which only the fence of a deleted bucket refuses."""
    return RegisterRef(row, ANY_EPOCH)


def is_settled(layout: Layout, partition: PartitionId) -> bool:
    """Returns whether only voting drives hold a partition's rows, that is, none is copying them."""
    if partition == SYSTEM:
        if layout.system_next or layout.system_previous:
            return False
        if layout.system_set == SYSTEM:
            return True
        partition = layout.system_set
    placement = layout.partition(partition)
    return not placement.has_joint_quorum and all(
        position.voting for position in placement.positions
    )
