"""Implements `storectl node start`: loads the settings, runs the node, and exits with the appropriate status."""

import gc
import os
import re
import socket
import sys
import time
from collections.abc import Mapping, Sequence
from itertools import chain
from pathlib import Path
from typing import Any

import attrs
import msgspec
import trio
from msgspec.structs import replace

from cli.exits import exit_on_error
from cli.local_nodes import mark_as_node
from cli.serve.directories import check_directories, explain_named_state, link_state
from cli.serve.gateway import run_gateway
from cli.serve.gateway_pool import SupervisorClient
from cli.serve.launch import PLAIN_LAUNCH, Launch
from cli.serve.log import open_log
from cli.serve.node import serve
from cli.serve.permissions import become_owner, check_user, protect_secrets, refuse_planted
from cli.serve.reloading import LiveConfig, defer_sighup
from cli.serve.runtime import (
    raise_open_file_limit,
    system_ms,
    tune_malloc,
    use_batch_scheduling,
)
from cli.serve.shared_state import SharedState, choose_workers
from cli.serve.standard_streams import reserve_standard_streams
from cli.serve.supervisor import describe_exit, supervise
from cluster.base.capacity import REQUIRED_BYTES, memory_bytes
from cluster.base.errors import ConfigError
from cluster.base.presence import is_file, is_visible, may_exist
from cluster.drive_lifecycle.absent_disks import refuse_absent_disks
from cluster.drive_lifecycle.spare_record import SpareRecord
from cluster.drive_lifecycle.start_plan import NO_ANSWER, inspect_directories
from cluster.engine.local.file_system.directory_calls import call_for_directories
from cluster.engine.local.format import DirectoryContent
from cluster.engine.local.ownership import refuse_other_owner
from cluster.node.join.admission import JoinOptions, StartOptions
from cluster.node.join.client import check_seeds
from cluster.node.join.cluster_secret import ClusterSecret
from cluster.node.join.rejoining import prepare_rejoin
from cluster.node.preparation import (
    StateDirectoryLost,
    are_drives_unused,
    find_state_directory,
    has_node_record,
    open_state_directory,
)
from cluster.node.running import RETRY_SECONDS
from cluster.node.waits import NodeWaits
from cluster.offline.level_check import check_store_level
from cluster.state.config import (
    Config,
    expand_directories,
    expand_drives,
    expand_range,
    load_config,
)
from cluster.state.directory import NODE_FILE, StateDirectory
from cluster.state.durable_files import is_disk_error
from cluster.state.input_files import (
    MAX_SECRET_BYTES,
    check_visible,
    read_bytes,
    read_text,
    trim,
)
from cluster.state.locations import DriveLocation, only_directories
from cluster.state.secrets import read_root_key_pair, root_key_files
from cluster.state.unknown_variables import find_unknown_variables
from ext.api import Extension
from ext.audit.targets import check_audit_settings
from ext.console.redirect import redirect_to_listener
from ext.loading import load_extensions
from ext.minio.environment import MinioVariablesIgnored, root_key_variables, translate_variables
from ext.minio.launch.restrictions import refuse_restrictions
from s3.http.certificate_files import find_domain_files
from s3.protocol.messages import RequestHead, Response
lazy from ext.kubernetes.extension import setup_kubernetes

# Bytes that are not UTF-8, as "surrogateescape" keeps them.
_UNDECODED = re.compile("[\udc80-\udcff]")
_UTF_16_MARK = "\udcff\udcfe"


class JoinFileDamaged(msgspec.Struct, frozen=True):
    """Event: a member has started without its cluster secret or its join token, which only new nodes need."""

    path: str
    reason: str
    advice: str = (
        "restore the file, since this node admits no new nodes by a secret that it cannot read"
    )


class LowMemory(msgspec.Struct, frozen=True):
    """Event: the node may use less memory than it needs under load."""

    limit_mib: int
    advice: str = f"give the node {REQUIRED_BYTES >> 20} MiB, or the kernel may end it under load"


