"""Finds the versions of one key on the drives of a stopped store, in whichever registers they are. All I/O blocks."""

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from operator import attrgetter
from typing import NamedTuple

from cluster.offline.registers import FoundRegister, OfflineRegisters
from cluster.register.keys import overflows_of, spill_oldest, spills_from
from cluster.register.records import KeyState, Version
from cluster.register.snapshots import list_shown


class FoundVersion(NamedTuple):
    """A version, and the register that holds it."""

    register: FoundRegister
    version: Version


def list_present(record: FoundRegister, registers: OfflineRegisters) -> Iterator[FoundVersion]:
    """Yields the versions that a key has, newest first."""
    return _list_selected(record, registers, attrgetter("versions"))


def list_offline_held(record: FoundRegister, registers: OfflineRegisters) -> Iterator[FoundVersion]:
    """Yields the versions that a key has, and those that only snapshots show."""
    return _list_selected(record, registers, attrgetter("held"))


def list_in_snapshot(
    record: FoundRegister, registers: OfflineRegisters, generation: int
) -> Iterator[FoundVersion]:
    """Yields the versions of a key as a snapshot shows them, in no particular order."""
    return _list_selected(record, registers, partial(list_shown, snapshot=generation))


def _list_selected(
    record: FoundRegister,
    registers: OfflineRegisters,
    select: Callable[[KeyState], Iterable[Version]],
) -> Iterator[FoundVersion]:
    """Of two copies of a version that is being moved, it yields the one in the record."""
    in_record = set()
    for version in select(record.state):
        in_record.add(version.order)
        yield FoundVersion(record, version)
    for register in _list_other_registers(record, registers):
        for version in select(register.state):
            if version.order not in in_record:
                yield FoundVersion(register, version)


def _list_other_registers(
    record: FoundRegister, registers: OfflineRegisters
) -> Iterator[FoundRegister]:
    """Yields the spill registers and the overflow registers of a key, by the rules of cluster.objects.spill."""
    spilled = record.state.spilled
    if spilled is not None:
        for spill in registers.scan(*spills_from(record.row, spilled.below)):
            # The record itself has the versions of a spill register that is being filled or emptied.
            if spill_oldest(spill.row) < spilled.below:
                yield spill
    if record.state.overflow is not None:
        yield from registers.scan(*overflows_of(record.row))
