"""Finds old versions in spill registers, changes them, and moves versions to and from these registers."""

from contextlib import suppress

from msgspec.structs import replace

from cluster.base.clock import BALLOT_ZERO, Ballot
from cluster.base.errors import ClusterError, MovedError, UnavailableError
from cluster.base.ids import RowKey
from cluster.metadata.commit import refusal_error
from cluster.metadata.scan import Scanner, Span
from cluster.metadata.table import Reading, RegisterRef, Table
from cluster.objects.context import StoreContext
from cluster.register.keys import owner_row, spill_ballot, spill_oldest, spill_row, spills_from
from cluster.register.mutations import (
    AttributesAre,
    DeleteVersion,
    Precondition,
    SetAttributes,
    check_place,
    check_preconditions,
    find_version,
)
from cluster.register.proposer import Committed
from cluster.register.records import KeyState, Move, Spilled
from cluster.register.spill import (
    MOST_VERSIONS,
    CloseSpill,
    FillSpill,
    MoveVersions,
    is_spilled,
    leaving_versions,
)

_MAX_TRIES = 16  # while other requests move versions of the same key


async def find_register(
    table: Table, ref: RegisterRef, state: KeyState, version_id: bytes | None
) -> tuple[RegisterRef, KeyState]:
    """Finds the register that has a version, and its state. `ref`, with the `state` that was read, is the key's own.

    The answer is the key's own register, too, where no register has the version. Its state may be newer than `state`:
    the version may have moved back into it. Raises UnavailableError.
    """
    for _ in range(_MAX_TRIES):
        if version_id is None or state.spilled is None or not is_spilled(version_id, state):
            return ref, state
        found = await _newest_spill(table, ref, Ballot.unpack(version_id))
        # The move to a register that is newer than `state` may be unfinished. Until it ends, that register only holds
        # a copy, and readers would not see a change to it.
        if (
            found is not None
            and spill_ballot(found[0].row) < state.spilled.changed
            and find_version(found[1], version_id) is not None
        ):
            return found
        again = (await table.read(ref)).state
        if again.spilled == state.spilled:
            return ref, again  # nothing has moved meanwhile: so no register had it
        state = again
    raise UnavailableError("the versions of the key move faster than they can be found")


async def locate_version(
    table: Table, ref: RegisterRef, version_id: bytes | None
) -> tuple[RegisterRef, KeyState]:
    """Like find_register, but reads the key's record first. `ref` is any register of the key, such as a spill register."""
    own = replace(ref, row=owner_row(ref.row))
    return await find_register(table, own, (await table.read(own)).state, version_id)


async def _newest_spill(
    table: Table, ref: RegisterRef, stamp: Ballot
) -> tuple[RegisterRef, KeyState] | None:
    """Finds the newest spill register with versions among those that were made for this stamp, or older ones."""
    start, stop = spills_from(ref.row, stamp)
    span = Span(start=start, stop=stop, bucket_epoch=ref.bucket_epoch)
    found, _ = await Scanner(table).scan([ref.set_id], span, 1, only_live=False)
    state = found[0].state if found else None
    return None if state is None else (replace(ref, row=found[0].row), state)


async def change_version(
    table: Table,
    ref: RegisterRef,
    version_id: bytes | None,
    mutation: DeleteVersion | SetAttributes,
    expect: tuple[Precondition, ...],
) -> Committed:
    """Changes a version in the register that has it. `ref` is the key's own register.

    `expect` is checked against the key's own register, but for attributes, which are those of the version. A result
    without a write means that the version does not exist. Raises like Table.commit.
    """
    with suppress(MovedError):
        return await table.commit(ref, mutation, expect=expect)
    of_version = tuple(condition for condition in expect if isinstance(condition, AttributesAre))
    of_key = tuple(condition for condition in expect if condition not in of_version)
    for _ in range(_MAX_TRIES):
        state = await finish_move(table, ref)
        with suppress(MovedError):
            if check_place(mutation, state) is None:
                return await table.commit(ref, mutation, expect=expect)
            if not is_spilled(version_id, state):
                if isinstance(mutation, SetAttributes):  # of a null version that is gone
                    return _no_such_version(state)
                await _begin_return(table, ref, state)
                continue
            refused = check_preconditions(of_key, state)
            if refused is not None:
                raise refusal_error(refused)
            place, state = await find_register(table, ref, state, version_id)
            if find_version(state, version_id) is None:
                return _no_such_version(state)
            if place == ref:
                continue  # it has just moved back into the record, where all of `expect` applies
            done = await table.commit(place, mutation, expect=of_version)
            if done.wrote:
                return done  # otherwise the version has just been deleted there, or has moved
    raise UnavailableError("the versions of the key move faster than one can be changed")


