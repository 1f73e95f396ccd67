"""Decides whether `migrate --whole-store` makes a backup, or restores one into a new store."""

import shlex

import attrs

from cli.migrate.context import Migration
from cli.migrate.run import StoreCopy
from cli.migrate.store.backup import is_backup, plan_backup
from cli.migrate.store.client import read_sides
from cli.migrate.store.restore import plan_whole_restore
from cli.migrate.store.runs import Retention
from cluster.base.errors import ConfigError
from s3.remote import RemoteS3


async def plan_whole_copy(
    run: Migration, server: RemoteS3, retention: Retention, *, skips_connections: bool
) -> StoreCopy:
    """Changes neither store. `server` is that of `run.source`. Raises ConfigError or RemoteError."""
    source, target = await read_sides(server, run.target)
    if not is_backup(source):
        return await plan_backup(
            run, source, target, retention, skips_connections=skips_connections
        )
    restore = attrs.evolve(run, deletes=False, accepts_source=False)
    try:
        return await plan_whole_restore(restore, source, target, None)
    except ConfigError as error:
        command = shlex.join(["storectl", "restore", server.url, run.target.url, "BUCKET"])
        raise ConfigError(
            f"{error}. SOURCE is a backup, so check the order of the two. To restore from it, use the keys of the job "
            f"as they are, and run: {command}"
        ) from None
