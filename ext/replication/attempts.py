"""Runs the attempts to replicate keys, so that neither a slow key nor a failing one holds up the others."""

from collections.abc import Awaitable, Callable, Collection, Hashable

import attrs
import trio

from cluster.base.supervision import Background

_PATIENCE_SECONDS = 5.0  # then an attempt continues in the background
_MAX_IN_BACKGROUND = 16
_MAX_REMEMBERED = 10_000
_LONGEST_DELAY_SECONDS = 120.0


@attrs.frozen
class AttemptOutcome:
    """The sequencers of the changes that have to be tried again, and why."""

    undone: Collection[bytes] = ()
    reason: str = ""


@attrs.define(eq=False)
class _Attempt:
    sequencers: frozenset[bytes]
    failures: int  # of the attempts before it
    outcome: AttemptOutcome
    scope: trio.CancelScope = attrs.field(factory=trio.CancelScope)
    has_ended: trio.Event = attrs.field(factory=trio.Event)
    retry_at: float = 0.0


def _next_attempt(previous: _Attempt | None, sequencers: frozenset[bytes]) -> _Attempt:
    """Returns a new attempt. Until it ends, all its changes count as undone, for the reason of the previous one."""
    if previous is None:
        return _Attempt(sequencers, 0, AttemptOutcome(sequencers))
    failures = previous.failures + 1 if previous.outcome.undone else 0
    return _Attempt(sequencers, failures, AttemptOutcome(sequencers, previous.outcome.reason))


class Attempts[K: Hashable]:
    """The attempts that are running, have failed, or have ended in the background. A key has at most one."""

    def __init__(self, background: Background) -> None:
        self._background = background
        self._known: dict[K, _Attempt] = {}
        self._in_background: set[_Attempt] = set()

    async def run(
        self,
        key: K,
        sequencers: frozenset[bytes],
        work: Callable[[int], Awaitable[AttemptOutcome]],
    ) -> Collection[bytes]:
        """Attempts to process some changes of a key, and returns the sequencers of those that are not done yet.

        `work` gets the number of attempts that have failed before. It is not called while an earlier attempt is
        running, nor for changes whose delay after a failure has not passed.
        """
        attempt = self._known.get(key)
        if attempt is not None and not attempt.has_ended.is_set():
            return sequencers
        if attempt is None or not self._still_answers(attempt, sequencers):
            attempt = _next_attempt(attempt, sequencers)
            self._remember(key, attempt)
            self._background.start_soon(self._work, attempt, work)
            if not await self._wait(attempt):
                return sequencers
        if not attempt.outcome.undone and self._known.get(key) is attempt:
            del self._known[key]
        return sequencers.intersection(attempt.outcome.undone)

    def failures(self) -> list[tuple[K, str]]:
        """Returns the keys that have recently failed or are being retried after a failure, each with the reason."""
        recent = trio.current_time() - _LONGEST_DELAY_SECONDS
        return [
            (key, attempt.outcome.reason)
            for key, attempt in self._known.items()
            if attempt.outcome.reason
            and (attempt.retry_at > recent or not attempt.has_ended.is_set())
        ]

    def forget(self, is_obsolete: Callable[[K], bool]) -> None:
        """Cancels and forgets the attempts for some keys."""
        for key in list(filter(is_obsolete, self._known)):
            self._known.pop(key).scope.cancel()

    def _still_answers(self, attempt: _Attempt, sequencers: frozenset[bytes]) -> bool:
        """Returns whether the outcome of an attempt that has ended also holds for these changes."""
        is_waiting = trio.current_time() < attempt.retry_at
        is_done = sequencers.isdisjoint(attempt.outcome.undone)
        return sequencers <= attempt.sequencers and (is_done or is_waiting)

    def _remember(self, key: K, attempt: _Attempt) -> None:
        self._known.pop(key, None)
        self._known[key] = attempt
        if len(self._known) > _MAX_REMEMBERED:
            ended = (other for other, known in self._known.items() if known.has_ended.is_set())
            self._known.pop(next(ended, key))

    async def _work(
        self, attempt: _Attempt, work: Callable[[int], Awaitable[AttemptOutcome]]
    ) -> None:
        try:
            with attempt.scope:
                attempt.outcome = await work(attempt.failures)
                delay = min(2.0 ** min(attempt.failures, 10) / 2, _LONGEST_DELAY_SECONDS)
                attempt.retry_at = trio.current_time() + delay
        finally:
            self._in_background.discard(attempt)
            attempt.has_ended.set()

    async def _wait(self, attempt: _Attempt) -> bool:
        """Returns True when the attempt has ended, or False when it was left to continue in the background."""
        try:
            while not attempt.has_ended.is_set():
                with trio.move_on_after(_PATIENCE_SECONDS):
                    await attempt.has_ended.wait()
                    return True
                if not attempt.has_ended.is_set() and len(self._in_background) < _MAX_IN_BACKGROUND:
                    self._in_background.add(attempt)
                    return False
        except trio.Cancelled:  # the destination is down, or another node has taken over
            attempt.scope.cancel()
            raise
        return True
