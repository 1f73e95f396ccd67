"""Checks whether records still refer to bodies, in the cases where a drive cannot determine this locally.

A drive keeps a reference check for each remote body, whose register is in another set, and for each old body to which
none of its records refers. The check of a remote body goes through three steps:

1. A drive of the register's set accepts a state, and stores a check for the drives that hold the body.
2. Its node delivers the check to those drives, which store it as their own.
3. When the check is due, their nodes read the register, and decide whether to keep, collect or repair each shard.

A drive removes a body only on the basis of its key's chosen state, never merely because it received a check (I7).

The check of a reference to a shared body is run by the node that has it. If the reference is garbage, the node removes
its referrer, and then the body unless that has other referrers.
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial

import attrs
import msgspec
import trio

from cluster.base.errors import ClusterError, UnavailableError
from cluster.base.ids import DataId, DriveId, PartitionId, RowKey
from cluster.base.runtime import Runtime
from cluster.base.supervision import keep_all_running
from cluster.drives.drive import Drive, DriveError
from cluster.drives.throttle import Priority, Throttle
from cluster.engine.hosted_drive import HostedDrive
from cluster.engine.index.rows import CheckKind
from cluster.engine.rows.queues.reference_checks import CHECKS_AT_A_TIME, DueCheck, ReferenceChecks
from cluster.healing.gc.homeless_bodies import find_garbage
from cluster.healing.references import decide_bodies
from cluster.healing.row_repair import for_each
from cluster.healing.settings import HealingSettings
from cluster.metadata.table import Table
from cluster.objects.sharing.referrers import delete_if_unused, remove_referrer
from cluster.register.partitions import partition_of
from cluster.register.records import SharedBody
from cluster.register.remote_bodies import BodyVerdict, ReferenceCheck

_PAUSE_SECONDS = 0.1  # between pages, so that the previous page's results are usually durable
_DRIVE_SECONDS = 10.0  # a drive that takes longer is tried again in the next round
_REFERRERS_AT_ONCE = 8  # of one shared body


@attrs.define
class _Body:
    """The due checks of several drives for one body. `check` is the highest-ranked one, with all their positions."""

    check: ReferenceCheck
    found: list[tuple[ReferenceChecks, DueCheck]] = attrs.field(factory=list)

    def add(self, keeper: ReferenceChecks, due: DueCheck) -> None:
        self.found.append((keeper, due))
        best = max(self.check, due.check, key=lambda check: check.rank)
        positions = self.check.positions | due.check.positions
        self.check = msgspec.structs.replace(best, positions=positions)

    def finish_shared(self, verdict: BodyVerdict, again_ms: int = 0) -> None:
        for keeper, due in self.found:
            keeper.finish_shared(due, verdict, again_ms)


class ReferenceCheckWorker:
    """Delivers and runs the reference checks of one node."""

    def __init__(
        self,
        *,
        table: Table,
        drives_of: Callable[[PartitionId], Sequence[Drive]],
        own: Callable[[], Mapping[DriveId, HostedDrive]],
        runtime: Runtime,
        settings: HealingSettings,
        throttle: Throttle,
    ) -> None:
        self._table, self._drives_of, self._own, self._layout = table, drives_of, own, table.layout
        self._runtime, self._settings, self._throttle = runtime, settings, throttle

    async def run(self) -> None:
        """Runs until cancelled."""
        await keep_all_running(
            {
                "deliver reference checks": partial(self._every_period, self.deliver),
                "check references": partial(self._every_period, self.check),
                "release shared bodies": partial(self._every_period, self.release),
            },
            self._runtime.emit,
        )

    async def _every_period(self, work: Callable[[], Awaitable[bool]]) -> None:
        period, more, spent = self._settings.reference_seconds, False, 0.0
        while True:
            # Jitter keeps the nodes from all querying at the same time.
            spread = period * (0.75 + self._runtime.rng.random() / 2)
            delay = self._throttle.delay(Priority.REBALANCE, spent)
            await trio.sleep(max(_PAUSE_SECONDS if more else spread, delay))
            begun = trio.current_time()
            more = await work()
            spent = trio.current_time() - begun

    async def _due(self, kind: CheckKind) -> tuple[list[_Body], bool]:
        """Reads a page of due checks from each drive. Returns them grouped by body, and whether there may be more."""
        bodies: dict[tuple[int, bytes], _Body] = {}
        more = False
        for drive in self._own().values():
            if drive.reference_checks is None:
                continue
            found: list[DueCheck] = []
            with suppress(DriveError), trio.move_on_after(_DRIVE_SECONDS):
                # A drive that fails or is busy keeps its checks for the next round.
                found = await drive.reference_checks.due(kind)
            for due in found:
                key = due.check.set_id, due.check.data_id
                bodies.setdefault(key, _Body(due.check)).add(drive.reference_checks, due)
            more = more or len(found) == CHECKS_AT_A_TIME
        return list(bodies.values()), more

    # -- checks for other drives

    async def deliver(self) -> bool:
        """Delivers checks to the drives that hold the bodies. Returns whether there may be more.

        A check is kept here until all of those drives have stored it durably.
        """
        bodies, more = await self._due(CheckKind.OUTGOING)
        by_drive: dict[tuple[PartitionId, int], list[_Body]] = {}
        for body in bodies:
            partition = partition_of(
                self._layout().masks, body.check.set_id, RowKey(body.check.owner)
            )
            for position in range(body.check.positions.bit_length()):
                if body.check.positions >> position & 1:
                    by_drive.setdefault((partition, position), []).append(body)
        delivered: dict[int, int] = {}  # by id(body): bitmap of the positions that have the check
        async with trio.open_nursery() as nursery:
            for (partition, position), due_bodies in by_drive.items():
                nursery.start_soon(self._deliver_to, partition, position, due_bodies, delivered)
        for body in bodies:
            for keeper, due in body.found:
                keeper.mark_sent(due, delivered.get(id(body), 0), self._settings.reference_again_ms)
        return more

    async def _deliver_to(
        self,
        partition: PartitionId,
        position: int,
        bodies: Sequence[_Body],
        delivered: dict[int, int],
    ) -> None:
        try:
            drive = self._drives_of(partition)[position]
        except (UnavailableError, IndexError):
            return  # a set of a newer layout than this node has
        for start in range(0, len(bodies), CHECKS_AT_A_TIME):
            some = bodies[start : start + CHECKS_AT_A_TIME]
            with suppress(DriveError), trio.move_on_after(_DRIVE_SECONDS):
                await drive.check_references([body.check for body in some])
                for body in some:
                    delivered[id(body)] = delivered.get(id(body), 0) | 1 << position

    # -- checks of this node's drives

    async def check(self) -> bool:
        """Runs the due checks, and passes the verdicts to the drives. Returns whether there may be more."""
        bodies, more = await self._due(CheckKind.OWN)
        await for_each(_by_owner(bodies), self._settings.at_once, self._check_bodies)
        return await self._check_homeless() or more

    async def _check_bodies(self, bodies: Sequence[_Body]) -> None:
        """Checks bodies that belong to the same key."""
        for body, verdict, again_ms in await self._judge(bodies):
            for keeper, due in body.found:
                keeper.apply_verdict(due, verdict, again_ms)

    async def _judge(self, bodies: Sequence[_Body]) -> list[tuple[_Body, BodyVerdict, int]]:
        """Returns each of a key's bodies with its verdict, and with the delay before it is checked again."""
        settings = self._settings
        again = {
            BodyVerdict.OPEN: settings.reference_open_ms,
            BodyVerdict.UNNAMED: settings.reference_later_ms,
            BodyVerdict.LATER: settings.reference_later_ms,
        }
        try:
            verdicts = await self._decide([body.check for body in bodies])
        except ClusterError:
            verdicts = [BodyVerdict.LATER] * len(bodies)
            again[BodyVerdict.LATER] = settings.reference_again_ms
        if self._layout().is_gc_paused:  # the body stays, and is checked again
            verdicts = [BodyVerdict.UNNAMED if v is BodyVerdict.COLLECT else v for v in verdicts]
        return [(body, v, again.get(v, 0)) for body, v in zip(bodies, verdicts, strict=True)]

    async def _decide(self, checks: Sequence[ReferenceCheck]) -> list[BodyVerdict]:
        # Only its referrers keep a shared body, and `_release` looks for those.
        if all(check.dead or check.owner == check.shared for check in checks):
            return [BodyVerdict.COLLECT] * len(checks)
        if checks[0].home not in self._layout().by_set:
            return [BodyVerdict.LATER] * len(checks)  # a set of a newer layout than this node has
        return await decide_bodies(self._table, checks, self._settings.limits)

    async def _check_homeless(self) -> bool:
        """Collects the garbage among the bodies whose set a drive cannot tell. Returns whether there may be more."""
        by_owner: dict[RowKey, dict[DataId, list[ReferenceChecks]]] = {}
        more = False
        for drive in self._own().values():
            if (keeper := drive.reference_checks) is not None:
                found = keeper.take_homeless()
                for data_id, owner in found.items():
                    by_owner.setdefault(owner, {}).setdefault(data_id, []).append(keeper)
                more = more or len(found) == CHECKS_AT_A_TIME

        async def collect(owner: RowKey) -> None:
            garbage = await find_garbage(self._table, owner, by_owner[owner], self._settings)
            for data_id in () if self._layout().is_gc_paused else garbage:
                for keeper in by_owner[owner][data_id]:
                    keeper.collect_homeless(data_id)

        await for_each(list(by_owner), self._settings.at_once, collect)
        return more

    # -- checks of shared bodies

    async def release(self) -> bool:
        """Removes the referrers of garbage references, and unused bodies. Returns whether there may be more."""
        found, more = await self._due(CheckKind.SHARED)
        garbage: dict[SharedBody, list[_Body]] = {}

        async def judge(of_one_key: Sequence[_Body]) -> None:
            for one, verdict, again_ms in await self._judge(of_one_key):
                if verdict is BodyVerdict.COLLECT:
                    body = SharedBody(RowKey(one.check.shared), one.check.set_id)
                    garbage.setdefault(body, []).append(one)
                else:
                    one.finish_shared(verdict, again_ms)

        await for_each(_by_owner(found), self._settings.at_once, judge)
        await for_each(list(garbage.items()), self._settings.at_once, self._release)
        return more

    async def _release(self, garbage: tuple[SharedBody, Sequence[_Body]]) -> None:
        """Removes referrers of one body. The checks stay until the body is decided too, so a crash leaks nothing."""
        body, found = garbage
        references = [DataId(one.check.data_id) for one in found if one.check.owner != body.row]
        remove = partial(remove_referrer, self._table, body)
        is_gone = None
        with suppress(ClusterError):
            if not await for_each(references, _REFERRERS_AT_ONCE, remove):
                is_gone = await delete_if_unused(self._table, body, max(references, default=b""))
        for one in found:
            if is_gone is None:
                one.finish_shared(BodyVerdict.LATER, self._settings.reference_again_ms)
            else:
                is_done = is_gone or one.check.owner != body.row
                one.finish_shared(BodyVerdict.COLLECT if is_done else BodyVerdict.KEEP)


def _by_owner(bodies: Sequence[_Body]) -> list[list[_Body]]:
    """Groups bodies by the key that they belong to."""
    groups: dict[tuple[int, bytes], list[_Body]] = {}
    for body in bodies:
        groups.setdefault((body.check.home, body.check.owner), []).append(body)
    return list(groups.values())
