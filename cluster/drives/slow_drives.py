"""The one table in which a process remembers slow drives, and its rule for trying them again (ADR 102).

Each kind of access has its own detector, and its own entry for a drive. Only an entry for SHARD_WRITE lets a write
leave a drive out (I37). The others merely decide which drives are asked first, and which are awaited beyond a quorum.

A drive that is found slow is avoided for a *hold* of 2 seconds, after which a request tries it again. Each relapse
makes the hold four times as long, up to 32 seconds. The entry is forgotten when the drive keeps up after it has
returned, or 30 seconds after its return. Reads of shards hold for at least 10 seconds. Times are in seconds of Trio's
clock.
"""

import enum
from collections.abc import Collection, Iterable

import attrs
import trio

from cluster.base.ids import DriveId


class DriveAccess(enum.IntEnum):
    """What a drive can be slow at. It is an IntEnum because hashing one calls no Python function."""

    LOOKUP = enum.auto()  # it has lost against the hedge of a read of a record
    # The same for a listing, which should stay on the drives that it has warmed while cold lookups overtake each other.
    SCAN = enum.auto()
    SHARD_READ = enum.auto()  # its mean latency is far above the usual one
    VOTE = enum.auto()  # it was late for a PREPARE, an ACCEPT or a fence
    SHARD_WRITE = enum.auto()  # it has long been far busier than the other drives of its writes


_FIRST_HOLD_SECONDS = 2.0
# Each trial of a shard read over a slow link costs a hedge, and so bytes on the other links.
_LEAST_HOLD_SECONDS = dict.fromkeys(DriveAccess, _FIRST_HOLD_SECONDS) | {
    DriveAccess.SHARD_READ: 10.0
}
_LONGEST_HOLD_SECONDS = 32.0
_BACKOFF = 4
_RELAPSE_SECONDS = 30.0
_TRIAL_SHARE = 1 / 16  # of its time that a single client may lose to the trials of shard writes
# For how long after its hold a drive stays avoided while no trial has shown that it keeps up. Any read is a trial, so
# reads wait for none. Every ACCEPT is one that costs nothing, so its limit only forgets drives that have left.
_TRIAL_WAIT_SECONDS = dict.fromkeys(DriveAccess, 0.0) | {
    DriveAccess.VOTE: 3600.0,
    DriveAccess.SHARD_WRITE: 10.0,
}
# These reads also avoid a voter that limps during its hold, because it shows a write only once that is durable there.
_HEEDED_WRITES: dict[DriveAccess, tuple[DriveAccess, ...]] = dict.fromkeys(DriveAccess, ()) | {
    DriveAccess.LOOKUP: (DriveAccess.VOTE,),
    DriveAccess.SCAN: (DriveAccess.VOTE,),
}
_LIMPING_SECONDS = 1.0  # a drive that is still late after so long was not just busy for a moment


@attrs.define
class _Entry:
    since: float  # the drive has been avoided since then
    is_limping: bool = False  # it was found slow again, at least _LIMPING_SECONDS later
    hold: float = _FIRST_HOLD_SECONDS
    trial_at: float = 0.0  # the end of the hold
    returns_at: float = 0.0  # the drive is avoided until then

    def schedule_trial(self, access: DriveAccess, time: float) -> None:
        """Sets the time of the next trial, and keeps the drive avoided until a request could have made it."""
        self.trial_at = time
        self.returns_at = time + _TRIAL_WAIT_SECONDS[access]


class SlowDrives:
    """The drives that one process has lately found slow.

    Attributes:
        entries: By access and drive. Hot paths test whether there are any, which saves them a call.
    """

    def __init__(self) -> None:
        self.entries: dict[DriveAccess, dict[DriveId, _Entry]] = {
            access: {} for access in DriveAccess
        }

    def find(self, access: DriveAccess, now: float | None = None) -> Collection[DriveId]:
        """Returns the drives to avoid for an access. Without `now`, it reads the clock, but only if it needs to."""
        avoided: dict[DriveId, None] = {}  # ordered, so that a simulation repeats
        for kind in access, *_HEEDED_WRITES[access]:
            entries = self.entries[kind]
            if not entries:
                continue
            if now is None:
                now = trio.current_time()
            for drive, entry in list(entries.items()):
                if now >= entry.returns_at + _RELAPSE_SECONDS:
                    del entries[drive]
                elif kind is access:
                    if now < entry.returns_at:
                        avoided[drive] = None
                elif entry.is_limping and now < entry.trial_at:
                    avoided[drive] = None
        return avoided

    def note_slow(self, access: DriveAccess, drives: Iterable[DriveId], now: float) -> None:
        """Begins a hold for each drive. One that is running already lasts for at least a first hold from now."""
        entries = self.entries[access]
        for drive in drives:
            entry = entries.get(drive)
            if entry is None or now >= entry.returns_at + _RELAPSE_SECONDS:
                entry = entries[drive] = _Entry(since=now)
            elif now >= entry.trial_at:
                entry.hold = min(_BACKOFF * entry.hold, _LONGEST_HOLD_SECONDS)
                entry.trial_at = now + entry.hold
                if now >= entry.returns_at:
                    entry.since = now
            entry.is_limping = now >= entry.since + _LIMPING_SECONDS
            entry.schedule_trial(access, max(entry.trial_at, now + _LEAST_HOLD_SECONDS[access]))

    def note_timely(self, access: DriveAccess, drives: Iterable[DriveId], now: float) -> None:
        """Lets the drives return that await a trial, and forgets those that have returned already.

        The hold of a read always runs out, because a failing disk still answers some reads from its cache.
        """
        entries = self.entries[access]
        for drive in drives:
            entry = entries.get(drive)
            if entry is None:
                continue
            if now >= entry.returns_at:
                del entries[drive]
            elif _TRIAL_WAIT_SECONDS[access]:
                entry.trial_at = entry.returns_at = now

    # -- The trial of a shard write holds up a client for long, so these trials are rationed.

    def begin_trial(self, drive: DriveId, now: float) -> bool:
        """Returns whether a shard write should try a drive that it would otherwise leave out.

        The next trial does not wait for this one, which may last as long as its client likes.
        """
        entry = self._find_left_out(drive, now)
        if entry is None or now < entry.trial_at:
            return False
        entry.schedule_trial(DriveAccess.SHARD_WRITE, now + _FIRST_HOLD_SECONDS)
        return True

    def end_trial(self, drive: DriveId, seconds: float, now: float, *, has_kept_up: bool) -> None:
        """Lets the drive return or schedules the next trial, after one that has kept it busy for `seconds`."""
        entry = self._find_left_out(drive, now)
        if entry is None:
            return
        if has_kept_up:
            self.note_timely(DriveAccess.SHARD_WRITE, [drive], now)
        else:
            delay = min(seconds / _TRIAL_SHARE, _LONGEST_HOLD_SECONDS)
            entry.schedule_trial(DriveAccess.SHARD_WRITE, now + delay)

    def prolong(self, drive: DriveId, now: float) -> bool:
        """Returns whether shard writes avoid a drive. If so, they go on waiting for its trial, which stays due."""
        entry = self._find_left_out(drive, now)
        if entry is None:
            return False
        entry.returns_at = max(entry.returns_at, now + _TRIAL_WAIT_SECONDS[DriveAccess.SHARD_WRITE])
        return True

    def _find_left_out(self, drive: DriveId, now: float) -> _Entry | None:
        """Returns the entry of a drive that shard writes avoid now."""
        entry = self.entries[DriveAccess.SHARD_WRITE].get(drive)
        return entry if entry is not None and now < entry.returns_at else None
