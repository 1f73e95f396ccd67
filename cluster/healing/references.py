"""Finds the bodies to which a register refers, and decides whether other bodies of its key are garbage (I7)."""

from collections.abc import Collection, Sequence

from cluster.base.clock import MAX_HLC, Ballot
from cluster.base.errors import StaleBucketError, UnavailableError
from cluster.base.ids import DataId, RowKey, data_id_hlc
from cluster.healing.settings import healing_ref
from cluster.metadata.register_client import RegisterClient, RegisterRef
from cluster.metadata.scan import Scanner, Span
from cluster.register.age_rule import Limits
from cluster.register.anti_entropy import MissingShard
from cluster.register.keys import (
    MAX_PART_NUMBER,
    bucket_of,
    other_registers_of,
    part_row,
    spills_from,
)
from cluster.register.records import KeyState, Part, Register, decode_parts
from cluster.register.remote_bodies import BodyVerdict, ReferenceCheck, decide_body

_SPILLS_AT_A_TIME = 64
_LONG_PUT_MS = 3_600_000  # few bodies are committed longer than this after their upload began


async def read_parts(
    registers: RegisterClient, ref: RegisterRef, state: KeyState, wanted: Collection[DataId]
) -> list[Part]:
    """Returns the parts of a key's versions. It stops reading spill registers once it has found all `wanted` data ids.

    `state` must be the key's chosen state. If a wanted id is absent from the result, no version refers to it.

    Raises:
        UnavailableError: Versions moved during the search, or a part list could not be read.
        CorruptError: Every copy of a part list is corrupt.
    """
    parts = await _own_parts(registers, ref, state)
    if not state.has_other_registers or _has_all(parts, wanted):
        return parts
    # Spill registers hold a key's older versions, the newest first. A version is usually committed soon after its data
    # id was generated, so the search starts at that time, and turns to the newer versions only afterwards.
    likely_until_ms = max(map(data_id_hlc, wanted)) + _LONG_PUT_MS
    first, stop = other_registers_of(ref.row)
    middle, _ = spills_from(ref.row, Ballot(min(likely_until_ms, MAX_HLC), 0, 0).pack())
    for low, high in ((middle, stop), (first, middle)):
        cursor: RowKey | None = low
        while cursor is not None and not _has_all(parts, wanted):
            span = Span(start=cursor, stop=high, bucket_epoch=ref.bucket_epoch, owner=ref.row)
            rows, cursor = await Scanner(registers).scan(span, _SPILLS_AT_A_TIME, only_live=False)
            for row in rows:
                if row.state is not None:
                    spill = RegisterRef(row.row, ref.bucket_epoch)
                    parts += await _own_parts(registers, spill, row.state)
    if _has_all(parts, wanted):
        return parts
    # The absence of an id proves nothing if a version has moved between the registers meanwhile.
    if (await registers.read(ref)).state.spilled != state.spilled:
        raise UnavailableError("versions of the key moved during the search")
    return parts


def _has_all(parts: Collection[Part], wanted: Collection[DataId]) -> bool:
    return {part.data_id for part in parts}.issuperset(wanted)


async def _own_parts(registers: RegisterClient, ref: RegisterRef, state: KeyState) -> list[Part]:
    """Returns the parts of the versions in one register, including those in separate part lists."""
    parts = [part for version in state.held for part in version.parts]
    for version in state.held:
        if version.body is not None and version.body.count:
            data = await registers.read_body(ref, version.body)
            if data is None:
                raise UnavailableError("a part list cannot be read")
            parts += decode_parts(data)
    return parts


async def read_open_parts(
    registers: RegisterClient, ref: RegisterRef, state: KeyState
) -> list[Part]:
    """Returns all parts of the open uploads in a chosen state. Raises QuorumError."""
    parts: list[Part] = []
    bucket = bucket_of(ref.row)
    for upload in state.uploads:
        cursor: RowKey | None = part_row(bucket, upload.upload_id, 0)
        stop = part_row(bucket, upload.upload_id, MAX_PART_NUMBER + 1)
        while cursor is not None:
            span = Span(start=cursor, stop=stop, bucket_epoch=ref.bucket_epoch, owner=ref.row)
            rows, cursor = await Scanner(registers).scan(span, MAX_PART_NUMBER)
            states = [row.state for row in rows if row.state is not None]
            parts += [part for state in states for version in state.held for part in version.parts]
    return parts


async def find_queued_part(registers: RegisterClient, repair: MissingShard) -> Part | None:
    """Returns the part, of a version or an open upload, that an entry of a repair queue names. Raises ClusterError."""
    ref = healing_ref(repair.owner)
    state = (await registers.read(ref)).state
    parts = await read_parts(registers, ref, state, {repair.data_id})
    parts += await read_open_parts(registers, ref, state)
    return next((part for part in parts if part.data_id == repair.data_id), None)


async def decide_bodies(
    registers: RegisterClient, checks: Sequence[ReferenceCheck], limits: Limits
) -> list[BodyVerdict]:
    """Returns a verdict for each of a key's bodies, based on the chosen state of its register. Raises ClusterError.

    If that state is too old to decide, it is first written back at a fresh ballot, which fences off late proposals.
    """
    ref = healing_ref(RowKey(checks[0].owner))
    wanted = {DataId(check.data_id) for check in checks}

    async def decide(chosen: Register) -> list[BodyVerdict]:
        referred = {part.data_id for part in await read_parts(registers, ref, chosen.state, wanted)}
        now_ms = registers.clock.tick().hlc
        return [
            decide_body(check, chosen, referred, now_ms=now_ms, limits=limits) for check in checks
        ]

    try:
        reading = await registers.read(ref)
        chosen = Register(ballot=reading.ballot, state=reading.state, chosen=True)
        verdicts = await decide(chosen)
        if BodyVerdict.FENCE in verdicts:
            registers.clock.advance_past(max(Ballot.unpack(check.ballot) for check in checks))
            chosen = await registers.confirm(ref, rewrite=True)
            verdicts = await decide(chosen)
        if chosen.state.has_other_registers and any(
            map(_may_be_a_copy, checks, verdicts, strict=False)
        ):
            await _fence_spills(registers, ref)
            verdicts = await decide(chosen)
    except StaleBucketError:  # background work gets this only for deleted buckets
        return [BodyVerdict.COLLECT] * len(checks)
    # A body that is still undecided after the rewrite is checked again later.
    return [BodyVerdict.LATER if verdict is BodyVerdict.FENCE else verdict for verdict in verdicts]


def _may_be_a_copy(check: ReferenceCheck, verdict: BodyVerdict) -> bool:
    """Returns whether a body would be collected only because it is too old to be committed by its PUT.

    A move or a restore may still have proposed such a body in a spill register.
    """
    is_known = check.seen or check.dead or bool(check.upload)
    return verdict is BodyVerdict.COLLECT and not is_known


async def _fence_spills(registers: RegisterClient, ref: RegisterRef) -> None:
    """Rewrites a key's spill registers at a fresh ballot, which decides any move that only a minority accepted."""
    cursor: RowKey | None
    cursor, stop = other_registers_of(ref.row)
    while cursor is not None:
        span = Span(start=cursor, stop=stop, bucket_epoch=ref.bucket_epoch, owner=ref.row)
        rows, cursor = await Scanner(registers).scan(span, _SPILLS_AT_A_TIME, only_live=False)
        for row in rows:
            state = row.state
            if state is None:
                continue
            has_remote_data = any(version.tiered or version.external for version in state.held)
            if state.names_data or has_remote_data:
                await registers.confirm(healing_ref(row.row), rewrite=True)
