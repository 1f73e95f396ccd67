"""Reads the data of tiered versions from directories into which their tiers were downloaded. All I/O blocks."""

from collections.abc import Iterator, Sequence
from pathlib import Path

import attrs

from cluster.base.errors import CorruptError
from cluster.base.ids import ClusterId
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

    def has(self, version: Version) -> bool:
        """Returns whether a directory has the copy of a version."""
        return self._find(version) is not None

    def read(self, version: Version) -> Iterator[memoryview]:
        """Yields the verified blocks of a tiered version. Raises CorruptError, also if its copy is not found."""
        assert version.tiered is not None
        path, frames = self._find(version), Frames(version.tiered, version.size)
        if path is None:
            raise CorruptError(
                f"its data is in the tier {version.tiered.tier} as {self.name_of(version)}: download the tier's "
                "prefix into a directory, and pass that to --tier-copies"
            )
        try:
            with path.open("rb") as file:
                for number in range(frames.count):
                    yield frames.verify(number, file.read(frames.length(number)))
        except OSError as error:
            raise CorruptError(f"its copy cannot be read: {error}") from error

    def _find(self, version: Version) -> Path | None:
        name = self.name_of(version)
        paths = (directory / name for directory in self._directories) if name else ()
        return next((path for path in paths if path.is_file()), None)
