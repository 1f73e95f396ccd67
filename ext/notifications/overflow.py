"""The policy for a target's queues at their limit: the oldest events are dropped, and the feed counts them (ADR 45)."""

from collections.abc import Mapping, Sequence
from functools import partial

import trio

from cluster.feed.limit import Overflow, QueueOwner, overflow_counts
from cluster.feed.model import ObjectChange
from cluster.node.core import Core
from ext.notifications.dead_letters import DEAD_PREFIX
from ext.notifications.rules import PENDING_PREFIX
from ext.notifications.targets import TARGETS


def target_queue_owners(core: Core) -> dict[str, QueueOwner]:
    """Returns the owners of the queues of pending events and of dead letters."""

    async def describe(prefix: str, what: str, queues: Sequence[str]) -> dict[str, str]:
        targets = await core.registries.of(TARGETS).all()
        return {prefix + name: f"{what} {name}" for name in targets if prefix + name in queues}

    def owner(prefix: str, what: str) -> QueueOwner:
        return QueueOwner(
            owns=lambda name: name.startswith(prefix),
            describe=partial(describe, prefix, what),
            advice="storectl target list",
            on_overflow=_drop,
        )

    return {
        "pending events": owner(PENDING_PREFIX, "target"),
        "dead letters": owner(DEAD_PREFIX, "the dead letters of target"),
    }


async def _drop(_queue: str, _changes: Sequence[ObjectChange]) -> None:
    """Lets the changes go. An event tells of a moment, so unlike a version it cannot be found again later."""
    await trio.lowlevel.checkpoint()


def count_dropped(counts: Mapping[str, Overflow], target: str) -> int:
    """Returns how many pending events and dead letters of a target have been dropped."""
    return sum(
        counts.get(prefix + target, Overflow()).changes for prefix in (PENDING_PREFIX, DEAD_PREFIX)
    )


async def forget_dropped(core: Core, target: str) -> None:
    """Removes the counts of a target, which a later one with its name must not inherit. Raises UnavailableError."""
    queues = {PENDING_PREFIX + target, DEAD_PREFIX + target}
    await overflow_counts(core.registers).update(
        lambda old: {name: overflow for name, overflow in old.items() if name not in queues}
    )
