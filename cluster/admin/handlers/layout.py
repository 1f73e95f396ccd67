"""Handles the operations on the layout."""

from functools import partial

from cluster.admin.api import layout as api
from cluster.admin.service import AdminContext, AdminOperation
from cluster.base.errors import ConfigError, NotFoundError
from cluster.erasure.profile import Profile, parse_profile
from cluster.layout.document import ErasureSet, Layout
from cluster.layout.names import NodeNames, node_names
from cluster.topology.changes.unused_sets import remove_sets
from cluster.topology.growth import turn_off_auto_grow

_NOT_AUTOMATIC = "a set that is in use cannot be removed, so only `storectl layout apply` forms one"


async def _get_layout(context: AdminContext, _: api.GetLayout) -> api.LayoutInfo:
    core, layout = context.node.core, context.node.layout
    names, spares = node_names(layout.nodes), core.layout_drives.free_drives()
    return api.LayoutInfo(
        cluster=layout.cluster.hex(),
        epoch=layout.epoch,
        code=f"{layout.k}+{layout.m}",
        sets=[_describe_set(layout, erasure_set, names) for erasure_set in layout.sets],
        system=[
            api.DriveLocation(ref.drive.hex(), ref.node, names[ref.node])
            for ref in layout.system_drives
        ],
        is_system_changing=bool(layout.system_next or layout.system_previous),
        auto_grow=False,
        free_drives=[
            api.SpareDrives(
                node,
                names[node],
                [drive.hex() for drive in spares.get(node, ())] if core.is_up(node) else None,
            )
            for node in (entry.node for entry in layout.nodes)
        ],
    )


def _describe_set(layout: Layout, erasure_set: ErasureSet, names: NodeNames) -> api.SetInfo:
    set_id = erasure_set.set_id
    return api.SetInfo(
        set=set_id,
        pool=next(pool.name for pool in layout.all_pools if set_id in pool.sets),
        code=str(layout.code_of(set_id)),
        is_used=erasure_set.is_used,
        positions=[
            api.PositionInfo(
                one.drive.hex(),
                one.node,
                names[one.node],
                votes=one.voting,
                is_complete=one.data_complete,
            )
            for one in erasure_set.positions
        ],
    )


async def _grow(context: AdminContext, request: api.PlanLayout | api.ApplyLayout) -> api.GrowthPlan:
    core = context.node.core
    profile = parse_profile(request.erasure) if request.erasure else None
    await core.peers.refresh_drives()
    driver = core.healing.growth
    growth = await (driver.apply(profile) if request.is_change() else driver.plan(profile))
    layout, names = core.layout, node_names(core.layout.nodes)
    return api.GrowthPlan(
        epoch=layout.epoch,
        sets=growth.sets,
        code=str(growth.profile),
        is_default_code=growth.profile == Profile(layout.k, layout.m),
        waits_because=_NOT_AUTOMATIC,
        drives=[
            api.SpareDrives(node, names[node], [drive.hex() for drive in drives])
            for node, drives in growth.drives_of.items()
        ],
        spare_drives=growth.spare,
        lacking=growth.lacking,
        silent_nodes=sorted(peer.name for peer in core.peers.known() if not peer.is_up),
    )


async def _set_auto_growth(context: AdminContext, request: api.SetAutoGrowth) -> api.AutoGrowth:
    if request.auto_grow:
        raise ConfigError(f"automatic growth cannot be turned on: {_NOT_AUTOMATIC}")
    core = context.node.core
    if (await core.agreement.refresh(core.table)).auto_grow:
        await core.agreement.propose(core.table, turn_off_auto_grow)
    return api.AutoGrowth(auto_grow=False)


async def _remove_sets(context: AdminContext, request: api.RemoveSets) -> api.RemovedSets:
    core = context.node.core
    known = {pool.name: pool.sets for pool in core.layout.all_pools}
    known |= {str(one.set_id): (one.set_id,) for one in core.layout.sets}
    for name in request.names:
        if name not in known:
            raise NotFoundError("set", f"{name} (`storectl layout show` lists the sets and pools)")
    set_ids = sorted({set_id for name in request.names for set_id in known[name]})
    layout = await core.agreement.propose(core.table, partial(remove_sets, set_ids=set_ids))
    return api.RemovedSets(layout.epoch, set_ids)


async def _list_history(
    context: AdminContext, _: api.ListLayoutHistory
) -> list[api.LayoutHistoryEntry]:
    history = context.node.layout.history
    return [api.LayoutHistoryEntry(change.epoch, change.at_ms, change.text) for change in history]


LAYOUT_OPERATIONS = (
    AdminOperation(api.GetLayout, _get_layout),
    AdminOperation(api.PlanLayout, _grow),
    AdminOperation(api.ApplyLayout, _grow),
    AdminOperation(api.SetAutoGrowth, _set_auto_growth),
    AdminOperation(api.RemoveSets, _remove_sets),
    AdminOperation(api.ListLayoutHistory, _list_history),
)
