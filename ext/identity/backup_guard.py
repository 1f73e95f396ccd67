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
        self._is_backup = False
        self._due = -math.inf

    async def is_backup(self) -> bool:
        """Reads the store's record at most every ten seconds. A store never ceases to be a backup."""
        if not self._is_backup and trio.current_time() >= self._due:
            self._due = trio.current_time() + _RECHECK_SECONDS
            if self._core.registers.layout().feature_level >= FIFTH_LEVEL:
                with trio.move_on_after(_READ_SECONDS), suppress(ClusterError):
                    record = await backup_document(self._core.registers).read()
                    self._is_backup = record.begun > 0
        return self._is_backup
