"""Deletes the encryption keys whose waiting period has ended."""

from collections.abc import Callable

import msgspec
import trio

from cluster.access.key_encryption_keys import MAX_DELETION_DAYS
from cluster.node.core import Core

_POLL_SECONDS = 600.0
_LONGEST_PERIOD_MS = MAX_DELETION_DAYS * 86_400_000


class EncryptionKeyDeleted(msgspec.Struct, frozen=True):
    """Event: an encryption key was deleted as scheduled. Its objects can never be read again."""

    name: str


class KeyDeletion:
    """The deletion of keys, which falls to the one node for which `is_assigned(0)` is true."""

    def __init__(self, core: Core, is_assigned: Callable[[int], bool]) -> None:
        self._core = core
        self._is_assigned = is_assigned
        self._searched_at = trio.current_time()

    async def step(self) -> None:
        """Deletes the keys that are due, at most every ten minutes. Raises UnavailableError.

        Like an expiry of objects, a deletion allows for a wrong clock, and can be paused.
        """
        core = self._core
        if core.is_expiry_paused or trio.current_time() < self._searched_at + _POLL_SECONDS:
            return
        self._searched_at = trio.current_time()
        now_ms = _find_waited_date_ms(core)
        if now_ms is not None and self._is_assigned(0):
            for name in await core.key_encryption_keys.delete_due(now_ms):
                core.runtime.emit(EncryptionKeyDeleted(name))


def _find_waited_date_ms(core: Core) -> int | None:
    """Returns the date up to which waiting periods have really passed, or None if the clock cannot tell.

    A period may have begun while the clock was behind, so the time that a recent correction has skipped does not count,
    even if the correction is trusted.
    """
    wall_ms = core.runtime.wall_ms()
    earliest_ms = core.clock_verdict().earliest_ms(wall_ms)
    if earliest_ms is None:
        return None
    skipped_ms = core.clock_watch.history().skipped_ms(wall_ms - _LONGEST_PERIOD_MS)
    return min(earliest_ms, wall_ms - skipped_ms)
