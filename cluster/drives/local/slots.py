"""Keeps the drives of a node open, one in each slot, and opens a drive again when its folder comes back.

Slots come and go while the node runs: `add` formats a folder as another drive, `remove` lets a drive go for good.

While a drive cannot be used, an AbsentDrive stands in its slot. A drive may come back after any time: its old votes are
still true, and the other drives know which shards it missed. A drive that failed (FAULTY) does not come back: the other
drives of the node store that, until it is replaced.
"""

import errno
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from typing import TypeVar

import apsw
import msgspec
import trio
from msgspec.structs import replace

from cluster.drives.drive import DriveError, DriveState, DriveStatus
from cluster.drives.index.sqlite import IndexVersionError
from cluster.drives.local.absent_drive import AbsentDrive
from cluster.drives.local.drive import LocalDrive, open_local_drive
from cluster.drives.local.drive_list import drop_from_list, take_in_folder
from cluster.drives.local.file_ops import FileOps
from cluster.drives.local.folder import NO_ROOM
from cluster.drives.local.folder_calls import call_for_folders
from cluster.drives.local.format import heal_copies, store_fault
from cluster.drives.local.settings import DriveSettings
from cluster.drives.local.start_plan import Plan, Slot, find_drive
from cluster.drives.os_errors import INDEX_DAMAGED, ErrorClass, classify_error, describe_index_error
from cluster.errors import ConfigError, OverloadedError
from cluster.ids import DriveId
from cluster.runtime import Runtime
from cluster.supervision import TaskFailed

_T = TypeVar("_T")
_NO_ACCESS = frozenset({errno.EROFS, errno.EACCES, errno.EPERM})
_OPENING_ERRORS = (OSError, apsw.Error, IndexVersionError, DriveError)
_SHORTAGE_SECONDS = 0.5  # until the next try to start a thread
OPEN_SECONDS = 10.0  # a start does not wait longer for a drive
_SEARCH_SECONDS = 2.0  # between two searches for a missing folder


class DriveNotOpened(msgspec.Struct, frozen=True):
    """Event: a drive could not be opened at the start of the node."""

    path: str
    state: DriveState
    reason: str


class DriveReturned(msgspec.Struct, frozen=True):
    """Event: a drive has come into service while the node runs."""

    drive: DriveId
    path: str


class _RunningSlot(msgspec.Struct, frozen=True):
    """The task of a slot."""

    scope: trio.CancelScope = msgspec.field(default_factory=trio.CancelScope)
    ended: trio.Event = msgspec.field(default_factory=trio.Event)


