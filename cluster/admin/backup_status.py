"""Says in the status of the cluster how recent its backup is."""

from contextlib import suppress
from typing import Literal

import trio

from cluster.admin.api.status import BackupAge
from cluster.base.errors import ClusterError
from cluster.node.core import Core
from cluster.objects.backup_record import RunTimes, backup_document

_READ_SECONDS = 3.0


async def read_backup_ages(core: Core) -> list[BackupAge] | None:
    """Returns an entry for each role that the store has had in a backup, or None if that cannot be read now."""
    if core.describe_lost_quorum():
        return None
    with trio.move_on_after(_READ_SECONDS), suppress(ClusterError):
        record = await backup_document(core.registers).read()
        now_ms = core.runtime.wall_ms()
        roles: dict[Literal["source", "backup"], RunTimes] = {
            "source": record.as_source,
            "backup": record.as_backup,
        }
        return [
            BackupAge(
                role=role,
                complete_ms=times.complete_ms or None,
                age_seconds=max(0, now_ms - (times.complete_ms or times.first_ms)) / 1000,
            )
            for role, times in roles.items()
            if times.first_ms
        ]
    return None
