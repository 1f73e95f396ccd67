"""Agreement on the layout. A system register holds the newest layout, and every drive keeps a durable copy.

A layout is in force once it is chosen in its register. A drive at epoch e refuses requests of every other epoch, so a
node makes a newer layout durable on its own drives before it sends requests under it.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import NoReturn

import trio
from msgspec.structs import replace

from cluster.base.errors import (
    ClusterError,
    ConfigError,
    OutcomeUnknownError,
    PreconditionError,
    UnavailableError,
)
from cluster.drives.drive import DriveError
from cluster.engine.rows.layout_copy import LayoutCopy
from cluster.layout.document import Layout
from cluster.layout.encoding import decode_layout, encode_layout
from cluster.layout.forks import inherit_layout
from cluster.layout.levels import FeatureLevelError
from cluster.layout.validation import LayoutError
from cluster.metadata.register_client import RegisterClient
from cluster.register.mutations import HeadIs
from cluster.register.records import Version
from cluster.standing.rule import choose_layout
from cluster.topology.changes.history import add_to_history

LAYOUT_DOCUMENT = b"layout"
KEEP_SECONDS = 5.0
_TRIES = 8  # attempts of a change that loses the race against other changes


class LayoutConflictError(ClusterError):
    """Two layouts have the same epoch but different content, or belong to different clusters (I18)."""


class LayoutRacedError(ConfigError):
    """A layout change lost the race against concurrent changes in every attempt."""


class LayoutAgreement:
    """The layout that is in force on this node, kept in step with the register and the node's drives."""

    def __init__(
        self,
        layout: Layout,
        copies: Callable[[], Sequence[LayoutCopy]],
        on_change: Callable[[Layout, Layout], None] = lambda _old, _new: None,
    ) -> None:
        """Starts with `layout` in force.

        `copies` returns the layout copies of the node's current drives. `on_change` is called with the old and the new
        layout whenever the epoch changes.
        """
        self._on_change = on_change
        self.current = layout
        self.encoded = encode_layout(layout)
        self._copies = copies
        self._lock = trio.Lock()
        self._changed = trio.Event()
        self._too_old = trio.Event()
        self._why_too_old = ""

    async def open(self) -> Layout:
        """Loads the layout that the node's drives supply, and makes it durable on all of them.

        Unreadable copies are ignored. If no drive has a copy, the initial layout stays in force.

        Raises:
            LayoutConflictError: The copies contradict each other.
        """
        async with self._lock:
            believed, others = read_copies(self._copies())
            if chosen := choose_layout(believed, others):
                chosen = self._inherit(chosen)
                self._check_cluster(chosen)
                self._put_in_force(chosen)
            for layout in believed:
                self._is_newer(self._inherit(layout))  # it must not contradict the chosen one
            await self._write_copies(self.current, self.encoded)
        return self.current

    async def adopt(self, data: bytes) -> bool:
        """Adopts a peer's encoded layout if it is newer, and returns whether it was.

        Raises:
            LayoutError: The data is not a valid layout.
            LayoutConflictError: It contradicts the layout in force.
            FeatureLevelError: This version is too old for it. See `fail_when_too_old`.
        """
        if data == self.encoded:
            return False  # many peers send each layout, and decoding a large one takes milliseconds
        try:
            layout = decode_layout(data)
        except FeatureLevelError as error:
            self._why_too_old = str(error)
            self._too_old.set()
            raise
        async with self._lock:
            if not self._is_newer(layout):
                return False
            # Make the layout durable before using it, so that a drive never returns to an older epoch, even after a
            # crash. A cancellation between the two steps would leave the drives refusing this node's requests.
            with trio.CancelScope(shield=True):  # for KEEP_SECONDS at most
                await self._write_copies(layout, encode_layout(layout))
            self._put_in_force(layout)
        return True

    async def fail_when_too_old(self) -> NoReturn:
        """Raises FeatureLevelError once the cluster turns out to be at a level that this version does not support."""
        await self._too_old.wait()
        raise FeatureLevelError(self._why_too_old)

    @property
    def has_outdated_copies(self) -> bool:
        """Whether a drive of this node has an older layout or none, as after it was offline during a change."""
        return any(
            copy.epoch < self.current.epoch or not copy.data
            for copy in self._list_receivers(self.current)
        )

    async def refresh_copies(self) -> None:
        """Writes the layout in force to the node's drives, if any of their copies is outdated."""
        if self.has_outdated_copies:
            async with self._lock:
                await self._write_copies(self.current, self.encoded)

    async def wait_for(self, epoch: int, seconds: float) -> None:
        """Waits until a layout of at least that epoch is in force here, for at most `seconds`."""
        with trio.move_on_after(seconds):
            while self.current.epoch < epoch:
                await self._changed.wait()

    async def wait_changed(self) -> None:
        """Waits until another layout comes into force."""
        await self._changed.wait()

    async def refresh(self, registers: RegisterClient) -> Layout:
        """Reads the layout register and adopts its value. Raises the errors of RegisterClient.read_document."""
        await self._read(registers)
        return self.current

    async def propose(
        self, registers: RegisterClient, change: Callable[[Layout], Layout]
    ) -> Layout:
        """Applies `change` to the current layout, and returns the result once it is chosen and adopted here.

        If another change is chosen first, `change` is applied again to its result. A change that removes a member also
        revokes all join tokens, because the removed node may know some and could create more.

        Raises:
            LayoutRacedError: Other changes were chosen first in every attempt.
            ClusterError: As raised by `change` or RegisterClient.write_document.
        """
        for _ in range(_TRIES):
            version = await self._read(registers)
            base = self.current
            changed = add_to_history(base, change(base), registers.wall_ms())
            if set(base.members) - set(changed.members):
                changed = replace(changed, token_salt=registers.rng.randbytes(16))
            assert changed.epoch == base.epoch + 1
            assert changed.cluster == base.cluster
            if await self._write(registers, changed, version):
                return changed
        raise LayoutRacedError(
            f"the layout was changed concurrently, to epoch {self.current.epoch}: check it, and try again"
        )

    async def _write(
        self, registers: RegisterClient, changed: Layout, version: Version | None
    ) -> bool:
        """Writes a layout over `version` of the register and adopts it. Returns False if another one was chosen."""
        data = encode_layout(changed)
        expect = (HeadIs(version_ballot=version.version_ballot if version is not None else None),)
        try:
            await registers.write_document(LAYOUT_DOCUMENT, data, expect=expect)
        except PreconditionError:
            return False
        except OutcomeUnknownError:
            # A read settles the outcome, by confirming what it returns. If it fails, the outcome stays unknown.
            with suppress(UnavailableError):
                await self._read(registers)
            chosen = [change for change in self.current.history if change.epoch == changed.epoch]
            if not chosen:
                raise
            if self.current.epoch == changed.epoch:
                return self.encoded == data
            # A later layout is in force already, so only its history tells which change made that epoch.
            return chosen[0] == changed.history[-1]
        await self.adopt(data)
        return True

    async def _read(self, registers: RegisterClient) -> Version | None:
        """Adopts the layout in the register, and returns its version, or None if it has never been written."""
        epoch = self.current.epoch  # a peer may bring a newer one during the read
        document = await registers.read_document(LAYOUT_DOCUMENT)
        if document is None:
            return None
        data, version = document
        if self.current.ancestors:  # the register holds the parent's layout until the first change
            with suppress(FeatureLevelError):  # `adopt` reports it
                data = encode_layout(self._inherit(decode_layout(data)))
        await self.adopt(data)
        stored = decode_layout(data).epoch
        recovery = self.current.recovery
        if recovery is not None and stored < recovery.epoch:
            # A forced layout takes effect before it is in the register. The first node that is able to stores it there.
            with suppress(PreconditionError):
                expect = (HeadIs(version_ballot=version.version_ballot),)
                await registers.write_document(LAYOUT_DOCUMENT, self.encoded, expect=expect)
            return await self._read(registers)
        if stored < epoch:
            # The register must hold at least the layout under whose epoch it was read.
            raise LayoutConflictError(
                f"the layout's register is behind epoch {epoch} of this node's drives"
            )
        return version

    def _inherit(self, layout: Layout) -> Layout:
        """Returns a layout of an ancestor as that of this fork, and any other one unchanged."""
        return inherit_layout(layout, self.current.cluster, self.current.ancestors)

    def _check_cluster(self, layout: Layout) -> None:
        if layout.cluster != self.current.cluster:
            raise LayoutConflictError(
                f"the layout is of cluster {layout.cluster.hex()}, this node of {self.current.cluster.hex()}"
            )

    def _is_newer(self, layout: Layout) -> bool:
        """Returns whether a layout follows the one in force. Raises LayoutConflictError if it contradicts that one."""
        self._check_cluster(layout)
        if layout.epoch == self.current.epoch and layout != self.current:
            raise LayoutConflictError(f"there are two layouts of epoch {layout.epoch}")
        return layout.epoch > self.current.epoch

    def _put_in_force(self, layout: Layout) -> None:
        """Makes a layout the current one, and wakes the tasks that wait for a change."""
        before = self.current
        self.encoded = encode_layout(layout)
        self.current = layout
        if before.epoch != layout.epoch:
            self._on_change(before, layout)
        changed = self._changed
        self._changed = trio.Event()
        changed.set()

    async def _write_copies(self, layout: Layout, data: bytes) -> None:
        """Writes the layout to all drives. One that fails or hangs keeps its old epoch, and refuses requests."""

        async def keep(copy: LayoutCopy) -> None:
            with trio.move_on_after(KEEP_SECONDS), suppress(DriveError):
                await copy.keep(layout.epoch, data)

        async with trio.open_nursery() as nursery:
            for copy in self._list_receivers(layout):
                nursery.start_soon(keep, copy)

    def _list_receivers(self, layout: Layout) -> list[LayoutCopy]:
        """Leaves out the drives that a layout gives up. With it, they could be neither taken back nor salvaged."""
        given_up = layout.given_up if layout.recovery is not None else ()
        return [copy for copy in self._copies() if copy.drive not in given_up]


def read_copies(copies: Sequence[LayoutCopy]) -> tuple[list[Layout], list[Layout]]:
    """Returns the readable layouts of the drives that are believed, and those of the others."""
    believed = (read_copy(copy.data) for copy in copies if copy.is_believed)
    others = (read_copy(copy.data) for copy in copies if not copy.is_believed)
    return list(filter(None, believed)), list(filter(None, others))


def read_copy(data: bytes) -> Layout | None:
    """Decodes a drive's copy of the layout. Returns None if it is empty or invalid. Raises FeatureLevelError."""
    try:
        return decode_layout(data) if data else None
    except LayoutError:
        return None
