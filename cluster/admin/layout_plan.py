"""Forecasts the space, the tolerance and the moves of a store with more or fewer drives. Pure."""

from collections.abc import Collection, Sequence

from cluster.admin.api import layout_plan as api
from cluster.base.errors import ConfigError
from cluster.base.ids import DriveId
from cluster.drives.drive import ANSWERING
from cluster.drives.shared_space import find_shared_disks
from cluster.healing.rebalance.inventory import Inventory
from cluster.layout.names import node_names
from cluster.topology.planner import forecast
from cluster.topology.planner.assignment import assign
from cluster.topology.planner.model import Disk, KeySpace
from cluster.topology.planning import disks_of, key_spaces, weakest_spaces


def plan_layout(
    inventory: Inventory, add: Sequence[api.ImaginedDrive], remove: Collection[DriveId]
) -> api.LayoutPlan:
    """Runs the planner, which takes seconds in a large store. Raises ConfigError if too few drives would be left."""
    layout = inventory.with_new_drives()
    names = node_names(layout.nodes)
    sites = {
        names[one.node]: (layout.machines[one.node].encode(), one.zone) for one in layout.nodes
    }
    hosts: dict[bytes, str] = {one.drive: names[one.node] for one in layout.drives}
    disks = [disk for disk in disks_of(layout) if disk.id not in remove]
    for number, one in enumerate(add):
        if one.capacity <= 0:
            raise ConfigError(f"the size of a drive of node {one.node} must be positive")
        machine, zone = sites.setdefault(one.node, (f"new {one.node}".encode(), ""))
        disks.append(Disk(b"new %d" % number, machine, zone, one.capacity))
        hosts[disks[-1].id] = one.node
    before = key_spaces(layout, inventory.set_bytes)
    after = assign(disks, before)
    outlook, shares = judge_store(inventory, disks, after), forecast.shares(disks, after)
    stored, advice = inventory.user_bytes, None
    if (best := forecast.next_purchase(disks, after)) is not None:
        host = next((name for name, site in sites.items() if site[0] == best.machine), None)
        advice = api.Advice(best.capacity, host, best.zone, best.gain_bytes)
    return api.LayoutPlan(
        before=judge_store(
            inventory, disks_of(layout, layout.drives), weakest_spaces(layout, inventory.set_bytes)
        ),
        after=outlook,
        drives=[
            api.PlannedDrive(
                drive=disk.id.hex() if disk.id in layout.entries else None,
                node_name=hosts[disk.id],
                capacity=disk.capacity,
                stored_bytes=round(shares[disk.id] * stored),
                full_bytes=round(shares[disk.id] * outlook.usable_bytes),
            )
            for disk in disks
        ],
        moved_bytes=round(forecast.moved_share(before, after) * stored),
        buy_next=advice,
    )


def judge_store(
    inventory: Inventory,
    disks: Sequence[Disk],
    spaces: Sequence[KeySpace],
    *,
    is_repaired: bool = False,
) -> api.Outlook:
    """Returns the space and the tolerance of an assignment.

    The inventory tells which drives share a disk, and which are out of service. Those add no tolerance, unless
    `is_repaired` says that they will have returned or been replaced by then.
    """
    down = {ref.drive for ref in inventory.refs if inventory.state_of(ref.drive) not in ANSWERING}
    serving = [one for one in disks if is_repaired or one.id not in down]
    shared = {
        bytes(drive): b"disk %d" % disk
        for drive, disk in find_shared_disks(inventory.statuses.values()).items()
    }
    losses = forecast.tolerance(serving, spaces)
    # A shared disk is a failure domain, just as a machine is.
    grouped = [Disk(one.id, shared.get(one.id, one.id), "", one.capacity) for one in serving]
    by_disk = forecast.tolerance(grouped, spaces)
    zones = max(0, min(losses.read.zones, losses.write.zones))
    return api.Outlook(
        usable_bytes=forecast.usable_bytes(disks, spaces),
        tolerates_drives=max(0, min(losses.read.drives, losses.write.drives)),
        tolerates_machines=max(0, min(losses.read.machines, losses.write.machines)),
        tolerates_disks=max(0, min(by_disk.read.machines, by_disk.write.machines)),
        tolerates_zones=None if inventory.layout.zones is None else zones,
    )
