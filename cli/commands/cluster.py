"""`storectl cluster`, `object` and `config`: show the state of the cluster, of an object, and of the settings."""

import os
import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import Any

import attrs
import click

from cli import exits
from cli.client import call_node
from cli.commands.backup import BACKUP_COMMANDS
from cli.commands.fork import fork, promote
from cli.commands.options import CONFIG_FILE, JSON, STATE, YES, confirm
from cli.commands.recovery import RECOVERY_COMMANDS
from cli.commands.rotation import rotate, secrets
from cli.exits import fail
from cli.output.console import paragraph, print_warning, show, table
from cli.output.status import print_cluster_status, print_object
from cli.target import refuse_remote
from cluster.admin.api.nodes import FindNodes
from cluster.admin.api.settings import GetSettings, SettingsReport
from cluster.admin.api.status import ClusterStatus, GetClusterStatus, InspectObject
from cluster.admin.api.upgrades import PlanUpgrade, UpgradeCluster
from cluster.base.errors import ConfigError
from cluster.erasure.profile import parse_profile
from cluster.state.config import describe_settings, expand_drives, load_config
from cluster.state.locations import is_url, parse_location
from cluster.state.unknown_variables import find_unknown_variables

_WATCH_SECONDS = 2.0


@click.group(
    "cluster",
    commands=[*BACKUP_COMMANDS, *RECOVERY_COMMANDS, fork, promote, rotate, secrets],
)
def cluster_group() -> None:
    """Show the state of the cluster, back it up, restore or fork it, rotate its secrets, and finish an upgrade."""


@cluster_group.command("status")
@click.option("--watch", is_flag=True, help="Refresh the status every two seconds until Ctrl-C.")
@STATE
@JSON
def cluster_status(*, watch: bool, state: Path | None, as_json: bool) -> None:
    """Show nodes and drives, how many losses they tolerate, the repair queue and warnings.

    The exit status is 6 if a quorum is lost, and 1 if the node is not ready for another reason, objects are
    unreadable, or a tier has lost copies.
    """
    status = call_node(state, GetClusterStatus())
    show(status, print_cluster_status, as_json=as_json)
    if not watch:
        sys.exit(_exit_status(status))
    with suppress(KeyboardInterrupt):
        while True:
            sys.stdout.flush()  # the reader of a pipe gets each status at once
            time.sleep(_WATCH_SECONDS)  # noqa: TID251 - no event loop runs in this command
            status = call_node(state, GetClusterStatus())
            click.clear()  # does nothing unless the output is a terminal
            show(status, print_cluster_status, as_json=as_json)


def _exit_status(status: ClusterStatus) -> int:
    if not status.has_quorum:
        return exits.UNAVAILABLE
    # After a forced recovery a partition may have its quorum, and still too few drives to decode its objects.
    has_too_few_drives = status.tolerates.read_drives == -1
    has_lost_copies = any(tier.lost for tier in status.tiers or ())
    is_readable = not (has_too_few_drives or status.unreadable.objects or has_lost_copies)
    return exits.OK if status.ready and is_readable else exits.FAILED


@cluster_group.command("upgrade")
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


@click.group("object")
def object_group() -> None:
    """Inspect objects."""


@object_group.command("inspect")
@click.argument("bucket")
@click.argument("key")
@STATE
@JSON
def object_inspect(*, bucket: str, key: str, state: Path | None, as_json: bool) -> None:
    """Show the metadata and placement of an object, and the state of each shard."""
    show(call_node(state, InspectObject(bucket, key)), print_object, as_json=as_json)


@click.group("config")
def config_group() -> None:
    """Show and check the settings."""


@config_group.command("show")
@CONFIG_FILE
@JSON
def config_show(*, config_file: Path | None, as_json: bool) -> None:
    """Show every setting with its value, default and meaning."""
    refuse_remote("it reads the settings on this machine; `config in-force` asks the nodes")
    try:
        config = load_config(config_file, os.environ, {})
        drives = tuple(
            str(parse_location(drive)) if is_url(drive) else drive for drive in config.drives
        )
    except ConfigError as error:
        fail(str(error), exits.CONFIG)
    config = attrs.evolve(config, drives=drives)  # without the passwords of URLs
    rows = [
        {"name": name, "value": value, "default": default, "meaning": text}
        for (name, default, text), value in zip(
            describe_settings(), attrs.astuple(config, recurse=False), strict=True
        )
    ]
    show(rows, _print_settings, as_json=as_json)


def _print_settings(rows: list[dict[str, Any]]) -> None:
    cells = []
    for row in rows:
        default = "" if str(row["value"]) == row["default"] else f" (default: {row['default']})"
        cells.append((row["name"], row["value"], row["meaning"] + default))
    table(("setting", "value", "meaning"), cells)


@config_group.command("in-force")
@STATE
@JSON
def config_in_force(*, state: Path | None, as_json: bool) -> None:
    """Show the settings in which the running nodes differ from the defaults. Secrets are left out."""
    show(call_node(state, GetSettings()), _print_settings_in_force, as_json=as_json)


def _print_settings_in_force(report: SettingsReport) -> None:
    cells = [
        (node.node_name, setting.name, setting.value)
        for node in report.nodes
        for setting in node.settings
        if setting.value != setting.default
    ]
    table(("node", "setting", "value"), cells)
    for name in report.unreachable:
        print_warning(f"node {name} does not answer, so its settings are not shown")


@config_group.command("check")
@CONFIG_FILE
def config_check(config_file: Path | None) -> None:
    """Validate the settings, and explain the first error."""
    refuse_remote("it reads the settings on this machine")
    try:
        config = load_config(config_file, os.environ, {}, _warn_of_removed_setting)
        for unknown in find_unknown_variables(os.environ):
            print_warning(unknown.describe())
        _ = config.address
        if config.drives:
            expand_drives(config.drives)
        if config.erasure:
            parse_profile(config.erasure)
        if config.enabled_extensions or config.extension_settings or config.disabled_extensions:
            from ext.loading import load_extensions  # noqa: PLC0415 - it imports the whole server

            load_extensions(
                config.enabled_extensions, config.extension_settings, config.disabled_extensions
            )
    except ConfigError as error:
        fail(str(error), exits.CONFIG)
    print("the configuration is valid")


def _warn_of_removed_setting(name: str) -> None:
    print_warning(f"the setting {name} no longer exists: delete it from the file")