def start_node(
    config_file: Path | None,
    flags: Mapping[str, Any],
    *,
    bootstrap: int | None,
    seeds: tuple[str, ...],
    token_file: Path | None,
    secret_file: Path | None,
    take_over_from: str = "",
    launch: Launch = PLAIN_LAUNCH,
) -> None:
    """Runs a node until it is stopped."""
    defer_sighup()
    reserve_standard_streams()
    tune_malloc()
    with exit_on_error():
        damaged = _find_damaged_files(token_file, secret_file)
        secret = _read_cluster_secret(None if secret_file in damaged else secret_file)
        options = _options(bootstrap, seeds, None if token_file in damaged else token_file, secret)
        options = attrs.evolve(
            options,
            take_over_from=take_over_from,
            adopts_root=launch.adopts_root,
            last_use_ms=launch.last_use_ms,
        )
        settings = _load_settings(config_file, flags, launch)
        config = settings.current
        if config.replace_volumes != "never" and options.secret is None and secret_file is None:
            raise ConfigError(
                "node.replace_volumes needs a cluster secret: give the node --seed and --secret-file, or remove the "
                "setting, and replace drives with `storectl drive replace`"
            )
        extensions, options = _load_extensions(config, launch, options)
        _read_root_variables(config, has_minio="minio" in extensions)
        _log_events(config, *launch.events)
        _warn_of_low_memory(config)
        shared = SharedState(choose_workers(config))
        if launch.redirects_browsers and "console" in extensions:
            extensions["console"] = _with_redirect(extensions["console"], config, shared)
        drives = expand_drives(config.drives)
        state = find_state_directory(config, drives)
        if token_file is not None and not seeds and not has_node_record(state):
            raise ConfigError("to join with --token-file, name a node of the cluster with --seed")
        _do_without(config, state, damaged)
        _check_new_secret(secret, state)
        _wait_for_disks(config, drives)
        check_store_level(drives, expand_directories(config.index_directories))
        if launch.directories:
            _log_events(config, *link_state(state, os.environ))
            _log_events(config, *explain_named_state(launch.directories, state, os.environ))
        _choose_user(config, state, only_directories(drives))
        _lock_state(config, state, launch, may_join=options.join is not None)
        check_audit_settings(config)
        _warn_of_exposed_secrets(config, state, token_file, secret_file)
        if options.join is not None:
            _rejoin_if_wanted(config, state, options.join)
        _tune_process()
        if shared.gateways:
            _run_with_gateways(settings, options, shared, extensions, launch)
        else:
            trio.run(serve, settings, options, shared, extensions, launch)


def _load_settings(
    config_file: Path | None, flags: Mapping[str, Any], launch: Launch
) -> LiveConfig:
    """Returns the reloadable settings, and warns of variables that are unknown. Raises ConfigError."""
    settings = LiveConfig(lambda: launch.adjust(load_config(config_file, os.environ, flags)))
    _log_events(settings.current, *find_unknown_variables(os.environ))
    return settings


def _load_extensions(
    config: Config, launch: Launch, options: StartOptions
) -> tuple[dict[str, Extension], StartOptions]:
    """Returns the node's extensions by name, and the options, which Kubernetes may complete. Raises ConfigError."""
    configured = load_extensions(
        config.enabled_extensions, config.extension_settings, config.disabled_extensions
    )
    extensions = {**configured, **launch.extensions}
    if config.stateful_set or config.fixed_zone is None:
        extensions["kubernetes"], options = setup_kubernetes(config, options)
    return extensions, options


def _warn_of_low_memory(config: Config) -> None:
    limit_bytes = memory_bytes()
    if limit_bytes < REQUIRED_BYTES:
        _log_events(config, LowMemory(limit_bytes >> 20))


def _tune_process() -> None:
    """Sets what the children and the threads of this process inherit."""
    os.umask(0o077)  # the index holds small objects in plaintext
    use_batch_scheduling()
    raise_open_file_limit()


def _with_redirect(console: Extension, config: Config, shared: SharedState) -> Extension:
    """Returns the extension of the console, which now also leads browsers from the S3 port to its listener."""
    if config.admin_address is None:
        return console
    host, _ = config.admin_address
    scheme = "https" if config.tls_certificate else "http"

    def redirect(head: RequestHead) -> Response | None:
        return redirect_to_listener(head, scheme=scheme, host=host, port=shared.admin_port[0])

    return attrs.evolve(console, s3_front_page=redirect)


