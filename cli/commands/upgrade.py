"""`storectl cluster upgrade`: raises the feature level."""

from pathlib import Path

import click

from cli import exits
from cli.client import call_node
from cli.commands.options import STATE, YES, confirm
from cli.exits import fail
from cli.output.console import paragraph, table
from cluster.admin.api.nodes import FindNodes
from cluster.admin.api.upgrades import PlanUpgrade, UpgradeCluster


@click.command("upgrade")
@click.option(
    "--without",
    multiple=True,
    metavar="NODE",
    help="Do not wait for this node or machine, which is lost. May be repeated.",
)
@YES
@STATE
def cluster_upgrade(*, without: tuple[str, ...], yes: bool, state: Path | None) -> None:
    """Finish an upgrade, and turn on the features of the new version.

    Run it when all nodes have the new version, and you are sure that you will keep it. It lets the nodes write new
    formats, and cannot be undone: older versions then refuse to start. All nodes must be running, except
    those named with --without.

    The exit status is 1 if some nodes have yet to be upgraded, and 6 if a node does not answer.
    """
    plan = call_node(state, PlanUpgrade())
    cells = [(node.node_name, node.version, node.supported_level) for node in plan.nodes]
    table(("node", "version", "supports level"), cells)
    levels = [node.supported_level for node in plan.nodes]
    current = plan.feature_level
    stays = f"the feature level stays at {current}"
    lost = {row.name for name in without for row in call_node(state, FindNodes(name))}
    if running := [node.node_name for node in plan.nodes if node.node_name in lost]:
        fail(f"{stays}: node {running[0]} answers, so it cannot be left out", exits.CONFIG)
    if silent := ", ".join(name for name in plan.unreachable if name not in lost):
        advice = "If a node is lost for good, name it with --without"
        fail(f"{stays}: start {silent} first. {advice}", exits.UNAVAILABLE)
    if max(levels) == current:
        paragraph(f"{stays}, which is the highest that the nodes support")
        return
    if min(levels) == current:
        fail(f"{stays}: upgrade the nodes that support no higher one first", exits.FAILED)
    paragraph(
        f"The feature level will rise from {current} to {min(levels)}. This cannot be undone: versions that do not "
        "support the new level will refuse to start."
    )
    confirm(yes=yes)
    raised = call_node(state, UpgradeCluster(min(levels), without))
    paragraph(f"the cluster is at feature level {raised.feature_level}")