class DriveSlots:
    """The drives of a node. Made by open_slots."""

    def __init__(
        self,
        plan: Plan,
        runtime: Runtime,
        nursery: trio.Nursery,
        *,
        settings: DriveSettings,
        files: FileOps,
        search_seconds: float,
    ) -> None:
        self.plan, self._runtime, self._nursery = plan, runtime, nursery
        self._settings, self._files, self._search_seconds = settings, files, search_seconds
        self.by_id: Mapping[DriveId, LocalDrive | AbsentDrive] = {}
        self._running: dict[DriveId, _RunningSlot] = {}
        self._changed = trio.Event()
        self._list_lock = trio.Lock()  # for changes of the node's list of drives
        for slot in plan.slots:
            self._put(_absent(slot))

    @property
    def drives(self) -> Sequence[LocalDrive | AbsentDrive]:
        """All drives of the node, in the order in which they were formatted."""
        return list(self.by_id.values())

    def _put(self, drive: LocalDrive | AbsentDrive) -> None:
        self._use({**self.by_id, drive.drive_id: drive})

    def _use(self, drives: Mapping[DriveId, LocalDrive | AbsentDrive]) -> None:
        self.by_id = drives  # a new mapping: requests under way go on with the old one
        changed, self._changed = self._changed, trio.Event()
        changed.set()

    def find_open_roots(self, without: DriveId | None = None) -> list[Path]:
        """The folders of the drives that are open, and so are certainly this node's."""
        return [
            drive.root
            for drive in self.by_id.values()
            if isinstance(drive, LocalDrive) and drive.drive_id != without
        ]

    def find_damaged(self) -> dict[DriveId, str]:
        """The drives that are out because their indexes are damaged, and why. Their folders can become new drives."""
        return {
            drive.drive_id: drive.reason
            for drive in self.by_id.values()
            if drive.state is DriveState.FAULTY and drive.reason.startswith(INDEX_DAMAGED)
        }

    # -- drives come and go

    async def add(self, path: Path, drive_id: DriveId) -> None:
        """Format a folder as another drive, and open it. It is empty, or of a damaged drive. Raises ConfigError."""
        async with self._list_lock:
            roots = self.find_open_roots()
            if path in roots:
                raise ConfigError(f"{path} is a drive that is open")
            take_in = partial(
                take_in_folder, self.plan, path, drive_id, roots, self._files, self.find_damaged()
            )
            with trio.CancelScope(shield=True):  # what the drives store must be known here
                self.plan = await self._offload(take_in)
            slot = self.plan.slots[-1]
            being_opened = _absent(slot)
            self._put(being_opened)
            known = trio.Event()
            known.set()  # an error of this drive does not end the node
            self._nursery.start_soon(self.run_slot, slot, known)
        with trio.move_on_after(OPEN_SECONDS):
            while self.by_id[drive_id] is being_opened:
                await self._changed.wait()

    async def remove(self, drive_id: DriveId) -> None:
        """Close a drive, and never open it again. Its folder stays as it is. Raises ConfigError."""
        async with self._list_lock:
            if drive_id not in self.by_id:
                return
            others = self.find_open_roots(without=drive_id)
            drop = partial(drop_from_list, self.plan, drive_id, others, self._files)
            with trio.CancelScope(shield=True):
                self.plan = await self._offload(drop)
                running = self._running.get(drive_id)
                if running is not None:
                    running.scope.cancel()
                    await running.ended.wait()
            self._use({i: drive for i, drive in self.by_id.items() if i != drive_id})

    # -- one slot

    def start_without(self, slot: Slot) -> None:
        """Let the node start while a drive is still being opened. The drive gets into service when it is open."""
        reason = f"{slot.path} is still being opened: its disk is slow, or hangs"
        self._put(_absent(replace(slot, state=DriveState.MISSING, reason=reason)))
        self._runtime.emit(DriveNotOpened(str(slot.path), DriveState.MISSING, reason))

    async def run_slot(self, slot: Slot, known: trio.Event) -> None:
        """Keep the drive of one slot in service, until it fails or is removed.

        Sets `known` once it is open, or cannot be opened. Raises ConfigError before that.
        """
        running = _RunningSlot()
        self._running[slot.member.drive] = running
        try:
            with running.scope:
                await self._keep_in_service(slot, known)
        finally:
            del self._running[slot.member.drive]
            running.ended.set()

    async def _keep_in_service(self, slot: Slot, known: trio.Event) -> None:
        while True:
            if slot.state is DriveState.ACTIVE:
                try:
                    slot = await self._run_drive(slot, known)
                except ConfigError as error:
                    if not known.is_set():
                        raise
                    slot = replace(slot, state=DriveState.WRONG, reason=str(error))
                except Exception as error:
                    if not known.is_set():
                        raise
                    self._runtime.emit(TaskFailed(task=f"the drive {slot.path}", error=error))
                    slot = replace(slot, state=DriveState.MISSING, reason=f"a bug: {error!r}")
            self._put(_absent(slot))
            if not known.is_set():
                self._runtime.emit(DriveNotOpened(str(slot.path), slot.state, slot.reason))
                known.set()
            if slot.state is DriveState.FAULTY:
                return
            slot = await self._wait_for_folder(slot)

    async def _run_drive(self, slot: Slot, known: trio.Event) -> Slot:
        """Run the drive until it is out of service.

        Returns the slot with the new state. Raises ConfigError: another process has it.
        """
        ended = slot
        try:
            async with open_local_drive(
                slot.path, self.plan.cluster, slot.member, self._runtime,
                settings=self._settings, files=self._files,
            ) as drive:  # fmt: skip
                self._put(drive)
                if known.is_set():
                    self._runtime.emit(DriveReturned(drive.drive_id, str(slot.path)))
                known.set()
                await drive.health.out_of_service.wait()
                ended = replace(slot, state=drive.state, reason=drive.reason)
                self._put(_absent(ended))
                if drive.state is DriveState.FAULTY:
                    await self._store_fault(drive)
        except _OPENING_ERRORS as error:
            if ended.state is DriveState.ACTIVE:
                return _explain_opening_error(slot, error)
        return ended

    async def _store_fault(self, failed: LocalDrive) -> None:
        """Write into another drive that this one failed, so that a restart does not open it again.

        When all drives have failed, one of these has to store it.
        """
        while len(self.drives) > 1:
            others = [drive for drive in self.drives if drive.drive_id != failed.drive_id]
            serving = [drive.root for drive in others if isinstance(drive, LocalDrive)]
            faulty = [drive.root for drive in others if drive.state is DriveState.FAULTY]
            note = partial(
                store_fault, serving or faulty, failed.drive_id, failed.reason, self._files
            )
            with trio.CancelScope(shield=True):  # a node that is stopped must know when it starts
                if await self._offload(note):
                    return
            await trio.sleep(self._search_seconds)

    async def _wait_for_folder(self, slot: Slot) -> Slot:
        """Search for the drive's folder periodically, until the drive can be opened."""
        while slot.state is not DriveState.ACTIVE:
            await trio.sleep(self._search_seconds)
            found = await self._offload(partial(find_drive, slot, self.plan))
            if found != slot and found.state is not DriveState.ACTIVE:
                self._put(_absent(found))
            slot = found
        with suppress(OSError):  # the opening will report the error
            heal = partial(heal_copies, files=self._files)
            await self._offload(partial(call_for_folders, heal, [slot.path]))
        return slot

    async def _offload(self, work: Callable[[], _T]) -> _T:
        """Run `work` in a thread, and wait for one if none can be started."""
        while True:
            try:
                return await self._runtime.offload(work)
            except OverloadedError:
                await trio.sleep(_SHORTAGE_SECONDS)


