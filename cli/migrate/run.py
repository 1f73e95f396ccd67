"""Runs a migration from its first request to its report."""

import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import aclosing
from functools import partial
from pathlib import Path
from typing import NamedTuple, NoReturn, Protocol

import attrs
import trio

from cli import exits
from cli.client import call_node, describe_silence
from cli.exits import exit_on_error, fail
from cli.migrate.buckets import migrate_bucket, report_surplus_buckets
from cli.migrate.context import Migration
from cli.migrate.identification import list_used_buckets
from cli.migrate.minio.export import IamExport, read_iam_export
from cli.migrate.minio.importing import import_identities, import_quotas
from cli.migrate.output import print_report, show_progress
from cli.migrate.report import EXAMPLES_KEPT
from cli.migrate.server import ONE_ACCOUNT, ServerSource
from cli.migrate.settings import report_unlike_minio
from cli.migrate.source import MigrationSource
from cli.output.console import paragraph, print_json
from cluster.admin.api.iam import ListPolicies
from cluster.base.errors import ConfigError
from cluster.base.tls_client import trust_authorities
from cluster.state.pem_files import read_authorities
from s3.remote import RemoteError, RemoteS3

_RESUME = "Run the same command again to continue."
_IN_USE = (
    "nothing was changed, because clients have written to or deleted from the copies of these buckets, and --delete "
    "would undo that: {}. Leave --delete out to add only what is new. If those changes were only tests, run the "
    "command a single time with --accept-source"
)
_RENEW = "Run the command again with valid credentials to continue."


@attrs.frozen
class MinioImport:
    """MinIO's identities, and the state directory of the target, or None for its admin listener."""

    export: IamExport
    state: Path | None


class Interruption(NamedTuple):
    """Why a migration has ended early, and the exit status for that."""

    message: str
    status: int
    has_begun: bool = False  # then it has something to report, and can be resumed


class StoreCopy(Protocol):
    """A backup or a restore that has been planned."""

    @property
    def names(self) -> Sequence[str]:
        """The buckets of the source whose size the progress shows."""
        ...

    async def run(self) -> None:
        """Copies everything, and reports what fails. Raises RemoteError if a server cannot be reached."""


type _Work = Callable[[], Awaitable[Interruption | None]]


def open_export(path: Path, state: Path | None) -> MinioImport:
    """Reads MinIO's export. Ends the command if it is unusable, or the target cannot be administered."""
    try:
        export = read_iam_export(path)
    except ConfigError as error:
        fail(str(error), exits.CONFIG)
    call_node(state, ListPolicies())
    return MinioImport(export, state)


def open_server(url: str, access_key: str, secret: str, authorities: Sequence[Path]) -> RemoteS3:
    """Returns the client of a server. Ends the command if a file in `authorities` has no certificate."""
    tls = trust_authorities()
    with exit_on_error():
        for path in authorities:
            tls.load_verify_locations(cadata=read_authorities(path))
    return RemoteS3(url, access_key, secret, time.time, tls=tls)  # noqa: TID251 - the real clock enters here


def run_migration(run: Migration, work: _Work, *, as_json: bool) -> NoReturn:
    """Runs `migrate_store` or `copy_between_stores`. Then prints the report, and ends the command."""
    interruption = _run_to_end(work)
    if interruption is not None and not interruption.has_begun:
        fail(interruption.message, interruption.status)
    is_complete = run.report.is_complete and interruption is None
    is_left = run.is_dry_run and run.report.counts.has_changes
    if as_json:
        groups = list(run.report.groups.values())
        print_json(
            {
                "is_complete": is_complete and not is_left,
                "counts": run.report.counts,
                "findings": groups,
            }
        )
    else:
        print_report(run.report, is_dry_run=run.is_dry_run)
        if is_complete and not run.is_dry_run:
            scope = " in these buckets" if (ONE_ACCOUNT, False) in run.report.groups else ""
            paragraph(f"Everything{scope} was carried over.")
    if interruption is not None:
        fail(interruption.message, interruption.status)
    if is_left and run.verifies:
        fail("the target is not verified, because it lacks some of the source", exits.FAILED)
    raise SystemExit(exits.OK if is_complete else exits.FAILED)


