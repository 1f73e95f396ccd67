"""Deletes the encryption keys whose waiting period has ended."""

from collections.abc import Callable
from contextlib import suppress

import msgspec
import trio

from cluster.base.errors import UnavailableError
from cluster.layout.levels import SECOND_LEVEL
from cluster.node.core import Core

_POLL_SECONDS = 600.0


class EncryptionKeyDeleted(msgspec.Struct, frozen=True):
    """Event: an encryption key was deleted as scheduled. Its objects can never be read again."""

    name: str


async def delete_due_keys(core: Core, is_assigned: Callable[[int], bool]) -> None:
    """Runs until cancelled. Like an expiry of objects, a deletion needs a trusted clock, and can be paused."""
    while True:
        await trio.sleep(_POLL_SECONDS)
        await core.wait_until_expiry_runs()
        if core.layout.feature_level >= SECOND_LEVEL and is_assigned(0) and not core.clock_doubt():
            with suppress(UnavailableError):
                for name in await core.key_encryption_keys.delete_due(core.runtime.wall_ms()):
                    core.runtime.emit(EncryptionKeyDeleted(name))
