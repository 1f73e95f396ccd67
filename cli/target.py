"""Decides which node a command addresses: that of a state directory, or a remote one.

A flag takes precedence over the environment, and the profile "default" applies if neither names a node. Without that,
the command addresses the user's only running node. A command gets the state directory as its parameter `state`, which
is None if it addresses a remote node.
"""

import os
import shlex
import sys
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, NoReturn

import click
from click.core import ParameterSource
from msgspec.structs import replace

from cli import exits
from cli.exits import fail
from cli.local_nodes import list_running_nodes
from cli.output.text import print_line
from cluster.base.errors import ConfigError
from cluster.base.presence import exists, is_visible
lazy from cli import profiles
lazy from cluster.state.directory import DEFAULT_STATE, HIDDEN_HOME, NODE_FILE, SOCKET
lazy from cluster.state.relocation import refuse_moved

_FLAGS = "storectl.remote"  # the key of the remote options in the context's `meta`
_FOUND = "storectl.found"  # the key of a state directory that the user has not named
_NOT_FOUND = "storectl.not_found"  # the key of the reason why there is none
# Any of these shows that a certain node is meant, even if a script has left it empty by mistake.
_SIGNS_OF_A_TARGET = (
    "STORECTL_STATE",
    "STORECTL_ENDPOINT",
    "STORECTL_PROFILE",
    "STORECTL_TOKEN",
    "STORECTL_ACCESS_KEY",
)
_VARIABLES = {name: f"STORECTL_{name.upper()}" for name in ("endpoint", "profile", "ca_file")}


def remote_options[F: Callable[..., Any]](*, hidden: bool) -> Callable[[F], F]:
    """Returns a decorator that adds --endpoint, --profile and --ca-file. The command does not get their values."""
    options = (
        ("--ca-file", "FILE", "The certificate authorities to trust for the endpoint, in PEM"),
        ("--profile", "NAME", "An endpoint and a credential that `storectl profile set` has saved"),
        ("--endpoint", "URL", "The admin listener of any node of the cluster"),
    )

    def decorate(command: F) -> F:
        for flag, metavar, text in options:
            command = click.option(
                flag,
                metavar=metavar,
                help=f"{text} (or {_VARIABLES[flag[2:].replace('-', '_')]}).",
                hidden=hidden,
                expose_value=False,
                is_eager=True,  # before --state, which depends on them
                callback=_remember,
                shell_complete=complete_profile if flag == "--profile" else None,
            )(command)
        return command

    return decorate


def choose_state(context: click.Context, _: click.Parameter, state: Path | None) -> Path | None:
    """The callback of --state. Returns None if the command addresses a remote node."""
    is_flag = context.get_parameter_source("state") is ParameterSource.COMMANDLINE
    if state is None or context.resilient_parsing:
        return state
    if _has_remote_flag(context):
        if is_flag:
            raise click.UsageError("give --state or a remote endpoint, not both")
        return None
    if not is_flag:
        for variable in (_VARIABLES["endpoint"], _VARIABLES["profile"]):
            if os.environ.get(variable):
                raise click.UsageError(f"STORECTL_STATE and {variable} are both set: unset one")
    state = find_state_within(state)
    with exits.exit_on_error():
        refuse_moved(state)
    return state


def choose_or_find_state(
    context: click.Context, option: click.Parameter, state: Path | None
) -> Path | None:
    """Like `choose_state`, but returns the directory of the user's only running node if nothing names a node."""
    if state is not None or context.resilient_parsing or context.meta.get(_FLAGS):
        return choose_state(context, option, state)
    if signs := [name for name in _SIGNS_OF_A_TARGET if name in os.environ]:
        context.meta[_NOT_FOUND] = f"{signs[0]} is set, so no node is chosen automatically"
        return None
    if _has_default_profile():
        return None
    match [node for node in list_running_nodes() if node.user == os.geteuid()]:
        case [node] if node.is_reachable():
            context.meta[_FOUND] = node.state
            return node.state
        case [_]:
            reason = "your node runs in a container, or has lost its state directory"
        case []:
            reason = "no running node of this user was found"
        case several:
            reason = f"{len(several)} nodes are running as this user"
    context.meta[_NOT_FOUND] = reason
    return None


