"""The drives of a running node, each in its own slot.

Slots can be added and removed while the node runs. While a drive is unusable, an AbsentDrive occupies its slot, and the
slot's SlotKeeper decides when to reopen it.
"""

from collections.abc import AsyncIterator, Callable, Collection, Mapping, Sequence
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import TypeVar

import msgspec
import trio
from msgspec.structs import replace

from cluster.base.activity import ActivityWatch
from cluster.base.errors import ConfigError, OverloadedError
from cluster.base.ids import DriveId
from cluster.base.runtime import Runtime
from cluster.drive_lifecycle.absent_drive import AbsentDrive
from cluster.drive_lifecycle.drive_list import drop_from_list, format_added_drive
from cluster.drive_lifecycle.fault_marks import GIVEN_UP, FaultKind, FaultMarks
from cluster.drive_lifecycle.keeper import DriveNotOpened, SlotKeeper, describe_absent
from cluster.drive_lifecycle.start_plan import Plan, Slot
from cluster.drive_lifecycle.witnesses import WATERMARK_SECONDS, heed_witness
from cluster.drives.disk_errors import ErrorHistory
from cluster.drives.drive import DriveState
from cluster.engine.local.drive import LocalDrive
from cluster.engine.local.file_system.file_ops import FileOps
from cluster.engine.local.format import store_fault
from cluster.engine.local.kinds.indexed_drive import IndexedDrive
from cluster.engine.local.settings import DriveSettings
from cluster.engine.os_errors import INDEX_UNAVAILABLE
from cluster.engine.running_calls import InjectedDiskFault, inject_disk_fault
from cluster.state.locations import DriveLocation, only_directories

_T = TypeVar("_T")
_SHORTAGE_SECONDS = 0.5  # delay before retrying to start a thread
OPEN_SECONDS = 10.0  # longest time that startup waits for a drive
_SEARCH_SECONDS = 2.0  # polling interval for a missing directory


class _RunningSlot(msgspec.Struct, frozen=True):
    """A handle on the task that supervises a slot."""

    scope: trio.CancelScope = msgspec.field(default_factory=trio.CancelScope)
    ended: trio.Event = msgspec.field(default_factory=trio.Event)


