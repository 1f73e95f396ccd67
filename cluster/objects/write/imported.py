"""Inserts a version from another store at the place that it has there, and with the id that it has there.

Replication and migration write such versions, in any order and possibly more than once. The key may therefore have the
version already, may remember that it was deleted, or may hold a gap for it. A gap is a version without data, which
stands for one that the import from MinIO could not read.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress

from msgspec.structs import replace

from cluster.base.clock import BALLOT_ZERO
from cluster.base.errors import GapKeptError, MovedError, ReplicaDeletedError, UnavailableError
from cluster.metadata.attempt import EarlyPrepare
from cluster.metadata.commit import Revise
from cluster.metadata.register_client import RegisterClient, RegisterRef
from cluster.objects.model import Imported
from cluster.objects.spill.registers import find_foreign, find_spill, finish_move
from cluster.register.mutations import (
    CompleteUpload,
    Mutation,
    PutVersion,
)
from cluster.register.order import Insertion, find_inserted, was_deleted
from cluster.register.proposer import Committed
from cluster.register.records import KeyState, Version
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


async def commit_imported(
    registers: RegisterClient,
    ref: RegisterRef,
    mutation: PutVersion | CompleteUpload,
    commit: Callable[..., Awaitable[Committed]],
    *,
    early: EarlyPrepare | None,
    revise: Revise | None,
) -> Committed:
    """Commits a mutation that has an insertion. `commit` is RegisterClient.commit, with the options of the write.

    The register takes the version only if its record proves that the key lacks it, and refuses it with MovedError
    otherwise. In that case all registers of the key are searched, and the next attempt states what the search found.

    If the key already has the version, the result describes it, and reports no write.

    Raises:
        ReplicaDeletedError: The version was deleted here, and must stay deleted.
        GapKeptError: The key has a gap with the id of the version.
    """
    wanted = mutation.insertion
    assert wanted is not None
    proposal = mutation

    def revise_proposal() -> Mutation | None:
        """Combines the parts that `revise` has adapted to a new layout with the rest of the current proposal."""
        revised = None if revise is None else revise()
        if not isinstance(revised, PutVersion):
            return None
        version = replace(proposal.version, parts=revised.version.parts)
        return replace(revised, version=version, insertion=proposal.insertion)

    for _ in range(_MAX_TRIES):
        with suppress(MovedError):
            return await commit(ref, proposal, early=early, revise=revise_proposal)
        early = None  # its promises serve only one commit
        ref = ref.validated()
        state = await finish_move(registers, ref)
        insertion, holder = await _search_spills(registers, ref, state, wanted, mutation.version)
        existing = find_inserted(insertion, holder)
        if existing is None:
            if was_deleted(insertion, state):
                raise ReplicaDeletedError
            proposal = replace(mutation, insertion=insertion)
        elif existing.is_gap:
            raise GapKeptError
        else:
            return _already_stored(existing, holder)
    raise UnavailableError("the versions of the key move faster than one can be inserted")


def _already_stored(version: Version, holder: KeyState) -> Committed:
    """Returns the result of a commit that writes nothing, because the state `holder` has the version."""
    return Committed(
        ballot=BALLOT_ZERO,
        state=holder,
        base=holder,
        wrote=False,
        version_ballot=version.version_ballot,
    )


async def _search_spills(
    registers: RegisterClient,
    ref: RegisterRef,
    state: KeyState,
    insertion: Insertion,
    version: Version,
) -> tuple[Insertion, KeyState]:
    """Looks for an imported version among the old versions that have left the key's record, which is `state`.

    Returns:
        The insertion, with the evidence of the search that the register asks for (`searched` and `joins`), and the
        state of the only register that can have the version. That is `state` itself unless it is a spill register.
    """
    if state.spilled is None or find_inserted(insertion, state) is not None:
        return insertion, state
    # Until `changed` advances, the spill registers can only lose versions.
    insertion = replace(insertion, searched=state.spilled.changed)

    same_id = await find_foreign(registers, ref, state, insertion.foreign_id)
    if same_id is not None:
        _, holder = same_id
        return insertion, holder

    if not is_spilled(insertion.order, state):
        return insertion, state
    spill = await find_spill(registers, ref, insertion.order)
    if spill is None:
        return insertion, state
    spill_ref, spill_state = spill
    if must_join(replace(version, version_id=insertion.order), spill_state):
        insertion = replace(insertion, joins=spill_ref.row)
    return insertion, spill_state