def _absent(slot: Slot) -> AbsentDrive:
    member = slot.member
    status = DriveStatus(
        drive=member.drive, path=str(slot.path), set_id=member.set_id, position=member.position,
        state=slot.state, reason=slot.reason, usage=None, heal_debt=None,
    )  # fmt: skip
    return AbsentDrive(status)


def _explain_opening_error(slot: Slot, error: Exception) -> Slot:
    """The slot's state after a failed opening.

    The drive is FAULTY, unless free space, a mount, a chmod or a retry can help.
    """
    reason = f"{slot.path} cannot be opened: {error}"
    if isinstance(error, apsw.Error):
        reason = describe_index_error(error, "opened")
    if isinstance(error, IndexVersionError):
        return replace(slot, state=DriveState.WRONG, reason=reason)
    code = error.errno if isinstance(error, OSError) else None
    if classify_error(error) is ErrorClass.FULL:
        return replace(slot, state=DriveState.MISSING, reason=f"{NO_ROOM}: {reason}")
    if code in _NO_ACCESS or isinstance(error, apsw.ReadOnlyError | apsw.CantOpenError):
        return replace(
            slot, state=DriveState.WRONG, reason=f"{reason}: let storectl read and write there"
        )
    state = DriveState.MISSING if classify_error(error) is ErrorClass.PASSING else DriveState.FAULTY
    return replace(slot, state=state, reason=reason)


@asynccontextmanager
async def open_slots(
    plan: Plan,
    runtime: Runtime,
    *,
    settings: DriveSettings,
    files: FileOps,
    search_seconds: float = _SEARCH_SECONDS,
    open_seconds: float = OPEN_SECONDS,
) -> AsyncIterator[DriveSlots]:
    """Run the drives of the node while the block runs.

    Raises (in a group) ConfigError where another process has one.
    """
    async with trio.open_nursery() as nursery:
        slots = DriveSlots(
            plan, runtime, nursery, settings=settings, files=files, search_seconds=search_seconds
        )
        starting = [(slot, trio.Event()) for slot in plan.slots]
        for slot, known in starting:
            nursery.start_soon(slots.run_slot, slot, known)
        with trio.move_on_after(open_seconds):
            for _, known in starting:
                await known.wait()
        for slot, known in starting:
            if not known.is_set():
                slots.start_without(slot)
                known.set()
        yield slots
        nursery.cancel_scope.cancel()