class DriveSlots:
    """The drives of a node. Use `open_slots` to create an instance."""

    def __init__(
        self,
        plan: Plan,
        runtime: Runtime,
        nursery: trio.Nursery,
        *,
        settings: DriveSettings,
        files: FileOps,
        marks: FaultMarks,
        search_seconds: float,
    ) -> None:
        self.plan = plan
        self.runtime = runtime
        self._nursery = nursery
        self.settings = settings
        self.files = files
        self.marks = marks
        self.search_seconds = search_seconds
        # Whether a partition of the drive cannot do without it, which overrides flap damping.
        self.is_needed: Callable[[DriveId], bool] = lambda _: False
        self.by_id: Mapping[DriveId, IndexedDrive | AbsentDrive] = {}
        self.keepers: dict[DriveId, SlotKeeper] = {}
        self._running: dict[DriveId, _RunningSlot] = {}
        self._changed = trio.Event()
        self._has_started = False  # see `note_start`
        self._list_lock = trio.Lock()  # serializes changes to the drive list

    @property
    def drives(self) -> Sequence[IndexedDrive | AbsentDrive]:
        """All drives of the node, in the order in which they were formatted."""
        return list(self.by_id.values())

    def publish(self, drive: IndexedDrive | AbsentDrive) -> None:
        """Routes all further requests for the drive to this object, which is the open drive or a placeholder."""
        if isinstance(drive, AbsentDrive):
            drive.errors = self.keepers[drive.drive_id].errors
        self._set_drives({**self.by_id, drive.drive_id: drive})

    def _set_drives(self, drives: Mapping[DriveId, IndexedDrive | AbsentDrive]) -> None:
        """Replaces `by_id`, and wakes the callers of `wait_changed`."""
        self.by_id = drives  # copy on write; running requests keep the old mapping
        self.settings.background.activity.note()
        changed = self._changed
        self._changed = trio.Event()
        changed.set()

    async def wait_changed(self) -> None:
        """Waits until a drive enters or leaves service, or the reason for its absence changes."""
        await self._changed.wait()

    async def note_start(self) -> None:
        """Lets the drives store each other's watermarks from now on, because the node has finished its start.

        A watermark makes its drive record the present incarnation, which a start that is refused must not do.
        """
        self._has_started = True
        await self.store_watermarks()

    async def store_watermarks(self) -> None:
        """Saves each drive's errors, and its last commit so that the next start detects a rollback."""
        async with trio.open_nursery() as nursery:
            if self._has_started and len(self.keepers) > 1:
                self._store_on_drives(nursery)
            await self._store_in_state_directory()

    def _store_on_drives(self, nursery: trio.Nursery) -> None:
        """Has each open drive store the watermarks of the others. For absent ones, it keeps those that it has."""
        trusted = self._list_trusted()
        latest = {bytes(drive.drive_id): drive.incarnations.report() for drive in trusted}
        for drive in trusted:
            if isinstance(drive, LocalDrive):
                keeper = self.keepers[drive.drive_id]
                known = {**keeper.seen, **latest}
                others = self.keepers.keys() - {drive.drive_id}
                seen = {other: known[other] for other in known if other in others}
                nursery.start_soon(keeper.store_seen, drive, seen)

    def _list_trusted(self) -> list[IndexedDrive]:
        """Returns the open drives, except those that are leaving service because they were rolled back."""
        return [
            drive
            for drive in self.drives
            if isinstance(drive, IndexedDrive) and not drive.storage.rollback
        ]

    def compare_watermarks(self, drive: IndexedDrive) -> None:
        """Makes a drive leave service if it lacks a commit that another drive of the node has seen."""
        for witness, keeper in self.keepers.items():
            heed_witness(drive, witness, keeper.seen)

    def hear_witness(self, witness: DriveId) -> None:
        """Makes the open drives leave service that lack a commit which this one has seen."""
        for drive in self._list_trusted():
            heed_witness(drive, witness, self.keepers[witness].seen)

    async def _store_in_state_directory(self) -> None:
        commits = {drive: keeper.acknowledged for drive, keeper in self.keepers.items()}
        for drive in self.drives:
            if isinstance(drive, IndexedDrive) and drive.drive_id in commits:
                commits[drive.drive_id] = max(commits[drive.drive_id], drive.watermark.durable)
        errors = {drive: keeper.errors.history for drive, keeper in self.keepers.items()}
        of_indexes = {drive: keeper.errors.index_history for drive, keeper in self.keepers.items()}
        await self.marks.put_counts(commits, errors, of_indexes, self.runtime.emit)

    def store_soon(self) -> None:
        """Has the watermarks and the errors of the drives saved within WATERMARK_SECONDS."""
        self.settings.background.activity.note()

    async def clear_errors(self, drive: DriveId) -> None:
        """Forgets the errors that were counted for a drive."""
        errors = self.keepers[drive].errors
        errors.history = errors.index_history = ErrorHistory()
        await self.store_watermarks()

    async def keep_watermarks(self) -> None:
        """Saves the watermarks soon after each commit, in case the node is killed. Runs until cancelled."""
        watch = ActivityWatch(self.settings.background.activity)
        while True:
            await trio.sleep(WATERMARK_SECONDS)
            await self.store_watermarks()
            await watch.rest()

    def find_open_roots(self, without: DriveId | None = None) -> list[DriveLocation]:
        """Returns the locations of the open drives, which are known to belong to this node."""
        return [
            drive.root
            for drive in self.by_id.values()
            if isinstance(drive, IndexedDrive) and drive.drive_id != without
        ]

    def find_open_directories(self) -> list[Path]:
        """Returns the open drives that are directories. Only these hold key shares and copies of the node's key."""
        return only_directories(self.find_open_roots())

    def find_without_index(self) -> list[Path]:
        """Returns the directories of the drives that are present, but whose external index is unavailable."""
        return only_directories(
            keeper.location
            for keeper in self.keepers.values()
            if keeper.index_away_since is not None
        )

    def count_directories(self) -> int:
        """Returns the number of the drives that are directories, whether or not they are in service."""
        return len(only_directories({slot.path for slot in self.plan.slots}))

    def find_witnesses(self, drive: DriveId) -> list[IndexedDrive | AbsentDrive]:
        """Returns the node's other open drives, on which a rollback of this drive can be recorded."""
        return [
            other
            for other in self.drives
            if isinstance(other, IndexedDrive) and other.drive_id != drive
        ]

    async def forget_rollback(self, drive: DriveId) -> None:
        """Clears a drive's rollback mark from the drive lists on the open and quarantined drives, and in `plan`."""
        async with self._list_lock:  # concurrent readmissions rewrite the same files
            opened = {other.drive_id for other in self.drives if other.layout is not None}
            roots = [
                keeper.location for keeper in self.keepers.values() if keeper.drive_id in opened
            ]
            await self._offload(partial(store_fault, roots, drive, "", self.files))
            slots = list(self.plan.slots)
            for index, slot in enumerate(slots):
                if slot.member.drive == drive:
                    member = replace(slot.member, faulty="")
                    slots[index] = replace(slot, member=member, state=DriveState.ACTIVE)
            self.plan = replace(self.plan, slots=tuple(slots))

    def find_damaged(self) -> list[DriveId]:
        """Returns the drives that must be replaced because their index is corrupt, was rolled back, or stays away."""
        final = {FaultKind.CORRUPTION, FaultKind.ROLLBACK}
        long_ago = trio.current_time() - self.settings.index_wait_seconds
        return [
            drive
            for drive, keeper in self.keepers.items()
            if keeper.fault in final
            or (keeper.index_away_since is not None and keeper.index_away_since < long_ago)
        ]

    def find_reusable(
        self, drive: DriveId | None, given_up: Collection[DriveId]
    ) -> dict[DriveId, str]:
        """Returns {drive: fault} if the drive is faulty or `given_up`, so that its directory may be reused, else {}."""
        if drive is None or drive not in self.keepers:
            return {}
        keeper = self.keepers[drive]
        if keeper.mark is None and drive in given_up:
            return {drive: "it was given up by a forced recovery"}
        if keeper.index_away_since is not None:
            return {drive: INDEX_UNAVAILABLE}
        if keeper.mark is None or keeper.fault is FaultKind.HANG:
            return {}
        return {drive: keeper.mark.reason}

    def pretend(self, drive: DriveId, fault: InjectedDiskFault) -> None:
        """Injects a fault into a drive, whether or not it is in service."""
        hosted = self.by_id[drive]
        if isinstance(hosted, IndexedDrive):
            hosted.pretend(fault)
        else:
            inject_disk_fault(self.keepers[drive].injector, fault)

    # -- adding and removing drives

    async def add(
        self,
        path: Path,
        drive_id: DriveId,
        replacing: DriveId | None = None,
        given_up: Collection[DriveId] = (),
    ) -> None:
        """Formats a directory as a new drive and opens it. Raises ConfigError.

        The directory must be empty or hold the drive `replacing`, whose index is then deleted. That drive must be
        faulty, or among those that a forced recovery has `given_up`.
        """
        async with self._list_lock:
            faulty = self.find_reusable(replacing, given_up)
            roots = self.find_open_roots(without=replacing if faulty else None)
            if path in roots:
                raise ConfigError(f"{path} is a drive that is open")
            format_drive = partial(
                format_added_drive, self.plan, path, drive_id, roots, self.files, faulty
            )
            with trio.CancelScope(shield=True):  # `plan` must match what the drives store
                for former in faulty:
                    await self._stop(former)  # it must not reopen while its index is deleted
                    self.keepers[former].show()
                try:
                    self.plan = await self._offload(format_drive)
                except ConfigError:
                    for former in faulty:
                        self._run(self.keepers[former])
                    raise
            keeper = self.start(self.plan.slots[-1])
            keeper.known.set()  # an error from this drive must not stop the node
            for former in faulty:  # the disk is the same
                errors = self.keepers[former].errors
                keeper.errors.history = errors.history
                errors.history = ErrorHistory()
                self.store_soon()
            being_opened = self.by_id[drive_id]
        with trio.move_on_after(OPEN_SECONDS):
            while self.by_id[drive_id] is being_opened:
                await self._changed.wait()

    async def remove(self, drive_id: DriveId) -> None:
        """Closes a drive and removes it from the node, leaving its directory untouched. Raises ConfigError."""
        async with self._list_lock:
            if drive_id not in self.by_id:
                return
            others = self.find_open_roots(without=drive_id)
            drop = partial(drop_from_list, self.plan, drive_id, others, self.files)
            with trio.CancelScope(shield=True):
                self.plan = await self._offload(drop)
                await self._stop(drive_id)
            del self.keepers[drive_id]
            self._set_drives(
                {other_id: drive for other_id, drive in self.by_id.items() if other_id != drive_id}
            )
            if not self.marks.is_given_up(drive_id):  # such a disk may be mounted again
                await self.marks.put(drive_id, None, self.runtime.emit)

    # -- one slot

    def start(self, slot: Slot) -> SlotKeeper:
        """Starts opening the drive of a slot in the background."""
        keeper = self.keepers[slot.member.drive] = SlotKeeper(slot, self)
        self.publish(describe_absent(slot))
        self._run(keeper)
        return keeper

    def start_without(self, slot: Slot) -> None:
        """Reports a drive that is still opening as missing, so that startup can continue without it."""
        reason = f"{slot.path} is still being opened: its disk is slow or hangs, or it is being verified or rebuilt"
        missing = replace(slot, state=DriveState.MISSING, reason=reason)
        self.publish(describe_absent(missing, self.keepers[slot.member.drive].shards))
        self.runtime.emit(DriveNotOpened(str(slot.path), DriveState.MISSING, reason))

    def _run(self, keeper: SlotKeeper) -> None:
        """Starts the task of a keeper, in such a way that `_stop` can end it."""
        running = self._running[keeper.drive_id] = _RunningSlot()

        async def run() -> None:
            try:
                with running.scope:
                    await keeper.run()
            finally:
                running.ended.set()

        self._nursery.start_soon(run)

    async def _stop(self, drive: DriveId) -> None:
        """Cancels the task of a drive's keeper, if it runs, and waits until it has closed the drive."""
        running = self._running.pop(drive, None)
        if running is not None:
            running.scope.cancel()
            await running.ended.wait()

    async def _offload(self, work: Callable[[], _T]) -> _T:
        """Runs `work` in a thread, retrying until one can be started."""
        while True:
            try:
                return await self.runtime.offload(work)
            except OverloadedError:
                await trio.sleep(_SHORTAGE_SECONDS)


