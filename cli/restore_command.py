"""The command line of `storectl restore`."""

import os
import shlex
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TextIO

import click

from cli import exits
from cli.commands.options import JSON, YES, parse_duration, parse_local_date
from cli.exits import exit_on_error, fail
from cli.migrate_command import PARALLEL, REPORT, TRUSTED_FILES, parse_url
from cluster.state.input_files import read_text
lazy from cli.migrate.run import open_server
lazy from cli.migrate.store.additions import RestoredKeys
lazy from cli.migrate.store.object_restore import RestoreOptions
lazy from cli.migrate.store.restoring import run_restore
lazy from cli.migrate.store.runs import NOW

_JOB_FILE = Path("/etc/storectl/backup.env")
# The job copies its source, which is the store, into its target, which is the backup.
_OF_STORE = ("STORECTL_SOURCE_ACCESS_KEY", "STORECTL_SOURCE_SECRET_KEY")
_OF_BACKUP = ("STORECTL_ACCESS_KEY", "STORECTL_SECRET_KEY")


@click.command("restore")
@click.argument("backup_url")
@click.argument("store_url")
@click.argument("bucket", required=False)
@click.option("--prefix", help="Restore only the keys that begin with this text.")
@click.option("--key", help="Restore only this key.")
@click.option(
    "--as-of",
    metavar="TIME",
    help="Use the last complete run before this time: an age such as 2d, or a date such as '2026-03-01 14:30' in the "
    "time zone of this machine. The default is the last complete run.",
)
@click.option(
    "--run",
    "run_name",
    metavar="NAME",
    help="Use this run, even an incomplete one, or `now` for all that the backup has now.",
)
@click.option(
    "--into", metavar="BUCKET", help="Restore into this bucket, which is created if necessary."
)
@click.option("--only-missing", is_flag=True, help="Leave each key alone that has an object.")
@click.option(
    "--accept-data-loss",
    "accepts_loss",
    is_flag=True,
    help="Open a restored bucket although some of its objects cannot be copied.",
)
@click.option(
    "--env-file",
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    help=f"The job's file with both root key pairs. The default is the environment if that has them, or {_JOB_FILE}.",
)
@TRUSTED_FILES
@PARALLEL
@REPORT
@click.option("--dry-run", "is_dry_run", is_flag=True, help="Show the runs and the whole plan.")
@YES
@JSON
def restore_command(
    *,
    backup_url: str,
    store_url: str,
    bucket: str | None,
    prefix: str | None,
    key: str | None,
    as_of: str | None,
    run_name: str | None,
    into: str | None,
    only_missing: bool,
    accepts_loss: bool,
    env_file: Path | None,
    trust: Sequence[Path],
    parallel: int,
    findings: TextIO | None,
    is_dry_run: bool,
    yes: bool,
    as_json: bool,
) -> None:
    """Bring objects, a bucket or a whole store back from its backup.

    If the store has BUCKET, each object that is missing or differs is written on top of what its key has now. Newer
    keys stay, and whatever is replaced stays in a snapshot for seven days. If the store lacks BUCKET, it is created
    with all its versions and settings. Without BUCKET, all buckets and identities are restored into a new store.

    The command shows the runs of the backup and its plan, and then asks. Repeat it if it was interrupted.
    """
    _check_usage(
        bucket,
        prefix=prefix,
        key=key,
        run=None if run_name == NOW else run_name,
        into=into,
        only_missing=only_missing or None,
    )
    if as_of is not None and run_name is not None:
        raise click.UsageError("give --as-of or --run, and not both")
    keys = _read_keys(env_file)
    backup, store = (
        open_server(parse_url(url), keys[access_key], keys[secret_key], trust)
        for url, (access_key, secret_key) in ((backup_url, _OF_BACKUP), (store_url, _OF_STORE))
    )
    options = RestoreOptions(
        bucket=bucket,
        into=into,
        selection=RestoredKeys(key or prefix or "", key is not None, only_missing),
        as_of_ms=None if as_of is None else _parse_time(as_of, backup.now()),
        run_name=run_name,
        accepts_loss=accepts_loss,
        findings=findings,
        parallel=parallel,
        is_dry_run=is_dry_run,
        yes=yes,
        as_json=as_json,
    )
    run_restore(backup, store, options)


def _check_usage(bucket: str | None, **of_bucket: object) -> None:
    """Raises UsageError unless the options that concern one bucket fit together. None means not given."""
    given = [name for name, value in of_bucket.items() if value is not None]
    if "prefix" in given and "key" in given:
        raise click.UsageError("give --prefix or --key, and not both")
    if "" in {bucket, *of_bucket.values()}:
        raise click.UsageError("an argument is empty: leave it out to restore everything")
    if bucket is None and given:
        raise click.UsageError(f"--{given[0].replace('_', '-')} needs a BUCKET")
    if bucket is not None and "/" in bucket:
        raise click.UsageError("name only the bucket, and give the folder by --prefix")


def _parse_time(text: str, now: float) -> int:
    if (seconds := parse_duration(text)) is not None:
        return int(1000 * (now - seconds))
    try:
        return parse_local_date(text)
    except ValueError as error:
        raise click.BadParameter(f"{text!r}: {error}", param_hint="--as-of") from None


def _read_keys(file: Path | None) -> Mapping[str, str]:
    """Returns the variables with both key pairs. Ends the command if one is missing."""
    names = (*_OF_STORE, *_OF_BACKUP)
    if file is None and all(os.environ.get(name) for name in names):
        return os.environ
    file = file or _JOB_FILE
    with exit_on_error():
        lines = read_text(file).splitlines()
    variables = {}
    for number, line in enumerate(lines, start=1):
        name, _, value = (part.strip() for part in line.partition("="))
        if name in names:
            try:
                variables[name] = " ".join(shlex.split(value))
            except ValueError as error:
                fail(f"{file}, line {number}: {error}", exits.CONFIG)
    if missing := [name for name in names if not variables.get(name)]:
        fail(f"{file} lacks {', '.join(missing)}", exits.CONFIG)
    return variables
