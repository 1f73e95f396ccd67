"""`storectl cluster fork` and `promote`: start a copy as a separate store, and let it take the original's place."""

import os
import sys
from collections.abc import Sequence
from pathlib import Path

import click

from cli import exits
from cli.client import call_node
from cli.commands.backup import PASSPHRASE, read_backup
from cli.commands.options import INDEX_DIRECTORIES, JSON, STATE, YES, confirm
from cli.exits import fail, require_linux
from cli.output.console import paragraph, print_warning, show
from cli.output.text import print_line
from cli.target import refuse_remote
from cluster.admin.api.forks import PromoteStore
from cluster.admin.api.status import GetClusterStatus
from cluster.base.errors import ConfigError, SealedError
from cluster.base.presence import exists
from cluster.layout.names import name_of
from cluster.layout.outbound import OUTBOUND_WORK, Outbound
from cluster.state.config import expand_directories, expand_drives
from cluster.state.directory import StateDirectory
from cluster.state.locations import DriveUrl, only_directories
lazy from cli.serve.runtime import system_ms
lazy from cluster.offline.fork import CopiedNode, open_copied_node
lazy from cluster.state.fork_identity import ForkIdentity, make_fork_identity, read_fork_identity

_ID_DIGITS = 8  # of a cluster's id, which confirm a fork
_PATH = click.Path(path_type=Path)


@click.command("fork")
@click.option(
    "--drives",
    multiple=True,
    required=True,
    metavar="'DIR{1...6}'",
    help="The copies of all drives of one node. May be repeated.",
)
# The variable STORECTL_STATE is not read, because it usually names the state directory of the original.
@click.option(
    "--state",
    "state_path",
    required=True,
    type=_PATH,
    help="A copy of that node's state directory, or a new directory if --backup is given.",
)
@click.option("--backup", type=_PATH, help="A file from `cluster backup`, for the master key.")
@INDEX_DIRECTORIES
@PASSPHRASE
@click.option(
    "--write-identity",
    type=_PATH,
    help="For the first node of a cluster: a new file, to which the fork's identity is written.",
)
@click.option("--identity", type=_PATH, help="For the other nodes: the file of --write-identity.")
@click.option(
    "--same-paths",
    is_flag=True,
    help="Accept drives and a state directory at paths where the store has run, as in a cloned machine.",
)
@click.option(
    "--confirm",
    "confirmation",
    default="",
    metavar="CLUSTER",
    help=f"Do not ask for confirmation. CLUSTER is the original's id, or its first {_ID_DIGITS} digits.",
)
def fork(
    *,
    drives: tuple[str, ...],
    index_directories: tuple[str, ...],
    state_path: Path,
    backup: Path | None,
    passphrase_file: Path | None,
    write_identity: Path | None,
    identity: Path | None,
    same_paths: bool,
    confirmation: str,
) -> None:
    """Turn the copied drives of a node into a separate store, for example to rehearse a restore.

    The fork gets its own cluster id and certificate authority, so it cannot connect to the original. It keeps the
    objects, users and keys. Replication, notifications, and all changes on tiers are off until `cluster promote`.

    Run the command once for each node, before the copy is first started. NEVER run it on the drives of the original,
    because a fork cannot be undone. If the command is interrupted, run it again.
    """
    refuse_remote("it changes the drives of a stopped node")
    require_linux()
    if identity and write_identity:
        fail("give --write-identity for the first node, and --identity for the others", exits.USAGE)
    os.umask(0o077)
    state = StateDirectory(state_path.absolute())
    try:
        indexes = expand_directories(index_directories)
        with open_copied_node(_find_directories(drives, state), state, indexes) as node:
            chosen = _choose_identity(node, identity, write_identity, confirmation)
            keys = read_backup(backup, passphrase_file) if backup is not None else None
            node.check(chosen, keys)
            if node.is_forked(chosen) and (write_identity is None or exists(write_identity)):
                paragraph(f"These drives belong to {_name(chosen)} already: nothing was changed.")
                return
            _refuse_originals(node, chosen, same_paths=same_paths)
            if warning := node.check_key(keys):
                print_warning(warning)
            _confirm_fork(node, chosen, confirmation)
            node.fork(chosen, keys, write_identity)
    except (ConfigError, SealedError) as error:
        fail(str(error), exits.CONFIG)
    except OSError as error:
        fail(f"{error}. Correct that, and run the command again", exits.FAILED)
    _print_next_steps(node, chosen, write_identity)


def _find_directories(patterns: tuple[str, ...], state: StateDirectory) -> list[Path]:
    locations = expand_drives(patterns)
    if urls := [location for location in locations if isinstance(location, DriveUrl)]:
        raise ConfigError(
            f"only directories can be forked, and {urls[0]} is not one. Copy the objects to another store instead"
        )
    if set(locations) & {state.path, *state.path.parents}:
        raise ConfigError(f"{state.path} is on a drive: choose another state directory")
    return only_directories(locations)


