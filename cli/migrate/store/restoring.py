"""Runs `storectl restore`: it finds out what the store lacks, shows the plan, asks, and carries it out."""

import sys
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractContextManager, aclosing, nullcontext, redirect_stdout
from functools import partial
from typing import NoReturn

import trio

from cli import exits
from cli.commands.options import confirm
from cli.exits import fail
from cli.migrate.context import Migration
from cli.migrate.report import MigrationReport
from cli.migrate.run import StoreCopy, copy_between_stores, run_migration, status_for_remote
from cli.migrate.server import ServerSource
from cli.migrate.store.backup import is_backup
from cli.migrate.store.client import StoreSide, read_sides
from cli.migrate.store.object_restore import ObjectRestore, RestoreOptions
from cli.migrate.store.restore import Restore, is_restorable, plan_whole_restore
from cli.migrate.store.runs import (
    NOW,
    describe_completeness,
    describe_run,
    find_as_of,
    find_default,
    format_end,
    list_runs,
)
from cli.migrate.store.states import state_of
from cli.output.console import paragraph, print_warning, table
from cli.output.text import format_time
from cluster.admin.api.healing import GetRepairStatus
from cluster.admin.api.snapshots import SnapshotInfo
from cluster.base.errors import ConfigError
from s3.remote import RemoteError, RemoteS3

_NO_BACKUP = "nothing was changed, because BACKUP_URL is no backup. Check the order of the two URLs"


def run_restore(backup: RemoteS3, store: RemoteS3, options: RestoreOptions) -> NoReturn:
    """Runs the command to its end."""
    run = Migration(
        source=ServerSource(backup),
        target=store,
        report=MigrationReport(options.findings),
        parallel=options.parallel,
        is_whole_store=True,
        is_dry_run=options.is_dry_run,
    )
    with _output_for_people(options):
        copy = _run_step(run, partial(_plan, run, backup, options))
        if not options.is_dry_run:
            _confirm(run, copy, yes=options.yes)

    async def planned() -> StoreCopy:
        return copy

    run_migration(run, partial(copy_between_stores, run, planned), as_json=options.as_json)


def _confirm(run: Migration, copy: Restore | ObjectRestore, *, yes: bool) -> None:
    if isinstance(copy, Restore):
        confirm(yes=yes)
        return
    try:
        confirm(yes=yes or copy.is_idle)
    except BaseException:
        _run_step(run, copy.abandon)
        raise


def _output_for_people(options: RestoreOptions) -> AbstractContextManager[object]:
    return redirect_stdout(sys.stderr) if options.as_json else nullcontext()


def _run_step[T](run: Migration, step: Callable[[], Awaitable[T]]) -> T:
    """Ends the command if the step fails."""

    async def take() -> T:
        async with aclosing(run.source), aclosing(run.target):
            return await step()

    try:
        return trio.run(take)
    except RemoteError as error:
        fail(str(error), status_for_remote(error))
    except ConfigError as error:
        fail(str(error), exits.FAILED)


async def _plan(
    run: Migration, server: RemoteS3, options: RestoreOptions
) -> Restore | ObjectRestore:
    """Prints the runs and the plan. Raises ConfigError or RemoteError."""
    backup, store = await read_sides(server, run.target)
    if not is_backup(backup) or is_backup(store):
        raise ConfigError(_NO_BACKUP)
    name = options.bucket
    if name is None:
        whole = await plan_whole_restore(
            run,
            backup,
            store,
            options.as_of_ms,
            takes_now=options.run_name == NOW,
            accepts_loss=options.accepts_loss,
        )
        paragraph("Restore all accounts, users and keys, and these buckets:")
        table(
            ("bucket", "from"),
            [(bucket, describe_run(kept)) for bucket, kept in whole.chosen.items()],
        )
        return whole
    original = backup.buckets.get(name)
    if original is None or not state_of(original).is_in_backup:
        raise ConfigError(f"the backup has no bucket {name}")
    await _warn_of_damage(backup, name)
    chosen = _choose_run(list_runs(await backup.list_snapshots(name)), options)
    if options.into is None and is_restorable(store.buckets.get(name), original):
        if options.selection.prefix:
            raise ConfigError(
                f"the store has no bucket {name}, or its restore has not ended: restore all of it, or add --into"
            )
        paragraph(
            f"Create bucket {name} with its versions and settings, from {describe_run(chosen)}."
        )
        is_earlier = options.as_of_ms is not None or options.run_name not in {None, NOW}
        return Restore(
            run,
            backup,
            store,
            {name: chosen},
            is_whole=False,
            is_earlier=is_earlier,
            accepts_loss=options.accepts_loss,
        )
    if options.accepts_loss:
        raise ConfigError(
            "nothing was changed, because --accept-data-loss only opens a bucket that is restored as a whole. Leave "
            "it out to restore objects"
        )
    objects = ObjectRestore(run, backup, store, name, chosen, options)
    await objects.plan()
    return objects


async def _warn_of_damage(backup: StoreSide, bucket: str) -> None:
    repairs = await backup.call(GetRepairStatus())
    damaged = {lost.bucket for lost in repairs.lost} | {lost.bucket for lost in repairs.lost_keys}
    if bucket in damaged:
        print_warning(
            "The backup cannot read some objects of this bucket, so even a run that was complete may lack them. "
            "`storectl heal status` names them there."
        )


def _choose_run(runs: Sequence[SnapshotInfo], options: RestoreOptions) -> SnapshotInfo | None:
    """Prints the runs of a bucket, and returns the wanted one, or None for what the backup has now."""
    rows = [(run.name, format_end(run), describe_completeness(run)) for run in runs]
    if rows:
        table(("run", "ended", "complete"), rows)
    if options.as_of_ms is not None:
        chosen = find_as_of(runs, options.as_of_ms)
        wanted = f"complete run before {format_time(options.as_of_ms)} UTC"
    elif options.run_name == NOW:
        return None
    elif options.run_name is not None:
        chosen = next((run for run in runs if run.name == options.run_name), None)
        wanted = f"run {options.run_name}"
    else:
        return find_default(options.bucket or "", runs)
    if chosen is None:
        raise ConfigError(
            f"the backup has no {wanted} of this bucket: name a listed one, or `{NOW}`, with --run"
        )
    return chosen
