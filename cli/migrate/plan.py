"""Compares the versions of one key in the source and in the target, without I/O.

A migration keeps no state of its own. An imported version has the time, the size and the ETag of its original, so two
listings show what is left to do.
"""

import re
import uuid
from collections import defaultdict, deque
from collections.abc import Sequence
from itertools import pairwise

import msgspec

from cluster.objects.model import FOREIGN_PATTERN, NULL, ORDER_PATTERN
from ext.remotes.listing import ListedVersion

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


def plan_key(
    source: Sequence[ListedVersion], target: Sequence[ListedVersion], *, is_versioned: bool
) -> KeyPlan:
    """Compares two lists of versions, oldest first, in linear time. `is_versioned` describes the target bucket.

    Missing versions can only be added on top of those that the target has.
    """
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

    A version counts as a copy only if its original is newer than that of the copy before it. One that has kept the id
    of an original is the copy of no other, even of one with the same data and second.
    """
    namesakes = _find_namesakes(source, target)
    taken = set(namesakes.values())
    upcoming = deque(sorted(taken))
    positions = defaultdict[tuple[_Shape, str | None], deque[int]](deque)
    for position, version in enumerate(source):
        etag = version.etag if version.keeps_etag else None
        if position not in taken:
            positions[_shape_of(version), etag].append(position)
    copies: dict[int, ListedVersion] = {}
    surplus = []
    last_position = -1
    for copy in target:
        shape = _shape_of(copy)
        candidates = positions[shape, copy.etag] or positions[shape, None]
        if copy in namesakes:
            candidates = deque([namesakes[copy]])
        for queue in (candidates, upcoming):
            while queue and queue[0] <= last_position:
                queue.popleft()
        if candidates and not (upcoming and upcoming[0] < candidates[0]):
            last_position = candidates.popleft()
            copies[last_position] = copy
        else:
            surplus.append(copy)
    return copies, surplus


def _find_namesakes(
    source: Sequence[ListedVersion], target: Sequence[ListedVersion]
) -> dict[ListedVersion, int]:
    """Returns the copies that have the id of an original, each with its position. Any version can be the null one."""
    positions = {
        (version.version_id, _shape_of(version)): position
        for position, version in enumerate(source)
        if version.version_id not in {NULL, ""}
    }
    found = ((copy, positions.get((copy.version_id, _shape_of(copy)))) for copy in target)
    return {copy: position for copy, position in found if position is not None}


def _shape_of(version: ListedVersion) -> _Shape:
    return version.second, version.size, version.is_marker


def placed_ids(missing: Sequence[ListedVersion], current: ListedVersion | None) -> list[str]:
    """Returns the values of IMPORTED_VERSION with which versions of another storectl keep their ids and order keys.

    The list is empty unless all order keys are known, and put the versions above the target's `current` one.
    """
    orders = [_order_key_of(version) for version in ([current] if current else []) + [*missing]]
    if not all(orders) or any(lower >= upper for lower, upper in pairwise(orders)):
        return []
    return [
        f"{version.version_id}:{version.order_key}" if version.order_key else version.version_id
        for version in missing
    ]


def _order_key_of(version: ListedVersion) -> str:
    is_own_id = re.fullmatch(ORDER_PATTERN, version.version_id)
    return version.version_id if is_own_id else version.order_key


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
