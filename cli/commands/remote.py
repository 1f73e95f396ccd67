"""`storectl profile`, `whoami` and `completion`: set up the command line on an operator's own machine."""

import sys
from pathlib import Path

import click
from click.shell_completion import get_completion_class
from msgspec.structs import replace

from cli import exits
from cli.client import call_node
from cli.commands.options import JSON, STATE
from cli.exits import exit_on_error, fail
from cli.output.console import paragraph, print_json, show, table
from cli.output.text import format_time
from cli.profiles import Endpoint, normalize_url, profiles_path, read_profiles, write_profiles
from cli.target import complete_profile
from cluster.admin.api.callers import CallerInfo, GetCaller
from cluster.admin.api.status import GetClusterStatus
from cluster.state.input_files import (
    read_secret_file,
    visible_secret,
)

_NAME = click.argument("name", shell_complete=complete_profile)


@click.group()
def profile() -> None:
    """Save the endpoints and credentials of clusters under names.

    Select one with `storectl --profile NAME`. The profile "default" applies to commands that name no node. Profiles
    are stored in ~/.config/storectl/profiles.json, which only you can read.
    """


@profile.command("set")
@_NAME
@click.argument("url")
@click.option("--access-key", metavar="ID", help="Sign with this access key, instead of a token.")
@click.option(
    "--ca-file",
    type=click.Path(exists=True, dir_okay=False, resolve_path=True),
    help="The certificate authorities to trust, in PEM. The default is those of the system.",
)
def profile_set(*, name: str, url: str, access_key: str | None, ca_file: str | None) -> None:
    """Create or replace a profile for the admin listener at URL.

    The command prompts for the token, or for the secret of the access key. Without a terminal, it reads that from
    standard input.
    """
    with exit_on_error():
        profiles = read_profiles()
        endpoint = Endpoint(normalize_url(url), ca_file=ca_file or "")
        if access_key:
            secret = _read_secret("Secret key")
            profiles[name] = replace(endpoint, access_key=access_key, secret_key=secret)
        else:
            profiles[name] = replace(endpoint, token=_read_secret("Token"))
        write_profiles(profiles)
    paragraph(f"saved in {profiles_path()}; try it with: storectl --profile {name} whoami")


@profile.command("list")
@JSON
def profile_list(*, as_json: bool) -> None:
    """List the profiles, without their secrets."""
    with exit_on_error():
        profiles = read_profiles()
    columns = ("profile", "endpoint", "credential")
    rows = [
        (name, endpoint.url, endpoint.access_key or "token") for name, endpoint in profiles.items()
    ]
    if as_json:
        print_json([dict(zip(columns, row, strict=True)) for row in rows])
    else:
        table(columns, rows)


@profile.command("remove")
@_NAME
def profile_remove(name: str) -> None:
    """Remove a profile. Its credential stays valid."""
    with exit_on_error():
        profiles = read_profiles()
        if profiles.pop(name, None) is None:
            fail(f"there is no profile {name}", exits.NOT_FOUND)
        write_profiles(profiles)


@click.command()
@STATE
@JSON
def whoami(*, state: Path | None, as_json: bool) -> None:
    """Show who you are to a node, and which admin actions you may use."""
    if state is None:
        caller = call_node(None, GetCaller())
    else:  # any user who can open the admin socket may do everything
        caller = CallerInfo(
            name="local",
            user="",
            account="",
            kind="socket",
            expires_ms=None,
            actions=["admin:*"],
            has_quorum=call_node(state, GetClusterStatus()).ready,
        )
    show(caller, _print_caller, as_json=as_json)


@click.command()
@click.argument("shell", type=click.Choice(["bash", "zsh", "fish"]))
@click.pass_context
def completion(context: click.Context, shell: str) -> None:
    """Print the script that completes commands and options in a shell.

    For bash, add `source <(storectl completion bash)` to ~/.bashrc, and likewise for zsh. For fish, save the script as
    ~/.config/fish/completions/storectl.fish.
    """
    kind = get_completion_class(shell)
    assert kind is not None
    script = kind(context.find_root().command, {}, "storectl", "_STORECTL_COMPLETE").source()
    sys.stdout.write(f"{script}\n")


def _read_secret(what: str) -> str:
    with exit_on_error():
        if sys.stdin.isatty():
            typed = click.prompt(what, hide_input=True, err=True)
            return visible_secret(typed, f"the {what.lower()}")
        return read_secret_file(sys.stdin.buffer)


def _print_caller(caller: CallerInfo) -> None:
    expiry = f", until {format_time(caller.expires_ms)} UTC" if caller.expires_ms else ""
    paragraph(f"{caller.name} ({caller.kind}{expiry})")
    if not caller.has_quorum and caller.kind != "socket":
        paragraph("The node has no quorum, so it accepts only the actions that show its health.")
    paragraph(", ".join(caller.actions) or "none", label="actions: ")
