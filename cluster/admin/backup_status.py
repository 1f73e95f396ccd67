"""Says in the status of the cluster how recent its backup is."""

from typing import Literal

from cluster.admin.api.status import BackupAge
from cluster.admin.document_reads import read_if_possible
from cluster.node.core import Core
from cluster.objects.backup_record import RunTimes, backup_document


async def read_backup_ages(core: Core) -> list[BackupAge] | None:
    """Returns an entry for each role that the store has had in a backup, or None if that cannot be read now."""
    record = await read_if_possible(core, backup_document(core.registers))
    if record is None:
        return None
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
