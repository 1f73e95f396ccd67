"""Throttles background work, so that clients hardly notice it and it still keeps up (ADR 90).

Each drive has one Throttle. Work runs at full speed while nothing competes with it. Otherwise each piece is followed by
a delay, a multiple of the time that the piece took, which depends on the priority. No priority waits for another one,
so each keeps a share of the time, and none can starve. Repairs run concurrently, and yield mainly by keeping fewer
pieces in flight (ADR 90).
"""

import enum
import math
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

import attrs
import msgspec
import trio

from cluster.base.activity import ActivitySignal
from cluster.base.ids import DriveId
from cluster.drives.scrub_window import ScrubWindow
from cluster.drives.window import Window

# The average numbers of waiting requests at which background work begins to yield, and yields fully.
LIGHT_WAITING = 0.1
BUSY_WAITING = 0.33
TARGET_QUEUE_SECONDS = 0.010  # target queueing delay of a commit
LATE_SECONDS = 10.0  # work that is overdue for longer, and is not catching up, speeds up
_CLOCK_SECONDS = 60.0  # a wait for the wall clock notices within this time that it was set
LEAST_SHARE = 1 / 64  # smallest fraction of the time for work on a congested drive
_BASE_SECONDS = 60.0  # the quickest commit is remembered for one to two such periods
# The window of repairs is counted in requests. A piece counts as one, and as one more for each _REQUEST_BYTES.
_REQUEST_BYTES = 2 << 20
_LEAST_WINDOW = 4
_FULL_WINDOW = 64
_WINDOW_PER_WAITING = 0.75


class Priority(enum.Enum):
    """The kinds of background work. The values are the least and the greatest delay for each second of work."""

    # These two involve other drives, and yield as far as the clients of any node wait for the store.
    REPAIR = (0.5, 0.5)
    REBALANCE = (2.0, 2.0)  # also anti-entropy and reference checks
    # The others yield to every other use of the drive, including the work above, and more so while it is congested.
    SCRUB = (3.0, 8.0)
    CLEANUP = (0.0, 1 / LEAST_SHARE - 1)  # removing garbage; a pause does not stop it
    PARTITION_CLEANUP = (0.0, 2.0)  # the same after a split or a move, which further moves wait for


# The name of the system document with the BackgroundSettings, and the bytes that precede them there.
BACKGROUND_DOCUMENT = b"background"
BACKGROUND_HEADER = b"SCUP\x01"  # includes the format version
_CLEANUPS = (Priority.CLEANUP, Priority.PARTITION_CLEANUP)


class BackgroundSettings(msgspec.Struct, frozen=True, array_like=True):
    """The settings of background work that operators choose for the whole cluster."""

    is_paused: bool = False
    mib_per_second: float = 0.0  # I/O limit for each drive, or 0 for none
    scrub_request: int = 0  # a new number starts a scrub now
    scrub_window: ScrubWindow | None = None  # None if scrubs may run at any time


class DriveLoad(msgspec.Struct, frozen=True):
    """How many commits and shard reads a drive has done, and how many seconds a commit takes at present."""

    commits: int = 0
    reads: int = 0
    commit_seconds: float = 0.0


@attrs.define
class CongestionControl:
    """The pure controller that sets the fraction of time that one kind of background work may use.

    Commit latency above the recent minimum is taken to be queueing delay in the disk. While it exceeds a target, the
    fraction is halved, similarly to LEDBAT (RFC 6817). Busy clients could then fill the drive with garbage, so the
    fraction is doubled regardless when the work is falling behind.
    """

    _share: float = LEAST_SHARE
    _late_seconds: float = 0.0
    _quickest: float = math.inf  # the shortest commit of this period, in seconds
    _quickest_before: float = math.inf  # that of the period before
    _period_began: float = -math.inf

    def delay_factor(self, commit_seconds: float, late_seconds: float, now: float) -> float:
        """Returns the delay for each second of work. Call it once after each piece of work.

        `late_seconds` is how long the oldest remaining work has been due, and infinite for work that cannot wait.
        """
        if now - self._period_began >= _BASE_SECONDS:
            self._quickest_before = self._quickest
            self._quickest = math.inf
            self._period_began = now
        self._quickest = min(self._quickest, commit_seconds)
        queue_seconds = commit_seconds - min(self._quickest, self._quickest_before)
        is_congested = queue_seconds > TARGET_QUEUE_SECONDS
        falls_behind = late_seconds > LATE_SECONDS and late_seconds >= self._late_seconds
        self._late_seconds = late_seconds
        self._share *= 0.5 if is_congested and not falls_behind else 2
        self._share = min(max(self._share, LEAST_SHARE), 1.0)
        return 1 / self._share - 1


