"""Decides whether the master key would outlive the state directory. If not, no object may be encrypted."""

from collections.abc import Awaitable, Callable, Collection
from functools import partial
from pathlib import Path

import attrs

from cluster.base.errors import ConfigError
from cluster.base.presence import resolve
from cluster.base.runtime import Runtime
from cluster.engine.local.file_system.mount_table import find_mount, read_mounts
from cluster.layout.document import Layout
from cluster.state.backup import has_backup_of
from cluster.state.directory import DEFAULT_DRIVE, DEFAULT_STATE, StateDirectory
from cluster.state.key_shares import choose_threshold
from cluster.state.locations import DriveLocation, only_directories
from cluster.state.secrets import Vault


@attrs.define(eq=False)
class KeyCustody:
    """The check that precedes the use of the master key for a new object. It works in any process of a node."""

    _state: StateDirectory
    _layout: Callable[[], Layout]
    _vault: Vault
    _runtime: Runtime
    _has_secrets: Callable[[], Awaitable[bool]]  # see KeyEncryptionKeys.has_secrets
    # The master key and the epoch for which the check has passed.
    _passed: tuple[bytes, int] | None = attrs.field(default=None, init=False, repr=False)

    async def is_key_safe(self) -> bool:
        """Returns whether objects that outlive this state directory could still be decrypted.

        Raises SealedError before the master key is loaded, and UnavailableError.
        """
        layout = self._layout()
        if len(layout.members) > 1:
            return True  # each member has the key
        key = self._vault.key
        if self._passed != (key, layout.epoch):
            inspect = partial(self._inspect, key, layout.k, has_secrets=await self._has_secrets())
            if not await self._runtime.offload(inspect):
                return False
            self._passed = key, layout.epoch
        return True

    def _inspect(self, key: bytes, data_shards: int, *, has_secrets: bool) -> bool:
        """Does the check of a single node. Blocking."""
        state = self._state
        try:
            if state.has_key_server or has_backup_of(state, key):
                return True
            record = state.read_record()
            if record is None:
                return False
            # A full disk may have kept the start from setting `needs_key_backup`.
            if has_secrets and not record.needs_key_backup:
                return True
            return do_drives_keep_key(record.drives.values(), state.path, data_shards)
        except ConfigError, OSError:
            return False


def do_drives_keep_key(drives: Collection[DriveLocation], state: Path, data_shards: int) -> bool:
    """Returns whether the drives that would outlive a state directory have enough shares of the key, or are none.

    Blocking. Raises OSError.
    """
    apart = [drive for drive in drives if not _is_stored_with(drive, state)]
    return not apart or len(only_directories(apart)) >= choose_threshold(data_shards)


def _is_stored_with(drive: DriveLocation, state: Path) -> bool:
    """Returns whether a drive and the state directory are in one directory of `node start DIR...`, on one mount."""
    # A link or a mount may lead either of the two to another disk. Other drives are not touched, as they may hang.
    if _is_beside(drive, state):
        drive = resolve(state.with_name(DEFAULT_DRIVE))
    state = resolve(state)
    if not _is_beside(drive, state):
        return False
    mounts = read_mounts()
    return find_mount(mounts, state.with_name(DEFAULT_DRIVE)) == find_mount(mounts, state)


def _is_beside(drive: DriveLocation, state: Path) -> bool:
    return state.name == DEFAULT_STATE and drive == state.with_name(DEFAULT_DRIVE)
