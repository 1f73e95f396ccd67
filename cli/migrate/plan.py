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

UNREADABLE_ETAG = (
    "unreadable"  # that of a gap, which holds the place of a version that an import could not read
)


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
    named = {version.version_id for version in source} - {NULL, ""}
    by_id = {copy.version_id: copy for copy in target if copy.version_id in named}
    by_shape = defaultdict[tuple[int, int, bool], deque[ListedVersion]](deque)
    for copy in target:
        if copy.version_id not in named:
            by_shape[copy.second, copy.size, copy.is_marker].append(copy)
    plan = CatchUpPlan()
    for version in source:
        alike = by_shape[version.second, version.size, version.is_marker]
        if (version.version_id or NULL, version.second) in gaps:
            plan.fillings.append(version)
        elif version.version_id in by_id:
            plan.present.append((version, by_id[version.version_id]))
        elif alike and (alike[0].etag == version.etag or not version.keeps_etag):
            plan.present.append((version, alike.popleft()))
        elif (has_had_none or version.mtime_ms in period_ms) and not was_added(version):
            plan.new.append(version)
        else:
            plan.left_out.append(version)
    return plan


def plan_key(
    source: Sequence[ListedVersion], target: Sequence[ListedVersion], *, is_versioned: bool
) -> KeyPlan:
    """Compares two lists of versions, oldest first, in linear time. `is_versioned` describes the target bucket."""
    gaps = {copy.version_id for copy in target if copy.etag == UNREADABLE_ETAG}
    if gaps and is_versioned:  # a version takes the place of its gap, however old that is
        plan = plan_key(
            [version for version in source if version.version_id not in gaps],
            [copy for copy in target if copy.version_id not in gaps],
            is_versioned=True,
        )
        filling = [version for version in source if version.version_id in gaps]
        return msgspec.structs.replace(plan, missing=[*filling, *plan.missing])
    positions: defaultdict[object, deque[int]] = defaultdict(deque)
    for position, version in enumerate(source):
        etag = version.etag if version.keeps_etag else None
        positions[version.second, version.size, version.is_marker, etag].append(position)

    copies: dict[int, ListedVersion] = {}
    surplus = []
    last = -1
    for copy in target:
        shape = copy.second, copy.size, copy.is_marker
        candidates = positions[*shape, copy.etag] or positions[*shape, None]
        while candidates and candidates[0] <= last:
            candidates.popleft()
        if candidates:
            last = candidates.popleft()
            copies[last] = copy
        else:
            surplus.append(copy)

    # A client may have written to the target since the cut-over. An older version must never replace or hide that.
    first = last + 1
    newest_second = max((copy.second for copy in surplus), default=0)
    while first < len(source) and source[first].second < newest_second:
        first += 1
    missing = source[first:]
    return KeyPlan(
        present=[(source[position], copy) for position, copy in copies.items()],
        missing=missing,
        overtaken=[source[position] for position in range(first) if position not in copies],
        surplus=surplus if is_versioned or not missing else [],
    )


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
    return (
        str(uuid.uuid5(uuid.NAMESPACE_OID, f"{version_id} {version.second} {version.etag}"))
        if is_suspended
        else ""
    )
