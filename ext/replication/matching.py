"""Finds the replicas of a key's versions in the listing of a server that gives them ids of its own. Pure."""

from collections.abc import Sequence

from ext.remotes.listing import ListedVersion

NEEDLESS_MARKER = ListedVersion(version_id="", mtime_ms=0, is_marker=True)


def match_versions(
    wanted: Sequence[tuple[bool, str]], listed: Sequence[ListedVersion]
) -> list[ListedVersion | None]:
    """Returns the replica of each wanted version, or None if there is none.

    A delete marker has no metadata. If its id is not listed, it is matched with an unclaimed marker that directly
    follows the replica of its predecessor. MinIO adds no marker that would hide nothing, so such a one is matched with
    NEEDLESS_MARKER.

    Args:
        wanted: For each version, oldest first, whether it is a delete marker, and the id of its replica as far as that
            is known.
        listed: The versions on the server, oldest first.
    """
    positions = {one.version_id: position for position, one in enumerate(listed)}
    claimed = {version_id for _, version_id in wanted}
    found: list[ListedVersion | None] = []
    following = 0
    is_hidden = not listed or listed[0].version_id in claimed
    for is_marker, version_id in wanted:
        position = positions.get(version_id)
        if position is None and is_marker and following < len(listed):
            candidate = listed[following]
            is_free = candidate.is_marker and candidate.version_id not in claimed
            position = following if is_free else None
        if position is not None:
            found.append(listed[position])
            following = position + 1
        else:
            found.append(NEEDLESS_MARKER if is_marker and is_hidden else None)
        is_hidden = is_marker and found[-1] is not None
    return found
