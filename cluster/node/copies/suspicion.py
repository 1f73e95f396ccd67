"""Keeps outbound work off in a node whose drives were copied or moved, until it is known to be the store (ADR 66).

A copy of a whole store has no peer that could refuse it, but it has the original's tiers, destinations and targets. The
suspicion ends when the operator promotes the node, or when a peer that is not under suspicion answers its ping.

A drive at a URL cannot record where it is, so the state directory does that for the first such drive.
"""

from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path

import msgspec
import trio

from cluster.base.errors import UnavailableError
from cluster.base.ids import DriveId
from cluster.drive_lifecycle.slots import DriveSlots
from cluster.drive_lifecycle.start_plan import Slot
from cluster.engine.local.whereabouts import (
    Whereabouts,
    find_move,
    list_hardware_addresses,
    observe_drive,
    read_whereabouts,
    write_whereabouts,
)
from cluster.node.core import Core
from cluster.state.directory import NodeRecord, StateDirectory
from cluster.state.key_shares import on_all_drives
from cluster.state.locations import DriveLocation, DriveUrl

_POLL_SECONDS = 0.5


class CopySuspected(msgspec.Struct, frozen=True):
    """Event: the node serves, but its outbound work is off, because it may belong to a copy of a store."""

    reason: str


class SuspicionLifted(msgspec.Struct, frozen=True):
    """Event: the node was promoted, or has met a peer that is no copy, and does its outbound work again."""