def _choose_identity(
    node: CopiedNode, given: Path | None, to_write: Path | None, confirmation: str
) -> ForkIdentity:
    """Returns the identity from a file, or that of an earlier run of this command, or a new one."""
    begun = node.find_interrupted()
    own = node.find_own_identity()
    newest = node.newest
    if given is not None:
        return read_fork_identity(given)
    if to_write is not None and exists(to_write):
        written = read_fork_identity(to_write)
        if written not in {begun, own}:
            raise ConfigError(
                f"{to_write} exists. To add this node to that fork, name the file with --identity. For a new fork, "
                "name a new file"
            )
        return written
    if begun is not None:
        return begun
    if own is not None:
        # The drives of a fork can be forked again, unless the operator evidently means the earlier step.
        is_partly_forked = any(copy.cluster == own.parent for copy in node.formats.values())
        if is_partly_forked or _names(confirmation, own.parent):
            return own
    if to_write is None and len(node.layout.members) > 1:
        raise ConfigError(
            f"the cluster has {len(node.layout.members)} nodes, which all need the same new identity. Give "
            "--write-identity FILE for the first node that you fork, and that file as --identity for the others"
        )
    return make_fork_identity((*newest.ancestors, newest.cluster), system_ms())


def _refuse_originals(node: CopiedNode, identity: ForkIdentity, *, same_paths: bool) -> None:
    if same_paths:
        return
    if unmoved := node.find_unmoved(identity):
        raise ConfigError(
            f"a node of the original store has had its drive at {unmoved[0]}, so it may be the original itself. "
            "Nothing was changed. If these are copies, which are in a cloned machine or have been started, add "
            "--same-paths"
        )
    if node.may_have_original_state(identity):
        raise ConfigError(
            f"{node.state.path} may be the state directory of the original, which could not start afterwards. Nothing "
            "was changed. Name a new directory, and give a file of `storectl cluster backup` as --backup. If this is "
            "another machine, such as a clone, add --same-paths instead"
        )


def _confirm_fork(node: CopiedNode, identity: ForkIdentity, confirmation: str) -> None:
    parent = identity.parent.hex()[:_ID_DIGITS]
    paragraph(
        f"These directories will leave cluster {parent} for ever, so they must be copies of those of its node "
        f"{name_of(node.layout, node.newest.node)}:"
    )
    for path in (*node.formats, node.state.path):
        print_line(f"  {path}")
    for member in node.left_out:
        print_warning(
            f"no copy of drive {member.drive.hex()[:8]} ({member.path}) was named, so the fork will lack it"
        )
    if not confirmation:
        if not sys.stdin.isatty():
            fail("nothing was changed; confirm with --confirm and the cluster's id", exits.USAGE)
        confirmation = click.prompt("To continue, type the id of that cluster", err=True)
    if not _names(confirmation, identity.parent):
        fail(f"nothing was changed, because {confirmation} is not the id {parent}", exits.FAILED)


def _names(text: str, cluster: bytes) -> bool:
    return len(text) >= _ID_DIGITS and cluster.hex().startswith(text.lower())


def _name(identity: ForkIdentity) -> str:
    return f"cluster {identity.cluster.hex()[:8]}, a fork of cluster {identity.parent.hex()[:8]},"


def _print_next_steps(node: CopiedNode, identity: ForkIdentity, written: Path | None) -> None:
    paragraph(
        f"They now belong to {_name(identity)} in which replication, notifications and all changes on tiers are off."
    )
    if written is not None:
        paragraph(f"Fork the other nodes with --identity {written}. That file is a secret.")
    if len(node.layout.members) > 1:
        paragraph(
            "The fork knows no addresses yet. Start its nodes without a token, and give the peer address of one as "
            "--seed to the others."
        )
    paragraph(
        "If you reuse the configuration of the original, first change its audit webhook, its OpenTelemetry endpoint "
        "and its cluster secret, if it has them."
    )


@click.command("promote")
@click.argument("kinds", nargs=-1, type=click.Choice(list(OUTBOUND_WORK)))
@click.option("--all", "everything", is_flag=True, help="Turn on all three.")
@YES
@STATE
@JSON
def promote(
    *, kinds: tuple[Outbound, ...], everything: bool, yes: bool, state: Path | None, as_json: bool
) -> None:
    """Turn on replication, changes on tiers, or notifications in a store that takes the place of its original.

    They are off in a fork, and in a store whose drives were copied or moved. The latter needs --all, on any one node.

    The store then uses the original's remotes and targets. Never do this for tiers while the original is still needed,
    because the store deletes copies that the original refers to. It cannot be undone.
    """
    if bool(kinds) == everything:
        fail("name what to turn on, or give --all", exits.USAGE)
    kinds = kinds or tuple(OUTBOUND_WORK)
    status = call_node(state, GetClusterStatus())
    turned_off: Sequence[Outbound] = ()
    if status.sign_of_copy:
        turned_off = tuple(OUTBOUND_WORK)
    elif status.fork:
        turned_off = status.fork.turned_off
    work = [OUTBOUND_WORK[kind] for kind in turned_off if kind in kinds]
    if work and not yes:
        print_line("From now on, this store acts in the place of its original:", file=sys.stderr)
        for text in work:
            print_line(f"  It {text}.", file=sys.stderr)
        print_line("The original must not be running, now or later.", file=sys.stderr)
        confirm(yes=False)
    show(
        call_node(state, PromoteStore(kinds)),
        lambda left: paragraph(f"turned off: {', '.join(left.turned_off) or 'nothing'}"),
        as_json=as_json,
    )