@asynccontextmanager
async def open_slots(
    plan: Plan,
    runtime: Runtime,
    *,
    settings: DriveSettings,
    files: FileOps,
    state: Path,
    given_up: Collection[DriveId] = (),
    search_seconds: float = _SEARCH_SECONDS,
    open_seconds: float = OPEN_SECONDS,
) -> AsyncIterator[DriveSlots]:
    """Opens the node's drives and supervises them for the duration of the block.

    `state` is the state directory, which holds the fault marks. The drives in `given_up` get the mark GIVEN_UP. If
    another process has locked a drive, this raises ConfigError inside an exception group.
    """
    marks = await runtime.offload(partial(FaultMarks, state))
    for drive in given_up:
        await marks.put(drive, GIVEN_UP, runtime.emit)
    async with trio.open_nursery() as nursery:
        slots = DriveSlots(
            plan,
            runtime,
            nursery,
            settings=settings,
            files=files,
            marks=marks,
            search_seconds=search_seconds,
        )
        starting = [(slot, slots.start(slot).known) for slot in plan.slots]
        with trio.move_on_after(open_seconds):
            for _, known in starting:
                await known.wait()
        for slot, known in starting:
            if not known.is_set():
                slots.start_without(slot)
                known.set()
        nursery.start_soon(slots.keep_watermarks)
        yield slots
        await slots.store_watermarks()
        nursery.cancel_scope.cancel()
