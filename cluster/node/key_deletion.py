"""Deletes the encryption keys whose waiting period has ended."""

from collections.abc import Callable
from contextlib import suppress

import msgspec
import trio

from cluster.access.key_encryption_keys import MAX_DELETION_DAYS
from cluster.base.errors import UnavailableError
from cluster.node.core import Core

_POLL_SECONDS = 600.0
_LONGEST_PERIOD_MS = MAX_DELETION_DAYS * 86_400_000


class EncryptionKeyDeleted(msgspec.Struct, frozen=True):
    """Event: an encryption key was deleted as scheduled. Its objects can never be read again."""

    name: str


async def delete_due_keys(core: Core, is_responsible: Callable[[], bool]) -> None:
    """Deletes the keys that are due, every ten minutes in which this node `is_responsible`. Runs until cancelled.

    Like an expiry of objects, a deletion allows for a wrong clock, and can be paused.
    """
    while True:
        await trio.sleep(_POLL_SECONDS)
        await core.wait_until_expiry_runs()
        now_ms = _find_waited_date_ms(core)
        if now_ms is None or not is_responsible():
            continue
        with suppress(UnavailableError):  # the next round tries again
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
