"""Chooses the erasure set and the number of data shards for a body.

In order of preference, the body goes to:

1. a set that has more than its share of the free space;
2. the key's home set;
3. another set that can use its full erasure code;
4. the home set, with fewer data shards;
5. another set, with fewer data shards.
"""

from collections.abc import Collection, Sequence
from contextlib import suppress
from functools import partial

import msgspec
import trio

from cluster.base.errors import QuorumError, StorageFullError, UnavailableError
from cluster.drives.drive import FULL, STAGING, Drive
from cluster.layout.document import Code
from cluster.layout.placement import choose_set, equally_safe_sets, spread_body
from cluster.layout.quorum import Quorum, data_shards
from cluster.objects.context import StoreContext

# Smaller bodies leave their home set only if they must, because a remote body costs a reference check on each drive.
SPREAD_BYTES = 64 * 1024


class Target(msgspec.Struct, frozen=True, kw_only=True):
    """The erasure set and the code for one attempt to store a body. `avoid` and `full` are bitmaps of positions."""

    set_id: int
    drives: Sequence[Drive]
    code: Code  # of the set
    k: int  # data shards of this body
    avoid: int  # positions that get no shard
    full: int  # avoided positions that are out of space, and so cannot be repaired later
    lost: int = 0  # the number of positions that a forced recovery has given up


class SetChoice:
    """The choice of a target for each successive attempt to store one body."""

    def __init__(
        self, context: StoreContext, home: int, size: int | None = 0, homes: Collection[int] = ()
    ) -> None:
        """Prepares the choice for a body of `size` bytes (None if unknown). `homes` are its bucket's placement sets."""
        self._context, self._layout = context, context.layout()
        self._home, self._homes, self._size = home, homes, size
        self._failed: dict[int, Target] = {}  # the last failed attempt on each set
        # Drives that refused earlier bodies are avoided. If that leaves no target, they are tried after all, because
        # they may have space again.
        self._heeds_refusals, self._has_heeded = True, False

    def first(self) -> Target:
        """Chooses the target of the first attempt. Raises StorageFullError, QuorumError."""
        target = self._spread() or self._choose()
        if target is not None:
            return target
        drives = self._context.drives_of(self._home)
        live = sum(drive.state in STAGING for drive in drives)
        if any(drive.state in FULL for drive in drives):
            raise StorageFullError(f"{live} of {len(drives)} drives have free space")
        raise QuorumError(Quorum(len(drives)).accept, live, "can take shards")

    def after_failure(self, failed: Target, error: UnavailableError | StorageFullError) -> Target:
        """Chooses another set, or the same one with fewer data shards. Raises `error` if neither is possible.

        `failed` must include the positions that failed or were found full during the attempt.
        """
        self._failed[failed.set_id] = failed
        target = self._choose()
        if target is None:
            raise error
        return target

    async def claim(self, target: Target) -> Target:
        """Marks the target's set as used, or chooses another target if that fails. Raises UnavailableError."""
        while True:
            with suppress(UnavailableError):
                if await self._context.use_sets([target.set_id]):
                    return target
            error = UnavailableError(f"set {target.set_id} cannot be marked as used now")
            target = self.after_failure(msgspec.structs.replace(target, k=0), error)

    def _spread(self) -> Target | None:
        """Picks a set at random, so that sets fill in proportion to their free space. None means the usual choice."""
        is_small = self._size is not None and self._size < SPREAD_BYTES
        if is_small or not self._homes or len(self._layout.sets) == 1:
            return None
        siblings = self._context.free_space.siblings(self._layout, self._home)
        if len(siblings) == 1:
            return None
        free = {set_id: size for set_id in siblings if (size := self._free(set_id)) is not None}
        chosen = spread_body(self._home, self._homes, free, self._context.runtime.rng.random())
        target = self._plan(chosen) if chosen != self._home else None
        return target if target is not None and not target.avoid else None

    def _choose(self) -> Target | None:
        target = self._choose_best()
        if target is None and self._has_heeded:
            self._heeds_refusals, self._has_heeded, self._failed = False, False, {}
            return self._choose_best()
        return target

    def _choose_best(self) -> Target | None:
        home = self._plan(self._home)
        if home is not None and home.k == home.code.k:
            return home
        plans = (self._plan(one.set_id) for one in self._layout.sets if one.set_id != self._home)
        others = {plan.set_id: plan for plan in plans if plan is not None}
        if home is not None and others:
            # Prefer fewer data shards at home to a set that depends on one machine or on a node that is about to stop.
            safe = equally_safe_sets(self._layout, self._home)
            others = {
                set_id: plan
                for set_id, plan in others.items()
                if set_id in safe and not self._find_leaving(set_id) & ~plan.avoid
            }
        whole = [set_id for set_id, plan in others.items() if plan.k == plan.code.k]
        if whole:
            siblings = self._context.free_space.siblings(self._layout, self._home)
            near = [set_id for set_id in whole if set_id in siblings] or whole
            free = {set_id: self._free(set_id) or 0 for set_id in near}
            return others[choose_set(free, self._context.runtime.rng.random())]
        return home or max(others.values(), key=lambda plan: plan.k / plan.code.k, default=None)

    def _plan(self, set_id: int) -> Target | None:
        """Returns how a set would store the body, or None if it cannot or would only repeat a failed attempt."""
        if set_id != self._home and self._context.layout().find_set(set_id) is None:
            return None  # it was removed meanwhile
        drives, code = self._context.drives_of(set_id), self._layout.code_of(set_id)
        meter, failed = self._context.free_space, self._failed.get(set_id)
        full = meter.find_full(drives)
        avoid = sum(1 << p for p, drive in enumerate(drives) if drive.state not in STAGING)
        if failed is not None:
            avoid, full = avoid | failed.avoid, full | failed.full
        elif self._heeds_refusals:
            refusing = meter.find_refusing(drives, (self._size or 0) // code.k + 1) & ~full
            self._has_heeded, full = self._has_heeded or bool(refusing), full | refusing
        avoid |= full
        leaving, lost = self._find_leaving(set_id), self._layout.erasure_set(set_id).lost
        count_k = partial(data_shards, code.k, code.m, full=full.bit_count(), lost=lost)
        # Nodes that are about to stop get no shards, unless the set cannot do without them.
        if leaving and count_k(live=code.n - (avoid | leaving).bit_count()) is not None:
            avoid |= leaving
        k = count_k(live=code.n - avoid.bit_count())
        if k is None or (failed is not None and k >= failed.k):
            return None
        return Target(
            set_id=set_id, drives=drives, code=code, k=k, avoid=avoid, full=full, lost=lost
        )

    def _find_leaving(self, set_id: int) -> int:
        """Returns a bitmap of the positions whose nodes have announced a stop."""
        nodes = self._context.stop_notices.leaving(trio.current_time())
        positions = self._layout.erasure_set(set_id).positions if nodes else ()
        return sum(1 << p for p, position in enumerate(positions) if position.node in nodes)

    def _free(self, set_id: int) -> int | None:
        """Returns how many more bytes of object data a set can store, or None if that is unknown."""
        context = self._context
        if context.layout().find_set(set_id) is None:
            return None
        least = context.free_space.least(set_id, context.drives_of(set_id), context.nursery)
        return None if least is None else least * self._layout.code_of(set_id).k