def weigh_piece(size: int) -> int:
    """Returns the weight, in the windows of a BackgroundSwitch, of work on `size` bytes of an object."""
    return _REQUEST_BYTES + size


class BackgroundSwitch:
    """What the throttles of a node share: the operators' settings, the contention with clients, and the activity.

    Background work is paused until the settings are known. The node sets `count_waiting` to a function that returns
    the average number of waiting requests that its work competes with (see cluster.drives.contention).
    """

    def __init__(self, settings: BackgroundSettings | None = None) -> None:
        self.settings = settings
        self.count_waiting: Callable[[], float] = lambda: 0.0
        self.activity = ActivitySignal()
        self._changed = trio.Event()
        self._throttles: dict[DriveId | None, Throttle] = {}
        # All drives of a node share one interpreter, so the work of many must not add up while clients are active.
        self.repairs = Window(self._size_window)
        self.recodings = Window(self._size_window)  # separate, so that no repair waits for them
        self.scrub_delays = trio.Lock()

    def throttle(self, drive: DriveId | None = None) -> Throttle:
        """Returns the throttle of a drive, or without `drive` the one for work that spans all drives of the node."""
        if drive not in self._throttles:
            self._throttles[drive] = Throttle(self)
        return self._throttles[drive]

    @property
    def contention(self) -> float:
        """How far background work yields, from 0 while clients hardly wait to 1."""
        excess = max(self.count_waiting() - LIGHT_WAITING, 0.0)
        return min(excess / (BUSY_WAITING - LIGHT_WAITING), 1.0)

    @property
    def fair_window(self) -> float:
        """The window, in requests, that gives repairs their share of every queue in which clients wait."""
        return min(self.count_waiting() * _WINDOW_PER_WAITING, _FULL_WINDOW)

    @property
    def fair_bytes(self) -> float:
        """The bytes that `fair_window` stands for."""
        return _REQUEST_BYTES * self.fair_window

    def _size_window(self) -> float:
        """Returns the weight of the repairs or recodings that may be in flight, in bytes.

        The window is full while no client waits, and shrinks with the contention, but not below the fair share.
        """
        left_by_clients = _FULL_WINDOW * (1 - self.contention)
        return _REQUEST_BYTES * max(left_by_clients, self.fair_window, _LEAST_WINDOW)

    @property
    def is_repairing(self) -> bool:
        """Whether data is being repaired, moved or recoded."""
        return self.repairs.is_in_use or self.recodings.is_in_use

    @property
    def is_paused(self) -> bool:
        """Whether no new piece of work may begin."""
        return self.settings is None or self.settings.is_paused

    @property
    def is_paused_by_operator(self) -> bool:
        """Whether the settings say so. Just after a start, work also waits because they have not been read yet."""
        return self.settings is not None and self.settings.is_paused

    @property
    def speed(self) -> float:
        """The bytes per second that background work may read or write on each drive; infinite without a limit."""
        limit = self.settings.mib_per_second if self.settings is not None else 0.0
        return limit * (1 << 20) if limit else math.inf

    @property
    def scrub_request(self) -> int:
        """The number of the last request for a scrub."""
        return 0 if self.settings is None else self.settings.scrub_request

    @property
    def scrub_window(self) -> ScrubWindow | None:
        """The hours to which routine checks are confined, if there are any."""
        return None if self.settings is None else self.settings.scrub_window

    def closed_seconds(self, wall_ms: int) -> float:
        """Returns 0 if routine checks may run now, and otherwise how long they should wait before they ask again."""
        window = self.scrub_window
        return 0.0 if window is None else min(window.closed_seconds(wall_ms), _CLOCK_SECONDS)

    async def wait_running(self) -> None:
        """Waits until background work is not paused."""
        while self.is_paused:
            await self._changed.wait()

    async def wait_changed(self) -> None:
        """Waits until the settings change."""
        await self._changed.wait()

    async def sleep(self, seconds: float) -> None:
        """Sleeps for this long, or until the settings change."""
        with trio.move_on_after(max(seconds, 0.0)):
            await self._changed.wait()

    def apply(self, settings: BackgroundSettings) -> None:
        """Applies these settings from now on."""
        if settings != self.settings:
            self.settings = settings
            self.activity.note()
            self.wake()

    def wake(self) -> None:
        """Ends all waits, as a change of the settings does."""
        changed = self._changed
        self._changed = trio.Event()
        changed.set()


