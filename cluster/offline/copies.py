"""Reads the data of tiered versions from directories into which their tiers were downloaded. All I/O blocks."""

from collections.abc import Iterator, Sequence
from pathlib import Path

import attrs

from cluster.base.errors import CorruptError
from cluster.base.ids import ClusterId
from cluster.base.presence import may_exist
from cluster.objects.tier_format import Frames, copy_name
from cluster.register.records import Version


@attrs.frozen
class OfflineCopies:
    """The copies of one cluster. Each directory holds what is below the prefix of a tier."""

    _cluster: ClusterId
    _directories: Sequence[Path]

    def name_of(self, version: Version) -> str | None:
        """Returns the name of a version's copy, or None if it is not tiered."""
        return None if version.tiered is None else copy_name(self._cluster, version.tiered.copy_id)

    def open_all(self, version: Version) -> list[Iterator[memoryview]]:
        """Returns a reader for each directory that may have the copy of a version.

        A reader yields only verified blocks, and raises CorruptError at the first one that it cannot.
        """
        name = self.name_of(version)
        tiered = version.tiered
        if name is None or tiered is None:
            return []
        paths = (directory / name for directory in self._directories)
        frames = Frames(tiered, version.size)
        return [_read_frames(path, frames) for path in filter(may_exist, paths)]


def _read_frames(path: Path, frames: Frames) -> Iterator[memoryview]:
    try:
        with path.open("rb") as file:
            for number in range(frames.count):
                yield frames.verify(number, file.read(frames.length(number)))
    except OSError as error:
        raise CorruptError(f"its copy cannot be read: {error}") from error
