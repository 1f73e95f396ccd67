"""The command `node remove-minio-files`, and the hidden one with which a node starts its import worker."""

from collections.abc import Sequence
from pathlib import Path

import click

from cli.commands.options import LOCAL_STATE, YES
from cli.exits import exit_on_error
from cli.target import find_state_within, refuse_remote


@click.command("remove-minio-files")
@click.argument("directories", nargs=-1, required=True, metavar="DIR...")
@click.option(
    "--accept-loss",
    "accepts_loss",
    is_flag=True,
    help="Also remove what was never imported: accepted gaps, and what MinIO has written since.",
)
@click.option(
    "--accept-missing",
    "accepted_missing",
    type=click.IntRange(min=0),
    default=0,
    metavar="N",
    help="With --yes, also remove up to N versions that the store does not have.",
)
@click.option("--dry-run", "is_dry_run", is_flag=True, help="Only verify.")
@YES
@LOCAL_STATE
def node_remove_minio_files(
    directories: Sequence[str], state: Path | None, accepted_missing: int, **options: bool
) -> None:
    """Verify the import of MinIO's volumes, and then remove MinIO's files from them.

    DIR are the directories of `storectl server`, which must be running. Each version that the store still has is read
    from both, and compared. The others are counted, and are removed only with your consent. Afterwards there is no
    way back to MinIO. If the command is interrupted, run it again.
    """
    from cli.migrate.in_place.removal import remove_minio_files  # noqa: PLC0415 - the help need not wait for it
    from cluster.state.config import expand_range  # noqa: PLC0415 - as above

    refuse_remote("it removes files on this machine")
    with exit_on_error():
        volumes = [Path(one).absolute() for text in directories for one in expand_range(text)]
        remove_minio_files(
            volumes, find_state_within(state or volumes[0]), accepted_missing, **options
        )


@click.command("import-worker", hidden=True)
def node_import_worker() -> None:
    """Import MinIO's volumes for the node that has started this process."""
    from cli.migrate.in_place.worker import run_import_worker  # noqa: PLC0415 - the help need not wait for it

    run_import_worker()
