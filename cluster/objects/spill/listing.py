"""Lists the versions of one key from its record and its spill registers, as they were at one moment."""

from collections.abc import Sequence

import msgspec

from cluster.base.clock import BALLOT_ZERO, Ballot
from cluster.base.errors import UnavailableError
from cluster.metadata.scan import ScannedRow, Scanner, Span
from cluster.metadata.table import RegisterRef, Table
from cluster.objects.model import NULL_VERSION
from cluster.register.keys import spill_oldest, spills_from
from cluster.register.records import KeyState, Version
from cluster.register.spill import KEPT_VERSIONS

_MAX_TRIES = 16  # while other requests delete old versions of the key


class _Spills(msgspec.Struct, frozen=True):
    """The spill registers that a page of a listing needs, and their versions."""

    rows: list[ScannedRow]
    versions: list[Version]
    has_more: bool  # there may be older versions in others


async def read_versions(
    table: Table, ref: RegisterRef, state: KeyState, behind: bytes | None, count: int
) -> tuple[Ballot, Sequence[Version]]:
    """Reads the versions behind a place in the listing of a key: at least `count` of them, if there are so many.

    Returns the stamp of the current version, too. Several registers show one moment if they are the same before and
    after it: so the spill registers are read until they have not changed while the key's own register was read. Raises
    UnavailableError.
    """
    before: _Spills | None = None
    for _ in range(_MAX_TRIES):
        own = versions_behind(state.versions, behind)
        current = state.versions[0].stamp if state.versions else BALLOT_ZERO
        if state.spilled is None:
            return current, own
        below = state.spilled.below
        recent = [version for version in own if version.stamp >= below]
        if len(recent) >= count:
            return current, recent
        place = _stamp_behind(state.versions, behind)
        spills = await _read_spills(table, ref, below, place, count)
        if spills == before:
            return current, _merge(own, spills)
        again = (await table.read(ref)).state
        before = spills if again.spilled == state.spilled else None
        state = again
    raise UnavailableError("the versions of the key change faster than they can be listed")


async def _read_spills(
    table: Table, ref: RegisterRef, below: Ballot, place: bytes | None, count: int
) -> _Spills:
    newest = below if place is None else min(below, Ballot.unpack(place))
    cursor, stop = spills_from(ref.row, newest)
    rows: list[ScannedRow] = []
    versions: list[Version] = []
    while len(versions) < count:
        span = Span(start=cursor, stop=stop, bucket_epoch=ref.bucket_epoch)
        limit = 1 + (count - len(versions)) // KEPT_VERSIONS
        page, following = await Scanner(table).scan([ref.set_id], span, limit, only_live=False)
        for row in page:
            # The record itself has the versions of a register that is being filled or emptied.
            if spill_oldest(row.row) < below and (state := row.state) is not None:
                rows.append(row)
                versions += versions_behind(state.versions, place)
        if following is None:
            return _Spills(rows, versions, has_more=False)
        cursor = following
    return _Spills(rows, versions, has_more=True)


def _merge(own: Sequence[Version], spills: _Spills) -> Sequence[Version]:
    merged = sorted((*own, *spills.versions), key=lambda version: version.stamp, reverse=True)
    if spills.has_more:  # the null version may be older than some that were not read
        oldest = spills.versions[-1].stamp
        merged = [version for version in merged if version.stamp >= oldest]
    return merged


def versions_behind(versions: Sequence[Version], behind: bytes | None) -> Sequence[Version]:
    """Selects the versions of a key that a listing has yet to show, after those down to `behind`."""
    stamp = _stamp_behind(versions, behind)
    return versions if stamp is None else [v for v in versions if v.stamp.pack() < stamp]


def _stamp_behind(versions: Sequence[Version], behind: bytes | None) -> bytes | None:
    """The stamp of the place, which may be named as the null version; None: list from the first version on."""
    if behind != NULL_VERSION:
        return behind
    return next((v.stamp.pack() for v in versions if v.version_id is None), None)
