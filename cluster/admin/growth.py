"""The daily sizes of the store and of its buckets (docs/formats/growth.md), and when the drives will be full."""

from collections.abc import Sequence
from contextlib import suppress

import msgspec
import trio
from msgspec.structs import replace

from cluster.admin.api.status import SpaceForecast
from cluster.admin.api.traffic import MAX_GROWTH_DAYS
from cluster.base.errors import ClusterError
from cluster.drives.drive import DriveStatus
from cluster.drives.shared_space import divide_shared_space
from cluster.layout.document import Layout
from cluster.metadata.document import Document
from cluster.node.running import Node

DAY_MS = 86_400_000
_DOCUMENT = b"growth"
_HEADER = b"SCGR\x01"
_TREND_DAYS = 30
_LEAST_DAYS = 0.5  # a shorter trend says too little
_READ_SECONDS = 1.0


class DailySize(msgspec.Struct, frozen=True, array_like=True):
    """The stored form of a GrowthPoint."""

    time_ms: int
    objects: int
    bytes: int
    used_bytes: int | None = None
    capacity_bytes: int | None = None


class SizeHistory(msgspec.Struct, frozen=True, array_like=True):
    """The document of the store or of one bucket."""

    days: tuple[DailySize, ...] = ()  # the oldest first
    buckets: tuple[bytes, ...] = ()  # in the store's document: the ids of those that may have one

    def ends_with(self, new: DailySize) -> bool:
        """Returns whether the last measurement has as many objects and bytes as this one."""
        if not self.days:
            return False
        last = self.days[-1]
        return last.objects == new.objects and last.bytes == new.bytes

    def with_day(self, new: DailySize) -> SizeHistory:
        """Returns the history with this measurement in place of an earlier one of the same day.

        Old days are dropped by their number and not by their date, so that a wrong clock cannot erase the history.
        """
        days = {size.time_ms // DAY_MS: size for size in self.days}
        old = days.get(new.time_ms // DAY_MS)
        if old is not None and new.capacity_bytes is None:
            new = replace(new, used_bytes=old.used_bytes, capacity_bytes=old.capacity_bytes)
        if old is not None and replace(old, time_ms=new.time_ms) == new:
            return self  # saves a write
        days[new.time_ms // DAY_MS] = new
        return replace(self, days=tuple(days[day] for day in sorted(days)[-MAX_GROWTH_DAYS:]))


_decoder = msgspec.msgpack.Decoder(SizeHistory)


def growth_document(node: Node, bucket_id: bytes = b"") -> Document[SizeHistory]:
    """Returns the document of a bucket, or by default that of the store."""
    name = b"%b/%b" % (_DOCUMENT, bucket_id.hex().encode()) if bucket_id else _DOCUMENT
    return Document(node.registers, name, _decoder, SizeHistory(), _HEADER)


def measure_drives(layout: Layout, statuses: Sequence[DriveStatus]) -> tuple[int, int] | None:
    """Returns the used and all bytes, or None while a drive does not answer, because the sums would show a dip."""
    placed = {ref.drive for ref in layout.holders}
    own_shares = divide_shared_space([status for status in statuses if status.drive in placed])
    spaces = [status.usage for status in own_shares if status.usage is not None]
    if len(spaces) < len(own_shares):
        return None
    return sum(space.total - space.free for space in spaces), sum(space.total for space in spaces)


def forecast_space(
    days: Sequence[DailySize], now_ms: int, used_bytes: int, capacity_bytes: int
) -> SpaceForecast | None:
    """Extrapolates the used space since the first of the last 30 days. Returns None if that is too recent. Pure."""
    for day in days:
        age_days = (now_ms - day.time_ms) / DAY_MS
        if day.used_bytes is not None and _LEAST_DAYS <= age_days <= _TREND_DAYS:
            bytes_per_day = round((used_bytes - day.used_bytes) / age_days)
            free_bytes = capacity_bytes - used_bytes
            days_left = round(free_bytes / bytes_per_day, 1) if bytes_per_day > 0 else None
            return SpaceForecast(bytes_per_day, round(age_days, 1), days_left)
    return None


async def read_forecast(node: Node, statuses: Sequence[DriveStatus]) -> SpaceForecast | None:
    """Returns the forecast for the status, or None if it cannot be made now."""
    if (space := measure_drives(node.layout, statuses)) is not None:
        with trio.move_on_after(_READ_SECONDS), suppress(ClusterError):
            history = await growth_document(node).read()
            return forecast_space(history.days, node.core.runtime.wall_ms(), *space)
    return None
