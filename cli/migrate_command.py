"""The command line of `storectl migrate`.

The command opens the source, which is an S3 server or the volume of a stopped MinIO, and hands it to `cli.migrate`.
"""

import os
import shlex
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Any, TextIO

import click

from cli import exits
from cli.client import call_node
from cli.commands.options import JSON, NAMED_STATE
from cli.exits import exit_on_error, fail
from cli.profiles import normalize_url
from cluster.admin.api.iam import ListPolicies
from cluster.base.errors import ConfigError
from cluster.base.presence import is_dir, is_visible
from cluster.state.config import expand_directories
from cluster.state.input_files import (
    read_secret_file,
)
lazy from cli.migrate import run
lazy from cli.migrate.context import Migration
lazy from cli.migrate.imported_target import refuse_merge
lazy from cli.migrate.report import MigrationReport
lazy from cli.migrate.run import open_server
lazy from cli.migrate.server import ServerSource
lazy from cli.migrate.source import MigrationSource
lazy from cli.migrate.store.direction import plan_whole_copy
lazy from cli.migrate.store.runs import Retention
lazy from cli.minio.volume_reader.base import Volume
lazy from cli.minio.volume_reader.identities import read_identities
lazy from cli.minio.volume_reader.opening import open_volume
lazy from cli.minio.volume_reader.source import VolumeSource
lazy from s3.proxy import proxy_of_environment
lazy from s3.remote import RemoteS3

_READABLE = click.Path(exists=True, dir_okay=False, path_type=Path)
_WRITTEN = click.File("w", encoding="utf-8", lazy=False)
TRUSTED_FILES = click.option(
    "--trust",
    type=_READABLE,
    multiple=True,
    help="A PEM file with certificate authorities to trust, besides those of the system.",
)
PARALLEL = click.option(
    "--parallel",
    type=click.IntRange(1, 256),
    default=16,
    show_default=True,
    help="The number of transfers at once.",
)
REPORT = click.option(
    "--report", "findings", type=_WRITTEN, help="Write every finding as a line of JSON."
)
_KEPT_RUNS = 10
_KEPT_DAYS = 30


