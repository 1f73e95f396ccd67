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
    positions = {version.version_id: position for position, version in enumerate(listed)}
    claimed = {version_id for _, version_id in wanted}
    replicas: list[ListedVersion | None] = []
    following = 0  # the position after the last replica that was matched
    # Whether the key has no current version at this point of its history, so that a marker would hide nothing.
    is_hidden = not listed or listed[0].version_id in claimed
    for is_marker, version_id in wanted:
        position = positions.get(version_id)
        if position is None and is_marker and following < len(listed):
            candidate = listed[following]
            if candidate.is_marker and candidate.version_id not in claimed:
                position = following
        if position is not None:
            replicas.append(listed[position])
            following = position + 1
        elif is_marker and is_hidden:
            replicas.append(NEEDLESS_MARKER)
        else:
            replicas.append(None)
        is_hidden = is_marker and replicas[-1] is not None
    return replicas
