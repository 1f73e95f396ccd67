"""The commands of `storectl cluster` that rotate the cluster's secrets, and show how far that has come."""

import time
from collections.abc import Callable
from pathlib import Path
from typing import get_args

import click

from cli import exits
from cli.client import call_node, describe_silence, exit_status_of, send_request
from cli.commands.backup import PASSPHRASE, prepare_backup
from cli.commands.options import JSON, STATE, YES, confirm
from cli.exits import fail
from cli.output.console import paragraph, show, table
from cli.output.text import format_time
from cluster.admin.api import rotation as api
from cluster.admin.api.base import AdminError

_POLL_SECONDS = 0.5
_UNCONFIRMED = "the new master key is in use, but the old one stays valid until `storectl cluster rotate` drops it"


@click.command("secrets")
@STATE
@JSON
def secrets(*, state: Path | None, as_json: bool) -> None:
    """Show when the cluster's secrets were last rotated, and what a rotation waits for."""
    show(call_node(state, api.GetSecretsStatus()), _print_status, as_json=as_json)


@click.command("rotate")
@click.argument("names", nargs=-1, type=click.Choice(get_args(api.SecretName)))
@click.option(
    "--backup",
    "file",
    type=click.Path(path_type=Path),
    help="Write the backup of the new secrets to this new file.",
)
@PASSPHRASE
@click.option(
    "--keep-sessions",
    is_flag=True,
    help="Stop before the old master key is dropped, which ends all sessions and admin tokens.",
)
@click.option(
    "--key-server/--no-key-server",
    default=None,
    help="Move the master key to the nodes' key server, or back. By default it stays where it is.",
)
@click.option("--cancel", is_flag=True, help="End a rotation whose secrets are not in use yet.")
@YES
@STATE
def rotate(
    *,
    names: tuple[api.SecretName, ...],
    file: Path | None,
    passphrase_file: Path | None,
    keep_sessions: bool,
    key_server: bool | None,
    cancel: bool,
    yes: bool,
    state: Path | None,
) -> None:
    """Replace secrets of the cluster while it serves. Without a name, continue the rotation that is in progress.

    The secrets are the master key and the certificate authority. After a theft, run `node revoke`, and then name both.

    Every member has to take part, so the command waits for those that are down. The new secrets are used only once a
    backup holds them. Object data is not rewritten. The command can be interrupted, and run again on any node.
    """
    if cancel:
        if names or file or keep_sessions or key_server is not None:
            fail("--cancel takes no names, and no options of a rotation", exits.USAGE)
        call_node(state, api.CancelRotation())
        paragraph("The rotation is cancelled. The secrets are those from before.")
        return
    rotation = call_node(state, api.GetSecretsStatus()).rotation
    if rotation is None and not names:
        fail("no rotation is in progress: name the secrets to rotate", exits.USAGE)
    write_backup = None
    if file is not None:
        if rotation is None or rotation.step in {"distribute", "backup"}:
            write_backup = prepare_backup(file, passphrase_file, state)
        else:
            paragraph(f"The new secrets have a backup already, so {file} is not written.")
    _start(state, rotation, frozenset(names), key_server=key_server, yes=yes)
    _follow(state, write_backup, keep_sessions=keep_sessions, yes=yes)


def _start(
    state: Path | None,
    running: api.RotationStatus | None,
    names: frozenset[api.SecretName],
    *,
    key_server: bool | None,
    yes: bool,
) -> None:
    """Asks for a rotation, unless the command only continues the one that is running."""
    if running is not None:
        if key_server is None and names.issubset(running.secrets):
            return
        names = names or frozenset(running.secrets)
    elif key_server:
        paragraph(
            "The certificate authority is rotated, too. The nodes will remove root-credentials.json, so keep the "
            "root key pair elsewhere."
        )
        confirm(yes=yes)
    call_node(state, api.StartRotation(names, key_server))


def _follow(
    state: Path | None, write_backup: Callable[[], None] | None, *, keep_sessions: bool, yes: bool
) -> None:
    """Prints the progress, and does the operator's part, until the rotation has ended or has to wait."""
    said = set[str]()
    has_written = False
    while (status := _poll(state)).rotation is not None:
        rotation = status.rotation
        if rotation.step == "backup" and write_backup is not None:
            if not has_written:
                write_backup()
            has_written = True
        elif rotation.step == "backup":
            time.sleep(4 * _POLL_SECONDS)  # noqa: TID251 - a node may be about to notice its backup
            if _poll(state) == status:
                fail(f"{rotation.description} Then run `storectl cluster rotate`.", exits.FAILED)
        else:
            for line in _describe(rotation):
                if line not in said:
                    paragraph(line)
                said.add(line)
        if rotation.step == "confirm":
            if keep_sessions:
                paragraph("To end them, and the rotation, run `storectl cluster rotate`.")
                return
            paragraph("Dropping it ends them, as well as share links and temporary credentials.")
            confirm(yes=yes, outcome=_UNCONFIRMED)
            call_node(state, api.ConfirmRotation())
        time.sleep(_POLL_SECONDS)  # noqa: TID251 - no event loop runs in this command
    paragraph("The rotation has ended.")
    _print_status(status)


def _poll(state: Path | None) -> api.SecretsStatus:
    advice = "The rotation goes on: `storectl cluster rotate` follows it on any node"
    try:
        return send_request(state, api.GetSecretsStatus())
    except AdminError as error:
        if error.status == 401:
            advice = "A sign-in or a token ends with the old master key. " + advice
        fail(f"{error}. {advice}", exit_status_of(error.status))
    except OSError as error:
        fail(f"{describe_silence(state, error)}. {advice}", exits.UNREACHABLE)


def _describe(rotation: api.RotationStatus) -> list[str]:
    lines = [rotation.description]
    for node in rotation.waiting_for:
        if not node.is_up:
            lines.append(
                f"Waiting for node {node.node_name}, which is down: start it, or retire and remove it. "
                f"If it was stolen, run `storectl node revoke {node.node_name}`."
            )
        elif node.problem:
            lines.append(f"Waiting for node {node.node_name}: {node.problem}")
    return lines


def _print_status(status: api.SecretsStatus) -> None:
    table(
        ("secret", "fingerprint", "rotated", "kept by"),
        [
            (
                row.secret,
                row.fingerprint[:16],
                format_time(row.rotated_ms) if row.rotated_ms else "never",
                "key server" if row.is_on_key_server else "nodes",
            )
            for row in status.secrets
        ],
    )
    if (rotation := status.rotation) is not None:
        began = format_time(rotation.started_ms)
        paragraph(f"A rotation of {' and '.join(rotation.secrets)} has begun at {began}.")
        for line in _describe(rotation):
            paragraph(line)
