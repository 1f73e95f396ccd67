"""Commands that show the cluster, an object, and the settings."""

import os
import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import Any

import click

from cli import exits
from cli.asking import ask, show
from cli.commands import (
    backup as backup_commands,
    master_key as sealing_key_commands,
    recovery as recovery_commands,
)
from cli.exits import fail
from cli.options import CONFIG_FILE, JSON, STATE
from cli.output import render
from cluster.base.errors import ConfigError
from cluster.erasure.profile import parse_profile
from cluster.state.config import describe_settings, expand_drives, load_config

_WATCH_SECONDS = 2.0


@click.group("cluster")
def cluster_group() -> None:
    """Show the state of the cluster, back it up, and restore it."""


@cluster_group.command("status")
@click.option("--watch", is_flag=True, help="Show it again every two seconds, until Ctrl-C.")
@STATE
@JSON
def cluster_status(*, watch: bool, state: Path | None, as_json: bool) -> None:
    """Show nodes, drives and sets, how many losses they tolerate, the repair queue and warnings.

    The exit status is 6 if a quorum is lost, and 1 if the node is not ready for another reason or objects are
    unreadable.
    """
    status = ask(state, "/cluster/status")
    show(status, render.show_cluster_status, as_json=as_json)
    if not watch:
        sys.exit(_judge(status))
    with suppress(KeyboardInterrupt):
        while True:
            sys.stdout.flush()  # whoever reads a pipe sees each as it comes
            time.sleep(_WATCH_SECONDS)  # noqa: TID251 - no event loop runs in this command
            status = ask(state, "/cluster/status")
            click.clear()  # does nothing where the output is no terminal
            show(status, render.show_cluster_status, as_json=as_json)


def _judge(status: dict[str, Any]) -> int:
    """The exit status of `cluster status`."""
    if not status["has_quorum"]:
        return exits.UNAVAILABLE
    # After a forced recovery a set may have its quorum, and still too few drives to decode its objects.
    is_readable = status["tolerates"]["read_drives"] != -1 and not status["unreadable"]["objects"]
    return exits.OK if status["ready"] and is_readable else exits.FAILED


for _command in (
    *backup_commands.COMMANDS,
    recovery_commands.recover,
    recovery_commands.resume_collection,
    sealing_key_commands.replace_key,
):
    cluster_group.add_command(_command)


@click.group("object")
def object_group() -> None:
    """Inspect objects."""


@object_group.command("inspect")
@click.argument("bucket")
@click.argument("key")
@STATE
@JSON
def object_inspect(*, bucket: str, key: str, state: Path | None, as_json: bool) -> None:
    """Show the record of a key, its placement, and the state of each shard."""
    show(ask(state, "/object", bucket=bucket, key=key), render.show_object, as_json=as_json)


@click.group("config")
def config_group() -> None:
    """Show and check the settings."""


@config_group.command("show")
@CONFIG_FILE
@JSON
def config_show(*, config_file: Path | None, as_json: bool) -> None:
    """Show every setting with its value, default and meaning."""
    try:
        config = load_config(config_file, os.environ, {})
    except ConfigError as error:
        fail(str(error), exits.CONFIG)
    rows = [
        {"name": name, "value": value, "default": default, "meaning": text}
        for (name, default, text), value in zip(
            describe_settings(), render.values(config), strict=True
        )
    ]
    show(rows, render.settings, as_json=as_json)


@config_group.command("check")
@CONFIG_FILE
def config_check(config_file: Path | None) -> None:
    """Check the settings, and name the mistake if they cannot be used."""
    try:
        config = load_config(config_file, os.environ, {})
        _ = config.address
        if config.drives:
            expand_drives(config.drives)
        if config.erasure:
            parse_profile(config.erasure)
    except ConfigError as error:
        fail(str(error), exits.CONFIG)
    print("the configuration is fine")
