"""Applies a declaration, such as the file `apply.file`: when the node starts, at SIGHUP, and again until that succeeds.

All nodes of a cluster may have the same file. A node that loses the race for a step plans again, and finds it done.
"""

from collections.abc import Callable
from pathlib import Path

import attrs
import msgspec
import trio

from cli.s3_client import S3Refusal
from cli.serve.launch import Planner
from cluster.admin.api.base import AdminError
from cluster.base.errors import ClusterError, UnavailableError
from cluster.base.supervision import Emit, keep_all_running
from cluster.node.waits import NodeWaits

_FIRST_SECONDS = 20.0  # the longest that the first attempts delay the opening of the S3 port
_FIRST_DELAY_SECONDS = 0.25
_MAX_DELAY_SECONDS = 60.0
_TRANSIENT_STATUSES = frozenset({409, 503})


class DeclarationApplied(msgspec.Struct, frozen=True):
    """Event: the store has the state that `file` declares, which is `apply.file` or the name of some variables."""

    file: str
    changes: int


class DeclarationRefused(msgspec.Struct, frozen=True):
    """Event: a declaration could not be applied, and will be tried again. It is published once for each reason."""

    file: str
    reason: str


@attrs.define
class DeclarationApplier:
    """Runs the steps of `plan` through the admin socket in the directory `state`. `name` is for the log.

    `note` is called with the name and the reason of each lasting refusal, or with "" after a success.
    `find_refusal` says why the node serves nothing. No step is tried meanwhile, since it would be logged as an error.
    `conclude` is called with the number of steps that have succeeded, also after a failure.
    """

    _name: str
    _plan: Planner
    _state: Path
    _emit: Emit
    _note: Callable[[str, str], None]
    _find_refusal: Callable[[], NodeWaits | None]
    _conclude: Callable[[int], None] | None = None
    _is_settled: trio.Event = attrs.field(init=False, factory=trio.Event)
    _is_due: trio.Event = attrs.field(init=False, factory=trio.Event)
    _scope: trio.CancelScope = attrs.field(init=False, factory=trio.CancelScope)

    def apply_again(self) -> None:
        """Makes `run` plan again."""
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
        delay = _FIRST_DELAY_SECONDS
        last_reason = ""
        while True:
            self._is_due = trio.Event()
            changes, status, reason = await trio.to_thread.run_sync(
                self._apply, abandon_on_cancel=True
            )
            if not reason:
                self._note(self._name, "")
                self._emit(DeclarationApplied(self._name, changes))
                self._is_settled.set()
                delay = _FIRST_DELAY_SECONDS
                last_reason = ""
                await self._is_due.wait()
                continue
            # The delays so far add up to about `delay`. The other nodes may still be starting.
            # A first attempt may also have lost a race against another node with the same file.
            is_confirmed = status not in _TRANSIENT_STATUSES and delay > _FIRST_DELAY_SECONDS
            is_lasting = is_confirmed or 2 * delay > _FIRST_SECONDS
            if reason != last_reason and is_lasting:
                self._note(self._name, reason)
                self._emit(DeclarationRefused(self._name, reason))
                self._is_settled.set()
                last_reason = reason
            with trio.move_on_after(delay):
                await self._is_due.wait()
            delay = min(2 * delay, _MAX_DELAY_SECONDS)

    def _apply(self) -> tuple[int, int, str]:
        """Returns the number of changes, an HTTP status, and the reason of a failure, which is "" on success."""
        subject = ""
        done = 0
        try:
            steps = self._plan(self._state)
            if steps and (waits := self._find_refusal()):
                return 0, 503, str(waits)
            try:
                for step in steps:
                    subject = f"{step.subject}: "
                    step.run()
                    done += 1
                subject = ""
            finally:
                if self._conclude is not None:
                    self._conclude(done)
        except (AdminError, S3Refusal) as error:
            return 0, error.status, f"{subject}{error}"
        except UnavailableError as error:
            return 0, 503, f"{subject}{error}"
        except (ClusterError, OSError) as error:
            return 0, 400, f"{subject}{error}"
        return len(steps), 200, ""
