"""`storectl cluster backup-key`, `restore-key` and `replace-key`: save and replace the sealing key."""

import os
import sys
from pathlib import Path
from typing import Any

import click

from cli import exits, render
from cli.asking import ask, show, tell
from cli.exits import fail
from cli.options import JSON, STATE
from cluster.errors import ConfigError, SealedError
from cluster.secrets import describe_exposure, open_backup, seal_backup, write_private
from cluster.state_folder import StateFolder

_PASSPHRASE = click.option(
    "--passphrase-file",
    envvar="STORECTL_PASSPHRASE_FILE",
    type=click.Path(path_type=Path),
    help="File with the passphrase. Otherwise STORECTL_PASSPHRASE holds it, or you are asked.",
)
_FILE = click.argument("file", type=click.Path(path_type=Path))


def _passphrase(file: Path | None, *, is_new: bool) -> str:
    if file is not None:
        if warning := describe_exposure(file):
            print(f"storectl: warning: {warning}", file=sys.stderr)
        return file.read_text().rstrip("\n")
    given = os.environ.get("STORECTL_PASSPHRASE")
    if given is not None:
        return given
    if not sys.stdin.isatty():
        raise ConfigError(
            "there is no terminal to ask at: name a file by --passphrase-file, or set STORECTL_PASSPHRASE"
        )
    return str(click.prompt("Passphrase", hide_input=True, confirmation_prompt=is_new))


def _folder(state: Path | None) -> StateFolder:
    if state is None:
        fail("name the state folder by --state DIR or STORECTL_STATE", exits.USAGE)
    return StateFolder(state.absolute())


@click.command("backup-key")
@_FILE
@_PASSPHRASE
@STATE
def backup_key(file: Path, passphrase_file: Path | None, state: Path | None) -> None:
    """Write the cluster's sealing key to FILE, sealed with a passphrase. The node need not run."""
    folder = _folder(state)
    try:
        if file.exists():
            fail(f"{file} exists: name another file", exits.FAILED)
        key, record = folder.read_key(), folder.read_record()
        cluster = record.cluster if record is not None else b""
        sealed = seal_backup(key, cluster, _passphrase(passphrase_file, is_new=True))
        write_private(file, sealed)
    except (ConfigError, SealedError) as error:
        fail(str(error), exits.CONFIG)
    except OSError as error:
        fail(str(error), exits.FAILED)
    print(f"{file} holds the sealing key. Keep it, and the passphrase, apart from the drives.")


@click.command("restore-key")
@_FILE
@_PASSPHRASE
@STATE
def restore_key(file: Path, passphrase_file: Path | None, state: Path | None) -> None:
    """Restore the sealing key from a backup. A node that waits for the key then continues by itself."""
    folder = _folder(state)
    try:
        key, cluster = open_backup(file.read_bytes(), _passphrase(passphrase_file, is_new=False))
        record = folder.read_record()
        if record is not None and cluster and record.cluster != cluster:
            fail(
                f"{file} is of cluster {cluster.hex()[:8]}, {folder.path} of cluster {record.cluster.hex()[:8]}",
                exits.CONFIG,
            )
        if folder.has_key:
            fail(f"{folder.key_path} exists: if it is the wrong one, move it away", exits.FAILED)
        folder.path.mkdir(mode=0o700, parents=True, exist_ok=True)
        folder.write_key(key)
    except ConfigError as error:
        fail(str(error), exits.CONFIG)
    except OSError as error:
        fail(str(error), exits.FAILED)
    print(f"{folder.key_path} is restored")


@click.command("replace-key")
@click.option("--yes", is_flag=True, help="Do not ask.")
@STATE
@JSON
def replace_key(*, yes: bool, state: Path | None, as_json: bool) -> None:
    """Replace a lost sealing key: all access keys get new secrets. Encrypted objects are lost.

    The node must run; it waits for its key. Secrets that can still be opened are not changed.
    """
    if not yes:
        click.confirm(
            "The root key pair and all access keys whose secrets are lost get new secrets, and their users need to be "
            "told. Objects that were stored encrypted can never be read again; others are untouched. A backup of the "
            "sealing key would spare you all that (storectl cluster restore-key). Go on?",
            abort=True,
            err=True,
        )
    done: dict[str, Any] = {"root": tell(state, "/sealing-key/replace"), "keys": []}
    try:
        for key in ask(state, "/keys"):
            if key["needs_rotation"]:
                pair = tell(state, "/key/rotate", key=key["access_key"])
                done["keys"].append({"user": key["user"], **pair})
    finally:  # also after an error: the secrets that were made can never be shown again
        show(done, render.replaced_keys, as_json=as_json)
