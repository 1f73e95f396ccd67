"""Finds old versions in spill registers, changes them, and moves versions to and from these registers."""

from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from functools import partial

from msgspec.structs import replace

from cluster.base.clock import BALLOT_ZERO
from cluster.base.errors import ClusterError, MovedError, UnavailableError
from cluster.base.ids import RowKey
from cluster.metadata.commit import Revise, refusal_error
from cluster.metadata.register_client import Reading, RegisterClient, RegisterRef
from cluster.metadata.scan import Scanner, Span
from cluster.objects.context import StoreContext
from cluster.objects.spill.aliases import read_version_aliases, write_version_aliases
from cluster.objects.spill.overflow import fill_register, finish_overflow
from cluster.register.changes import Announcement
from cluster.register.external import AdoptData
from cluster.register.keys import owner_row, spill_ballot, spill_oldest, spill_row, spills_from
from cluster.register.mutations import (
    AttributesAre,
    DeleteVersion,
    Precondition,
    ReplacePart,
    ReplacePartList,
    SetAttributes,
    check_not_moved,
    check_preconditions,
    find_version,
)
from cluster.register.order import NoteDeletion
from cluster.register.overflow import leaving_kept
from cluster.register.proposer import Committed
from cluster.register.records import BodyId, KeyState, Move, Spilled
from cluster.register.spill import (
    MOST_VERSIONS,
    CloseSpill,
    FillSpill,
    MoveVersions,
    find_by_foreign_id,
    find_by_order,
    is_spilled,
    leaving_versions,
)
from cluster.register.tiering import SetTiered
from cluster.register.version_ids import ORDER_BYTES, foreign_id_of, is_unresolved

_MAX_TRIES = 16  # retries are needed if other requests move versions of the same key
_MAX_STEPS = 512  # of a move, in which a record of the largest size may be split


async def find_register(
    registers: RegisterClient, ref: RegisterRef, state: KeyState, version_id: bytes | None
) -> tuple[RegisterRef, KeyState]:
    """Returns the register that holds the version with this id or order key, and its state. Raises UnavailableError.

    `ref` is the key's own register, and `state` is what was read from it. If no register holds the version, the key's
    own register is returned. Its returned state may be newer than `state`, and the version may have moved back into it.
    """
    for _ in range(_MAX_TRIES):
        if version_id is None or state.spilled is None or not is_spilled(version_id, state):
            return ref, state
        spill = await find_spill(registers, ref, version_id)
        if spill is not None:
            spill_ref, spill_state = spill
            # A move into a spill register that is newer than `state` may be unfinished. Until it finishes, that
            # register holds only a copy, and readers would not see a change to it.
            is_settled = spill_ballot(spill_ref.row) < state.spilled.changed
            if is_settled and find_by_order(spill_state, version_id[:ORDER_BYTES]) is not None:
                return spill
        again = (await registers.read(ref)).state
        if again.spilled == state.spilled:
            return ref, again  # nothing moved during the search, so no spill register has it
        state = again
    raise UnavailableError("the versions of the key move faster than they can be found")


async def locate_version(
    registers: RegisterClient, ref: RegisterRef, version_id: bytes | None
) -> tuple[RegisterRef, KeyState]:
    """Like find_register, but reads the key's record first. `ref` may also be one of the key's spill registers."""
    own = replace(ref, row=owner_row(ref.row))
    return await find_register(registers, own, (await registers.read(own)).state, version_id)


async def resolve_version(
    registers: RegisterClient, ref: RegisterRef, version_id: bytes | None
) -> bytes | None:
    """Returns the stored id for one that a client has named. Raises UnavailableError.

    Only a foreign id needs any reads, whose number does not depend on the number of versions. If the key lacks it, it
    stays unresolved, and so matches no version.
    """
    if version_id is None or not is_unresolved(version_id):
        return version_id
    state = (await registers.read(ref)).state
    located = await find_foreign(registers, ref, state, foreign_id_of(version_id))
    if located is None:
        return version_id
    stored_id, _ = located
    return stored_id


