"""Estimates how far a migration has come, and how long the rest will take, without I/O."""

from collections import deque

import attrs

from cli.migrate.report import MigrationCounts
from cli.output.text import format_duration, format_size

_VERSION_BYTES = 256 << 10  # the data whose transfer takes about as long as an empty version
_WINDOW_SECONDS = 300.0  # for which the speed is averaged


@attrs.define
class MigrationProgress:
    """The size of the source, which a second listing counts, and the recent speed.

    Attributes:
        total_versions: It includes delete markers.
        is_counted: The totals are final.
    """

    _counts: MigrationCounts
    _began: float
    total_versions: int = 0
    total_bytes: int = 0
    is_counted: bool = False
    _samples: deque[tuple[float, int]] = attrs.field(init=False, factory=deque)

    def __attrs_post_init__(self) -> None:
        self._samples.append((self._began, self.done_work))

    @property
    def _done_versions(self) -> int:
        counts = self._counts
        return counts.copied_versions + counts.copied_markers + counts.present_versions

    @property
    def done_work(self) -> int:
        """What has been copied or found in the target, as a weighted sum of versions and bytes."""
        done_bytes = self._counts.copied_bytes + self._counts.present_bytes
        return self._done_versions * _VERSION_BYTES + done_bytes

    @property
    def total_work(self) -> int | None:
        """The value that `done_work` will reach, or None until the source has been counted."""
        if not self.is_counted:
            return None
        return max(self.done_work, self.total_versions * _VERSION_BYTES + self.total_bytes)

    def describe(self, now: float) -> str:
        """Returns a line about the progress, and keeps a sample for later estimates."""
        done = self._done_versions
        total = max(done, self.total_versions)  # clients may have written since the count
        of_total = ""
        if self.is_counted:
            of_total = f" of {total:,}"
        elif total > done:
            of_total = f" of at least {total:,}"
        copied_bytes = self._counts.copied_bytes
        rate = int(copied_bytes / max(1, now - self._began))
        parts = [
            f"{done:,}{of_total} versions",
            f"{format_size(copied_bytes)} copied",
            f"{format_size(rate)}/s",
        ]
        if (seconds := self._seconds_left(now)) is not None:
            parts.append(f"{format_duration(seconds)} left")
        return ", ".join(parts)

    def _seconds_left(self, now: float) -> float | None:
        samples = self._samples
        samples.append((now, self.done_work))
        while now - samples[1][0] >= _WINDOW_SECONDS:
            samples.popleft()
        then, earlier_work = samples[0]
        recent_work = self.done_work - earlier_work
        if self.total_work is None or recent_work <= 0:
            return None
        return (self.total_work - self.done_work) * (now - then) / recent_work