class Throttle:
    """The throttle for all background work on one drive. An open local drive sets `load` to report its load."""

    def __init__(self, switch: BackgroundSwitch) -> None:
        self.switch = switch
        self.load: Callable[[], DriveLoad] = DriveLoad
        self._congestion = {
            priority: CongestionControl() for priority in (Priority.SCRUB, *_CLEANUPS)
        }
        self._last_load = dict.fromkeys(self._congestion, DriveLoad())
        self._speed = math.inf  # in bytes per second
        self._paid_at = 0.0  # when the speed limit will have covered all bytes that were charged

    def delay(self, priority: Priority, worked_seconds: float, late_seconds: float = 0.0) -> float:
        """Returns the seconds to wait after a piece of work that took `worked_seconds`.

        `late_seconds` is how long the work has been overdue. Overdue work is only delayed by congestion.
        """
        least_factor, most_factor = priority.value
        if priority is Priority.REPAIR and self.switch.fair_window >= _LEAST_WINDOW:
            return 0.0  # the window alone limits it to its share
        if priority not in self._congestion:  # repairs and moves yield to the clients of all nodes
            return worked_seconds * least_factor * self.switch.contention
        # The other work yields to whatever has used this drive since its last piece.
        before = self._last_load[priority]
        load = self.load()
        self._last_load[priority] = load
        factor = 0.0
        if load.commits != before.commits:  # otherwise the time of commits is out of date
            control = self._congestion[priority]
            factor = control.delay_factor(load.commit_seconds, late_seconds, trio.current_time())
        elif load.reads == before.reads:
            return 0.0  # the drive is idle
        if late_seconds:
            least_factor = 0.0
        return worked_seconds * min(max(factor, least_factor), most_factor)

    async def pause(
        self, priority: Priority, begun: float, *, moved: float = 0.0, late_seconds: float = 0.0
    ) -> None:
        """Waits after a piece of work that began at the Trio time `begun`, and read or wrote `moved` bytes.

        It waits for the delay, then until the speed limit has covered these bytes, and then for as long as background
        work is paused. A cleanup only waits for the delay, because it frees space.
        """
        switch = self.switch
        delay = self.delay(priority, trio.current_time() - begun, late_seconds)
        if priority in _CLEANUPS:
            await trio.sleep(delay)
            return
        self._charge(moved, begun)
        paid_at = self._paid_at
        settings = switch.settings
        if priority is Priority.SCRUB and delay:
            # The drives of a node take turns, so that their scrubs together use no more CPU time than one.
            async with switch.scrub_delays:
                await switch.sleep(delay)
        elif delay:
            await switch.sleep(delay)
        if moved and switch.settings == settings:  # new settings may have another limit
            await switch.sleep(paid_at - trio.current_time())
        await switch.wait_running()

    @asynccontextmanager
    async def repair_slot(self, size: int, moved: float = 0.0) -> AsyncIterator[None]:
        """Throttles the repair of `size` bytes of an object, for which each drive reads or writes `moved` bytes.

        The block runs within the node's window of repairs.
        """
        await self.wait_for_budget(moved)
        async with self.switch.repairs.hold(weigh_piece(size)):
            begun = trio.current_time()
            yield
            delay = self.delay(Priority.REPAIR, trio.current_time() - begun)
            if delay:
                await trio.sleep(delay)

    async def wait_for_budget(self, moved: float = 0.0) -> None:
        """Charges bytes to the speed limit, and waits until it has covered earlier work and any pause is over."""
        await self.switch.wait_running()
        wait = self._charge(moved, trio.current_time())
        if wait:
            await self.switch.sleep(wait)
            await self.switch.wait_running()

    def _charge(self, moved: float, begun: float) -> float:
        """Charges bytes to the speed limit. Returns for how many seconds after `begun` earlier work has used it up."""
        if self._speed != self.switch.speed:  # what was charged under another limit is forgiven
            self._speed = self.switch.speed
            self._paid_at = begun
        start = max(self._paid_at, begun) if self._speed < math.inf else begun
        self._paid_at = start + moved / self._speed
        return start - begun
