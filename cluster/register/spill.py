"""Spill registers, which hold a key's older versions so that its record stays small.

The cost of a write grows with the size of the record. When a record has too many versions, the older half moves to a
new register in its partition, whose name is never reused. When the remaining versions are deleted, the newest spill
register is emptied back into the record, so the record's first version is always the current one. Each move takes
several commits:

    out    record: Move.OUT, by the write that made it too long    the moving versions are frozen
           spill register: FillSpill
           record: MoveVersions to Move.NONE                       the record drops them

    back   record: MoveVersions to Move.BACK
           spill register: CloseSpill                              its versions are frozen
           record: MoveVersions to Move.DROP                       the record has them
           spill register: CloseSpill(empty=True)
           record: MoveVersions to Move.NONE

A version from another cluster may be *late*: its id is in the range of the spill registers. It is committed to the
record like any other, and that commit starts to move it out. The ranges of spill registers must not overlap, so the
register in whose range it falls is first brought back, by the steps of a move back that begin with Move.JOIN. A record
with late versions is never in Move.NONE, and takes no further ones.

Every step is idempotent, and any node that finds an unfinished move can finish it. At all times, the record alone
determines which register is authoritative for a version. The null version never moves, because a write may have to
replace it.
"""

from collections.abc import Sequence

import msgspec
from msgspec.structs import replace

from cluster.base.clock import Ballot
from cluster.base.ids import RowKey, UploadId
from cluster.register.keys import LAST_ORDER
from cluster.register.records import KeyState, Move, Spilled, Version

MOST_VERSIONS = 16  # a record with more versions spills the older ones
KEPT_VERSIONS = 8  # named versions that remain in the record after a spill
MOST_LEAVING = 256  # in one move; only an import or many failed moves make a record that long
MOST_BODY_BYTES = 1 << 20  # a record with more bytes in body rows spills early
DONE_KEPT = 16  # completed uploads that a record remembers
_NO_ROW = RowKey(b"")


class MoveVersions(msgspec.Struct, frozen=True, kw_only=True):
    """Takes the next step of a move in the record, unless the move has advanced since the ballot `since`.

    The record gains the versions in `brings` and `brings_kept`, and drops those whose ids are in `drops`.
    """

    since: Ballot
    spilled: Spilled | None
    brings: tuple[Version, ...] = ()
    brings_kept: tuple[Version, ...] = ()
    drops: frozenset[bytes] = frozenset()
    generation: int = 0  # of the register from which they are brought


class FillSpill(msgspec.Struct, frozen=True, kw_only=True):
    """Stores versions in a spill register, or kept ones in an overflow register, that has never been written.

    It has no effect after the hybrid time `until_ms`. By then the register may have been filled, emptied and purged,
    and would look new again.
    """

    versions: tuple[Version, ...] = ()
    kept: tuple[Version, ...] = ()
    generation: int = 0  # of the record
    until_ms: int


class CloseSpill(msgspec.Struct, frozen=True, kw_only=True):
    """Freezes the versions of a spill register or, with `empty`, drops the versions of a frozen one."""

    empty: bool = False


SpillMutation = MoveVersions | FillSpill | CloseSpill


def apply_spill(mutation: SpillMutation, base: KeyState, ballot: Ballot) -> KeyState | None:
    """Returns the new state, or None if the step was already taken or no longer applies."""
    spilled = base.spilled
    match mutation:
        case MoveVersions():
            return _move_versions(mutation, base, ballot)
        case FillSpill():
            is_new = not base.ring  # every write leaves an entry in the op ring
            if not is_new or ballot.hlc > mutation.until_ms:
                return None
            return KeyState(mutation.versions, kept=mutation.kept, generation=mutation.generation)
        case CloseSpill(empty=False):
            # An edge above all versions freezes them.
            if spilled is not None or not base.held:
                return None
            return replace(base, spilled=Spilled(LAST_ORDER, LAST_ORDER, ballot))
        case CloseSpill():
            if spilled is None or not base.held:
                return None
            return replace(base, versions=(), kept=())


def _move_versions(step: MoveVersions, base: KeyState, ballot: Ballot) -> KeyState | None:
    """Applies a step of a move to the key's record. Returns None if another node has already taken that step."""
    if base.spilled is None or base.spilled.changed != step.since:
        return None
    # Version 2.0.0rc1 could begin a move in which a late version takes the place of a spilled gap.
    own_orders = {version.order for version in base.versions}
    brought = [
        version for version in step.brings if not (version.is_gap and version.order in own_orders)
    ]
    versions = [
        version for version in (*base.versions, *brought) if version.order not in step.drops
    ]
    versions.sort(key=lambda version: version.order, reverse=True)
    spilled = None if step.spilled is None else replace(step.spilled, changed=ballot)
    moved = replace(
        base,
        versions=tuple(versions),
        spilled=spilled,
        kept=step.brings_kept + base.kept,
        generation=max(base.generation, step.generation),
    )
    return spill_late_version(moved, ballot)


def spill_when_long(state: KeyState, ballot: Ballot) -> KeyState:
    """Returns the state, with a move of its older versions started if the record has grown too large.

    A move is started by setting `edge` to the oldest named version that stays. Nothing is started during another move.
    """
    spilled = state.spilled
    if len(state.versions) == 1 or (spilled is not None and spilled.move is not Move.NONE):
        return state
    kept = KEPT_VERSIONS
    if body_bytes(state.versions) > MOST_BODY_BYTES:
        kept = 1  # the inline data is large, so only the newest named version stays
    elif len(state.versions) <= MOST_VERSIONS:
        return state
    named = [version.order for version in state.versions if version.version_id is not None]
    if len(named) <= kept:
        return state
    below = spilled.below if spilled is not None else bytes(16)
    return replace(state, spilled=Spilled(below, named[kept - 1], ballot, Move.OUT))


