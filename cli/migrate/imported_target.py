"""Refuses a migration that would merge two histories, because its target has imported MinIO in place (ADR 117).

Whatever such a target lacks may have been deleted there on purpose, and a migration would bring it back. The kind of
the source does not matter, because any store may hold a copy of MinIO's data.
"""

from collections.abc import Sequence
from contextlib import aclosing
from functools import partial

import msgspec
import trio

from cli import exits
from cli.exits import fail
from cli.migrate.report import EXAMPLES_KEPT
from cli.migrate.source import MigrationSource
from cluster.base.errors import ConfigError
from s3.objects.imports import IMPORT_STATUS, MAY_IMPORT, NOTHING_IMPORTED, ImportStatus
from s3.remote import RemoteError, RemoteRequest, RemoteS3, with_retries

_UNKNOWN = "nothing was copied, because TARGET does not say whether it has imported MinIO in place"
_NO_STORECTL = (
    "nothing was copied, because TARGET must be a store that runs this version of storectl. For a copy on another S3 "
    "server, use restic or rclone"
)
_WAYS_OUT = (
    "Copy the objects that you need with an S3 client, such as `mc mirror`, and repeat changes to users and keys with "
    "`mc admin`. Other buckets can be migrated if you name them, and leave out --iam-export. To keep the state of "
    "SOURCE instead of that of TARGET, migrate it into a new store"
)


def refuse_merge(
    source: MigrationSource, target: RemoteS3, buckets: Sequence[str], *, has_identities: bool
) -> None:
    """Ends the command unless the target confirms that it has imported nothing that the migration would change.

    An empty `buckets` stands for all buckets of the source.
    """
    try:
        imported = trio.run(_find_imported_buckets, source, target, buckets)
    except RemoteError as error:
        fail(str(error), exits.CONFIG if error.status else exits.UNREACHABLE)
    except ConfigError as error:
        fail(str(error), exits.CONFIG)
    if imported is None:
        return
    subjects = ["the identities"] if has_identities else []
    subjects += [f"the bucket {name}" for name in imported[:EXAMPLES_KEPT]]
    if len(imported) > EXAMPLES_KEPT:
        subjects.append(f"and {len(imported) - EXAMPLES_KEPT} more")
    if subjects:
        fail(
            "nothing was copied, because TARGET has imported these from MinIO in place, and a migration would undo "
            f"what has changed there since: {', '.join(subjects)}. {_WAYS_OUT}",
            exits.CONFIG,
        )


async def _find_imported_buckets(
    source: MigrationSource, target: RemoteS3, buckets: Sequence[str]
) -> list[str] | None:
    """Returns those buckets that the target has imported, or None if it has not imported MinIO at all."""
    async with aclosing(source), aclosing(target):
        if await read_import_status(target, bucket="") is None:
            return None
        imported = []
        for name in buckets or await source.bucket_names():
            status = await with_retries(partial(read_import_status, target, name))
            if status is not None and status.is_bucket_imported:
                imported.append(name)
        return imported


async def read_import_status(target: RemoteS3, bucket: str) -> ImportStatus | None:
    """Returns None if the target has no status. Raises ConfigError if it does not tell, and RemoteError."""
    try:
        _, body = await target.call(RemoteRequest("GET", query={IMPORT_STATUS: bucket}))
    except RemoteError as error:
        if error.code == NOTHING_IMPORTED:
            return None
        if error.code == "AccessDenied":
            raise ConfigError(
                f"{_UNKNOWN}. Use an access key whose own policies allow {MAY_IMPORT}, such as that of the root user"
            ) from error
        raise
    try:
        return msgspec.json.decode(body, type=ImportStatus)
    except msgspec.MsgspecError as error:  # other servers list their buckets
        raise ConfigError(_NO_STORECTL) from error
