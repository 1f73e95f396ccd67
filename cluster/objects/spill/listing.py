"""Lists a consistent snapshot of one key's versions from its record and its spill registers."""

from collections.abc import Sequence

import msgspec

from cluster.base.clock import BALLOT_ZERO, Ballot
from cluster.base.errors import UnavailableError
from cluster.metadata.register_client import RegisterClient, RegisterRef
from cluster.metadata.scan import ScannedRow, Scanner, Span
from cluster.objects.model import NULL_VERSION
from cluster.register.keys import spill_oldest, spills_from
from cluster.register.records import KeyState, Version
from cluster.register.spill import KEPT_VERSIONS

_MAX_TRIES = 16  # retries are needed if other requests delete old versions of the key


class _Spills(msgspec.Struct, frozen=True):
    """The spill registers that a page of a listing needs, and their versions."""

    rows: list[ScannedRow]
    versions: list[Version]
    has_more: bool  # further spill registers may hold older versions


async def read_versions(
    registers: RegisterClient, ref: RegisterRef, state: KeyState, behind: bytes | None, count: int
) -> tuple[Ballot, Sequence[Version]]:
    """Returns the ballot of a key's current version, and its versions after the position `behind`, newest first.

    `state` was read from the key's register `ref`, and `behind` is explained in VersionPosition. At least `count`
    versions are returned if that many exist.

    To get a consistent snapshot of several registers, the spill registers are read before and after the key's own
    register, until both reads agree. Raises UnavailableError if they keep changing.
    """
    previous_spills: _Spills | None = None
    for _ in range(_MAX_TRIES):
        in_record = versions_after(state.versions, behind)
        current = state.versions[0].version_ballot if state.versions else BALLOT_ZERO
        if state.spilled is None:
            return current, in_record
        # Only versions older than `below` can be in spill registers. The newer ones may fill the page alone.
        below = state.spilled.below
        recent = [version for version in in_record if version.order >= below]
        if len(recent) >= count:
            return current, recent
        position = _order_behind(state.versions, behind)
        spills = await _read_spills(registers, ref, below, position, count)
        if spills == previous_spills:
            return current, _merge(in_record, spills)
        again = (await registers.read(ref)).state
        # If versions have moved meanwhile, what was read belongs to another state, and cannot be compared.
        previous_spills = spills if again.spilled == state.spilled else None
        state = again
    raise UnavailableError("the versions of the key change faster than they can be listed")


async def _read_spills(
    registers: RegisterClient, ref: RegisterRef, below: bytes, position: bytes | None, count: int
) -> _Spills:
    """Reads spill registers, newest first, until they yield `count` versions older than the order key `position`.

    `position` is None to begin with the newest version. `below` is the bound from the key's record, under which its
    versions are spilled.
    """
    newest = below if position is None else min(below, position)
    cursor, stop = spills_from(ref.row, newest)
    rows: list[ScannedRow] = []
    versions: list[Version] = []
    while len(versions) < count:
        span = Span(start=cursor, stop=stop, bucket_epoch=ref.bucket_epoch, owner=ref.row)
        limit = 1 + (count - len(versions)) // KEPT_VERSIONS
        page, following = await Scanner(registers).scan(span, limit, only_live=False)
        for row in page:
            # While a spill register is being filled or emptied, the key's record holds its versions.
            if spill_oldest(row.row) >= below:
                continue
            state = row.state
            if state is not None:
                rows.append(row)
                versions += versions_after(state.versions, position)
        if following is None:
            return _Spills(rows, versions, has_more=False)
        cursor = following
    return _Spills(rows, versions, has_more=True)


def _merge(in_record: Sequence[Version], spills: _Spills) -> Sequence[Version]:
    """Returns the versions from the key's record and from its spill registers, newest first and without holes."""
    # While late versions move, the record and a spill register have identical copies.
    by_order = {version.order: version for version in (*spills.versions, *in_record)}
    merged = sorted(by_order.values(), key=lambda version: version.order, reverse=True)
    if spills.has_more:  # the null version may be older than some that were not read
        oldest = spills.versions[-1].order
        merged = [version for version in merged if version.order >= oldest]
    return merged


def versions_after(versions: Sequence[Version], behind: bytes | None) -> Sequence[Version]:
    """Returns the versions that follow the position `behind` in a listing. See VersionPosition."""
    order = _order_behind(versions, behind)
    return versions if order is None else [version for version in versions if version.order < order]


def _order_behind(versions: Sequence[Version], behind: bytes | None) -> bytes | None:
    """Resolves `behind`, which may be NULL_VERSION, to an order key, or to None for the newest version."""
    if behind != NULL_VERSION:
        return behind
    return next((version.order for version in versions if version.version_id is None), None)
