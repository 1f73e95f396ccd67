"""Measures how fast the shards of one peer arrive, and whether the network limits them (ADR 32). Performs no I/O."""

import math

# A shard that arrives faster than this many bytes per second shows that the network is not the limit. It is more than
# a link of 1 Gbit/s carries, and less than a core decrypts.
_FAST_RATE = 200e6
_SAMPLE_BYTES = 128 << 10  # fewer may arrive in one burst on any link
_SAMPLE_SECONDS = 0.5
# The value of `Inflow._network_seconds` above which the network counts as the limit, and its highest value.
_LIMITED_SECONDS = 0.5
_MOST_SECONDS = 4.0
# A link counts as slow until it has been measured, because that is the cheaper mistake.
_FIRST_RATE = 500e3
_FIRST_SECONDS = 1.5
_STALE_SECONDS = 10.0


class Inflow:
    """The shard reads of one process from one peer. A read is open from its request, and later begins to arrive."""

    def __init__(self) -> None:
        self.heard_at = -math.inf  # when bytes of a shard last arrived
        self._open_reads = 0
        self._open_bytes = 0
        self._arriving_reads = 0
        # The recent time in which shards were arriving, less the time in which all reads waited for the peer's drives.
        self._network_seconds = _FIRST_SECONDS
        # Averaging times, not rates, shows a slowdown at once.
        self._seconds_per_byte = 1 / _FIRST_RATE
        self._sampled_bytes = 0
        self._sampled_seconds = 0.0
        self._is_measured = False
        self._updated_at = 0.0

    @property
    def is_limited(self) -> bool:
        """Whether reads mostly wait for the network, and not for drives or processors."""
        return self._network_seconds > _LIMITED_SECONDS

    @property
    def share(self) -> float:
        """The bytes per second that one more read would get, or infinity if the network is not the limit."""
        if not self.is_limited:
            return math.inf
        return 1 / self._seconds_per_byte / (self._open_reads + 1)

    @property
    def patience(self) -> float:
        """The seconds that the network may take for an open read. TCP does not divide a full link evenly."""
        return 4 * self.predict_seconds()

    def predict_seconds(self, size: int = 0) -> float:
        """Returns how long the network needs for the open reads and `size` more bytes, or 0 if it is not the limit."""
        return (self._open_bytes + size) * self._seconds_per_byte if self.is_limited else 0.0

    def is_stale(self, now: float) -> bool:
        """Returns whether the link has been unused for so long that one read should measure it again."""
        return not self._open_reads and now - self.heard_at > _STALE_SECONDS

    def open_read(self, size: int, now: float) -> None:
        """Records the request for `size` bytes. `close_read` must follow."""
        self._advance(now)
        self._open_reads += 1
        self._open_bytes += size

    def close_read(self, size: int, now: float) -> None:
        """Records that a read has succeeded, failed or been cancelled."""
        self._advance(now)
        self._open_reads -= 1
        self._open_bytes -= size

    def begin_arrival(self, now: float) -> None:
        """Records that the peer has announced the blocks of a read. `end_arrival` must follow."""
        self._advance(now)
        self._arriving_reads += 1
        self.heard_at = now

    def note_bytes(self, count: int, now: float) -> None:
        """Records that bytes of any read have arrived."""
        self._advance(now)
        self._sampled_bytes += count
        self.heard_at = now
        if count and self._sampled_seconds >= _SAMPLE_SECONDS:
            self._take_sample()

    def end_arrival(self, size: int, begun: float, now: float) -> None:
        """Records that `size` bytes have arrived since `begun`. The size is 0 if they were interrupted."""
        self._advance(now)
        self._arriving_reads -= 1
        was_fast = size >= max(_SAMPLE_BYTES, _FAST_RATE * (now - begun))
        if was_fast:  # this is strong evidence that the network is not the limit
            self._network_seconds /= 4
        if not self._arriving_reads and self._sampled_bytes >= _SAMPLE_BYTES:
            self._take_sample()

    def _advance(self, now: float) -> None:
        """Accounts for the time since the last event.

        Time in which shards were arriving is evidence that the network is the limit. Time in which all open reads
        waited for the peer's drives is evidence against it.
        """
        seconds = now - self._updated_at
        self._updated_at = now
        if self._open_reads:
            self._sampled_seconds += seconds
        if self._arriving_reads:
            self._network_seconds = min(self._network_seconds + seconds, _MOST_SECONDS)
        elif self._open_reads:
            self._network_seconds = max(self._network_seconds - seconds, 0.0)

    def _take_sample(self) -> None:
        """Merges the bytes and the time since the last sample into the estimate of the link's speed."""
        sample = max(self._sampled_seconds / self._sampled_bytes, 1 / _FAST_RATE)
        if self._is_measured:
            self._seconds_per_byte = (self._seconds_per_byte + sample) / 2
        else:
            self._seconds_per_byte = sample
        self._is_measured = True
        self._sampled_bytes = 0
        self._sampled_seconds = 0.0
