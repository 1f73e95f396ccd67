"""Forecasts a change of the erasure code, and refuses one for which the store lacks something. Pure."""

from collections.abc import Sequence

from cluster.admin.api.layout_plan import CodePlan
from cluster.admin.layout_plan import describe_outlook, describe_present, judge_plan
from cluster.base.errors import ConfigError
from cluster.base.ids import DriveId
from cluster.drives.drive import ANSWERING, FULL
from cluster.healing.rebalance.inventory import Inventory
from cluster.healing.rebalance.removal import FULL_FRACTION
from cluster.layout.document import Layout
from cluster.layout.partitions import Code
from cluster.topology.changes.code import begin_code_change, has_extra_positions
from cluster.topology.index_disks import becomes_dependent
from cluster.topology.outcome import as_repaired, expect_layout
from cluster.topology.planner import forecast
from cluster.topology.planner.assignment import assign
from cluster.topology.planner.model import Assignment, Disk, ShortageError
from cluster.topology.planning import (
    disks_of,
    plan_assignment,
    weakest_assignment,
    with_target_code,
)
from cluster.topology.safe_steps import judge_target_code
from cluster.topology.tolerance import Tolerance, can_store_body, tolerates, weakest

_FORCE = "To accept that, repeat the request with --force."
_NOT_IMPORTED = (
    "Some objects are only in MinIO's files, where they would not get the new parity. First move them with "
    "`storectl node remove-minio-files`."
)


def plan_code(inventory: Inventory, target: Code, *, force: bool) -> CodePlan:
    """Returns the space and the fault tolerance before, during and after a change of the code to `target`.

    It runs the planner, which takes seconds in a large store. Drives that are not in the layout yet count as well.

    Raises:
        ConfigError: The store has this code, lacks drives in service or space for it, or has objects in MinIO's files
            that would not get its parity. Or, without `force`, it survives the loss of a drive, a machine or a zone
            now, and would not with this code, or it would survive fewer failures on the way than both now and
            afterwards.
    """
    layout = inventory.with_new_drives()
    disks = disks_of(layout)
    refusal = f"the code cannot be changed to {target}."
    before = weakest_assignment(inventory.layout)
    begun = begin_code_change(layout, target)
    # Going back must always be possible, because it is the way out of a change that has filled a drive.
    is_reversal = layout.code_change is not None and target in layout.code_change.former
    if layout.import_stage and target.m > layout.m and not is_reversal:
        raise ConfigError(f"{refusal} {_NOT_IMPORTED}")
    try:
        # During the change, the partitions have the positions of the wider of the two codes.
        wide = plan_assignment(begun)
        # A narrower code first fills the drives of the first positions, and is spread over the others only afterwards.
        on_the_way = with_target_code(begun, wide)
        after = assign(disks, on_the_way)
    except ShortageError as error:
        raise ConfigError(f"{refusal} {error}") from error

    outage = _describe_outage(inventory, disks, wide)
    failure = _describe_failing_requests(inventory, layout, target, (on_the_way, after))
    lack = outage or failure or _describe_lack(inventory, disks, on_the_way, after)
    if lack and not is_reversal:
        raise ConfigError(f"{refusal} {lack}")

    tolerance_now = tolerates(as_repaired(layout))
    tolerance_after = judge_plan(inventory, layout, after)
    tolerance_meanwhile = judge_plan(inventory, layout, on_the_way)
    if has_extra_positions(begun):  # the planned moves may not be made before the recoding
        tolerance_meanwhile = weakest(tolerance_meanwhile, judge_target_code(begun))
    risk = (
        _describe_loss(disks, after, tolerance_now, tolerance_after)
        or _describe_dip(tolerance_now, tolerance_meanwhile, tolerance_after)
        or _describe_index_dependence(layout, (on_the_way, after))
    )
    if risk and not force:
        raise ConfigError(f"{refusal} {risk} {_FORCE}")

    return CodePlan(
        code_before=str(Code(before.k, before.m)),
        code=str(target),
        before=describe_present(inventory),
        on_the_way=describe_outlook(layout, disks, on_the_way, tolerance_meanwhile),
        after=describe_outlook(layout, disks, after, tolerance_after),
        rewritten_bytes=inventory.object_bytes,
        new_drives=len(layout.drives) - len(inventory.layout.drives),
        warnings=(failure,) if failure else (),
    )


