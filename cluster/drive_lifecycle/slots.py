"""The drives of a running node, each in its own slot.

Slots can be added and removed while the node runs. While a drive is unusable, an AbsentDrive occupies its slot, and the
slot's SlotKeeper decides when to reopen it.
"""

from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path

import msgspec
import trio
from msgspec.structs import replace

from cluster.base.activity import ActivityWatch
from cluster.base.errors import ConfigError, OverloadedError
from cluster.base.ids import DriveId
from cluster.base.runtime import Runtime
from cluster.drive_lifecycle.absent_drive import AbsentDrive
from cluster.drive_lifecycle.drive_list import drop_from_list, format_added_drive
from cluster.drive_lifecycle.fault_marks import FaultKind, FaultMarks
from cluster.drive_lifecycle.keeper import DriveNotOpened, SlotKeeper, describe_absent
from cluster.drive_lifecycle.start_plan import Plan, Slot
from cluster.drives.disk_errors import ErrorHistory
from cluster.drives.drive import ANSWERING, DriveState
from cluster.engine.local.file_system.directory_calls import call_for_directories
from cluster.engine.local.file_system.file_ops import FileOps
from cluster.engine.local.kinds.indexed_drive import IndexedDrive
from cluster.engine.local.settings import DriveSettings
from cluster.engine.running_calls import InjectedDiskFault, inject_disk_fault
from cluster.layout.document import Layout
from cluster.standing.drive_notes import read_testimony, write_testimony
from cluster.standing.rule import NO_TESTIMONY, FateCause, Testimony
from cluster.standing.witnesses import WATERMARK_SECONDS, Witnesses
from cluster.state.locations import DriveLocation, only_directories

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
        witnesses: Witnesses,
        search_seconds: float,
    ) -> None:
        self.plan = plan
        self.runtime = runtime
        self._nursery = nursery
        self.settings = settings
        self.files = files
        self.marks = marks
        self.witnesses = witnesses
        self.search_seconds = search_seconds
        # Whether a partition of the drive cannot do without it, which overrides flap damping.
        self.is_needed: Callable[[DriveId], bool] = lambda _: False
        self.by_id: Mapping[DriveId, IndexedDrive | AbsentDrive] = {}
        self.keepers: dict[DriveId, SlotKeeper] = {}
        self._running: dict[DriveId, _RunningSlot] = {}
        self._changed = trio.Event()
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

    @property
    def state_problem(self) -> str:
        """Why the last write to the state directory has failed, or an empty string."""
        return self.witnesses.file.problem or self.marks.file.problem

    async def note_start(self) -> None:
        """Lets the watermarks advance from now on, because the node has started and has a write quorum."""
        self.witnesses.is_recording = True
        await self.store_watermarks()

    async def store_watermarks(self) -> None:
        """Brings all witnesses of the node up to date, and saves each drive's errors."""
        witnesses = self.witnesses
        believed = self._list_believed()
        witnesses.believe([drive.drive_id for drive in believed])
        if witnesses.is_recording:
            for drive in believed:
                witnesses.set_watermark(drive.drive_id, drive.incarnations.report())
        errors = {drive: keeper.errors.history for drive, keeper in self.keepers.items()}
        of_indexes = {drive: keeper.errors.index_history for drive, keeper in self.keepers.items()}
        async with trio.open_nursery() as nursery:
            for drive in believed:
                nursery.start_soon(self.keepers[drive.drive_id].store_note)
            await witnesses.store()
            await self.marks.put_errors(errors, of_indexes)

    def _list_believed(self) -> list[IndexedDrive]:
        """Returns the drives in service, except those that are leaving it."""
        return [
            drive
            for drive in self.drives
            if isinstance(drive, IndexedDrive)
            and drive.state in ANSWERING
            and not drive.storage.rollback
        ]

    def review(self) -> None:
        """Makes the drives leave service that are no longer believed."""
        for drive in self._list_believed():
            self.keepers[drive.drive_id].review(drive)

    async def follow(self, layout: Layout) -> None:
        """Records the fates that the layout in force gives to the node's drives."""
        before = self.witnesses.ledger
        self.witnesses.follow(layout, self.keepers)
        if self.witnesses.ledger != before:
            self.review()
            await self.store_watermarks()

    async def give_up(self) -> None:
        """Ends all drives, because a forced recovery has excluded the node."""
        for drive in self.keepers:
            self.witnesses.set_fate(drive, FateCause.GIVEN_UP)
        self.review()
        await self.store_watermarks()

    async def hear_directories(self) -> None:
        """Reads the notes of all drives that are present, including those that have left the node."""
        present = {
            slot.path: slot.member.drive
            for slot in self.plan.slots
            if slot.state is DriveState.ACTIVE
        }
        former = self.plan.former
        read = partial(call_for_directories, read_testimony, [*present, *former])
        for path, held in (await self._offload(read)).items():
            if path in present:
                self.witnesses.hear(present[path], held)
            else:
                self.witnesses.hear(former[path], Testimony(fates=held.fates))

    def refuse_rivals(self) -> None:
        """Raises ConfigError if two of the directories have ended each other."""
        paths = {drive: keeper.location for drive, keeper in self.keepers.items()}
        paths |= {drive: path for path, drive in self.plan.former.items()}
        verdicts = {drive: self.witnesses.judge(drive) for drive in paths}
        rivals = {
            f"{drive.hex()[:8]} is {paths[drive]}": verdict
            for drive, verdict in verdicts.items()
            if verdict is not None and verdict.is_rival
        }
        if verdict := next(iter(rivals.values()), None):
            raise ConfigError(
                f"{verdict.explain()}. Drive {', drive '.join(rivals)}. `storectl salvage` copies the objects out "
                "of the other side. Empty its directories before you mount them here again"
            )

    async def tell_ended(self, drives: Mapping[DriveLocation, DriveId]) -> None:
        """Writes their endings to the directories of drives that have left, as far as these can be written."""
        witnesses = self.witnesses
        notes = {
            path: witnesses.write_for(drive)
            for path, drive in drives.items()
            if witnesses.judge(drive)
            and witnesses.write_for(drive) != witnesses.on_drives.get(drive)
        }

        def write(path: DriveLocation) -> bool:
            return write_testimony(path, drives[path], notes[path])

        if notes:
            await self._offload(partial(call_for_directories, write, notes))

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

    def find_damaged(self) -> list[DriveId]:
        """Returns the drives that must be replaced because their index is corrupt, was rolled back, or stays away."""
        long_ago = trio.current_time() - self.settings.index_wait_seconds
        return [
            drive
            for drive, keeper in self.keepers.items()
            if (
                keeper.verdict.is_renewable
                if keeper.verdict
                else keeper.fault is FaultKind.CORRUPTION
            )
            or (keeper.index_away_since is not None and keeper.index_away_since < long_ago)
        ]

    def is_reusable(self, drive: DriveId) -> bool:
        """Returns whether the index of a drive is of no more use, so that its directory may become a new drive."""
        keeper = self.keepers.get(drive)
        if keeper is None:
            return False
        if keeper.verdict is not None:
            return not keeper.verdict.is_rival
        return keeper.index_away_since is not None or keeper.fault not in {None, FaultKind.HANG}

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
    ) -> None:
        """Formats a directory as a new drive and opens it. Raises ConfigError.

        The directory must be empty or hold the drive `replacing`, whose index is then deleted. That drive must be
        reusable.
        """
        async with self._list_lock:
            faulty = [replacing] if replacing is not None and self.is_reusable(replacing) else []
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
        """Closes a drive and ends it. Only the note in its directory changes. Raises ConfigError."""
        async with self._list_lock:
            if drive_id not in self.by_id:
                return
            others = self.find_open_roots(without=drive_id)
            drop = partial(drop_from_list, self.plan, drive_id, others, self.files)
            with trio.CancelScope(shield=True):
                self.plan = await self._offload(drop)
                await self._stop(drive_id)
                location = self.keepers.pop(drive_id).location
                self._set_drives(
                    {other: drive for other, drive in self.by_id.items() if other != drive_id}
                )
                self.witnesses.set_fate(drive_id, FateCause.LEFT)
                await self.store_watermarks()
                await self.tell_ended({location: drive_id})
            await self.marks.put(drive_id, None)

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

    async def _offload[T](self, work: Callable[[], T]) -> T:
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
    spare: Testimony = NO_TESTIMONY,
    search_seconds: float = _SEARCH_SECONDS,
    open_seconds: float = OPEN_SECONDS,
) -> AsyncIterator[DriveSlots]:
    """Opens the node's drives and supervises them for the duration of the block.

    `state` is the state directory, and `spare` is what the spare record holds. If another process has locked a drive,
    or two drives are rivals, this raises ConfigError inside an exception group.
    """
    marks = await runtime.offload(partial(FaultMarks, state, runtime.emit))
    witnesses = await runtime.offload(partial(Witnesses, state, runtime.emit, runtime.rng, spare))
    await witnesses.store()  # before a write of the marks drops what version 2.0 has kept there
    async with trio.open_nursery() as nursery:
        slots = DriveSlots(
            plan,
            runtime,
            nursery,
            settings=settings,
            files=files,
            marks=marks,
            witnesses=witnesses,
            search_seconds=search_seconds,
        )
        await slots.hear_directories()
        starting = [(slot, slots.start(slot).known) for slot in plan.slots]
        with trio.move_on_after(open_seconds):
            for _, known in starting:
                await known.wait()
        for slot, known in starting:
            if not known.is_set():
                slots.start_without(slot)
                known.set()
        slots.refuse_rivals()
        nursery.start_soon(slots.tell_ended, plan.former)
        nursery.start_soon(slots.keep_watermarks)
        yield slots
        await slots.store_watermarks()
        nursery.cancel_scope.cancel()