@click.command("migrate")
@click.argument("source")
@click.argument("target")
@click.argument("buckets", nargs=-1, metavar="[BUCKET]...")
@click.option(
    "--source-access-key",
    envvar="STORECTL_SOURCE_ACCESS_KEY",
    metavar="ID",
    default="",
    help="An access key that may read everything in SOURCE (or STORECTL_SOURCE_ACCESS_KEY). For "
    "directories, the name of MinIO's root user, if it has service accounts.",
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
@TRUSTED_FILES
@PARALLEL
@click.option(
    "--delete",
    "deletes",
    is_flag=True,
    help="Make TARGET equal to SOURCE: delete the versions and settings that only TARGET has, report such buckets, "
    "and overwrite tags, legal holds, settings and identities that differ. It is refused once clients have changed "
    "the objects in TARGET.",
)
@click.option(
    "--accept-source",
    "accepts_source",
    is_flag=True,
    help="Let SOURCE prevail although it is not the one that was copied before, as after a restore, or although "
    "clients have changed TARGET since. TARGET remembers that, so never put this into a regular job.",
)
@click.option(
    "--whole-store",
    "is_whole_store",
    is_flag=True,
    help="Back up a storectl store: the buckets of all accounts, and all identities with their secrets. TARGET keeps "
    "each run as a snapshot. This needs --delete, and the root keys of both stores.",
)
@click.option(
    "--keep-runs",
    type=click.IntRange(1, 250),
    help=f"With --whole-store, how many of the last runs stay.  [default: {_KEPT_RUNS}]",
)
@click.option(
    "--keep-days",
    type=click.IntRange(0, 400),
    help=f"With --whole-store, for how many days the first run stays, too.  [default: {_KEPT_DAYS}]",
)
@click.option(
    "--skip-connections",
    "skips_connections",
    is_flag=True,
    help="With --whole-store, do not fail for replication, notifications, access logs, tiers and LDAP, which are "
    "never copied.",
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
@REPORT
@click.option(
    "--version-ids",
    type=_WRITTEN,
    help="Write the bucket, key, old id and new id of every version as CSV. Remove one leading ' from a cell: it keeps "
    "spreadsheets from seeing a formula.",
)
@click.option(
    "--iam-export",
    type=_READABLE,
    help="The file of MinIO's `mc admin cluster iam export`. Its users, keys, groups and policies, and "
    "the quotas of the buckets, are carried over, too. This needs --state, --endpoint or --profile for TARGET.",
)
@NAMED_STATE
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
    iam_export: Path | None,
    state: Path | None,
    is_whole_store: bool,
    skips_connections: bool,
    keep_runs: int | None,
    keep_days: int | None,
    as_json: bool,
    **options: Any,
) -> None:
    """Copy buckets from another S3 server into this store, with all versions and settings.

    SOURCE is the URL of the other server, and TARGET that of the S3 port of any node. Without BUCKET, all buckets are
    copied. Versions and delete markers keep their order, times, ETags, metadata, tags, retention and legal holds. They
    get new ids, unless SOURCE is MinIO or storectl. All data is verified before it becomes visible. SOURCE is
    only read.

    For temporary credentials of SOURCE, set STORECTL_SOURCE_SESSION_TOKEN. SOURCE, but not TARGET, is reached through
    the proxy in HTTPS_PROXY or HTTP_PROXY, unless it is in NO_PROXY or has a loopback address.

    SOURCE can also be the directories of a stopped MinIO, such as /data or '/mnt/a{1...4},/mnt/b{1...4}'. Without
    BUCKET, their users, keys, groups, policies and quotas are carried over, too, which needs --state, --endpoint or
    --profile for TARGET.

    With --whole-store, the command backs up a store to a second one, from which `storectl restore` brings it back.

    If TARGET has imported MinIO in place, the command refuses to copy identities, and the buckets of that import.

    Run the command again to resume it, or to catch up with SOURCE. It ends with a report, and exits with status 1 if
    something was not carried over.
    """
    if is_whole_store:
        has_files = bool(iam_export) or _names_directories(source)
        _check_whole_store(source, target, buckets, deletes=options["deletes"], has_files=has_files)
    elif skips_connections or (keep_runs, keep_days) != (None, None):
        fail("--skip-connections, --keep-runs and --keep-days need --whole-store", exits.USAGE)
    target = parse_url(target)
    report = MigrationReport(findings, version_ids)
    volume = _open_volume(source) if _names_directories(source) else None
    store: MigrationSource
    remote = None
    if volume is None:
        remote = _open_source(source, target, source_access_key, source_secret_file, trust)
        store = ServerSource(remote)
    else:
        store = VolumeSource(volume, source_access_key)
    secret = _secret(secret_file, "--secret-file", "STORECTL_SECRET_KEY")
    server = run.open_server(target, access_key, secret, trust)
    is_whole_source = (is_whole_store or volume is not None) and not buckets
    has_identities = is_whole_source or iam_export is not None
    refuse_merge(store, server, buckets, has_identities=has_identities)
    minio = None
    if iam_export is not None:
        minio = run.open_export(iam_export, state)
    elif volume is not None and has_identities:
        call_node(state, ListPolicies())  # ends the command if the target cannot be administered
        minio = run.MinioImport(read_identities(volume, report), state)
    migration = Migration(
        source=store, target=server, report=report, is_whole_store=is_whole_store, **options
    )
    work = partial(run.migrate_store, migration, buckets, minio)
    if is_whole_store:
        assert remote is not None
        retention = Retention(
            keep_runs or _KEPT_RUNS, _KEPT_DAYS if keep_days is None else keep_days
        )
        plan = partial(
            plan_whole_copy, migration, remote, retention, skips_connections=skips_connections
        )
        work = partial(run.copy_between_stores, migration, plan)
    run.run_migration(migration, work, as_json=as_json)


def _check_whole_store(
    source: str, target: str, buckets: Sequence[str], *, deletes: bool, has_files: bool
) -> None:
    """Ends the command unless its arguments fit --whole-store."""
    if buckets:
        commands = (shlex.join(["storectl", "restore", source, target, name]) for name in buckets)
        fail(
            "--whole-store copies all buckets. To restore one, use the keys of the job as they are, and run: "
            f"{'; '.join(commands)}",
            exits.USAGE,
        )
    if not deletes:
        fail(
            "--whole-store needs --delete, because it removes what SOURCE has revoked", exits.USAGE
        )
    if has_files:
        fail("--whole-store takes two URLs, and no --iam-export", exits.USAGE)


def _names_directories(source: str) -> bool:
    """Returns whether SOURCE means directories. Otherwise it is a URL, which may lack its scheme."""
    if "://" in source:
        return False
    first = Path(source.partition(",")[0])
    return "/" in source or "{" in source or (is_visible(first) and is_dir(first))


def _open_volume(patterns: str) -> Volume:
    """Opens directories, which are separated by commas. Ends the command if they are not a usable volume."""
    try:
        return open_volume(expand_directories(tuple(patterns.split(","))))
    except ConfigError as error:
        fail(str(error), exits.CONFIG)


def _open_source(
    source: str, target_url: str, access_key: str, secret_file: Path | None, trust: Sequence[Path]
) -> RemoteS3:
    """Ends the command if the source is the target, or if its key is missing."""
    url = parse_url(source)
    if url == target_url:
        fail("SOURCE and TARGET are the same server", exits.USAGE)
    if not access_key:
        fail(
            "give the access key by --source-access-key or STORECTL_SOURCE_ACCESS_KEY", exits.USAGE
        )
    secret = _secret(secret_file, "--source-secret-file", "STORECTL_SOURCE_SECRET_KEY")
    server = open_server(url, access_key, secret, trust)
    server.session_token = os.environ.get("STORECTL_SOURCE_SESSION_TOKEN", "").strip()
    with exit_on_error():
        server.proxy = proxy_of_environment(url)
    return server


def parse_url(text: str) -> str:
    """Returns a URL in its normal form. Ends the command if the text is none."""
    try:
        return normalize_url(text)
    except ConfigError as error:
        fail(f"{text}: {error}", exits.USAGE)


def _secret(path: Path | None, flag: str, variable: str) -> str:
    with exit_on_error():
        secret = read_secret_file(path) if path else os.environ.get(variable)
    if not secret:
        fail(f"give the secret key by {flag} FILE or {variable}", exits.USAGE)
    return secret
