"""Implements `storectl server`: starts the node into which ext.minio.launch translates MinIO's command line."""

import os
import socket
from collections.abc import Sequence
from functools import partial
from pathlib import Path

import attrs
import msgspec

from cli import exits
from cli.declared.current import read_buckets
from cli.declared.model import Declaration
from cli.declared.planning import plan_declaration
from cli.declared.steps import PlanStep
from cli.minio.directories import NewDirectories
from cli.minio.removals import explain_hold, may_be_declared, plan_removals
from cli.minio.volume_import.activity import are_given_up, may_have_files, read_activity
from cli.serve.directories import launch_in
from cli.serve.launch import Launch, Planner
from cli.serve.start import start_node
from cluster.base.errors import ConfigError
from cluster.state.config import Config
from ext.api import Extension
from ext.minio.launch.command_line import CommandLine
from ext.minio.launch.declarations import Provision
from ext.minio.launch.status import warnings_extension
from ext.minio.launch.translation import MinioServer, translate_server
from ext.minio.launch.volumes import refuse_within_buckets
from ext.notifications.holds import DeliveryHold
lazy from cli.minio.volume_import.service import MinioVolumeImport

_IMPORTED_RESERVE_MIB = 8


def start_as_minio(line: CommandLine, s3_sockets: Sequence[socket.socket]) -> None:
    """Runs a node until it is stopped. See Launch for `s3_sockets`."""
    with exits.exit_on_error():
        server = translate_server(line, os.environ)
        os.environ.clear()
        os.environ.update(server.environment)
        plain = launch_in(server.volumes, imports=not server.seeds)
    volumes = [Path(path).absolute() for path in server.volumes]
    planners: dict[str, Planner] = {
        provision.name: partial(_plan, provision) for provision in server.provisions
    }
    subjects = {provision.subject for provision in server.provisions if provision.subject}
    planners["MINIO_* (unset)"] = partial(plan_removals, subjects)
    directories = Extension(task=NewDirectories(volumes[0], server.entries).follow)
    removals = Extension(contributions=[DeliveryHold(partial(explain_hold, subjects))])

    def adjust(config: Config) -> Config:
        config = attrs.evolve(plain.adjust(config), **server.settings)
        refuse_within_buckets([config.state, *config.index_directories], volumes)
        if "ldap" not in subjects and may_be_declared(Path(config.state), "ldap"):
            return _without_ldap_sign_in(config)
        return config

    launch = attrs.evolve(
        plain,
        adjust=adjust,
        extensions={
            "minio-console": server.console,
            "minio-directories": directories,
            "minio-removals": removals,
            "minio-warnings": warnings_extension(server.warnings),
        },
        redirects_browsers=False,
        planners=planners,
        events=server.events,
        adopts_root=True,  # MinIO stores no root password, so its users change it in the environment
        greets=not (line.quiet or line.json),
        prints_api_line=True,
        s3_sockets=s3_sockets,
    )
    # An empty disk in the place of a lost volume does not show that the store was imported.
    if plain.directories != volumes or are_given_up():
        # The usual reserve is a tenth of a small volume, which may be all that MinIO has left free.
        os.environ.setdefault("STORECTL_DRIVE_MIN_FREE_MIB", str(_IMPORTED_RESERVE_MIB))
        if may_have_files(volumes) or are_given_up():
            launch = _add_import(launch, server, volumes)
    start_node(
        None,
        {},
        bootstrap=None,
        seeds=server.seeds,
        token_file=None,
        secret_file=None,
        launch=launch,
    )


def _without_ldap_sign_in(config: Config) -> Config:
    """A directory that has users stays connected without its variables, so that they do not lose their access keys."""
    if "ldap" in config.disabled_extensions:
        return config
    settings = {**config.extension_settings, "ldap": {"sign_in": False}}
    return attrs.evolve(config, extension_settings=settings)


def _add_import(launch: Launch, server: MinioServer, volumes: Sequence[Path]) -> Launch:
    """Returns a launch that imports MinIO's volumes, after it has declared what their identities and buckets need."""
    root_user = server.environment.get("STORECTL_ROOT_ACCESS_KEY", "minioadmin")
    needed = (
        provision
        for provision in server.provisions
        if provision.subject.startswith(("ldap", "target "))
    )
    volume_import = MinioVolumeImport(
        volumes, root_user, [partial(_plan, provision) for provision in needed]
    )
    extensions = {**launch.extensions, "minio-import": volume_import.extension}
    last_use_ms = max(read_activity(volumes), default=0) // 1_000_000
    return attrs.evolve(
        launch, volume_import=volume_import, extensions=extensions, last_use_ms=last_use_ms
    )


def _plan(provision: Provision, state: Path) -> list[PlanStep]:
    """Returns the steps that apply what a group of MINIO_* variables declares. Raises ConfigError."""
    try:
        declaration = msgspec.convert(provision.declare(partial(read_buckets, state)), Declaration)
    except msgspec.ValidationError as error:
        raise ConfigError(str(error)) from error
    return plan_declaration(
        state, declaration, state, environment=provision.secrets, has_all_secrets=True
    )