def _lock_state(config: Config, state: Path, launch: Launch, *, may_join: bool) -> None:
    """Opens and locks the state directory, and restores its record if it was lost with a disk. Raises ConfigError."""
    drives = expand_drives(config.drives)
    spare = SpareRecord.locate(drives, os.environ, config.peer_listen)
    lost = spare.recall(state, may_join=may_join)
    if lost is None:
        if not may_join and not is_visible(state / NODE_FILE) and are_drives_unused(drives):
            spare.check_may_form()
            refuse_absent_disks(spare, state)
        check_directories(launch.directories, state)
    directory = open_state_directory(state)
    directory.lock()
    # That lock does not reach through FUSE, and this start must not replace the files of a running node.
    call_for_directories(refuse_other_owner, only_directories(drives))
    mark_as_node(state)
    if lost is not None:
        directory.write_record(replace(lost, directory=directory.locate()))
        _log_events(config, StateDirectoryLost(str(state)))
    else:
        spare.restore_added_drives(directory)


def _run_with_gateways(
    settings: LiveConfig,
    options: StartOptions,
    shared: SharedState,
    extensions: Mapping[str, Extension],
    launch: Launch,
) -> None:
    """Runs the storage process and the gateways as children, and exits with the status of the storage process."""

    def storage(parent: socket.socket) -> None:
        with exit_on_error():
            trio.run(serve, settings, options, shared, extensions, launch, SupervisorClient(parent))

    def gateway(number: int, sockets: list[socket.socket]) -> None:
        with exit_on_error():
            run_gateway(settings.current, shared, extensions, number, sockets)

    gc.freeze()  # keeps the program's pages shared after the fork
    status = supervise(storage, gateway, launch.s3_sockets)
    if status < 0:
        with open_log(as_json=settings.current.log_format == "json", requests="none") as log:
            log.line("storage_process_ended", reason=describe_exit(status))
    sys.exit(status if status >= 0 else 128 - status)


def _read_root_variables(config: Config, *, has_minio: bool) -> None:
    """Adopts MinIO's variables for the root key pair, and checks the pair before anything is written."""
    allowed = config.allow_well_known_keys
    if has_minio:
        refuse_restrictions(os.environ)
        os.environ.update(root_key_variables(os.environ, allow_well_known=allowed))
    elif translate_variables(os.environ):
        _log_events(config, MinioVariablesIgnored())
    read_root_key_pair(os.environ, allow_well_known=allowed)


def _choose_user(config: Config, state: Path, drives: Sequence[Path]) -> None:
    """Becomes the owner of the store if the settings ask for that. Raises ConfigError for the wrong user."""
    if not config.allow_root:
        refuse_planted(state, drives)
    stays_root = None
    if config.run_as_owner:
        named = (
            config.tls_certificate,
            config.tls_key,
            config.apply_file,
            config.audit_webhook_token_file,
        )
        files = [*(Path(name) for name in named if name), *root_key_files(os.environ)]
        files += chain.from_iterable(find_domain_files(Path(config.tls_certificate)))
        if stays_root := become_owner(state, drives, files):
            _log_events(config, stays_root)
    check_user(state, drives, allow_root=config.allow_root or stays_root is not None)


def _warn_of_exposed_secrets(config: Config, state: Path, *files: Path | None) -> None:
    given = [
        Path(path) for path in (*files, config.tls_key, config.audit_webhook_token_file) if path
    ]
    given += [domain.key for domain in find_domain_files(Path(config.tls_certificate))]
    _log_events(config, *protect_secrets(state, [*given, *root_key_files(os.environ)]))


def _log_events(config: Config, *events: object) -> None:
    """Logs events before the node has opened its log."""
    with open_log(as_json=config.log_format == "json", requests="none") as log:
        for event in events:
            log(event)


def _rejoin_if_wanted(config: Config, state: Path, join: JoinOptions) -> None:
    """Lets a member with new disks start as a new node. Raises ConfigError."""
    rejoins = prepare_rejoin(config, StateDirectory(state), join.token, system_ms())
    if rejoins is not None:
        _log_events(config, rejoins)


