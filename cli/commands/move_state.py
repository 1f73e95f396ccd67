"""The command `node move-state`, which works on the files of a stopped node."""

import shlex
from pathlib import Path

import click

from cli import exits
from cli.commands.options import LOCAL_STATE
from cli.exits import exit_on_error, fail, require_linux
from cli.output.console import paragraph
from cli.target import find_state_within, refuse_remote
from cluster.base.errors import ConfigError
from cluster.base.presence import exists
from cluster.state.directory import CERTIFICATE_FILE, StateDirectory
from cluster.state.relocation import advise_start, move_state
lazy from cluster.access.key_custody import do_drives_keep_key
lazy from cluster.offline.level_check import check_recorded_store_level
lazy from cluster.state.backup import judge_last_backup


@click.command("move-state")
@click.argument("new", type=click.Path(path_type=Path))
@LOCAL_STATE
def node_move_state(*, new: Path, state: Path | None) -> None:
    """Move the state directory of a stopped node to NEW.

    The state directory holds the node's keys. NEW should be on a disk without drives, such as the system disk, and in a
    container on a volume. Afterwards the node starts only with --state NEW. If the command is interrupted, run it
    again.
    """
    refuse_remote("it moves the files of a stopped node")
    require_linux()
    if state is None:
        fail("name the node's state directory with --state DIR or STORECTL_STATE", exits.USAGE)
    old = find_state_within(state).resolve()
    new = new.resolve()
    with exit_on_error():
        try:
            StateDirectory(old).lock()
            check_recorded_store_level(StateDirectory(old))
            _require_key_backup(StateDirectory(old), new)
            move_state(old, new)
        except OSError as error:
            fail(
                f"{old} cannot be moved: {error}. Correct that, and run this command again",
                exits.FAILED,
            )
    paragraph(f"The state directory is now {new}. {advise_start(new)}.")


def _require_key_backup(old: StateDirectory, new: Path) -> None:
    """Raises ConfigError if a move would take the only copy of the master key away from the only drive."""
    record = old.read_record()
    has_peer_port = exists(old.path / CERTIFICATE_FILE)
    if record is None or has_peer_port or old.has_key_server:
        return
    is_kept = do_drives_keep_key(record.drives.values(), new, data_shards=1)
    if not is_kept and judge_last_backup(old) != "current":
        raise ConfigError(
            f"nothing was moved, because encrypted objects and access keys would be lost with {new}. First run "
            f"`storectl cluster backup FILE --state {shlex.quote(str(old.path))}`"
        )
