"""Applies the file that `apply.file` names: when the node starts, at SIGHUP, and again until that succeeds.

All nodes of a cluster may have the same file. A node that loses the race for a step plans again, and finds it done.
"""

from pathlib import Path

import attrs
import msgspec
import trio

from cli.declared.files import read_declaration
from cli.declared.planning import plan_declaration
from cli.s3_client import S3Refusal
from cluster.admin.api.base import AdminError
from cluster.base.errors import ConfigError
from cluster.base.supervision import Emit, keep_all_running

_FIRST_SECONDS = 20.0  # the longest that the first attempts delay the opening of the S3 port
_FIRST_DELAY_SECONDS, _MAX_DELAY_SECONDS = 0.25, 60.0
_TRANSIENT_STATUSES = frozenset({409, 503})


class DeclarationApplied(msgspec.Struct, frozen=True):
    """Event: the store has the state that `apply.file` declares."""

    file: str
    changes: int


class DeclarationRefused(msgspec.Struct, frozen=True):
    """Event: `apply.file` could not be applied, and will be tried again. It is published once for each reason."""

    file: str
    reason: str


@attrs.define
class DeclarationApplier:
    """Applies `file` through the admin socket in the directory `state`. It never deletes."""

    _file: Path
    _state: Path
    _emit: Emit
    _is_settled: trio.Event = attrs.field(init=False, factory=trio.Event)
    _is_due: trio.Event = attrs.field(init=False, factory=trio.Event)
    _scope: trio.CancelScope = attrs.field(init=False, factory=trio.CancelScope)

    def apply_again(self) -> None:
        """Makes `run` read the file again."""
        self._is_due.set()

    async def wait_settled(self) -> None:
        """Waits until the file is applied or refused, so that clients find their buckets, but at most 20 seconds."""
        with trio.move_on_after(_FIRST_SECONDS):
            await self._is_settled.wait()

    async def run(self) -> None:
        """Runs until `stop` is called."""
        with self._scope:
            await keep_all_running({"declaration": self._keep_applied}, self._emit)

    def stop(self) -> None:
        """Ends `run`."""
        self._scope.cancel()

    async def _keep_applied(self) -> None:
        delay, last_reason = _FIRST_DELAY_SECONDS, ""
        while True:
            self._is_due = trio.Event()
            changes, status, reason = await trio.to_thread.run_sync(
                self._apply, abandon_on_cancel=True
            )
            if not reason:
                self._emit(DeclarationApplied(str(self._file), changes))
                self._is_settled.set()
                delay, last_reason = _FIRST_DELAY_SECONDS, ""
                await self._is_due.wait()
                continue
            if reason != last_reason and (status not in _TRANSIENT_STATUSES or delay > 2):
                self._emit(DeclarationRefused(str(self._file), reason))
                self._is_settled.set()
                last_reason = reason
            with trio.move_on_after(delay):
                await self._is_due.wait()
            delay = min(2 * delay, _MAX_DELAY_SECONDS)

    def _apply(self) -> tuple[int, int, str]:
        """Returns the number of changes, an HTTP status, and the reason of a failure, which is "" on success."""
        subject = ""
        try:
            steps = plan_declaration(self._state, read_declaration(self._file), self._file.parent)
            for step in steps:
                subject = f"{step.subject}: "
                step.run()
        except (AdminError, S3Refusal) as error:
            return 0, error.status, f"{subject}{error}"
        except (ConfigError, OSError) as error:
            return 0, 400, f"{subject}{error}"
        return len(steps), 200, ""
