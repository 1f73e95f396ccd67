"""The events whose messages a target has refused. They wait in a queue of the change feed that nobody serves."""

import math
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress

import msgspec
import trio
from msgspec.structs import replace

from cluster.feed.model import ObjectChange, SubscriberUnavailableError
from cluster.node.core import Core
from ext.notifications.api import DeadLetter, DeadLettersTaken
from ext.notifications.events import events_of, message_id_of
from ext.notifications.rules import PENDING_PREFIX

DEAD_PREFIX = "dead-letters:"  # with the name of a target, the name of the queue
_PASS_SECONDS = 30.0  # well below the time for which a command waits


class _Refusal(msgspec.Struct, frozen=True, array_like=True):
    """Takes the place of a change's `details` in the queue of dead letters (docs/formats/notifications.md)."""

    details: bytes
    failed_ms: int
    reason: str


_decoder = msgspec.msgpack.Decoder(_Refusal)


class DeadLetters:
    """The dead letters of one target. Every method raises UnavailableError."""

    def __init__(self, core: Core, target: str) -> None:
        self._core = core
        self._target = target

    async def add(self, refused: Sequence[tuple[ObjectChange, str]]) -> None:
        """Stores changes durably, each with the reason for its refusal."""
        now_ms = self._core.runtime.wall_ms()
        wrapped = [
            replace(
                change, details=msgspec.msgpack.encode(_Refusal(change.details, now_ms, reason))
            )
            for change, reason in refused
        ]
        await self._core.feed.enqueue(DEAD_PREFIX + self._target, wrapped)

    async def peek(self, limit: int) -> list[DeadLetter]:
        """Returns the first dead letters."""
        stored = await self._core.feed.peek(DEAD_PREFIX + self._target, limit)
        events = await events_of(list(map(_unwrap, stored)), self._core.key_encryption_keys)
        refusals = (_decoder.decode(change.details) for change in stored)
        return [
            DeadLetter(message_id_of(change), event, refusal.failed_ms, refusal.reason)
            for change, event, refusal in zip(stored, events, refusals, strict=True)
        ]

    async def take(
        self, ids: Collection[str], before_ms: int | None, *, replay: bool
    ) -> DeadLettersTaken:
        """Removes dead letters, and with `replay` first makes them pending. See ReplayDeadLetters."""
        began_ms = self._core.runtime.wall_ms()
        wanted = frozenset(ids)

        def is_chosen(change: ObjectChange) -> bool:
            is_old = _decoder.decode(change.details).failed_ms < (before_ms or math.inf)
            return is_old and (not wanted or message_id_of(change) in wanted)

        replay_to = PENDING_PREFIX + self._target if replay else ""
        count, is_complete = await drain_queue(
            self._core, DEAD_PREFIX + self._target, is_chosen, replay_to
        )
        if is_complete:
            return DeadLettersTaken(count, resume=None)
        return DeadLettersTaken(count, resume=before_ms or began_ms)


async def drain_queue(
    core: Core, queue: str, is_chosen: Callable[[ObjectChange], bool], replay_to: str = ""
) -> tuple[int, bool]:
    """Removes changes from a queue. Returns their number, and whether the time was enough for the whole queue."""
    count = 0
    is_complete = True
    deadline = trio.current_time() + _PASS_SECONDS

    async def take(_: str, changes: Sequence[ObjectChange]) -> Collection[ObjectChange]:
        nonlocal count, is_complete
        if count and trio.current_time() > deadline:
            is_complete = False
            raise SubscriberUnavailableError
        chosen = [change for change in changes if is_chosen(change)]
        if chosen and replay_to:
            await core.feed.enqueue(replay_to, list(map(_unwrap, chosen)))
        count += len(chosen)
        return [change for change in changes if not is_chosen(change)]

    with suppress(SubscriberUnavailableError):
        await core.feed.drain(queue, take)
    return count, is_complete


def _unwrap(change: ObjectChange) -> ObjectChange:
    return replace(change, details=_decoder.decode(change.details).details)