async def find_foreign(
    registers: RegisterClient, ref: RegisterRef, state: KeyState, foreign_id: bytes
) -> tuple[bytes, KeyState] | None:
    """Finds the version that has kept the UUID `foreign_id` from another store, or returns None.

    `state` was read from the key's own register `ref`. Returns the id under which the version is stored, and the state
    of the register that holds it. A spilled version is found through its alias.
    """
    if (version := find_by_foreign_id(state, foreign_id)) is not None:
        return version.order + foreign_id, state
    if state.spilled is None or not foreign_id:
        return None
    for version_id in await read_version_aliases(registers, ref, foreign_id):
        _, holder = await find_register(registers, ref, state, version_id)
        if find_version(holder, version_id) is not None:
            return version_id, holder
    return None


async def find_spill(
    registers: RegisterClient, ref: RegisterRef, order: bytes
) -> tuple[RegisterRef, KeyState] | None:
    """Returns the newest non-empty spill register among those that begin at or below an order key or id.

    `ref` is the key's own register. The result comes from a scan of its partition. Raises QuorumError.
    """
    start, stop = spills_from(ref.row, order[:ORDER_BYTES])
    span = Span(start=start, stop=stop, bucket_epoch=ref.bucket_epoch, owner=ref.row)
    scanned, _ = await Scanner(registers).scan(span, 1, only_live=False)
    if not scanned:
        return None
    state = scanned[0].state
    if state is None:
        return None
    return replace(ref, row=scanned[0].row), state


async def change_version(
    registers: RegisterClient,
    ref: RegisterRef,
    version_id: bytes | None,
    mutation: DeleteVersion | SetAttributes | SetTiered | AdoptData | ReplacePart | ReplacePartList,
    expect: tuple[Precondition, ...],
    announce: Announcement | None = None,
    *,
    bodies: Mapping[BodyId, bytes] | None = None,
    revise: Revise | None = None,
) -> Committed:
    """Applies a mutation to a version, in whichever register holds it. `ref` is the key's own register.

    AttributesAre conditions in `expect` are checked against the version, and all others against the key's own register.
    If the result reports no write, the version does not exist. Raises the errors of RegisterClient.commit.
    """
    commit = partial(
        registers.commit, mutation=mutation, bodies=bodies, revise=revise, announce=announce
    )
    # Nearly always the version is in the key's own record. If not, that register refuses with MovedError.
    with suppress(MovedError):
        return await commit(ref, expect=expect)

    of_version = tuple(condition for condition in expect if isinstance(condition, AttributesAre))
    of_key = tuple(condition for condition in expect if condition not in of_version)
    for _ in range(_MAX_TRIES):
        state = await finish_move(registers, ref)
        with suppress(MovedError):
            is_in_record = check_not_moved(mutation, state) is None
            if is_in_record:
                return await commit(ref, expect=expect)
            if not is_spilled(version_id, state):
                if not isinstance(mutation, DeleteVersion):  # the null version no longer exists
                    return _no_such_version(state)
                # The record must always hold the current version. So before it can lose this one, the versions of the
                # newest spill register must return to it.
                await _return_a_version(registers, ref, state)
                continue
            # The version is spilled. Its register cannot check conditions on the key, so that is done here.
            refused = check_preconditions(of_key, state)
            if refused is not None:
                raise refusal_error(refused)
            spill, state = await find_register(registers, ref, state, version_id)
            version = find_version(state, version_id)
            if version is None:
                return _no_such_version(state)
            if spill == ref:
                continue  # it has just moved back into the record, where all of `expect` applies
            if isinstance(mutation, DeleteVersion) and version.is_replica:
                # The key's record must remember the deletion, or replication would bring the version back.
                await registers.commit(ref, NoteDeletion(order=version.order))
            done = await commit(spill, expect=of_version)
            if done.wrote:
                return done  # otherwise the version has just been deleted there, or has moved
    raise UnavailableError("the versions of the key move faster than one can be changed")


def _no_such_version(state: KeyState) -> Committed:
    """Returns the result of a commit that has written nothing."""
    return Committed(ballot=BALLOT_ZERO, state=state, base=state, wrote=False)


# -- moves


def start_move(context: StoreContext, ref: RegisterRef, done: Committed) -> None:
    """Finishes, in the background, the move of versions that the write `done` began.

    If an earlier move was abandoned, every MOST_VERSIONS-th later version restarts it, or the next kept one.
    """
    spilled = done.state.spilled
    has_kept_more = len(done.state.kept) > len(done.base.kept)
    if has_kept_more and leaving_kept(done.state):
        context.nursery.start_soon(_try_to_finish, finish_overflow, context.registers, ref)
    if spilled is None or spilled.move is Move.NONE:
        return
    has_begun_move = spilled.changed == done.version_ballot
    is_restart_due = len(done.state.versions) % MOST_VERSIONS == 0
    if has_begun_move or is_restart_due:
        context.nursery.start_soon(_try_to_finish, finish_move, context.registers, ref)


