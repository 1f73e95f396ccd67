"""Moves the kept versions of a key to overflow registers, and finds a version wherever it is held."""

from msgspec.structs import replace

from cluster.base.errors import UnavailableError
from cluster.base.ids import RowKey
from cluster.metadata.register_client import Reading, RegisterClient, RegisterRef
from cluster.metadata.scan import Scanner, Span
from cluster.register.keys import overflow_row, overflows_of, owner_row, spills_from
from cluster.register.overflow import EndOverflow, leaving_kept
from cluster.register.records import KeyState, Version
from cluster.register.spill import FillSpill, is_spilled
from cluster.register.version_ids import ORDER_BYTES

_MAX_STEPS = 512  # in which a record of the largest size is emptied
_MAX_TRIES = 16  # retries are needed if other requests move versions of the same key
_PAGE_ROWS = 16

type Holder = tuple[RegisterRef, KeyState]


async def finish_overflow(registers: RegisterClient, ref: RegisterRef) -> KeyState:
    """Finishes the move of kept versions that is in progress, if any, and returns the key's record.

    Concurrent calls are safe. Raises ClusterError.
    """
    reading = await registers.read(ref)
    for _ in range(_MAX_STEPS):
        if not leaving_kept(reading.state):
            return reading.state
        await _move_out(registers, ref, reading)
        reading = await registers.read(ref)
    raise UnavailableError("the versions of the key keep moving between registers")


async def _move_out(registers: RegisterClient, ref: RegisterRef, reading: Reading) -> None:
    """Tries to copy the leaving versions to their overflow register, and then to drop them from the record."""
    overflow = reading.state.overflow
    assert overflow is not None
    fill = FillSpill(kept=leaving_kept(reading.state), until_ms=0)
    row = overflow_row(ref.row, overflow.changed)
    if await fill_register(registers, ref, reading, row, fill) is not None:
        await registers.commit(ref, EndOverflow(since=overflow.changed))


async def fill_register(
    registers: RegisterClient, ref: RegisterRef, reading: Reading, row: RowKey, fill: FillSpill
) -> KeyState | None:
    """Copies frozen versions of the record `ref` to the new register `row`, and returns the state of that.

    `reading` is the record with these versions, which also sets the deadline of `fill`. Returns None if the caller must
    read the record again.
    """
    if registers.clock.tick().hlc > reading.ballot.hlc + registers.op_ttl_ms // 2:
        # The register must be filled within the op TTL of the record's ballot, so renew that ballot.
        await registers.confirm(ref, rewrite=True)
        return None
    bodies = await registers.read_bodies(ref, KeyState(fill.versions, kept=fill.kept), {})
    if bodies is None:
        return None  # the record has changed, and some of its inline data is gone
    fill = replace(
        fill, until_ms=reading.ballot.hlc + registers.op_ttl_ms, generation=reading.state.generation
    )
    filled = (await registers.commit(replace(ref, row=row), fill, bodies=bodies)).state
    return filled if filled.ring else None  # otherwise the fill arrived after its deadline


async def read_page(
    registers: RegisterClient, ref: RegisterRef, start: RowKey, stop: RowKey, limit: int
) -> tuple[list[Holder], RowKey | None]:
    """Returns a page of the other registers of the key `ref`, and the start of the next. Raises QuorumError."""
    span = Span(start=start, stop=stop, bucket_epoch=ref.bucket_epoch, owner=ref.row)
    rows, following = await Scanner(registers).scan(span, limit, only_live=False)
    holders = [(replace(ref, row=row.row), row.state or KeyState()) for row in rows]
    return holders, following if following is not None and following < stop else None


class Overflows:
    """An asynchronous iterator over the overflow registers of the key `ref`, whose record is `state`."""

    def __init__(self, registers: RegisterClient, ref: RegisterRef, state: KeyState) -> None:
        self._registers = registers
        self._ref = ref
        start, self._stop = overflows_of(ref.row)
        self._cursor = None if state.overflow is None else start
        self._page: list[Holder] = []

    def __aiter__(self) -> Overflows:
        return self

    async def __anext__(self) -> Holder:
        while not self._page:
            if self._cursor is None:
                raise StopAsyncIteration
            self._page, self._cursor = await read_page(
                self._registers, self._ref, self._cursor, self._stop, _PAGE_ROWS
            )
        return self._page.pop(0)


async def list_held(
    registers: RegisterClient, ref: RegisterRef, version_id: bytes | None
) -> list[tuple[RegisterRef, Version]]:
    """Returns all versions of a key with this id, including kept ones, each with its register. Raises ClusterError.

    `ref` may be any register of the key. A key has several versions with one id if snapshots keep replaced ones.
    """
    own = replace(ref, row=owner_row(ref.row))
    state = (await registers.read(own)).state
    for _ in range(_MAX_TRIES):
        holders = [(own, state)]
        holders += [
            (overflow, KeyState(kept=_with_id(kept.kept, version_id)))
            async for overflow, kept in Overflows(registers, own, state)
        ]
        again = state
        if version_id is not None and is_spilled(version_id, state):
            spills, _ = await read_page(
                registers, own, *spills_from(own.row, version_id[:ORDER_BYTES]), 1
            )
            holders += spills
            again = (await registers.read(own)).state
        if again.spilled == state.spilled:
            # During a move, two registers have a version, and the record decides.
            found = {
                version.version_ballot: (holder, version)
                for holder, held in reversed(holders)
                for version in _with_id(held.held, version_id)
            }
            return [found[ballot] for ballot in sorted(found, reverse=True)]
        state = again
    raise UnavailableError("the versions of the key move faster than they can be found")


def _with_id(versions: tuple[Version, ...], version_id: bytes | None) -> tuple[Version, ...]:
    return tuple(version for version in versions if version.version_id == version_id)