def announce_found_node() -> None:
    """Says on standard error which node the running command is about to change, unless the user has named it."""
    context = click.get_current_context(silent=True)
    if context is not None and (state := context.meta.pop(_FOUND, None)):
        print_line(f"This concerns the store of the node at {state}.", file=sys.stderr)


def address_arguments(state: Path | None) -> list[str]:
    """Returns the options with which a later command addresses the same node as the running one."""
    if state is not None:
        return ["--state", str(state.absolute())]
    flags = click.get_current_context().meta.get(_FLAGS, {})
    return [f"--{name.replace('_', '-')}={value}" for name, value in flags.items()]


def fail_without_node(ending: str) -> NoReturn:
    """Ends a command that has no node to address. `ending` completes the advice to name a state directory."""
    advice = f"name the node's state directory with --state DIR or STORECTL_STATE{ending}"
    reason = click.get_current_context().meta.get(_NOT_FOUND)
    fail((f"{reason}: {advice}" if reason else advice) + describe_running_nodes(), exits.USAGE)


def describe_running_nodes() -> str:
    """Returns the sentence to append to an error message that lists the nodes of this machine, if there are any."""
    nodes = [
        f"--state {shlex.quote(str(node.state))} (process {node.pid} of user {node.user})"
        for node in list_running_nodes()
    ]
    return f". Running on this machine: {', '.join(nodes)}" if nodes else ""


def find_state_within(directory: Path) -> Path:
    """Returns the state directory in the DIR of `node start DIR`, or else the directory itself."""
    if any(is_visible(directory / name) for name in (NODE_FILE, SOCKET)):
        return directory
    for inner in (directory / DEFAULT_STATE, directory / HIDDEN_HOME / DEFAULT_STATE):
        if is_visible(inner):
            return inner
    return directory


def refuse_remote(reason: str) -> None:
    """Ends a command that works only on a node's own machine if a flag names a remote node."""
    context = click.get_current_context()
    if _has_remote_flag(context):
        fail(f"`{context.command_path}` cannot run remotely, because {reason}", exits.USAGE)


def is_remote() -> bool:
    """Returns whether the running command has no state directory, so that its paths are another machine's."""
    return click.get_current_context().params.get("state") is None


def find_endpoint() -> profiles.Endpoint:
    """Returns the remote node of the running command. Ends the command if none is named, or it cannot be used."""
    context = click.get_current_context()
    flags = context.meta.get(_FLAGS, {})
    given = {name: os.environ.get(variable, "") for name, variable in _VARIABLES.items()}
    if _has_remote_flag(context):
        given |= {"endpoint": "", "profile": ""}
    given |= flags
    try:
        if given["endpoint"] and not given["profile"]:
            endpoint = profiles.endpoint_from_environment(given["endpoint"], os.environ)
        else:
            saved = profiles.read_profiles().get(given["profile"] or profiles.DEFAULT_PROFILE)
            if saved is None and given["profile"]:
                fail(
                    f"there is no profile {given['profile']} in {profiles.profiles_path()}",
                    exits.CONFIG,
                )
            if saved is None:
                fail_without_node(", or a remote node with --endpoint URL or --profile NAME")
            endpoint = replace(saved, url=profiles.normalize_url(given["endpoint"] or saved.url))
    except ConfigError as error:
        fail(str(error), exits.CONFIG)
    return replace(endpoint, ca_file=flags.get("ca_file") or endpoint.ca_file or given["ca_file"])


def complete_profile(_context: click.Context, _: click.Parameter, typed: str) -> list[str]:
    """Completes the name of a profile in a shell."""
    try:
        return [name for name in profiles.read_profiles() if name.startswith(typed)]
    except ConfigError:
        return []


def _remember(context: click.Context, option: click.Parameter, value: str | None) -> None:
    if value == "":  # probably an unset variable of a script, which must not select another cluster
        raise click.BadParameter("it is empty")
    if value is not None:
        context.meta.setdefault(_FLAGS, {})[option.name] = value


def _has_default_profile() -> bool:
    # A service user may have no home directory, or that of sudo's caller, so the file may be out of reach.
    with exits.exit_on_error(), suppress(PermissionError):
        return (
            exists(profiles.profiles_path())
            and profiles.DEFAULT_PROFILE in profiles.read_profiles()
        )
    return False


def _has_remote_flag(context: click.Context) -> bool:
    return not {"endpoint", "profile"}.isdisjoint(context.meta.get(_FLAGS, ()))
