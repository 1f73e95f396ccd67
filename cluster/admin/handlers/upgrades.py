"""Handles the operations that finish an upgrade by raising the feature level."""

from functools import partial

from msgspec.structs import replace

from cluster.admin.api import upgrades as api
from cluster.admin.service import AdminContext, AdminOperation
from cluster.base.errors import ConfigError, UnavailableError
from cluster.base.version import __version__
from cluster.layout.levels import SUPPORTED_LEVEL, FeatureLevelError
from cluster.layout.names import find_node, name_of
from cluster.topology.changes.members import raise_feature_level


async def _plan(context: AdminContext, request: api.PlanUpgrade) -> api.UpgradePlan:
    """Asks every node for its version, and returns the answers with the highest feature level that any has seen."""
    core = context.node.core

    async def answer_here() -> api.UpgradePlan:
        own = api.NodeVersion(name_of(core.layout, core.me), __version__, SUPPORTED_LEVEL)
        return api.UpgradePlan(core.layout.feature_level, [own], [])

    answers, unreachable = await context.ask_nodes(request, answer_here)
    nodes = [node for answer in answers.values() for node in answer.nodes]
    level = max((answer.feature_level for answer in answers.values()), default=0)
    return api.UpgradePlan(max(level, core.layout.feature_level), nodes, unreachable)


async def _upgrade(context: AdminContext, request: api.UpgradeCluster) -> api.UpgradePlan:
    """Raises the feature level if every node answers and supports it, except those that are named as lost."""
    # The layout only shows what a node has last run, and a node may have been downgraded since.
    core = context.node.core
    level = request.feature_level
    plan = await _plan(context, api.PlanUpgrade())
    lost = {
        entry.node: name_of(core.layout, entry.node)
        for name in request.without
        for entry in find_node(core.layout, name)
    }
    for node in plan.nodes:
        if node.node_name in lost.values():
            raise ConfigError(
                f"node {node.node_name} answers, so it cannot be left out: upgrade it"
            )
    if silent := [name for name in plan.unreachable if name not in lost.values()]:
        raise UnavailableError(
            f"the feature level stays at {plan.feature_level}, because these nodes do not answer: "
            f"{', '.join(silent)}. Start them, or name those that are lost with --without"
        )
    if too_old := [node.node_name for node in plan.nodes if node.supported_level < level]:
        raise FeatureLevelError(
            f"these nodes do not support feature level {level}: {', '.join(too_old)}. Upgrade them first"
        )
    layout = await core.agreement.refresh(core.registers)
    if layout.feature_level != level:  # the request may be repeated
        change = partial(raise_feature_level, level=level, without=lost)
        layout = await core.agreement.propose(core.registers, change)
    return replace(plan, feature_level=layout.feature_level)


UPGRADE_OPERATIONS = (
    AdminOperation(api.PlanUpgrade, _plan),
    AdminOperation(api.UpgradeCluster, _upgrade),
)
