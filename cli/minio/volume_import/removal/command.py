"""The command `node remove-minio-files`."""

from collections.abc import Sequence
from pathlib import Path

import click

from cli.commands.options import LOCAL_STATE, YES
from cli.exits import exit_on_error
from cli.target import find_state_within, refuse_remote
lazy from cli.minio.volume_import.removal.dialogue import remove_minio_files
lazy from cluster.state.config import expand_range


@click.command("remove-minio-files")
@click.argument("directories", nargs=-1, required=True, metavar="DIR...")
@click.option(
    "--accept-loss",
    "accepts_loss",
    is_flag=True,
    help="Also remove what was never imported or verified: gaps, and what MinIO has written since.",
)
@click.option(
    "--accept-missing",
    "accepted_missing",
    type=click.IntRange(min=0),
    default=0,
    metavar="N",
    help="With --yes, also remove up to N versions that the store does not have.",
)
@click.option(
    "--dry-run", "is_dry_run", is_flag=True, help="Only count, verify, and check the space."
)
@YES
@LOCAL_STATE
def node_remove_minio_files(
    directories: Sequence[str], state: Path | None, accepted_missing: int, **options: bool
) -> None:
    """Move the data from MinIO's files into the store, and remove these files.

    DIR are the directories of `storectl server`, which must be running. The versions that the store does not have are
    counted first, and are removed only with your consent. The command refuses if the volumes lack the space or the
    inodes for the move. From then on there is no way back to MinIO. The node copies, verifies and removes one key after
    the other, and goes on if this command is interrupted.
    """
    refuse_remote("it removes files on this machine")
    with exit_on_error():
        volumes = [Path(path).absolute() for text in directories for path in expand_range(text)]
        remove_minio_files(
            volumes, find_state_within(state or volumes[0]), accepted_missing, **options
        )