async def _try_to_finish(
    finish: Callable[[RegisterClient, RegisterRef], Awaitable[KeyState]],
    registers: RegisterClient,
    ref: RegisterRef,
) -> None:
    with suppress(ClusterError):  # a later request finishes it
        await finish(registers, ref)


async def finish_move(registers: RegisterClient, ref: RegisterRef) -> KeyState:
    """Finishes the move of versions that is in progress, if any, and returns the key's record.

    Concurrent calls are safe. Raises ClusterError.
    """
    reading = await registers.read(ref)
    for _ in range(_MAX_STEPS):
        spilled = reading.state.spilled
        if spilled is None or spilled.move is Move.NONE:
            return reading.state
        if spilled.move is Move.OUT:
            done = await _move_out(registers, ref, reading, spilled)
        else:
            done = await _move_back(registers, ref, spilled)
        if done is None:
            reading = await registers.read(ref)
        else:
            reading = Reading(done.ballot, done.state, {})
    raise UnavailableError("the versions of the key keep moving between registers")


async def _move_out(
    registers: RegisterClient, ref: RegisterRef, reading: Reading, spilled: Spilled
) -> Committed | None:
    """Copies the outgoing versions to their spill register, then drops them from the record.

    Returns None if the caller must read the record again.
    """
    leaving = leaving_versions(reading.state)
    row = spill_row(ref.row, leaving[-1].order, spilled.changed)
    fill = FillSpill(versions=leaving, until_ms=0)
    filled = await fill_register(registers, ref, reading, row, fill)
    if filled is None:
        return None
    await write_version_aliases(registers, ref, filled.versions)
    after = Spilled(below=spilled.edge, edge=spilled.edge, changed=BALLOT_ZERO)
    # Another node may have filled the register, so the record drops what is really there.
    drops = frozenset(version.order for version in filled.versions)
    return await registers.commit(
        ref, MoveVersions(since=spilled.changed, spilled=after, drops=drops)
    )


async def _return_a_version(registers: RegisterClient, ref: RegisterRef, state: KeyState) -> None:
    """Brings spill registers back until one had a version, because some may hold only kept ones."""
    count = len(state.versions)
    while state.spilled is not None and len(state.versions) == count:
        await _begin_return(registers, ref, state)
        state = await finish_move(registers, ref)
        if leaving_kept(state):
            await finish_overflow(registers, ref)


async def _begin_return(registers: RegisterClient, ref: RegisterRef, state: KeyState) -> None:
    """Begins to move the versions of the newest spill register back into the record."""
    spilled = state.spilled
    assert spilled is not None
    spill = await find_spill(registers, ref, spilled.below)
    if spill is None:
        after = None  # no spill register is left, so the key becomes an ordinary one again
    else:
        spill_ref, _ = spill
        after = replace(spilled, move=Move.BACK, row=spill_ref.row)
    await registers.commit(ref, MoveVersions(since=spilled.changed, spilled=after))


async def _move_back(
    registers: RegisterClient, ref: RegisterRef, spilled: Spilled
) -> Committed | None:
    """Performs the next step of a move back into the record. Returns None if the record must be read again.

    The first step freezes the spill register, and copies its versions into the record. The second step, in the phase
    Move.DROP, empties the spill register, and ends the move.
    """
    spill = replace(ref, row=spilled.row)
    if spilled.move is Move.DROP:
        await registers.commit(spill, CloseSpill(empty=True))
        after = replace(spilled, move=Move.NONE, row=RowKey(b""))
        return await registers.commit(ref, MoveVersions(since=spilled.changed, spilled=after))
    closed = (await registers.commit(spill, CloseSpill())).state
    bodies = await registers.read_bodies(spill, closed, {})
    if bodies is None:
        return None
    # After Move.JOIN the bound stays where it is, so that the versions move out again with a late one.
    below = spill_oldest(spilled.row) if spilled.move is Move.BACK else spilled.below
    after = replace(spilled, below=below, edge=below, move=Move.DROP)
    step = MoveVersions(
        since=spilled.changed,
        spilled=after,
        brings=closed.versions,
        brings_kept=closed.kept,
        generation=closed.generation,
    )
    return await registers.commit(ref, step, bodies=bodies)
