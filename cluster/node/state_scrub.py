"""Scrubs the files of the state directory at the start, once a day, and at `storectl scrub start` (ADR 89)."""

from functools import partial
from pathlib import Path

import msgspec
import trio

from cluster.base.runtime import Runtime
from cluster.drives.throttle import BackgroundSwitch
from cluster.engine.local.file_system.block_devices import name_device
from cluster.state.durable_files import create_directory
from cluster.state.mirror import MIRROR, FileDamage, scrub_mirrored

_PERIOD_SECONDS = 86_400.0
_RETRY_SECONDS = 30.0


class StateFileDamaged(msgspec.Struct, frozen=True):
    """Event: a file of the state directory, or its copy, was damaged. It is repaired unless `not_repaired` says why."""

    path: str
    device: str | None
    error: str
    not_repaired: str | None


class StateScrub:
    """The scrubber of one state directory. `unrepaired` is the damage that its last pass has left."""

    def __init__(self, state: Path, runtime: Runtime) -> None:
        self._state = state
        self._runtime = runtime
        self.unrepaired: list[FileDamage] = []

    async def run(self, switch: BackgroundSwitch) -> None:
        """Creates the mirror, and scrubs until cancelled."""
        while True:
            request = switch.scrub_request
            await self.scrub(creates_mirror=True)
            with trio.move_on_after(_RETRY_SECONDS if self.unrepaired else _PERIOD_SECONDS):
                while switch.scrub_request == request:
                    await switch.wait_changed()
            # A routine pass waits for the scrub window. A requested one, or the retry of a repair, does not.
            while switch.scrub_request == request and not self.unrepaired:
                seconds_until_window = switch.closed_seconds(self._runtime.wall_ms())
                if not seconds_until_window:
                    break
                await switch.sleep(seconds_until_window)

    async def scrub(self, *, creates_mirror: bool = False) -> None:
        """Checks each state file and its copy in the mirror directory, and repairs either from the other.

        It logs the damage that is new, and keeps in `unrepaired` what an obstacle has kept it from repairing. With
        `creates_mirror`, it first creates the mirror directory if that is missing. The pass at startup only
        repairs the files before they are read, and leaves that to `run`.
        """
        work = partial(self._scrub, creates_mirror=creates_mirror)
        damages, device = await trio.to_thread.run_sync(work, abandon_on_cancel=True)
        for damage in damages:
            if damage not in self.unrepaired:
                self._runtime.emit(
                    StateFileDamaged(
                        str(damage.path), device or None, damage.error, damage.obstacle or None
                    )
                )
        self.unrepaired = [damage for damage in damages if damage.obstacle]

    def _scrub(self, *, creates_mirror: bool) -> tuple[list[FileDamage], str]:
        """Returns the damage that one pass has met, and the name of the device if there was any. Blocking."""
        try:
            # A state directory that has been unmounted or removed must not be created again.
            if creates_mirror and any(self._state.iterdir()):
                create_directory(self._state / MIRROR, 0o700)
            damages = scrub_mirrored(self._state)
        except OSError as error:
            damages = [FileDamage(self._state, "it cannot be scrubbed", str(error.strerror))]
        device = name_device(self._state) if damages else ""
        return damages, device
