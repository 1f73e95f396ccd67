"""A record holds the newest versions of a key. Older ones lie in spill registers, a few in each. Pure.

A write costs as much as its record is long. So when a record has many versions, the older half moves to a new register
of the same set, which nothing else ever uses. When the versions that stayed are deleted, the newest spill register is
emptied back into the record: its first version is always the current one. Both moves take several commits:

    out    record: Move.OUT, by the write that made it too long    the moving versions cannot be changed from now on
           spill register: FillSpill
           record: MoveVersions to Move.NONE                       the record drops them
    back   record: MoveVersions to Move.BACK
           spill register: CloseSpill                              its versions cannot be changed from now on
           record: MoveVersions to Move.DROP                       the record has them
           spill register: CloseSpill(empty=True)
           record: MoveVersions to Move.NONE

Every step can be repeated, and anybody who meets an unfinished move can finish it. At each moment the record alone
tells which register decides on a version. The null version never moves: a write may have to replace it.
"""

from typing import TypeAlias

import msgspec
from msgspec.structs import replace

from cluster.base.clock import BALLOT_ZERO, MAX_LOGICAL, MAX_PROPOSER, Ballot
from cluster.base.ids import UploadId
from cluster.base.wire import MAX_HLC
from cluster.register.records import KeyState, Move, Spilled, Version

MOST_VERSIONS = 16  # of a record, before the older ones move
KEPT_VERSIONS = 8  # that stay
MOST_BODY_BYTES = 1 << 20  # of a record: long part lists make it costly with fewer versions
DONE_KEPT = 16  # completed uploads that a record remembers
_CLOSED = Ballot(MAX_HLC, MAX_LOGICAL, MAX_PROPOSER)


class MoveVersions(msgspec.Struct, frozen=True, kw_only=True):
    """Take the next step of a move in the record, if nobody has done so since the ballot `since`.

    The record gets the versions that the step `brings`, and drops what `spilled` says to be elsewhere.
    """

    since: Ballot
    spilled: Spilled | None
    brings: tuple[Version, ...] = ()


class FillSpill(msgspec.Struct, frozen=True, kw_only=True):
    """Put versions into a new spill register, once.

    After `until_ms` it may be too late: its versions may have been deleted, and the register purged.
    """

    versions: tuple[Version, ...]
    until_ms: int


class CloseSpill(msgspec.Struct, frozen=True, kw_only=True):
    """Let nobody change the versions of a spill register any more; then, with `empty`, drop them."""

    empty: bool = False


SpillMutation: TypeAlias = MoveVersions | FillSpill | CloseSpill


def apply_spill(mutation: SpillMutation, base: KeyState, ballot: Ballot) -> KeyState | None:
    """Make the new state; None: the step was taken before, or is not to be taken."""
    spilled = base.spilled
    match mutation:
        case MoveVersions():
            if spilled is None or spilled.changed != mutation.since:
                return None
            after = mutation.spilled and replace(mutation.spilled, changed=ballot)
            merged = sorted((*base.versions, *mutation.brings), key=lambda v: v.stamp, reverse=True)
            moved = replace(base, versions=(), spilled=after)
            return replace(moved, versions=tuple(v for v in merged if not has_moved(v, moved)))
        case FillSpill(versions=versions, until_ms=until_ms):
            is_new = not base.ring  # every write leaves an entry there
            return KeyState(versions=versions) if is_new and ballot.hlc <= until_ms else None
        case CloseSpill(empty=False):
            if spilled is not None or not base.versions:
                return None
            return replace(base, spilled=Spilled(_CLOSED, _CLOSED, ballot))
        case CloseSpill():
            return replace(base, versions=()) if spilled is not None and base.versions else None


def spill_when_long(state: KeyState, ballot: Ballot) -> KeyState:
    """Begin to move the older versions of a record out, if it has too many."""
    spilled = state.spilled
    if len(state.versions) == 1 or (spilled is not None and spilled.move is not Move.NONE):
        return state
    kept = KEPT_VERSIONS
    if sum(v.body.size for v in state.versions if v.body is not None) > MOST_BODY_BYTES:
        kept = 1
    elif len(state.versions) <= MOST_VERSIONS:
        return state
    named = [v.stamp for v in state.versions if v.version_id is not None]
    if len(named) <= kept:
        return state
    below = spilled.below if spilled is not None else BALLOT_ZERO
    return replace(state, spilled=Spilled(below, named[kept - 1], ballot, Move.OUT))


def leaving_versions(state: KeyState) -> tuple[Version, ...]:
    """The versions that a move out takes from a record."""
    spilled = state.spilled
    assert spilled is not None
    return tuple(v for v in state.versions if v.version_id is not None and v.stamp < spilled.edge)


def has_moved(version: Version, state: KeyState) -> bool:
    """Whether a version that this state lacks may be in another register, and was not simply deleted."""
    spilled = state.spilled
    return spilled is not None and version.version_id is not None and version.stamp < spilled.below


def may_have_moved(upload: UploadId, state: KeyState) -> bool:
    """Whether the version of an upload that is not open may be in a spill register."""
    if state.spilled is None:
        return False
    for done in state.done:
        if done.upload_id == upload:
            return done.stamp < state.spilled.below
    return len(state.done) == DONE_KEPT  # it may have been completed, and forgotten


def is_spilled(version_id: bytes | None, state: KeyState) -> bool:
    """Whether spill registers decide on the version with this id. The null version, and the current one, are here."""
    if not version_id or state.spilled is None:
        return False
    return version_id < state.spilled.below.pack()


def may_delete(version_id: bytes | None, state: KeyState) -> bool:
    """Whether a version may be deleted in this register.

    It may not where another register decides on it, or will soon, and where the next version must be fetched first.
    """
    spilled = state.spilled
    if spilled is None:
        return True
    if version_id is not None and version_id < spilled.edge.pack():
        return False
    left = next((v for v in state.versions if v.version_id != version_id), None)
    return left is not None and left.stamp >= spilled.edge


def may_change(stamp: Ballot, state: KeyState) -> bool:
    """Whether the attributes of a version may be changed in this register."""
    if state.spilled is None or stamp >= state.spilled.edge:
        return True
    return any(v.stamp == stamp and v.version_id is None for v in state.versions)