def _describe_outage(inventory: Inventory, disks: Sequence[Disk], wide: Assignment) -> str | None:
    """Returns a refusal if fewer drives are in service than the wider code has shards, which the change needs."""
    needed = wide.n
    serving = sum(inventory.state_of(DriveId(disk.id)) in ANSWERING for disk in disks)
    if serving >= needed:
        return None
    return (
        f"The change needs {needed} drives in service until it has ended, and the store has {serving}. Bring the "
        "others back, or replace them with `storectl drive replace`."
    )


def _describe_failing_requests(
    inventory: Inventory, layout: Layout, target: Code, stages: Sequence[Assignment]
) -> str | None:
    """Returns a refusal if requests would need drives that are out of service, at once or at one of these stages."""
    down = {drive for drive in layout.named_drives if inventory.state_of(drive) not in ANSWERING}
    if not down:
        return None
    # If no partition has to be widened, new bodies get the target code before any of the planned moves.
    partitions = layout.representatives
    is_wide_enough = all(partition.width >= target.n for partition in partitions)
    takes_bodies = all(can_store_body(partition, target, down) for partition in partitions)
    fails_at_once = is_wide_enough and not takes_bodies
    fails_later = any(judge_plan(inventory, layout, stage, down).drives < 0 for stage in stages)
    if not (fails_at_once or fails_later):
        return None
    return (
        f"With {target}, requests would fail without the drives that are out of service. Bring them back, or use "
        "`storectl drive replace` or `storectl node retire` first."
    )


def _describe_lack(
    inventory: Inventory,
    disks: Sequence[Disk],
    on_the_way: Assignment,
    after: Assignment,
) -> str | None:
    """Returns a refusal if the store lacks space, either after the change or on the way there."""
    target = Code(after.k, after.m)
    needed = round(_count_user_bytes(inventory, target) / FULL_FRACTION)
    if lack := forecast.shortage(disks, after, needed, None):
        return lack.describe()
    if lack := forecast.shortage(disks, on_the_way, needed, None):
        return (
            f"While the data is rewritten, only {target.n} of the drives that hold an object can take its new shards. "
            f"{lack.describe()} A code between the two may fit as a first step."
        )
    if any(inventory.state_of(ref.drive) in FULL for ref in inventory.layout.holders):
        return (
            "A drive is full, and must take the new shard of an object before it can free the old one. Delete objects, "
            "or add drives and let `storectl layout apply` move data to them first."
        )
    return None


def _count_user_bytes(inventory: Inventory, target: Code) -> float:
    """Returns how much usable space the objects need with a code. Every position has a whole copy of their records."""
    layout = inventory.layout
    total = 0.0
    for partition in layout.partitions:
        object_bytes = inventory.object_bytes / len(layout.partitions)
        # What a position stores beyond its shards is taken to be records.
        record_bytes = inventory.position_bytes(partition) - object_bytes / layout.k
        total += object_bytes + max(0.0, record_bytes) * target.k
    return total


def _describe_loss(
    disks: Sequence[Disk], after: Assignment, now: Tolerance, then: Tolerance
) -> str | None:
    """Says which kind of failure the store survives now, and would not survive afterwards."""
    if then.read_drives < 1 <= now.read_drives:
        return "It has no parity, so the loss of any drive would lose data."
    if then.write_drives < 1 <= now.write_drives:
        return "Writes would fail after the loss of any drive."
    lack = forecast.shortage(disks, after, 0, now)
    return None if lack is None else lack.describe()


def _describe_dip(now: Tolerance, meanwhile: Tolerance, then: Tolerance) -> str | None:
    """Says which failures the store survives both now and afterwards, but not on the way."""
    floor = weakest(now, then)
    for domain, survived, wanted in (
        ("machine", meanwhile.read_nodes, floor.read_nodes),
        ("machine", meanwhile.write_nodes, floor.write_nodes),
        ("zone", meanwhile.read_zones, floor.read_zones),
        ("zone", meanwhile.write_zones, floor.write_zones),
    ):
        if survived < wanted:
            lost = f"{survived + 1} {domain}s" if survived else f"a {domain}"
            return (
                "Until the rewritten objects have been spread over all drives, the store would not survive the loss "
                f"of {lost}."
            )
    return None


def _describe_index_dependence(layout: Layout, stages: Sequence[Assignment]) -> str | None:
    """Returns a refusal if, at one of these stages, the store would come to depend on one disk with indexes."""
    if not layout.index_disks:
        return None
    if not any(becomes_dependent(layout, expect_layout(layout, stage)) for stage in stages):
        return None
    return (
        "With it, or on the way there, the store would not survive the loss of one disk with indexes: first "
        "move some of them with `storectl drive move-index`."
    )
