"""The command line of `storectl migrate`."""

import os
import ssl
import time
from collections.abc import Sequence
from contextlib import aclosing
from pathlib import Path
from typing import Any, TextIO

import click
import trio

from cli import exits
from cli.commands.options import JSON
from cli.exits import fail
from cli.migrate.buckets import list_bucket_names, migrate_bucket
from cli.migrate.context import Migration
from cli.migrate.output import print_report, show_progress
from cli.migrate.report import MigrationReport
from cli.output.console import paragraph, print_json
from cli.profiles import normalize_url
from cluster.base.errors import ConfigError
from s3.remote import RemoteError, RemoteS3

_READABLE = click.Path(exists=True, dir_okay=False, path_type=Path)
_WRITTEN = click.File("w", encoding="utf-8", lazy=False)
_RESUME = "Run the same command again to continue."


@click.command("migrate")
@click.argument("source")
@click.argument("target")
@click.argument("buckets", nargs=-1, metavar="[BUCKET]...")
@click.option(
    "--source-access-key",
    envvar="STORECTL_SOURCE_ACCESS_KEY",
    metavar="ID",
    required=True,
    help="An access key that may read everything in SOURCE (or STORECTL_SOURCE_ACCESS_KEY).",
)
@click.option(
    "--source-secret-file",
    type=_READABLE,
    help="A file with its secret key (or the secret key in STORECTL_SOURCE_SECRET_KEY).",
)
@click.option(
    "--access-key",
    envvar="STORECTL_ACCESS_KEY",
    metavar="ID",
    required=True,
    help="An access key for TARGET (or STORECTL_ACCESS_KEY). Its account will own the buckets.",
)
@click.option(
    "--secret-file",
    type=_READABLE,
    help="A file with its secret key (or the secret key in STORECTL_SECRET_KEY).",
)
@click.option(
    "--trust",
    type=_READABLE,
    multiple=True,
    help="A PEM file with certificate authorities to trust, besides those of the system.",
)
@click.option(
    "--parallel",
    type=click.IntRange(1, 256),
    default=16,
    show_default=True,
    help="The number of transfers at once.",
)
@click.option(
    "--delete",
    "deletes",
    is_flag=True,
    help="Delete the versions and settings that only TARGET has. Never use this after the cut-over.",
)
@click.option(
    "--quick",
    "is_quick",
    is_flag=True,
    help="Do not look for changed tags, retention and legal holds of versions that were copied before.",
)
@click.option(
    "--verify",
    "verifies",
    is_flag=True,
    help="Also read every version from both sides, and compare their SHA-256.",
)
@click.option(
    "--dry-run", "is_dry_run", is_flag=True, help="Change nothing, and report what is left."
)
@click.option("--report", "findings", type=_WRITTEN, help="Write every finding as a line of JSON.")
@click.option(
    "--version-ids",
    type=_WRITTEN,
    help="Write the bucket, key, old id and new id of every version as CSV.",
)
@JSON
def migrate_command(
    source: str,
    target: str,
    buckets: Sequence[str],
    source_access_key: str,
    source_secret_file: Path | None,
    access_key: str,
    secret_file: Path | None,
    trust: Sequence[Path],
    findings: TextIO | None,
    version_ids: TextIO | None,
    as_json: bool,
    **options: Any,
) -> None:
    """Copy buckets from another S3 server into this store, with all versions and settings.

    SOURCE is the URL of the other server, and TARGET that of the S3 port of any node. Without BUCKET, all buckets are
    copied. Versions and delete markers keep their order, times, ETags, metadata, tags, retention and legal holds, but
    get new ids. All data is verified before it becomes visible. SOURCE is only read.

    Run the command again to resume it, or to catch up with SOURCE. It ends with a report, and exits with status 1 if
    something was not carried over.
    """
    tls = _tls_context(trust)
    source_secret = _secret(
        source_secret_file, "--source-secret-file", "STORECTL_SOURCE_SECRET_KEY"
    )
    secret = _secret(secret_file, "--secret-file", "STORECTL_SECRET_KEY")
    run = Migration(
        source=RemoteS3(_url(source), source_access_key, source_secret, _now, tls=tls),
        target=RemoteS3(_url(target), access_key, secret, _now, tls=tls),
        report=MigrationReport(findings, version_ids),
        **options,
    )
    if run.source.url == run.target.url:
        fail("SOURCE and TARGET are the same server", exits.USAGE)
    interruption = _run_to_end(run, buckets)
    is_complete = run.report.is_complete and interruption is None
    if as_json:
        groups = list(run.report.groups.values())
        print_json({"is_complete": is_complete, "counts": run.report.counts, "findings": groups})
    else:
        print_report(run.report, is_dry_run=run.is_dry_run)
        if is_complete and not run.is_dry_run:
            paragraph("Everything was carried over.")
    if interruption is not None:
        fail(*interruption)
    raise SystemExit(exits.OK if is_complete else exits.FAILED)


def _run_to_end(run: Migration, buckets: Sequence[str]) -> tuple[str, int] | None:
    """Runs a migration. Returns a message and an exit status if it ends early."""
    interruption = None
    try:
        interruption = trio.run(_migrate, run, buckets)
    except* KeyboardInterrupt:
        interruption = f"the migration was interrupted. {_RESUME}", exits.FAILED
    return interruption


async def _migrate(run: Migration, buckets: Sequence[str]) -> tuple[str, int] | None:
    async with aclosing(run.source), aclosing(run.target):
        try:
            await _check_credentials(run.target)
            if buckets:
                await _check_credentials(run.source)
            names = buckets or await list_bucket_names(run.source)
        except RemoteError as error:
            fail(str(error), exits.CONFIG if error.status else exits.UNREACHABLE)
        interruption = None
        async with trio.open_nursery() as nursery:
            nursery.start_soon(show_progress, run, names)
            try:
                for name in names:
                    await migrate_bucket(run, name)
            except RemoteError as error:
                interruption = f"{error}. {_RESUME}", exits.UNREACHABLE
            nursery.cancel_scope.cancel()
    return interruption


async def _check_credentials(server: RemoteS3) -> None:
    """Raises RemoteError at once for a wrong URL or key. The key need not be allowed to list the buckets."""
    try:
        await list_bucket_names(server)
    except RemoteError as error:
        if error.code != "AccessDenied":
            raise


def _url(text: str) -> str:
    try:
        return normalize_url(text)
    except ConfigError as error:
        fail(f"{text}: {error}", exits.USAGE)


def _secret(path: Path | None, flag: str, variable: str) -> str:
    secret = path.read_text(errors="replace").strip() if path else os.environ.get(variable)
    if not secret:
        fail(f"give the secret key by {flag} FILE or {variable}", exits.USAGE)
    return secret


def _tls_context(authorities: Sequence[Path]) -> ssl.SSLContext:
    context = ssl.create_default_context()
    for path in authorities:
        try:
            context.load_verify_locations(path)
        except OSError as error:
            fail(f"{path} has no certificate in PEM format: {error}", exits.CONFIG)
    return context


def _now() -> float:
    return time.time()  # noqa: TID251 - the real clock enters here
