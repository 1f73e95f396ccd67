"""Finds the versions that a snapshot shows of one key, in its record and in its other registers."""

import heapq
from collections.abc import Iterable

import attrs
import msgspec

from cluster.base.errors import UnavailableError
from cluster.metadata.register_client import RegisterClient, RegisterRef
from cluster.objects.model import NULL_VERSION
from cluster.objects.spill.aliases import read_version_aliases
from cluster.objects.spill.overflow import Overflows, list_held, read_page
from cluster.register.keys import LAST_ORDER, spill_oldest, spills_from
from cluster.register.records import KeyState, Version
from cluster.register.snapshots import list_shown
from cluster.register.version_ids import ORDER_BYTES, foreign_id_of, is_unresolved

_MAX_TRIES = 16  # retries are needed if other requests move versions of the same key
_MOST_ROWS = 256  # of spill registers in one scan


class Shown(msgspec.Struct, frozen=True):
    """A version as a snapshot shows it, and the register that holds it."""

    ref: RegisterRef
    version: Version


async def find_held(
    registers: RegisterClient, ref: RegisterRef, state: KeyState, version_id: bytes
) -> list[tuple[RegisterRef, Version]]:
    """Like `list_held`, for an id that a client has named. `state` was read from the key's record `ref`."""
    stored_ids = [version_id]
    if is_unresolved(version_id):
        stored_ids = await _resolve(registers, ref, state, foreign_id_of(version_id))
    return [
        held
        for stored_id in dict.fromkeys(stored_ids)
        for held in await list_held(registers, ref, stored_id or None)
    ]


async def _resolve(
    registers: RegisterClient, ref: RegisterRef, record: KeyState, foreign_id: bytes
) -> list[bytes]:
    """Returns the ids under which a version with this foreign id may be stored."""

    def list_ids(state: KeyState) -> list[bytes]:
        return [held.order + foreign_id for held in state.held if held.foreign_id == foreign_id]

    stored_ids = list_ids(record)
    async for _, state in Overflows(registers, ref, record):
        stored_ids += list_ids(state)
    if record.spilled is not None:
        stored_ids += await read_version_aliases(registers, ref, foreign_id)
    return stored_ids


@attrs.frozen
class KeyInSnapshot:
    """The key `ref` in the snapshot of a generation. `state` was read from its record. Methods raise ClusterError."""

    _registers: RegisterClient
    _ref: RegisterRef
    _state: KeyState
    _generation: int

    async def find(self, version_id: bytes | None) -> Shown | None:
        """Returns the version with an id that a client has named, or the current one for None."""
        if version_id is None:
            return next(iter(await self.list_versions(None, 1)), None)
        for ref, version in await find_held(self._registers, self._ref, self._state, version_id):
            for shown in self._list_shown(ref, KeyState(kept=(version,))):
                return shown
        return None

    async def list_versions(self, behind: bytes | None, count: int) -> list[Shown]:
        """Returns up to `count` versions after the position `behind`, newest first. See VersionPosition."""
        position = LAST_ORDER
        if behind is not None and (behind == NULL_VERSION or is_unresolved(behind)):
            if (named := await self.find(behind)) is not None:
                position = named.version.order
        elif behind is not None:
            position = behind[:ORDER_BYTES]
        state = self._state
        for _ in range(_MAX_TRIES):
            newest = _Newest(position, count)
            newest.add(self._list_shown(self._ref, state))
            async for ref, overflow in Overflows(self._registers, self._ref, state):
                newest.add(self._list_shown(ref, overflow))
            if state.spilled is None or newest.is_complete_down_to(state.spilled.below):
                return newest.found
            await self._add_spills(newest, state.spilled.below)
            again = (await self._registers.read(self._ref)).state
            if again.spilled == state.spilled:
                return newest.found
            state = again
        raise UnavailableError("the versions of the key move faster than they can be listed")

    async def _add_spills(self, newest: _Newest, below: bytes) -> None:
        """Reads the spill registers that hold the versions under `below`, newest first, until enough are found."""
        start, stop = spills_from(self._ref.row, min(below, newest.position))
        limit = 1
        while True:
            page, following = await read_page(self._registers, self._ref, start, stop, limit)
            for ref, state in page:
                oldest = spill_oldest(ref.row)
                if oldest >= below:
                    continue  # it is being filled or emptied, and the record has its versions
                newest.add(self._list_shown(ref, state))
                if newest.is_complete_down_to(oldest):
                    return
            if following is None:
                return
            start = following
            limit = min(8 * limit, _MOST_ROWS)

    def _list_shown(self, ref: RegisterRef, state: KeyState) -> list[Shown]:
        return [Shown(ref, version) for version in list_shown(state, self._generation)]


@attrs.define
class _Newest:
    """Collects the `count` newest versions whose order keys are below `position`."""

    position: bytes
    count: int
    found: list[Shown] = attrs.field(factory=list)

    def add(self, more: Iterable[Shown]) -> None:
        """Takes the versions of a register. Of two copies during a move, the earlier one stays."""
        wanted = [shown for shown in more if shown.version.order < self.position]
        if wanted:
            by_order = {shown.version.order: shown for shown in (*wanted, *self.found)}
            self.found = [by_order[order] for order in heapq.nlargest(self.count, by_order)]

    def is_complete_down_to(self, order: bytes) -> bool:
        """Returns whether no version below this order key can be among the newest."""
        return len(self.found) == self.count and self.found[-1].version.order >= order
