"""Checks whether records still refer to bodies, in the cases where a drive cannot determine this locally.

A drive keeps a reference check for each body to which none of its records refers. When a check is due, its node reads
the register, and decides whether to keep, collect or repair the shard.

A drive removes a body only on the basis of its key's chosen state, never merely because it received a check (I7).

The check of a reference to a shared body is run by the node that has it. If the reference is garbage, the node removes
its referrer, and then the body unless that has other referrers.
"""

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial

import trio

from cluster.base.activity import ActivityWatch
from cluster.base.errors import ClusterError
from cluster.base.ids import DataId, DriveId, RowKey, data_id_hlc
from cluster.base.runtime import Runtime
from cluster.drives.throttle import Priority, Throttle
from cluster.engine.hosted_drive import HostedDrive
from cluster.engine.index.rows import CheckKind
from cluster.healing.due_checks import DueBody, read_due_checks
from cluster.healing.references import decide_bodies
from cluster.healing.row_repair import for_each
from cluster.healing.settings import HealingSettings
from cluster.metadata.register_client import RegisterClient
from cluster.objects.sharing.referrers import delete_if_unused, remove_referrer
from cluster.register.records import SharedBody
from cluster.register.remote_bodies import BodyVerdict, ReferenceCheck

_PAUSE_SECONDS = 0.1  # between pages, so that the previous page's results are usually durable
_REFERRERS_AT_ONCE = 8  # of one shared body


