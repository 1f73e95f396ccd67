"""Tells whether this store is a backup, whose users and keys are only copies, and must do nothing here (ADR 121)."""

import math
from contextlib import suppress

import trio

from cluster.base.errors import ClusterError
from cluster.layout.levels import FIFTH_LEVEL
from cluster.node.coordinator import Coordinator
from cluster.objects.backup_record import backup_document

_RECHECK_SECONDS = 10.0
_READ_SECONDS = 1.0


class BackupGuard:
    """The answer may be late by some seconds after the first run has begun. Its buckets are closed from the start."""

    def __init__(self, core: Coordinator) -> None:
        self._core = core
        self._is_backup: bool | None = None  # until the first answer
        self._due = -math.inf

    async def is_backup(self) -> bool:
        """Reads the store's record every ten seconds, and keeps the last answer if that fails.

        Raises ClusterError as long as there has been no answer. A store never ceases to be a backup.
        """
        if self._is_backup is None:
            await self._read()
        elif not self._is_backup and trio.current_time() >= self._due:
            with trio.move_on_after(_READ_SECONDS), suppress(ClusterError):
                await self._read()
            self._due = trio.current_time() + _RECHECK_SECONDS
        return bool(self._is_backup)

    async def _read(self) -> None:
        has_begun = False
        if self._core.registers.layout().feature_level >= FIFTH_LEVEL:
            record = await backup_document(self._core.registers).read()
            has_begun = record.begun > 0
        self._is_backup = self._is_backup or has_begun
        self._due = trio.current_time() + _RECHECK_SECONDS
