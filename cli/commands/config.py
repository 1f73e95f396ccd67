"""`storectl config`: shows and checks the settings."""

import os
from pathlib import Path
from typing import Any

import attrs
import click

from cli import exits
from cli.client import call_node
from cli.commands.options import CONFIG_FILE, JSON, STATE
from cli.exits import fail
from cli.output.console import print_warning, show, table
from cli.output.text import print_line
from cli.target import refuse_remote
from cluster.admin.api.settings import GetSettings, SettingsReport
from cluster.base.errors import ConfigError
from cluster.erasure.profile import parse_profile
from cluster.state.config import describe_settings, expand_drives, load_config
from cluster.state.locations import is_url, parse_location
from cluster.state.unknown_variables import find_unknown_variables
lazy from ext.loading import load_extensions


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
        config = load_config(config_file, os.environ, {})
        for unknown in find_unknown_variables(os.environ):
            print_warning(unknown.describe())
        _ = config.address
        if config.drives:
            expand_drives(config.drives)
        if config.erasure:
            parse_profile(config.erasure)
        if config.enabled_extensions or config.extension_settings or config.disabled_extensions:
            load_extensions(
                config.enabled_extensions, config.extension_settings, config.disabled_extensions
            )
    except ConfigError as error:
        fail(str(error), exits.CONFIG)
    print_line("the configuration is valid")