def spill_late_version(state: KeyState, ballot: Ballot, joins: RowKey = _NO_ROW) -> KeyState:
    """Returns the state, with a move started if it has late versions, whose ids belong to the spill registers.

    `joins` is the spill register that must be brought back first, if there is one. Nothing is started during another
    move.
    """
    spilled = state.spilled
    if spilled is None or spilled.move is not Move.NONE:
        return state
    if not any(has_moved(version, state) for version in state.versions):
        return state
    move = Move.JOIN if joins else Move.OUT
    return replace(state, spilled=replace(spilled, changed=ballot, move=move, row=joins))


def must_join(late: Version, spill: KeyState) -> bool:
    """Returns whether a late version is stored together with those of the register `spill`, rather than in a new one.

    `spill` is the newest spill register that begins below the late version. If it also has a newer version, the late
    one must join it, because ranges may not overlap. It also joins if it fits, so that registers do not stay small.
    """
    highest = max(version.order for version in spill.held)
    return late.order <= highest or _fit_one_register((late, *spill.held))


def _fit_one_register(versions: Sequence[Version]) -> bool:
    """Returns whether these versions are within the limits on the number and the body rows of one register."""
    return len(versions) <= MOST_VERSIONS and body_bytes(versions) <= MOST_BODY_BYTES


def body_bytes(versions: Sequence[Version]) -> int:
    """Returns the total size of the body rows of these versions."""
    return sum(version.body.size for version in versions if version.body is not None)


def leaving_versions(state: KeyState) -> tuple[Version, ...]:
    """Returns the versions that the current outward move takes from the record, newest first.

    These are the named versions below `edge`. If the move only serves late versions and they do not fit into one
    register, it takes their older half. It never takes more than the oldest MOST_LEAVING. The versions that stay behind
    are then late, so the next move takes them.
    """
    spilled = state.spilled
    assert spilled is not None
    leaving = tuple(
        version
        for version in state.versions
        if version.version_id and version.version_id < spilled.edge
    )
    is_for_late_versions = spilled.below == spilled.edge
    is_overfilled = is_for_late_versions and not _fit_one_register(leaving)
    if is_overfilled:
        leaving = leaving[len(leaving) // 2 :]
    return leaving[-MOST_LEAVING:]


def find_by_order(state: KeyState, order: bytes) -> Version | None:
    """Returns the version with this order key, if the register has it. It may be the null version."""
    return next((version for version in state.versions if version.order == order), None)


def find_by_foreign_id(state: KeyState, foreign_id: bytes) -> Version | None:
    """Returns the version with this foreign id, if the register has it. An empty id matches none."""
    if not foreign_id:
        return None
    return next((version for version in state.versions if version.foreign_id == foreign_id), None)


def has_moved(version: Version, state: KeyState, *, has_gap: bool = False) -> bool:
    """Returns whether a version that `state` lacks may be in another register, rather than deleted.

    `version` is as the preceding state had it, or with `has_gap`, as some earlier state did.
    """
    if version.ended:
        is_here = any(other.version_ballot == version.version_ballot for other in state.kept)
        return not is_here and (state.overflow is not None or is_closed(state))
    return is_spilled(version.version_id, state) or (has_gap and state.overflow is not None)


def is_closed(state: KeyState) -> bool:
    """Returns whether the state is that of a spill register whose versions are frozen, or have returned."""
    return state.spilled is not None and state.spilled.below == LAST_ORDER


def may_have_moved(upload: UploadId, state: KeyState) -> bool:
    """Returns whether the version created by a closed upload may be in another register."""
    if not state.has_other_registers:
        return False
    for done in state.done:
        if done.upload_id == upload:
            return state.overflow is not None or is_spilled(done.version_id, state)
    return len(state.done) == DONE_KEPT  # its completion may have been evicted from `done`


def is_spilled(version_id: bytes | None, state: KeyState) -> bool:
    """Returns whether this version id belongs to the spill registers. The null and current versions never do."""
    if not version_id or state.spilled is None:
        return False
    return version_id < state.spilled.below


def may_delete(version_id: bytes | None, state: KeyState) -> bool:
    """Returns whether a version may be deleted in this register.

    It may not if it is in or moving to another register, or if the version that would become current must first be
    moved back from a spill register.
    """
    spilled = state.spilled
    if spilled is None:
        return True
    if version_id is not None and version_id < spilled.edge:
        return False
    next_current = next(
        (version for version in state.versions if version.version_id != version_id), None
    )
    return next_current is not None and next_current.order >= spilled.edge


def may_change(version_ballot: Ballot, state: KeyState) -> bool:
    """Returns whether the version with this ballot may be modified in this register, and cannot be in another."""
    for index, version in enumerate(state.kept):
        if version.version_ballot == version_ballot:
            leaving = 0 if state.overflow is None else state.overflow.leaving
            return index < len(state.kept) - leaving and not is_closed(state)
    if state.spilled is None:
        return True
    edge = state.spilled.edge
    return any(
        version.version_ballot == version_ballot
        and (version.version_id is None or version.version_id >= edge)
        for version in state.versions
    )
