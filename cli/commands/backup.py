"""The commands of `storectl cluster` that back up the cluster's secrets, restore them, or replace lost ones."""

import io
import math
import os
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import click
from msgspec.structs import asdict

from cli import exits
from cli.client import call_node, require_state
from cli.commands.options import JSON, NAMED_STATE, STATE, YES
from cli.exits import fail, require_linux
from cli.output.console import show, warn
from cli.output.text import escaped, print_line
from cli.target import announce_found_node
from cluster.admin.api.iam import ListAccessKeys, ReplaceMasterKey, RotateAccessKey
from cluster.admin.api.rotation import ExportMasterKeys
from cluster.base.capacity import spare_memory_bytes
from cluster.base.errors import ConfigError, SealedError
from cluster.base.presence import exists
from cluster.state.directory import StateDirectory
from cluster.state.durable_files import write_private
from cluster.state.input_files import not_text_error, read_bytes, read_secret_file, visible_secret
from cluster.state.locations import parse_location
from cluster.state.secrets import describe_exposure
lazy from cli.serve.runtime import system_ms
lazy from cluster.drive_lifecycle.start_plan import inspect_directories
lazy from cluster.offline.level_check import check_recorded_store_level, check_store_level
lazy from cluster.state.backup import (
    KEY_DERIVATION_BYTES,
    Backup,
    check_passphrase,
    collect_backup,
    create_authority,
    decrypt_backup,
    describe_other_authority,
    encrypt_backup,
    note_backup,
    restore_backup,
)

PASSPHRASE = click.option(
    "--passphrase-file",
    envvar="STORECTL_PASSPHRASE_FILE",
    type=click.Path(path_type=Path),
    help="A file with the passphrase. Without it, STORECTL_PASSPHRASE is used, or you are prompted.",
)
_MARGIN_BYTES = 16 << 20  # for what a node in the same container allocates meanwhile
_FILE = click.argument("file", type=click.Path(path_type=Path))


@click.command("backup")
@_FILE
@PASSPHRASE
@STATE
def backup(file: Path, passphrase_file: Path | None, state: Path | None) -> None:
    """Write the secrets of the cluster to FILE, encrypted with a passphrase.

    With this file and the drives, the cluster can be restored on new machines. One backup, made on any node, serves all
    nodes, including those that join later. It holds no objects. The node need not be running, unless a key
    server has the master key.
    """
    announce_found_node()
    prepare_backup(file, passphrase_file, state)()


def prepare_backup(
    file: Path, passphrase_file: Path | None, state: Path | None
) -> Callable[[], None]:
    """Checks the arguments of a backup, asks for its passphrase, and returns the function that writes it."""
    directory = _state_directory(state)

    def collect() -> Backup:
        held = []
        if directory.has_key_server:
            silent = "a key server has the master key, so only a running node can be backed up"
            held = call_node(directory.path, ExportMasterKeys(), if_silent=silent)
        return collect_backup(directory, system_ms(), held)

    with _exit_on_error():
        if exists(file):
            fail(f"{file} exists: name another file", exits.FAILED)
        if file.resolve().is_relative_to(directory.path.resolve()):
            raise ConfigError(
                f"{file} would be lost with the state directory: name a file elsewhere"
            )
        collect()  # so that a problem is reported before the prompt for the passphrase
        _require_memory()
        passphrase = check_passphrase(_read_new_passphrase(passphrase_file))

    def write() -> None:
        with _exit_on_error():
            contents = collect()
            write_private(file, encrypt_backup(contents, passphrase))
        try:
            note_backup(contents, directory)
        except OSError as error:
            fail(
                f"{file} is a complete backup, but that cannot be recorded in {directory.path} ({error.strerror}), so "
                "the node acts as if it had none. Make another backup where that directory can be written",
                exits.FAILED,
            )
        print_line(f"{file} is the backup of cluster {contents.cluster.hex()[:8]}.")
        print_line("Keep it, and the passphrase, apart from the nodes and their drives.")

    return write


@click.command("restore")
@_FILE
@PASSPHRASE
@NAMED_STATE
def restore(file: Path, passphrase_file: Path | None, state: Path | None) -> None:
    """Restore a node's state directory from the backup in FILE.

    Run it for each node that has lost its state directory, then start the node with its drives. A node that is running,
    and waits for the master key, continues by itself. No existing file is replaced. Use the newest backup, because one
    from before a rotation lacks the current secrets.
    """
    directory = _state_directory(state)
    with _exit_on_error():
        contents = read_backup(file, passphrase_file)
        check_recorded_store_level(directory)
        written = restore_backup(contents, directory)
        if written:
            note_backup(contents, directory)
        mismatch = describe_other_authority(contents, directory)
    if mismatch and not written:
        fail(f"nothing was changed: {mismatch}", exits.CONFIG)
    if mismatch:
        warn(mismatch)
    name = f"cluster {contents.cluster.hex()[:8]}"
    if written:
        print_line(f"Restored {' and '.join(map(str, written))} of {name}.")
        print_line("Start the node with its drives, unless it is running.")
    else:
        print_line(f"{directory.path} has the secrets of {name} already: nothing was changed.")


