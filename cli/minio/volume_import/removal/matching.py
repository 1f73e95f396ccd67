"""Finds what has become of each of a key's versions on the volume. Pure."""

from collections import defaultdict, deque
from collections.abc import Sequence
from typing import NamedTuple

from cli.minio.volume_import.records import is_original_of
from cli.minio.volume_reader.data import StripedData
from cli.minio.volume_reader.versions import UnreadableVersion, VolumeVersion
from cluster.objects.model import Version, version_text
from ext.remotes.listing import ListedVersion


class VersionPair(NamedTuple):
    """A version on the volume, and the same version in the store, if it has that."""

    original: ListedVersion
    stored: Version | None

    @property
    def is_external(self) -> bool:
        """Whether the store has the version, but its data has yet to be moved."""
        return self.stored is not None and self.stored.external is not None


def pair_versions(history: Sequence[ListedVersion], stored: Sequence[Version]) -> list[VersionPair]:
    """Pairs two lists of versions, oldest first. A gap in the store counts as no version.

    Version 1.2 and migrations to it did not keep the ids, so their copies are recognized by their times. A client
    can choose all that is compared here, so the data of a copy must still be verified.
    """
    by_id = {version_text(version.version_id): version for version in stored if not version.is_gap}
    pairs = []
    for original in history:
        twin = by_id.get(original.version_id)
        is_kept = twin is not None and (is_original_of(original, twin) or _is_copy(original, twin))
        pairs.append(VersionPair(original, by_id.pop(original.version_id) if is_kept else None))
    by_second = defaultdict[int, deque[Version]](deque)
    for version in by_id.values():
        if not version.foreign_id:
            by_second[version.mtime_ms // 1000].append(version)
    # A gap would fit any copy from its second, so the versions that can be read choose first.
    positions = sorted(
        range(len(pairs)), key=lambda position: isinstance(history[position], UnreadableVersion)
    )
    for position in positions:
        original, twin = pairs[position]
        if twin is not None:
            continue
        candidates = by_second[original.second]
        copy = next((version for version in candidates if _is_copy(original, version)), None)
        if copy is not None:
            candidates.remove(copy)
            pairs[position] = VersionPair(original, copy)
    return pairs


def directory_of(original: ListedVersion) -> str:
    """Returns the name of the directory with the data of a version, or "". Several versions of a key may share it."""
    data = original.content.data if isinstance(original, VolumeVersion) else None
    return data.layout.directory if isinstance(data, StripedData) else ""


def _is_copy(original: ListedVersion, version: Version) -> bool:
    """Returns whether an imported version with its own data has the kind, size, ETag and time of the original."""
    if version.external is not None or not version.is_imported:
        return False
    if version.delete_marker != original.is_marker:
        return False
    if isinstance(original, VolumeVersion):
        has_other_etag = original.keeps_etag and version.etag != original.etag
        if has_other_etag or version.size != original.size:
            return False
    # The metadata of a gap may not even show its time.
    return version.mtime_ms // 1000 == original.second or not original.mtime_ms