class ReferenceCheckWorker:
    """Runs the reference checks of one node."""

    def __init__(
        self,
        *,
        registers: RegisterClient,
        own: Callable[[], Mapping[DriveId, HostedDrive]],
        runtime: Runtime,
        settings: HealingSettings,
        throttle: Throttle,
    ) -> None:
        self._registers = registers
        self._own = own
        self._layout = registers.layout
        self._runtime = runtime
        self._settings = settings
        self._throttle = throttle

    async def run(self) -> None:
        """Makes the due checks in rounds, until it is cancelled.

        Rounds follow each other about every `reference_seconds`, or as soon as the throttle allows while there is more.
        """
        watch = ActivityWatch(self._throttle.switch.activity)
        period = self._settings.reference_seconds
        has_more = False
        spent = 0.0
        while True:
            # Jitter keeps the nodes from all querying at the same time.
            jittered_period = period * (0.75 + self._runtime.rng.random() / 2)
            delay = self._throttle.delay(Priority.REBALANCE, spent)
            await trio.sleep(max(_PAUSE_SECONDS if has_more else jittered_period, delay))
            begun = trio.current_time()
            has_more = await self.check()
            has_more |= await self.release()
            spent = trio.current_time() - begun
            if not (has_more or self._may_be_due_soon()):
                await watch.rest()

    def _may_be_due_soon(self) -> bool:
        queues = (drive.reference_checks for drive in self._own().values())
        return any(queue is not None and queue.may_be_due_soon for queue in queues)

    # -- checks of this node's drives

    async def check(self) -> bool:
        """Runs the due checks, and passes the verdicts to the drives. Returns whether there may be more."""
        bodies, has_more = await read_due_checks(self._own().values(), CheckKind.OWN)
        await for_each(_by_owner(bodies), self._settings.at_once, self._check_bodies)
        return has_more

    async def _check_bodies(self, bodies: Sequence[DueBody]) -> None:
        """Decides the checks of bodies that belong to the same key, and passes the verdicts to their drives."""
        for body, verdict, again_ms in await self._judge(bodies):
            for queue, due in body.by_drive:
                queue.apply_verdict(due, verdict, again_ms)

    async def _judge(self, bodies: Sequence[DueBody]) -> list[tuple[DueBody, BodyVerdict, int]]:
        """Returns each of a key's bodies with its verdict, and with the milliseconds until it is checked again."""
        try:
            verdicts = await self._decide([body.check for body in bodies])
        except ClusterError:
            return [(body, BodyVerdict.LATER, self._settings.reference_again_ms) for body in bodies]
        if self._layout().is_gc_paused:  # the body stays, and is checked again
            verdicts = [
                BodyVerdict.UNNAMED if verdict is BodyVerdict.COLLECT else verdict
                for verdict in verdicts
            ]
        now_ms = self._registers.clock.tick().hlc
        return [
            (body, verdict, _choose_delay_ms(body.check, verdict, now_ms, self._settings))
            for body, verdict in zip(bodies, verdicts, strict=True)
        ]

    async def _decide(self, checks: Sequence[ReferenceCheck]) -> list[BodyVerdict]:
        """Returns a verdict for each of a key's checks, from its record unless none is needed. Raises ClusterError."""
        # A check whose owner is the shared body itself needs no read. Only its referrers keep such a body, and
        # `_release` looks for those.
        if all(check.dead or check.owner == check.shared for check in checks):
            return [BodyVerdict.COLLECT] * len(checks)
        return await decide_bodies(self._registers, checks, self._settings.limits)

    # -- checks of shared bodies

    async def release(self) -> bool:
        """Runs the due checks of shared bodies, and returns whether there may be more.

        A version uses a shared body through a *reference*, for which the body has a *referrer* row. If the record of
        the version's key no longer has the reference, the referrer is removed, and the body too if that was its last.
        """
        due_bodies, has_more = await read_due_checks(self._own().values(), CheckKind.SHARED)
        garbage: dict[SharedBody, list[DueBody]] = {}

        async def judge(of_one_key: Sequence[DueBody]) -> None:
            for due, verdict, again_ms in await self._judge(of_one_key):
                if verdict is BodyVerdict.COLLECT:
                    body = SharedBody(RowKey(due.check.shared), reserved=0)
                    garbage.setdefault(body, []).append(due)
                else:
                    due.finish_shared(verdict, again_ms)

        await for_each(_by_owner(due_bodies), self._settings.at_once, judge)
        await for_each(list(garbage.items()), self._settings.at_once, self._release)
        return has_more

    async def _release(self, garbage: tuple[SharedBody, Sequence[DueBody]]) -> None:
        """Removes the referrers of a shared body's garbage references, and then the body if it has no others.

        The checks stay on their drives until the body is decided too, so that a crash leaks nothing.
        """
        body, due_bodies = garbage
        # A check concerns either a reference, or the shared body itself, which is then its own owner.
        references = [
            DataId(due.check.data_id) for due in due_bodies if due.check.owner != body.row
        ]
        remove = partial(remove_referrer, self._registers, body)
        is_deleted = None  # stays None if that cannot be decided now
        with suppress(ClusterError):
            failures = await for_each(references, _REFERRERS_AT_ONCE, remove)
            if not failures:
                last_removed = max(references, default=b"")
                is_deleted = await delete_if_unused(self._registers, body, last_removed)
        for due in due_bodies:
            is_reference = due.check.owner != body.row
            if is_deleted is None:
                due.finish_shared(BodyVerdict.LATER, self._settings.reference_again_ms)
            elif is_deleted or is_reference:
                due.finish_shared(BodyVerdict.COLLECT)
            else:
                due.finish_shared(BodyVerdict.KEEP)


def _choose_delay_ms(
    check: ReferenceCheck, verdict: BodyVerdict, now_ms: int, settings: HealingSettings
) -> int:
    """Returns the delay before a body that is neither referenced nor garbage is checked again.

    It is a quarter of the body's age, within limits. A body that has to wait a day is therefore checked only about 50
    times, and the replaced parts of an upload do not outlast it by much.
    """
    age_ms = now_ms - data_id_hlc(DataId(check.data_id))
    # After this time, no PUT can commit the body any more, and so a check can decide it.
    left_ms = settings.limits.max_put_ms + settings.limits.op_ttl_ms - age_ms
    delay_ms = min(age_ms // 4, settings.reference_open_ms)
    if verdict is BodyVerdict.OPEN:
        return max(delay_ms, settings.reference_again_ms)
    if verdict is BodyVerdict.UNNAMED and left_ms > 0:
        return max(min(delay_ms, left_ms), settings.reference_again_ms)
    return settings.reference_later_ms


def _by_owner(bodies: Sequence[DueBody]) -> list[list[DueBody]]:
    """Groups bodies by the key that they belong to."""
    groups: dict[bytes, list[DueBody]] = {}
    for body in bodies:
        groups.setdefault(body.check.owner, []).append(body)
    return list(groups.values())
