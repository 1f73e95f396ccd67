"""Commits new versions, of which those from another cluster are inserted at the position that they have there."""

from collections.abc import Mapping
from contextlib import suppress
from functools import partial

from msgspec.structs import replace

from cluster.base.clock import BALLOT_ZERO
from cluster.base.errors import MovedError, PreconditionError, ReplicaDeletedError, UnavailableError
from cluster.metadata.attempt import EarlyPrepare
from cluster.metadata.commit import Revise
from cluster.metadata.register_client import RegisterClient, RegisterRef
from cluster.objects.model import Imported
from cluster.objects.spill.registers import change_version, find_foreign, find_spill, finish_move
from cluster.register.changes import Announcement
from cluster.register.mutations import (
    AttributesAre,
    CompleteUpload,
    DeleteVersion,
    HeadIsNot,
    Mutation,
    Precondition,
    PutVersion,
)
from cluster.register.order import Insertion, find_inserted, place_version, was_deleted
from cluster.register.proposer import Committed
from cluster.register.records import BodyId, Version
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
) -> Committed:
    """Commits a mutation that adds a version, like RegisterClient.commit.

    If the key already has the version of an insertion, the result reports no write, and describes that version.
    If it has only a gap for it, the version takes the place of that gap.
    Raises ReplicaDeletedError if the version must stay deleted.
    """
    commit = partial(registers.commit, expect=expect, bodies=bodies, announce=announce)
    insertion = mutation.insertion
    if insertion is None:
        return await commit(ref, mutation, early=early, revise=revise)

    def revise_insertion() -> Mutation | None:
        revised = revise and revise()
        return replace(revised, insertion=insertion) if isinstance(revised, PutVersion) else None

    for _ in range(_MAX_TRIES):
        with suppress(MovedError):
            placed = replace(mutation, insertion=insertion)
            return await commit(ref, placed, early=early, revise=revise_insertion)
        early, ref = None, ref.validated()
        holder = state = await finish_move(registers, ref)
        order = insertion.order
        if state.spilled and find_inserted(insertion, state) is None:
            # Until `changed` advances, the spill registers can only lose versions.
            insertion = replace(insertion, searched=state.spilled.changed, joins=b"")
            if twin := await find_foreign(registers, ref, state, insertion.foreign_id):
                _, holder = twin
            elif is_spilled(order, state) and (found := await find_spill(registers, ref, order)):
                spill, holder = found
                if must_join(replace(mutation.version, version_id=order), holder):
                    insertion = replace(insertion, joins=spill.row)
        present = find_inserted(insertion, holder)
        if present is not None and present.is_gap:
            insertion = replace(insertion, order=present.order, searched=BALLOT_ZERO, revives=True)
            if present is not state.head:
                await _remove_gap(registers, ref, present)
        elif present is not None:
            return Committed(
                ballot=BALLOT_ZERO,
                state=holder,
                base=holder,
                wrote=False,
                version_ballot=present.version_ballot,
            )
        if was_deleted(insertion, state):
            raise ReplicaDeletedError
    raise UnavailableError("the versions of the key move faster than one can be inserted")


async def _remove_gap(registers: RegisterClient, ref: RegisterRef, gap: Version) -> None:
    """Deletes a gap that is not the current version, unless it has changed."""
    ballot, deletion = gap.version_ballot, DeleteVersion(version_id=gap.version_id)
    expect = (
        AttributesAre(version_ballot=ballot, attributes=gap.attributes),
        HeadIsNot(version_ballot=ballot),
    )
    with suppress(PreconditionError):
        await change_version(registers, ref, gap.version_id, deletion, expect)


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