class CopySuspicion:
    """Sets and clears `OutboundWork.sign_of_copy`. Call `examine` before the node serves, and then `wait_lifted`."""

    def __init__(self, core: Core, slots: DriveSlots, state: StateDirectory) -> None:
        self._core = core
        self._slots = slots
        self._state = state
        self._hardware: tuple[str, ...] = ()
        self._instance = ""  # the last one known of the first drive at a URL
        self._was_logged = False
        self._writing = trio.Lock()

    async def examine(self, *, is_enabled: bool) -> None:
        """Sets `sign_of_copy` if the drives seem to have been copied or moved since they last recorded where they are.

        The paths of the last start, from the state directory, stand in if no drive has a record. `is_enabled` is the
        setting node.suspect_copies.
        """
        offload = self._core.runtime.offload
        record = await offload(self._state.read_record)
        self._hardware = await offload(list_hardware_addresses)
        if is_enabled:
            sign = await self._examine_directories(record.drives if record else {})
            self._core.outbound.sign_of_copy = sign or await self._examine_url(record)

    async def _examine_directories(self, last_paths: Mapping[DriveId, DriveLocation]) -> str:
        """Returns a sign that the drives which are directories were copied or moved, or ""."""
        roots = self._slots.find_open_directories() + self._slots.find_without_index()
        observations = await on_all_drives(
            roots, lambda root: (observe_drive(root, self._hardware), read_whereabouts(root))
        )
        present: dict[Path, Whereabouts] = {}
        recorded: dict[Path, Whereabouts] = {}
        for root, observation in zip(roots, observations, strict=True):
            if observation is None:  # the disk fails or hangs
                continue
            present[root], record = observation
            if record is not None:
                recorded[root] = record
        known = recorded or self._infer_records(last_paths, present)
        sign = find_move(known, present)
        if sign and not recorded:
            # This start overwrites `last_paths`, so the drives have to keep the evidence for the next one.
            await on_all_drives(list(known), lambda root: write_whereabouts(root, known[root]))
        return sign

    async def _examine_url(self, record: NodeRecord | None) -> str:
        """Returns a sign that the first drive at a URL was copied or moved, or ""."""
        slot = self._find_url_slot()
        if slot is None or self._slots.plan.is_new:
            return ""
        state = self._state.path
        place = await self._core.runtime.offload(self._state.locate)
        if record is None or record.directory not in {None, place}:
            known = Whereabouts(path="")
        else:
            (recorded,) = await on_all_drives([state], read_whereabouts)
            known = recorded or Whereabouts(path=str(record.drives.get(slot.member.drive, "")))
        self._instance = known.instance
        # This start overwrites the node record, so the evidence has to be kept for the next one.
        await on_all_drives([state], lambda root: write_whereabouts(root, known))
        if not known.path:
            return f"the state directory is new or a copy, so the drive at {slot.path} may be a restored dump"
        return find_move({state: known}, {state: self._locate_url(slot)})

    def _find_url_slot(self) -> Slot | None:
        return next((one for one in self._slots.plan.slots if isinstance(one.path, DriveUrl)), None)

    def _locate_url(self, slot: Slot) -> Whereabouts:
        drive = self._slots.by_id.get(slot.member.drive)
        if drive is not None and drive.instance:
            self._instance = drive.instance
        return Whereabouts(path=str(slot.path), hardware=self._hardware, instance=self._instance)

    def _infer_records(
        self, last_paths: Mapping[DriveId, DriveLocation], present: Mapping[Path, Whereabouts]
    ) -> dict[Path, Whereabouts]:
        """Returns what is known of drives that have no record of their whereabouts, such as new ones."""
        plan = self._slots.plan
        if plan.is_new and self._core.layout.nodes[0].node != plan.node:
            # The node may have joined a copy, and would lift its suspicion. So it begins as a suspect itself.
            return dict.fromkeys(present, Whereabouts(path=""))
        return {
            slot.path: Whereabouts(path=str(last_paths.get(slot.member.drive, slot.member.path)))
            for slot in plan.slots
            if isinstance(slot.path, Path) and slot.path in present
        }

    async def note_drives(self) -> None:
        """Records where the open drives are, unless they are under suspicion."""
        if not self._core.outbound.sign_of_copy:
            await self._record()

    async def follow_drives(self) -> None:
        """Calls `note_drives` whenever a drive is added or returns. Runs until cancelled."""
        while True:
            drives = self._slots.by_id
            await self.note_drives()
            if self._slots.by_id is drives:
                await self._slots.wait_changed()

    async def lift_if_cleared(self) -> None:
        """Lifts a suspicion if a peer is up that is not suspected itself."""
        core = self._core
        has_witness = any(peer.is_up and not peer.may_be_copy for peer in core.peers.known())
        if core.outbound.sign_of_copy and has_witness:
            with suppress(UnavailableError):  # the next poll tries again
                await self.lift()

    async def lift(self) -> None:
        """Ends the suspicion for good. Raises UnavailableError if the drives cannot record that."""
        if not await self._record():
            raise UnavailableError(
                "too few drives of this node can be written: `storectl cluster status` shows their state"
            )
        self._core.outbound.sign_of_copy = ""
        self._core.gateways.wake()
        if self._was_logged:
            self._was_logged = False
            self._core.runtime.emit(SuspicionLifted())

    async def wait_lifted(self) -> None:
        """Logs a suspicion, if there is one, and waits until a peer or the operator ends it."""
        outbound = self._core.outbound
        if outbound.sign_of_copy:
            self._was_logged = True
            self._core.runtime.emit(CopySuspected(outbound.describe_suspicion()))
        while outbound.sign_of_copy:
            await trio.sleep(_POLL_SECONDS)
            await self.lift_if_cleared()

    async def _record(self) -> bool:
        """Writes their present whereabouts to the open drives, and returns whether a majority has stored them."""

        def record(root: Path) -> bool:
            write_whereabouts(root, observe_drive(root, self._hardware))
            return True

        def record_url(whereabouts: Whereabouts, state: Path) -> bool:
            write_whereabouts(state, whereabouts)
            return True

        async with self._writing:
            done = await on_all_drives(self._slots.find_open_directories(), record)
            if slot := self._find_url_slot():
                write = partial(record_url, self._locate_url(slot))
                done += await on_all_drives([self._state.path], write)
        return 2 * done.count(True) > len(done)