@click.command("new-authority")
@click.argument("drive", type=click.Path())
@NAMED_STATE
def new_authority(drive: str, state: Path | None) -> None:
    """Make a new certificate authority for a cluster that has lost all its state directories and has no backup.

    To replace an authority that may have leaked, use `storectl cluster rotate authority` instead.

    DRIVE is any drive of the cluster; it is only read. Run the command once, and copy the file that it writes into the
    state directories of all other nodes. If any node still has its state directory, use `storectl cluster backup` and
    `restore` instead: that also keeps the master key, and with it the access keys and the encrypted objects.
    """
    require_linux()
    directory = _state_directory(state)
    with _exit_on_error():
        (inspected,) = inspect_directories([parse_location(drive)])
    if inspected.format is None:
        fail(
            f"{inspected.path} {inspected.detail or 'is empty'}: name a drive of the cluster",
            exits.CONFIG,
        )
    with _exit_on_error():
        check_store_level([inspected.path])
        path = create_authority(directory, inspected.format.cluster, system_ms())
    print_line(
        f"{path} is the new certificate authority of cluster {inspected.format.cluster.hex()[:8]}."
    )
    print_line("Copy it into the state directories of all other nodes, then start the nodes.")
    print_line(
        "If they wait for the master key, run `storectl cluster replace-key` on one of them."
    )


@click.command("replace-key")
@YES
@NAMED_STATE
@JSON
def replace_key(*, yes: bool, state: Path | None, as_json: bool) -> None:
    """Replace a lost master key. Encrypted objects are lost, and access keys get new secrets.

    The node must be running, and waiting for its master key. Secrets that can still be decrypted are not changed.
    """
    state = require_state(state, "no credential can be verified without the master key")
    if not yes:
        click.confirm(
            "The root key pair and all access keys whose secrets are lost get new secrets, which you have to pass on "
            "to their users. Encrypted objects can never be read again; other objects are not affected. Restoring a "
            "backup (storectl cluster restore) avoids all this. Continue?",
            abort=True,
            err=True,
        )
    done: dict[str, Any] = {"root": call_node(state, ReplaceMasterKey()), "keys": []}
    try:
        for key in call_node(state, ListAccessKeys()):
            if key.needs_rotation:
                pair = call_node(state, RotateAccessKey(key.access_key))
                done["keys"].append({"user": key.user, **asdict(pair)})
    finally:  # even after an error, because the new secrets can never be shown again
        show(done, _print_replaced_keys, as_json=as_json)


def _print_replaced_keys(done: dict[str, Any]) -> None:
    if done["root"] is None and not done["keys"]:
        print_line("The master key decrypts all secrets: nothing was replaced.")
    if done["root"] is not None:
        print_line("There is a new master key: back it up (storectl cluster backup FILE).")
        print_line("The root key pair is in root-credentials.json in the state directory.")
    for row in done["keys"]:
        user = escaped(row["user"])
        print_line(f"user {user}  access key {row['access_key']}  secret key {row['secret_key']}")
    if done["keys"]:
        print_line("These secrets are not shown again: give each to its user.")


def read_backup(file: Path, passphrase_file: Path | None) -> Backup:
    """Reads and decrypts a backup, and asks for the passphrase if necessary. Raises ConfigError."""
    data = read_bytes(file)
    _require_memory()
    return decrypt_backup(data, *_read_passphrases(passphrase_file))


def _require_memory() -> None:
    """Raises ConfigError if deriving the key of a backup could make the kernel end a node in the same container."""
    missing = KEY_DERIVATION_BYTES + _MARGIN_BYTES - spare_memory_bytes()
    if missing > 0:
        raise ConfigError(
            f"the passphrase of a backup needs {math.ceil(missing / (1 << 20))} MiB more than the memory limit leaves: "
            "raise the limit for this command, or run it outside the node's container, with the same state directory"
        )


def _read_new_passphrase(file: Path | None) -> str:
    if file is None:
        return visible_secret(_ask_passphrase(is_new=True), "the passphrase", may_have_lines=True)
    _warn_if_exposed(file)
    return read_secret_file(file, may_have_lines=True)


def _read_passphrases(file: Path | None) -> list[str]:
    """Returns the texts that may be the passphrase of an existing backup, with all their invisible characters.

    Up to version 2.0, a file could hold zero bytes, and was read in the encoding of the locale.
    """
    if file is None:
        return [_ask_passphrase(is_new=False)]
    _warn_if_exposed(file)
    data = read_bytes(file)
    passphrases = []
    for encoding in "utf-8", "locale":
        with suppress(UnicodeDecodeError):
            text = io.TextIOWrapper(io.BytesIO(data), encoding).read()
            passphrases.append(text.rstrip("\n"))
    if not passphrases:
        raise not_text_error(file)
    return passphrases


def _warn_if_exposed(file: Path) -> None:
    if warning := describe_exposure(file):
        warn(warning)


def _ask_passphrase(*, is_new: bool) -> str:
    given = os.environ.get("STORECTL_PASSPHRASE")
    if given is not None:
        return given
    if not sys.stdin.isatty():
        raise ConfigError(
            "there is no terminal to prompt for the passphrase: "
            "name a file with --passphrase-file, or set STORECTL_PASSPHRASE"
        )
    return str(click.prompt("Passphrase", hide_input=True, confirmation_prompt=is_new, err=True))


def _state_directory(state: Path | None) -> StateDirectory:
    reason = "it works on the secrets in the state directory, which the admin API never transfers"
    return StateDirectory(require_state(state, reason).absolute())


@contextmanager
def _exit_on_error() -> Iterator[None]:
    try:
        yield
    except (ConfigError, SealedError) as error:
        fail(str(error), exits.CONFIG)
    except OSError as error:
        fail(str(error), exits.FAILED)
