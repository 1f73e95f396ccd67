"""Counts the errors of a drive's disk, and decides when they call for a replacement (ADR 89).

Most disks with a bad sector get no second one, but a disk that has several tends to get many more within a month
(Bairavasundaram et al., "An Analysis of Latent Sector Errors in Disk Drives", 2007; Ma et al., "RAIDShield", 2015).
"""

import enum
from collections.abc import Mapping

import msgspec
from msgspec.structs import replace

from cluster.base.wire import Text, Uint63

RECENT_DAYS = 30
# The errors are growing if there were so many recent ones, or if they came on so many different days.
_MANY_ERRORS = 10
_MANY_DAYS = 3
# A place that nothing can repair stays known for as long as scrubs keep finding it.
_PLACE_DAYS = 100
_MAX_PLACES = 256
_DAY_MS = 86_400_000


class DiskErrorKind(enum.Enum):
    """How a disk has failed."""

    READ = "read"
    WRITE = "write"
    CHECKSUM = "checksum"  # a read succeeded, but returned other bytes than were written

    @classmethod
    def of_read(cls, error: Exception | str) -> DiskErrorKind:
        """Returns READ for an error of the operating system, and CHECKSUM for a failed verification."""
        return cls.READ if isinstance(error, OSError) else cls.CHECKSUM


class DiskErrors(msgspec.Struct, frozen=True, array_like=True):
    """The errors of a disk since it became a drive, or since an operator cleared them."""

    read: Uint63 = 0
    write: Uint63 = 0
    checksum: Uint63 = 0
    recent: Uint63 = 0  # of all kinds, within RECENT_DAYS
    is_growing: bool = False
    last_ms: Uint63 = 0  # on the wall clock of the drive's node
    last: Text = ""
    device: Text = ""  # such as /dev/sdb1; empty if it is unknown


class ErrorHistory(msgspec.Struct, frozen=True, kw_only=True):
    """What a node remembers about the errors of one disk. Days are counted in Unix time."""

    counts: Mapping[DiskErrorKind, int] = {}
    days: Mapping[int, int] = {}  # the number of errors on each recent day
    places: Mapping[str, int] = {}  # the day on which each damaged place was last met
    last_ms: int = 0
    last: str = ""

    def knows(self, place: str, now_ms: int) -> bool:
        """Returns whether an error at this place has been counted already."""
        return place in self.places and now_ms // _DAY_MS - self.places[place] < _PLACE_DAYS

    def add(self, kind: DiskErrorKind, place: str, message: str, now_ms: int) -> ErrorHistory:
        """Returns the history after an error.

        `place` names what is damaged, such as a file or a page. An error counts only if its place is not known yet, and
        otherwise just keeps the place known. An error with an empty place always counts.
        """
        today = now_ms // _DAY_MS
        places = self.places
        if place:
            if places.get(place) == today:
                return self
            # The place moves to the end, and the least recently met ones are dropped.
            others = [(other, day) for other, day in places.items() if other != place]
            places = dict([*others, (place, today)][-_MAX_PLACES:])
        if self.knows(place, now_ms):
            return replace(self, places=places)
        return ErrorHistory(
            counts={**self.counts, kind: self.counts.get(kind, 0) + 1},
            days=self._recent_days(now_ms) | {today: self.days.get(today, 0) + 1},
            places=places,
            last_ms=now_ms,
            last=message[:256],
        )

    def summarize(self, now_ms: int, device: str = "") -> DiskErrors:
        """Returns the counts, and whether they are growing."""
        days = self._recent_days(now_ms)
        recent = sum(days.values())
        return DiskErrors(
            read=self.counts.get(DiskErrorKind.READ, 0),
            write=self.counts.get(DiskErrorKind.WRITE, 0),
            checksum=self.counts.get(DiskErrorKind.CHECKSUM, 0),
            recent=recent,
            is_growing=recent >= _MANY_ERRORS or len(days) >= _MANY_DAYS,
            last_ms=self.last_ms,
            last=self.last,
            device=device,
        )

    def _recent_days(self, now_ms: int) -> dict[int, int]:
        """Returns the number of errors on each day within RECENT_DAYS of now."""
        today = now_ms // _DAY_MS  # days in the far future come from a clock that was wrong
        return {day: count for day, count in self.days.items() if abs(today - day) < RECENT_DAYS}