def _run_to_end(work: _Work) -> Interruption | None:
    """Takes Ctrl-C for an interruption."""
    interruption = None
    try:
        interruption = trio.run(work)
    except* KeyboardInterrupt:
        interruption = Interruption(
            f"the migration was interrupted. {_RESUME}", exits.FAILED, has_begun=True
        )
    return interruption


async def migrate_store(
    run: Migration,
    buckets: Sequence[str],
    minio: MinioImport | None,
    *,
    shows_progress: bool = True,
) -> Interruption | None:
    """Migrates these buckets, or all, and fills the report. Returns None unless it ends early.

    The calls for `minio` block, so a node must not share the thread.
    """
    async with aclosing(run.source), aclosing(run.target):
        try:
            await _check_credentials(ServerSource(run.target))
            if buckets:
                await _check_credentials(run.source)
            names = buckets or await run.source.bucket_names()
            is_from_minio = minio is not None or await run.source.is_minio(names)
            if not buckets and (unlisted := await run.source.unlisted_buckets(names)):
                run.report.add(unlisted)
            used = await list_used_buckets(run, names) if run.deletes or not buckets else []
        except RemoteError as error:
            return Interruption(str(error), status_for_remote(error))
        if used and run.deletes:
            return Interruption(_IN_USE.format(", ".join(used[:EXAMPLES_KEPT])), exits.FAILED)
        run = attrs.evolve(run, is_from_minio=is_from_minio, creates_buckets=not used)
        if is_from_minio:
            report_unlike_minio(run)
        if minio is not None:  # first, because the policies of buckets may name users
            try:
                import_identities(run, minio.export, minio.state)
            except OSError as error:
                problem = describe_silence(minio.state, error)
                return Interruption(f"{problem}. {_RESUME}", exits.UNREACHABLE, has_begun=True)
        copy = partial(_migrate_buckets, run, names, are_all=not buckets)
        interruption = await _watch(run, names, copy, shows_progress=shows_progress)
        # The quotas come last, as a bucket may exceed its own.
        if minio is not None and interruption is None:
            await import_quotas(run, names, minio.state)
    return interruption


async def copy_between_stores(
    run: Migration, plan: Callable[[], Awaitable[StoreCopy]]
) -> Interruption | None:
    """Plans a backup or a restore, carries it out, and fills the report. `plan` may raise ConfigError."""
    async with aclosing(run.source), aclosing(run.target):
        try:
            copy = await plan()
        except RemoteError as error:
            return Interruption(str(error), status_for_remote(error))
        except ConfigError as error:
            return Interruption(str(error), exits.FAILED)
        return await _watch(run, copy.names, copy.run, shows_progress=True)


async def _migrate_buckets(run: Migration, names: Sequence[str], *, are_all: bool) -> None:
    for name in names:
        await migrate_bucket(run, name)
    if run.deletes and are_all:
        await report_surplus_buckets(run, names)


async def _watch(
    run: Migration,
    names: Sequence[str],
    copy: Callable[[], Awaitable[None]],
    *,
    shows_progress: bool,
) -> Interruption | None:
    """Shows the progress of copying these buckets, and takes a RemoteError for an interruption."""
    interruption = None
    async with trio.open_nursery() as nursery:
        if shows_progress:
            nursery.start_soon(show_progress, run, names)
        try:
            await copy()
        except RemoteError as error:
            problem = str(error).rstrip(".")
            advice = _RENEW if error.status and error.is_general else _RESUME
            interruption = Interruption(
                f"{problem}. {advice}", status_for_remote(error), has_begun=True
            )
        except ConfigError as error:
            interruption = Interruption(str(error), exits.FAILED, has_begun=True)
        nursery.cancel_scope.cancel()
    return interruption


def status_for_remote(error: RemoteError) -> int:
    """Returns the exit status for an error that has ended a command."""
    return exits.CONFIG if error.status else exits.UNREACHABLE


async def _check_credentials(store: MigrationSource) -> None:
    """Raises RemoteError at once for a wrong URL or key. The key need not be allowed to list the buckets."""
    try:
        await store.bucket_names()
    except RemoteError as error:
        if error.code != "AccessDenied":
            raise
