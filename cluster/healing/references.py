"""Reads which bodies a register refers to, and decides what becomes of the others."""

from collections.abc import Collection, Sequence

from cluster.base.clock import Ballot
from cluster.base.errors import StaleBucketError, UnavailableError
from cluster.base.ids import DataId, RowKey, data_id_hlc
from cluster.base.wire import MAX_HLC
from cluster.healing.settings import healing_ref
from cluster.metadata.scan import Scanner, Span
from cluster.metadata.table import RegisterRef, Table
from cluster.register.age_rule import Limits
from cluster.register.keys import bucket_of, part_row, spills_from
from cluster.register.records import KeyState, Part, Register, decode_parts
from cluster.register.remote_bodies import BodyVerdict, ReferenceCheck, decide_body

_MAX_NUMBER = 10_000  # of a part
_SPILLS_AT_A_TIME = 64
_LONG_PUT_MS = 3_600_000  # few bodies come into a record later than that


async def read_parts(
    table: Table, ref: RegisterRef, state: KeyState, wanted: Collection[DataId]
) -> list[Part]:
    """The parts of the versions of a key, as far as it takes to find the `wanted` data. `state`: its chosen state.

    All versions are read if any of the data is not referred to. Raises UnavailableError where versions move meanwhile
    or a part list cannot be read, CorruptError for a list of which no copy is good.
    """
    found = await _own_parts(table, ref, state)
    if state.spilled is None or _has_all(found, wanted):
        return found
    # A version is soon committed after its data came: the search begins there.
    soon = max(map(data_id_hlc, wanted)) + _LONG_PUT_MS
    first, stop = spills_from(ref.row, Ballot(MAX_HLC, 0, 0))
    middle, _ = spills_from(ref.row, Ballot(min(soon, MAX_HLC), 0, 0))
    for low, high in ((middle, stop), (first, middle)):
        cursor: RowKey | None = low
        while cursor is not None and not _has_all(found, wanted):
            span = Span(start=cursor, stop=high, bucket_epoch=ref.bucket_epoch)
            rows, cursor = await Scanner(table).scan(
                [ref.set_id], span, _SPILLS_AT_A_TIME, only_live=False
            )
            for row in rows:
                if row.state is not None:
                    place = RegisterRef(row.row, ref.set_id, ref.bucket_epoch)
                    found += await _own_parts(table, place, row.state)
    if not _has_all(found, wanted) and (await table.read(ref)).state.spilled != state.spilled:
        raise UnavailableError("versions of the key have moved meanwhile")
    return found


def _has_all(found: Collection[Part], wanted: Collection[DataId]) -> bool:
    return {part.data_id for part in found}.issuperset(wanted)


async def _own_parts(table: Table, ref: RegisterRef, state: KeyState) -> list[Part]:
    found = [part for version in state.versions for part in version.parts]
    for version in state.versions:
        if version.body is not None and version.body.count:
            data = await table.read_body(ref, version.body)
            if data is None:
                raise UnavailableError("a part list cannot be read")
            found += decode_parts(data)
    return found


async def read_open_parts(table: Table, ref: RegisterRef, state: KeyState) -> list[Part]:
    """All parts of the open uploads of a chosen state. Raises QuorumError."""
    found: list[Part] = []
    bucket = bucket_of(ref.row)
    for upload in state.uploads:
        cursor: RowKey | None = part_row(bucket, upload.upload_id, 0)
        stop = part_row(bucket, upload.upload_id, _MAX_NUMBER + 1)
        while cursor is not None:
            span = Span(start=cursor, stop=stop, bucket_epoch=ref.bucket_epoch)
            rows, cursor = await Scanner(table).scan([ref.set_id], span, _MAX_NUMBER)
            states = [row.state for row in rows if row.state is not None]
            found += [part for state in states for v in state.versions for part in v.parts]
    return found


async def decide_bodies(
    table: Table, checks: Sequence[ReferenceCheck], limits: Limits
) -> list[BodyVerdict]:
    """Decides what becomes of bodies with the same owner, by the chosen state of its register. Raises ClusterError.

    Where that state is too old to tell, it is written back at a fresh ballot: that fences late proposals.
    """
    ref = healing_ref(RowKey(checks[0].owner), checks[0].home)
    wanted = {DataId(check.data_id) for check in checks}

    async def decide(chosen: Register) -> list[BodyVerdict]:
        referred = {part.data_id for part in await read_parts(table, ref, chosen.state, wanted)}
        now_ms = table.clock.tick().hlc
        return [
            decide_body(check, chosen, referred, now_ms=now_ms, limits=limits) for check in checks
        ]

    try:
        reading = await table.read(ref)
        chosen = Register(ballot=reading.ballot, state=reading.state, chosen=True)
        verdicts = await decide(chosen)
        if BodyVerdict.FENCE in verdicts:
            table.clock.advance_past(max(Ballot.unpack(check.ballot) for check in checks))
            chosen = await table.confirm(ref, rewrite=True)
            verdicts = await decide(chosen)
        if chosen.state.spilled is not None and any(map(_may_be_a_copy, checks, verdicts)):
            await _fence_spills(table, ref)
            verdicts = await decide(chosen)
    except StaleBucketError:  # of healing only the registers of a deleted bucket say so
        return [BodyVerdict.COLLECT] * len(checks)
    return [BodyVerdict.LATER if v is BodyVerdict.FENCE else v for v in verdicts]


def _may_be_a_copy(check: ReferenceCheck, verdict: BodyVerdict) -> bool:
    """Whether a body in another set is to be collected for its age alone. A move may have proposed it."""
    is_known = check.seen or check.dead or bool(check.upload)
    return verdict is BodyVerdict.COLLECT and not is_known and check.set_id != check.home


async def _fence_spills(table: Table, ref: RegisterRef) -> None:
    """Writes the spill registers of a key back at a fresh ballot: a move that few drives accepted is decided then."""
    cursor: RowKey | None
    cursor, stop = spills_from(ref.row, Ballot(MAX_HLC, 0, 0))
    while cursor is not None:
        span = Span(start=cursor, stop=stop, bucket_epoch=ref.bucket_epoch)
        rows, cursor = await Scanner(table).scan(
            [ref.set_id], span, _SPILLS_AT_A_TIME, only_live=False
        )
        for row in rows:
            if row.state is not None and row.state.names_data:
                await table.confirm(healing_ref(row.row, ref.set_id), rewrite=True)
