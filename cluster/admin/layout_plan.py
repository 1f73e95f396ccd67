"""Forecasts the space, the tolerance and the moves of a store with more or fewer drives. Pure."""

from collections.abc import Collection, Sequence

from msgspec.structs import replace

from cluster.admin.api import layout_plan as api
from cluster.base.errors import ConfigError
from cluster.base.ids import DriveId, NodeId
from cluster.drives.drive import ANSWERING
from cluster.drives.shared_space import find_shared_disks
from cluster.healing.rebalance.inventory import Inventory
from cluster.layout.document import Layout
from cluster.layout.members import DriveEntry, NodeEntry
from cluster.layout.names import node_names
from cluster.layout.validation import MAX_NODE_ID
from cluster.topology.outcome import expect_layout, plan_final_assignment
from cluster.topology.planner import forecast
from cluster.topology.planner.model import Assignment, Disk
from cluster.topology.planning import (
    disks_of,
    present_assignment,
    weakest_assignment,
    with_target_code,
)
from cluster.topology.remaining import RemainingTolerance, remaining_tolerance
from cluster.topology.tolerance import Tolerance, tolerates


def plan_layout(
    inventory: Inventory, add: Sequence[api.ImaginedDrive], remove: Collection[DriveId]
) -> api.LayoutPlan:
    """Forecasts the store with the drives in `add`, and without those in `remove`.

    It runs the planner, which takes seconds in a large store. Raises ConfigError if too few drives would be left.
    """
    present = inventory.with_new_drives()
    imagined = _imagine(present, add, remove)
    names = {entry.node: entry.name for entry in imagined.nodes} | node_names(present.nodes)
    hosts: dict[bytes, str] = {entry.drive: names[entry.node] for entry in imagined.drives}
    disks = disks_of(imagined)
    before = with_target_code(present, present_assignment(present))
    after = plan_final_assignment(imagined)
    down = {ref.drive for ref in inventory.refs if inventory.state_of(ref.drive) not in ANSWERING}
    tolerance = judge_plan(inventory, imagined, after, down)
    outlook = describe_outlook(imagined, disks, after, tolerance)
    shares = forecast.shares(disks, after)
    user_bytes = inventory.user_bytes
    advice = None
    if (purchase := forecast.next_purchase(disks, after)) is not None:
        host = next((hosts[disk.id] for disk in disks if disk.machine == purchase.machine), None)
        advice = api.Advice(purchase.capacity, host, purchase.zone, purchase.gain_bytes)
    return api.LayoutPlan(
        before=describe_present(inventory),
        after=outlook,
        drives=[
            api.PlannedDrive(
                drive=disk.id.hex() if disk.id in present.entries else None,
                node_name=hosts[disk.id],
                capacity=disk.capacity,
                stored_bytes=round(shares[disk.id] * user_bytes),
                full_bytes=round(shares[disk.id] * outlook.usable_bytes),
            )
            for disk in disks
        ],
        moved_bytes=round(forecast.moved_share(before, after) * user_bytes),
        buy_next=advice,
    )


def _imagine(
    layout: Layout, add: Sequence[api.ImaginedDrive], remove: Collection[DriveId]
) -> Layout:
    """Returns the layout with these drives added and retired. An unknown name stands for a node on a new machine."""
    nodes = list(layout.nodes)
    ids = {name: node for node, name in node_names(layout.nodes).items()}
    drives = [
        replace(entry, state="retiring") if entry.drive in remove else entry
        for entry in layout.drives
    ]
    for number, drive in enumerate(add):
        if drive.capacity <= 0:
            raise ConfigError(f"the size of a drive of node {drive.node} must be positive")
        if drive.node not in ids:
            # No real node can have this id.
            ids[drive.node] = NodeId(MAX_NODE_ID + 1 + number)
            nodes.append(NodeEntry(ids[drive.node], "", name=drive.node))
        drives.append(DriveEntry(DriveId(b"new %d" % number), ids[drive.node], drive.capacity))
    return replace(layout, nodes=tuple(nodes), drives=tuple(drives))


def judge_plan(
    inventory: Inventory, layout: Layout, assignment: Assignment, down: Collection[DriveId] = ()
) -> Tolerance:
    """Returns the tolerance that the status will show once the partitions of `layout` are as in `assignment`."""
    disks = find_shared_disks(inventory.statuses.values())
    return tolerates(expect_layout(layout, assignment), down, disks=disks)


def describe_present(inventory: Inventory) -> api.Outlook:
    """Returns the present space of the store, and the tolerance that the status shows. An unknown one counts as 0."""
    layout = inventory.with_new_drives()
    assignment = weakest_assignment(layout)
    tolerance = remaining_tolerance(layout, inventory.statuses.values())
    return describe_outlook(layout, disks_of(layout, layout.drives), assignment, tolerance)


def describe_outlook(
    layout: Layout,
    disks: Sequence[Disk],
    assignment: Assignment,
    tolerance: Tolerance | RemainingTolerance,
) -> api.Outlook:
    """Returns the space of an assignment, together with its tolerance."""
    return api.Outlook(
        usable_bytes=forecast.usable_bytes(disks, assignment),
        tolerates_drives=max(0, tolerance.drives or 0),
        tolerates_machines=max(0, tolerance.nodes or 0),
        tolerates_disks=max(0, tolerance.disks or 0),
        tolerates_zones=None if layout.zones is None else max(0, tolerance.zones or 0),
    )