def _wait_for_disks(config: Config, paths: Sequence[DriveLocation]) -> None:
    """Waits while some disks or servers do not answer and no other holds a drive.

    Nothing is known about the store until then.
    """
    is_reported = False
    while True:
        inspected = inspect_directories(paths)  # takes some seconds if a disk hangs
        hung = [str(directory.path) for directory in inspected if directory.detail == NO_ANSWER]
        causes = [f"the disks of {', '.join(hung)} do not answer"] if hung else []
        away = [
            directory
            for directory in inspected
            if directory.content is DirectoryContent.UNREACHABLE
        ]
        causes += [f"{directory.path} {directory.detail}" for directory in away]
        if not causes or any(directory.format for directory in inspected):
            return
        if not is_reported:
            is_reported = True
            _log_events(config, NodeWaits("its drives", "; ".join(causes)))
        if away:
            time.sleep(RETRY_SECONDS)  # noqa: TID251 - no event loop runs yet


def _find_damaged_files(*files: Path | None) -> dict[Path, str]:
    """Returns those of the given files that a disk has damaged, each with the reason."""
    reasons = {file: _find_damage(file) for file in files if file is not None}
    return {file: reason for file, reason in reasons.items() if reason}


def _find_damage(file: Path) -> str:
    """Returns what a disk has done to a regular file, or an empty string. Other problems are left to its reader."""
    try:
        if not is_file(file):
            return ""
        with file.open("rb") as stream:
            return "it holds only zeros" if set(stream.read(MAX_SECRET_BYTES)) == {0} else ""
    except OSError as error:
        return str(error.strerror) if is_disk_error(error) else ""


def _do_without(config: Config, state: Path, damaged: Mapping[Path, str]) -> None:
    """Lets a member start although the files for joining are damaged. Raises ConfigError for a new node."""
    for file, reason in damaged.items():
        if not has_node_record(state):
            raise ConfigError(
                f"{file} cannot be read ({reason}): check its disk, and write it again"
            )
        _log_events(config, JoinFileDamaged(str(file), reason))


def _options(
    bootstrap: int | None, seeds: tuple[str, ...], token_file: Path | None, secret_text: str | None
) -> StartOptions:
    """Validates the options for bootstrapping or joining. Raises ConfigError."""
    secret = None if secret_text is None else ClusterSecret(secret_text)
    if not seeds:
        if secret is not None:
            raise ConfigError(
                "a cluster secret needs the peer addresses of all first nodes, including this one: give them as --seed"
            )
        return StartOptions(bootstrap=bootstrap or 0)
    if bootstrap:
        raise ConfigError("a node forms a cluster (--bootstrap) or joins one (--seed), not both")
    seeds = tuple(dict.fromkeys(seed for pattern in seeds for seed in expand_range(pattern)))
    check_seeds(seeds)
    token = os.environ.get("STORECTL_JOIN_TOKEN", "")
    if token_file is not None and may_exist(token_file):  # a restart needs no token
        try:
            token = trim(read_text(token_file, MAX_SECRET_BYTES))
        except ConfigError as error:
            raise ConfigError(
                f"--token-file {error}. A node that has joined starts without that file"
            ) from error
    return StartOptions(
        join=JoinOptions(seeds=seeds, token=token, secret=secret),
        lists_all_nodes="KUBERNETES_SERVICE_HOST" in os.environ,  # the Helm chart names all pods
    )


def _read_cluster_secret(path: Path | None) -> str | None:
    """Returns the cluster secret from this file or else the environment, or None. Raises ConfigError.

    It keeps its invisible characters, because without them it would be another secret, which no revocation covers.
    """
    text = os.environ.get("STORECTL_CLUSTER_SECRET")
    if path is not None:
        text = read_bytes(path, MAX_SECRET_BYTES).decode(errors="surrogateescape")
    return None if text is None else text.strip()


def _check_new_secret(secret: str | None, state: Path) -> None:
    """Raises ConfigError if a new node has a cluster secret with invisible characters, unless that is binary."""
    if secret is None or has_node_record(state):
        return
    is_binary = _UNDECODED.search(secret.removeprefix(_UTF_16_MARK)) is not None
    if not is_binary:
        check_visible("".join(secret.splitlines()), "the cluster secret of this node")
