"""Compares the versions of one key in the source and in the target, without I/O.

A migration keeps no state of its own. An imported version has the time, the size and the ETag of its original, so two
listings show what is left to do.
"""

import re
import uuid
from collections import defaultdict, deque
from collections.abc import Callable, Sequence

import msgspec

from cluster.objects.model import FOREIGN_PATTERN, NULL, ORDER_PATTERN
from ext.remotes.listing import ListedVersion

# The ETag of a gap, which holds the place of a version that an import could not read.
UNREADABLE_ETAG = "unreadable"

_Shape = tuple[int, int, bool]  # the second of a version, its size, and whether it is a marker


class KeyPlan(msgspec.Struct, frozen=True, kw_only=True):
    """The differences of one key. All lists are ordered from the oldest version to the newest.

    Attributes:
        present: Source versions that the target has, each with its copy.
        missing: Source versions that can be added to the target in this order.
        overtaken: Source versions that cannot be added, because the target has a newer version.
        surplus: Target versions that the source does not have, and that no missing version replaces.
    """

    present: Sequence[tuple[ListedVersion, ListedVersion]]
    missing: Sequence[ListedVersion]
    overtaken: Sequence[ListedVersion]
    surplus: Sequence[ListedVersion]


class CatchUpPlan(msgspec.Struct, kw_only=True):
    """What a catch-up does with the source's versions of one key. All lists begin with the oldest.

    Attributes:
        present: Those that the target has, each with its copy.
        fillings: Those for which it has a gap.
        new: Those that it has never had.
        left_out: Those that it lacks, but may have had.
    """

    present: list[tuple[ListedVersion, ListedVersion]] = []
    fillings: list[ListedVersion] = []
    new: list[ListedVersion] = []
    left_out: list[ListedVersion] = []


class _Copies:
    """Finds the target's copy of a version by its id, or else by its time, size and ETag."""

    def __init__(self, source: Sequence[ListedVersion], target: Sequence[ListedVersion]) -> None:
        source_ids = {version.version_id for version in source} - {NULL, ""}
        self._by_id: dict[str, ListedVersion] = {}
        self._by_shape = defaultdict[_Shape, deque[ListedVersion]](deque)
        for copy in target:
            if copy.version_id in source_ids:
                self._by_id[copy.version_id] = copy
            else:
                self._by_shape[_shape_of(copy)].append(copy)

    def take(self, version: ListedVersion) -> ListedVersion | None:
        """Returns the copy, if there is one. It must be called for the oldest version first."""
        if version.version_id in self._by_id:
            return self._by_id[version.version_id]
        alike = self._by_shape[_shape_of(version)]
        if alike and (alike[0].etag == version.etag or not version.keeps_etag):
            return alike.popleft()
        return None


def plan_catch_up(
    source: Sequence[ListedVersion],
    target: Sequence[ListedVersion],
    period_ms: range,
    was_added: Callable[[ListedVersion], bool],
) -> CatchUpPlan:
    """Compares two lists of versions, oldest first, in linear time. Only a version from `period_ms` can be new."""
    gaps = {(copy.version_id, copy.second) for copy in target if copy.etag == UNREADABLE_ETAG}
    # A gap without a time stands for all versions of a key whose metadata could not be read.
    has_had_none = any(second == 0 for _, second in gaps)
    copies = _Copies(source, target)
    plan = CatchUpPlan()
    for version in source:
        may_be_new = has_had_none or version.mtime_ms in period_ms
        if (version.version_id or NULL, version.second) in gaps:
            plan.fillings.append(version)
        elif (copy := copies.take(version)) is not None:
            plan.present.append((version, copy))
        elif may_be_new and not was_added(version):
            plan.new.append(version)
        else:
            plan.left_out.append(version)
    return plan


def plan_key(
    source: Sequence[ListedVersion], target: Sequence[ListedVersion], *, is_versioned: bool
) -> KeyPlan:
    """Compares two lists of versions, oldest first, in linear time. `is_versioned` describes the target bucket."""
    gaps = {copy.version_id for copy in target if copy.etag == UNREADABLE_ETAG}
    if not (gaps and is_versioned):
        return _plan_in_order(source, target, is_versioned=is_versioned)
    # A version takes the place of its gap, however old that is, so neither takes part in the order.
    plan = _plan_in_order(
        [version for version in source if version.version_id not in gaps],
        [copy for copy in target if copy.version_id not in gaps],
        is_versioned=True,
    )
    fillings = [version for version in source if version.version_id in gaps]
    return msgspec.structs.replace(plan, missing=[*fillings, *plan.missing])


def _plan_in_order(
    source: Sequence[ListedVersion], target: Sequence[ListedVersion], *, is_versioned: bool
) -> KeyPlan:
    """Plans a key whose missing versions can only be added on top of those that the target has."""
    copies, surplus = _match_in_order(source, target)
    # A client may have written to the target since the cut-over. An older version must never replace or hide that.
    newest_second = max((copy.second for copy in surplus), default=0)
    first_missing = max(copies, default=-1) + 1
    while first_missing < len(source) and source[first_missing].second < newest_second:
        first_missing += 1
    missing = source[first_missing:]
    return KeyPlan(
        present=[(source[position], copy) for position, copy in copies.items()],
        missing=missing,
        overtaken=[source[position] for position in range(first_missing) if position not in copies],
        surplus=surplus if is_versioned or not missing else [],
    )


def _match_in_order(
    source: Sequence[ListedVersion], target: Sequence[ListedVersion]
) -> tuple[dict[int, ListedVersion], list[ListedVersion]]:
    """Returns the copies by the position of their original, and the target's other versions.

    A version counts as a copy only if its original is newer than that of the copy before it.
    """
    positions = defaultdict[tuple[_Shape, str | None], deque[int]](deque)
    for position, version in enumerate(source):
        etag = version.etag if version.keeps_etag else None
        positions[_shape_of(version), etag].append(position)
    copies: dict[int, ListedVersion] = {}
    surplus = []
    last_position = -1
    for copy in target:
        shape = _shape_of(copy)
        candidates = positions[shape, copy.etag] or positions[shape, None]
        while candidates and candidates[0] <= last_position:
            candidates.popleft()
        if candidates:
            last_position = candidates.popleft()
            copies[last_position] = copy
        else:
            surplus.append(copy)
    return copies, surplus


def _shape_of(version: ListedVersion) -> _Shape:
    return version.second, version.size, version.is_marker


def may_keep_order(source: Sequence[ListedVersion], target: Sequence[ListedVersion]) -> bool:
    """Returns whether the versions of a key in another storectl cluster can keep their order keys, which are their ids.

    A version with a new order key would end up above them, and a listing does not show the order key of the null
    version, or of one with a UUID.
    """
    ids = {version.version_id for version in source}
    shows_order = all(re.fullmatch(ORDER_PATTERN, version_id) for version_id in ids)
    return shows_order and all(copy.version_id in ids for copy in target)


def portable_id(version: ListedVersion, *, is_suspended: bool) -> str:
    """Returns the id for a copy that gets a new order key: "null", a UUID, or "" to leave it to the target.

    A target whose versioning `is_suspended` would make every copy the null version, so the id is not left to it.
    """
    version_id = version.version_id or NULL
    if re.fullmatch(f"{NULL}|{FOREIGN_PATTERN}", version_id):
        return version_id
    if not is_suspended:
        return ""
    return str(uuid.uuid5(uuid.NAMESPACE_OID, f"{version_id} {version.second} {version.etag}"))