def _no_such_version(state: KeyState) -> Committed:
    return Committed(ballot=BALLOT_ZERO, state=state, base=state, wrote=False)


# -- moves


def start_move(context: StoreContext, ref: RegisterRef, done: Committed) -> None:
    """Carries out the move that a write began, in the background. Later writes remind of a move that was given up."""
    spilled = done.state.spilled
    if spilled is not None and spilled.move is not Move.NONE:
        is_own, versions = spilled.changed == done.stamp, len(done.state.versions)
        if is_own or versions % MOST_VERSIONS == 0:
            context.nursery.start_soon(_try_to_finish, context.table, ref)


async def _try_to_finish(table: Table, ref: RegisterRef) -> None:
    with suppress(ClusterError):  # a later request finishes it
        await finish_move(table, ref)


async def finish_move(table: Table, ref: RegisterRef) -> KeyState:
    """Finishes the move of versions that is under way, if any, and returns the key's record. Raises ClusterError.

    Several callers may do so at once.
    """
    reading = await table.read(ref)
    for _ in range(_MAX_TRIES):
        spilled = reading.state.spilled
        if spilled is None or spilled.move is Move.NONE:
            return reading.state
        if spilled.move is Move.OUT:
            done = await _move_out(table, ref, reading, spilled)
        else:
            done = await _move_back(table, ref, spilled)
        reading = await table.read(ref) if done is None else Reading(done.ballot, done.state, {})
    raise UnavailableError("the versions of the key move without end")


async def _move_out(
    table: Table, ref: RegisterRef, reading: Reading, spilled: Spilled
) -> Committed | None:
    """Writes the leaving versions to their register, and drops them from the record; None: read the record again."""
    if table.clock.tick().hlc > reading.ballot.hlc + table.op_ttl_ms // 2:
        await table.confirm(ref, rewrite=True)  # a spill register is written soon after the record
        return None
    leaving = leaving_versions(reading.state)
    bodies = await table.read_bodies(ref, KeyState(versions=leaving), {})
    if bodies is None:
        return None
    place = replace(ref, row=spill_row(ref.row, leaving[-1].stamp, spilled.changed))
    fill = FillSpill(versions=leaving, until_ms=reading.ballot.hlc + table.op_ttl_ms)
    if not (await table.commit(place, fill, bodies=bodies)).state.ring:
        return None  # it was too late for that
    after = Spilled(below=spilled.edge, edge=spilled.edge, changed=BALLOT_ZERO)
    return await table.commit(ref, MoveVersions(since=spilled.changed, spilled=after))


async def _begin_return(table: Table, ref: RegisterRef, state: KeyState) -> None:
    """Begins to move the versions of the newest spill register back into the record."""
    spilled = state.spilled
    assert spilled is not None
    found = await _newest_spill(table, ref, spilled.below)
    after = None if found is None else replace(spilled, move=Move.BACK, row=found[0].row)
    await table.commit(ref, MoveVersions(since=spilled.changed, spilled=after))


async def _move_back(table: Table, ref: RegisterRef, spilled: Spilled) -> Committed | None:
    """Takes the next step of a move back; None: read the record again."""
    place = replace(ref, row=spilled.row)
    if spilled.move is Move.DROP:
        await table.commit(place, CloseSpill(empty=True))
        after = replace(spilled, move=Move.NONE, row=RowKey(b""))
        return await table.commit(ref, MoveVersions(since=spilled.changed, spilled=after))
    closed = (await table.commit(place, CloseSpill())).state
    bodies = await table.read_bodies(place, closed, {})
    if bodies is None:
        return None
    below = spill_oldest(spilled.row)
    after = replace(spilled, below=below, edge=below, move=Move.DROP)
    step = MoveVersions(since=spilled.changed, spilled=after, brings=closed.versions)
    return await table.commit(ref, step, bodies=bodies)
