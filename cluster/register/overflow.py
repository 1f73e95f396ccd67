"""Moves the kept versions of a key to overflow registers, so that its record stays small, and drops unneeded ones.

A version that is deleted in a spill register is kept there, and returns to the record with the others. The record sheds
its kept versions when they are many or large:

    record: Overflowed.leaving, by the write that made it too long    the oldest kept versions are frozen
    overflow register: FillSpill
    record: EndOverflow                                             the record drops them

Nothing ever returns from an overflow register, so a reader of first the record and then these misses nothing.

A record that has overflow registers loses a kept version only by such a move, even if no snapshot needs it. A drive
could otherwise not tell whether the data of that version has become garbage.
"""

import msgspec
from msgspec.structs import replace

from cluster.base.clock import Ballot
from cluster.register.records import KeyState, Overflowed, Version
from cluster.register.snapshots import Keeping, list_needed, without_unneeded_attributes
from cluster.register.spill import MOST_BODY_BYTES, MOST_LEAVING, body_bytes, is_closed

MOST_KEPT = 8  # a record with more kept versions moves them out


class EndOverflow(msgspec.Struct, frozen=True, kw_only=True):
    """Drops the leaving versions from a record, unless its Overflowed has changed since the ballot `since`.

    If none are leaving, it says that all overflow registers of the key are empty, and removes the Overflowed.
    """

    since: Ballot


class Prune(msgspec.Struct, frozen=True, kw_only=True):
    """Drops the kept versions and the former attributes that no snapshot shows.

    It also drops the kept version with the ballot `lost`, whose data is damaged beyond repair.
    """

    lost: Ballot | None = None


def leaving_kept(state: KeyState) -> tuple[Version, ...]:
    """Returns the kept versions that are frozen, because they are on their way to an overflow register."""
    count = 0 if state.overflow is None else state.overflow.leaving
    return state.kept[len(state.kept) - count :]


def overflow_when_long(record: KeyState, ballot: Ballot) -> KeyState:
    """Returns a key's record, with a move of its kept versions started if they are too many or too large."""
    kept = record.kept
    is_long = len(kept) > MOST_KEPT or (len(kept) > 1 and body_bytes(kept) > MOST_BODY_BYTES)
    return _begin_overflow(record, ballot) if is_long else record


def _begin_overflow(record: KeyState, ballot: Ballot) -> KeyState:
    """Freezes as many of the oldest kept versions as fit into one register. Nothing is started during another move."""
    if leaving_kept(record):
        return record
    count = 0
    size = 0
    for version in reversed(record.kept[-MOST_LEAVING:]):
        size += body_bytes([version])
        if count and size > MOST_BODY_BYTES:
            break
        count += 1
    return replace(record, overflow=Overflowed(ballot, count))


def end_overflow(step: EndOverflow, base: KeyState, ballot: Ballot) -> KeyState | None:
    """Returns the new state, or None if another node has already taken that step."""
    overflow = base.overflow
    if overflow is None or overflow.changed != step.since:
        return None
    if not overflow.leaving:
        return replace(base, overflow=None)
    return replace(base, kept=base.kept[: -overflow.leaving], overflow=Overflowed(ballot))


def prune(mutation: Prune, base: KeyState, keeping: Keeping, ballot: Ballot) -> KeyState | None:
    """Returns the new state, or None if there is nothing to drop, or if the register is frozen by a move."""
    if is_closed(base) or leaving_kept(base):
        return None

    def trim(version: Version) -> Version:
        return (
            without_unneeded_attributes(version, keeping) if _may_trim(version, base) else version
        )

    needed = tuple(
        version
        for version in list_needed(base.kept, keeping)
        if version.version_ballot != mutation.lost
    )
    pruned = replace(base, versions=tuple(map(trim, base.versions)))
    if base.overflow is not None and len(needed) < len(base.kept):
        return _begin_overflow(pruned, ballot)
    kept = tuple(without_unneeded_attributes(version, keeping) for version in needed)
    pruned = replace(pruned, kept=kept)
    return None if pruned == base else pruned


def _may_trim(version: Version, state: KeyState) -> bool:
    """Returns False for a version that is frozen, because it is on its way to a spill register."""
    spilled = state.spilled
    return spilled is None or version.version_id is None or version.version_id >= spilled.edge
