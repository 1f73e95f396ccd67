"""Commits new versions, of which those from another cluster are inserted at the position that they have there."""

from collections.abc import Mapping
from contextlib import suppress
from functools import partial

from msgspec.structs import replace

from cluster.base.clock import BALLOT_ZERO
from cluster.base.errors import GapKeptError, MovedError, ReplicaDeletedError, UnavailableError
from cluster.metadata.attempt import EarlyPrepare
from cluster.metadata.commit import Revise
from cluster.metadata.register_client import RegisterClient, RegisterRef
from cluster.objects.model import FillGap, Imported
from cluster.objects.spill.registers import find_foreign, find_spill, finish_move
from cluster.register.changes import Announcement
from cluster.register.mutations import (
    CompleteUpload,
    Mutation,
    Precondition,
    PutVersion,
)
from cluster.register.order import Insertion, find_inserted, place_version, was_deleted
from cluster.register.proposer import Committed
from cluster.register.records import BodyId, KeyState, Version
from cluster.register.spill import is_spilled, must_join

_MAX_TRIES = 16  # retries are needed if other requests move versions of the same key


def imported_as(version: Version, imported: Imported | None) -> Version:
    """Returns a new version with the time that it had in another store, or unchanged if it is not imported."""
    if imported is None:
        return version
    return replace(
        version, mtime_ms=imported.mtime_ms, is_imported=True, is_replica=imported.is_replica
    )


def insertion_of(imported: Imported | None) -> Insertion | None:
    """Returns the position and the id that a new version keeps, or None if it is written like any other."""
    if imported is None or not imported.is_inserted:
        return None
    return Insertion(
        order=imported.order,
        foreign_id=imported.foreign_id,
        is_null=imported.is_null,
        revives=imported.revives,
    )


async def commit_version(
    registers: RegisterClient,
    ref: RegisterRef,
    mutation: PutVersion | CompleteUpload,
    *,
    expect: tuple[Precondition, ...],
    bodies: Mapping[BodyId, bytes] | None = None,
    early: EarlyPrepare | None = None,
    revise: Revise | None = None,
    announce: Announcement | None = None,
    fill_gap: FillGap | None = None,
) -> Committed:
    """Commits a mutation that adds a version, like RegisterClient.commit.

    If the key already has the version of an insertion, the result reports no write, and describes that version.
    If it has only a gap for it, the version takes the place of that gap, with the attributes from `fill_gap`.

    Raises:
        ReplicaDeletedError: The version must stay deleted.
        GapKeptError: There is such a gap, but no `fill_gap`, or the version has another time than the gap.
    """
    commit = partial(registers.commit, expect=expect, bodies=bodies, announce=announce)
    wanted = mutation.insertion
    if wanted is None:
        return await commit(ref, mutation, early=early, revise=revise)
    placed = mutation

    def revise_insertion() -> Mutation | None:
        revised = revise and revise()
        if not isinstance(revised, PutVersion):
            return None
        version = replace(placed.version, parts=revised.version.parts)
        return replace(revised, version=version, insertion=placed.insertion)

    for _ in range(_MAX_TRIES):
        with suppress(MovedError):
            return await commit(ref, placed, early=early, revise=revise_insertion)
        early = None
        ref = ref.validated()
        state = await finish_move(registers, ref)
        insertion, holder = await _search_spills(registers, ref, state, wanted, mutation.version)
        placed = replace(mutation, insertion=insertion)
        present = find_inserted(insertion, holder)
        if present is None:
            if was_deleted(insertion, state):
                raise ReplicaDeletedError
        elif present.is_gap:
            version = _fill(present, mutation.version, fill_gap)
            insertion = await _aim_at_gap(registers, ref, state, present)
            placed = replace(mutation, version=version, insertion=insertion)
        else:
            return Committed(
                ballot=BALLOT_ZERO,
                state=holder,
                base=holder,
                wrote=False,
                version_ballot=present.version_ballot,
            )
    raise UnavailableError("the versions of the key move faster than one can be inserted")


async def _search_spills(
    registers: RegisterClient,
    ref: RegisterRef,
    state: KeyState,
    insertion: Insertion,
    version: Version,
) -> tuple[Insertion, KeyState]:
    """Returns the insertion with the result of the search, and the state of the register that may have the version."""
    if state.spilled is None or find_inserted(insertion, state) is not None:
        return insertion, state
    # Until `changed` advances, the spill registers can only lose versions.
    insertion = replace(insertion, searched=state.spilled.changed)
    if twin := await find_foreign(registers, ref, state, insertion.foreign_id):
        return insertion, twin[1]
    order = insertion.order
    if is_spilled(order, state) and (found := await find_spill(registers, ref, order)):
        spill, holder = found
        if must_join(replace(version, version_id=order), holder):
            insertion = replace(insertion, joins=spill.row)
        return insertion, holder
    return insertion, state


def _fill(gap: Version, version: Version, fill_gap: FillGap | None) -> Version:
    """Returns the version as it takes the place of a gap. Raises GapKeptError."""
    if fill_gap is None:
        raise GapKeptError(
            "This version is a gap of the import from MinIO. Only an administrator can fill it, with its data."
        )
    if version.mtime_ms // 1000 != gap.mtime_ms // 1000:
        raise GapKeptError("This version is a gap of the import from MinIO, and has another time.")
    attributes = fill_gap(gap.attributes, version.attributes)
    return replace(version, attributes=attributes, mtime_ms=gap.mtime_ms, is_replica=False)


async def _aim_at_gap(
    registers: RegisterClient, ref: RegisterRef, state: KeyState, gap: Version
) -> Insertion:
    """Returns the insertion that gives a version the id and the position of a gap."""
    insertion = Insertion(
        order=gap.order,
        foreign_id=gap.foreign_id,
        is_null=gap.version_id is None,
        revives=True,
        gap=gap,
    )
    if state.spilled is None or not is_spilled(gap.version_id, state):
        return insertion
    spill = await find_spill(registers, ref, gap.order)
    # Without `joins`, the insertion is refused, and the caller searches again.
    if spill is None:
        return insertion
    spill_ref, spill_state = spill
    if gap not in spill_state.versions:
        return insertion
    return replace(insertion, searched=state.spilled.changed, joins=spill_ref.row)


def committed_version(done: Committed, mutation: PutVersion | CompleteUpload) -> Version:
    """Returns the version that a commit introduced, rebuilt from the mutation if it has left the record already."""
    ballot = done.version_ballot
    assert ballot is not None
    for version in done.state.versions:
        if version.version_ballot == ballot:
            return version
    return place_version(
        mutation.version, done.base, ballot, mutation.insertion, named=mutation.named
    )
