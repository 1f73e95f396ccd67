"""Repairs shards that a drive missed while it was away, that a PUT skipped, or that a read or a scrub found corrupt.

Each drive has a durable repair queue of the bodies whose shard it lacks or cannot read (I17). A node reads the queues
of its own drives, and asks the other drives of their partitions which of these bodies they lack as well. The node with
the lowest affected position rebuilds all missing shards of a body from one read of k shards. In case that node
cannot, the others take over a random fraction of the bodies, and a sample of those that stay queued for a second round.
Bodies with the fewest intact shards are repaired first.

A repair never changes a record. It only restores shards where the record says they are.
"""

import math
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import suppress

import attrs
import msgspec
import trio

from cluster.base.activity import ActivityWatch
from cluster.base.errors import ClusterError, StaleBucketError
from cluster.base.ids import NO_DATA_ID, DataId, PartitionId, RowKey
from cluster.base.path_sizes import SMALL_WORK
from cluster.drives.drive import Drive
from cluster.drives.throttle import BackgroundSwitch
from cluster.drives.window import Window
from cluster.healing.references import decide_bodies, read_open_parts, read_parts
from cluster.healing.repair.kept_files import confirm_lacking
from cluster.healing.repair.queues import LackingBody, read_repair_queues
from cluster.healing.repair.reconstruction import Rebuilder
from cluster.healing.row_repair import Copier, for_each
from cluster.healing.settings import HealingSettings, healing_ref
from cluster.layout.document import Layout
from cluster.layout.partitions import KeySpace
from cluster.objects.context import StoreContext
from cluster.register.anti_entropy import (
    DropMissingShards,
)
from cluster.register.records import Part
from cluster.register.remote_bodies import BodyVerdict, first_check

# The most bodies that are remembered as unrepairable, as not referenced yet, and as a round's sample of the queues.
_MAX_LOST = 1000
_MAX_UNREFERENCED = 1000
_MAX_SAMPLED = 256
_LARGE_BYTES = 8 << 20  # a smaller body counts as a fraction of one in `repairs_at_once`
# The fraction of bodies that a node repairs although another node is responsible, in case that node cannot.
_TAKEOVER_FRACTION = 0.05
_PROBE_PERIODS = 2  # more than an ordinary pause lasts, so that only a long one has probes


type AfterRound = Callable[[Collection[DataId]], Awaitable[None]]


class BeyondRepair(msgspec.Struct, frozen=True):
    """The event that too few shards of a body are readable to repair it. The repair will be retried."""

    owner: RowKey
    reason: str


@attrs.define
class RepairCount:
    """The repair statistics of this process."""

    shards: int = 0  # that have been rebuilt
    bytes: int = 0  # of those shards
    dropped: int = 0  # queue entries for bodies to which no record refers any more
    unrepairable: dict[DataId, RowKey] = attrs.field(factory=dict)  # bodies and their keys

    @property
    def done(self) -> int:
        """A number that grows whenever this process shortens a repair queue."""
        return self.shards + self.dropped

    def may_be_lost(self, data_id: DataId) -> bool:
        """Returns whether the repair of a body has failed, or so many have that not all are remembered."""
        return data_id in self.unrepairable or self.has_forgotten_failures

    @property
    def has_forgotten_failures(self) -> bool:
        """Whether `unrepairable` may lack bodies, because it is full."""
        return len(self.unrepairable) >= _MAX_LOST


@attrs.define
class _Lookup:
    """What the records say about some queued bodies. A body that is in neither field cannot be decided yet."""

    parts: dict[DataId, Part] = attrs.field(factory=dict)  # the bodies to which a record refers
    garbage: list[DataId] = attrs.field(factory=list)  # those to which none ever will


@attrs.define
class RoundPacing:
    """Decides how long to wait between two rounds over the repair queue."""

    period_seconds: float
    _last_idle_seconds: float = 0.0

    def delay_after(self, seconds: float, *, is_idle: bool) -> float:
        """Returns the delay after a round that took `seconds`. An idle round is one that did not shorten the queue.

        A long queue in which nothing can be repaired must not keep the node busy, so the delay grows with the duration
        of idle rounds. A single slow round is ignored, because it may have waited for a disk that has since recovered.
        """
        idle_seconds = min(seconds, self._last_idle_seconds)
        self._last_idle_seconds = seconds if is_idle else 0.0
        if is_idle:
            return max(self.period_seconds, 10 * idle_seconds)
        return max(0.0, self.period_seconds - seconds)


class ShardRepair:
    """Processes the repair queues of one node's drives while `run` is running.

    The work is done in rounds. A round reads the queues page by page, and `_repair_bodies` takes each page through the
    steps of a repair. A body that cannot be repaired now stays queued, so nothing here has to survive a restart.
    """

    def __init__(
        self,
        context: StoreContext,
        settings: HealingSettings,
        switch: BackgroundSwitch,
        on_repair: Callable[[RowKey], None] = lambda _: None,
    ) -> None:
        """`on_repair` is called with the row of each body that has got shards back."""
        self._on_repair = on_repair
        self._context = context
        self._settings = settings
        self._switch = switch
        self._me = context.node_id
        self._layout = context.layout
        self._runtime = context.runtime
        self._rebuilder = Rebuilder(context, switch)
        self._bytes_in_flight = Window(lambda: settings.repairs_at_once * _LARGE_BYTES)
        # The queued bodies that this round has found neither referenced nor garbage. A drive has queued them because
        # of a state that it has accepted, but that may never be chosen.
        self._unreferenced: set[DataId] = set()
        # Samples of the queued bodies. One that is queued for a second round is repaired by any node that has it.
        self._queued_last_round: set[DataId] = set()
        self._queued_this_round: set[DataId] = set()
        # The bodies of `count.unrepairable` that this round has met in a queue.
        self._unrepairable_seen: set[DataId] = set()
        self._may_have_work = True  # False if the last round has found all queues empty
        self.count = RepairCount()

    async def run(
        self, wait_for_layout: Callable[[], Awaitable[None]], after_round: AfterRound
    ) -> None:
        """Runs until cancelled. A layout change starts a round early, because a drive may have got a position.

        `after_round` is called with the queued bodies to which no record refers yet.
        """
        pacing = RoundPacing(self._settings.repair_seconds)
        watch = ActivityWatch(self._switch.activity)
        while True:
            begun = trio.current_time()
            layout = self._layout()
            done_before = self.count.done
            self._unreferenced.clear()
            self._queued_last_round = self._queued_this_round
            self._queued_this_round = set()
            await self.repair_all()
            await after_round(self._unreferenced)
            is_idle = self.count.done == done_before
            # With an empty queue, a round is slow only because of the load, and a move may wait for the next one.
            seconds = trio.current_time() - begun if self._queued_this_round else 0.0
            delay = pacing.delay_after(seconds, is_idle=is_idle)
            delay *= 1 + self._runtime.rng.random() / 2  # so that the nodes do not run in step
            if not self._may_have_work and self._layout() is layout:
                await watch.rest()
            await self.pause(delay, layout, wait_for_layout)

    async def pause(
        self, seconds: float, layout: Layout, wait_for_layout: Callable[[], Awaitable[None]]
    ) -> None:
        """Waits between two rounds, until the time has passed, `layout` is outdated, or the queues have changed.

        A long pause follows rounds in which nothing could be repaired. It tries one queued body from time to time,
        because the bodies may have been deleted since, or a drive may have returned.
        """
        end = trio.current_time() + seconds
        pacing = RoundPacing(_PROBE_PERIODS * self._settings.repair_seconds)
        delay = pacing.period_seconds
        after: DataId | None = NO_DATA_ID
        while after is not None and self._layout() is layout:
            with trio.move_on_at(min(end, trio.current_time() + delay)):
                await wait_for_layout()
                return
            begun = trio.current_time()
            if begun >= end:
                return
            with suppress(ClusterError):
                after = await self._probe_queues(after)
            delay = pacing.delay_after(trio.current_time() - begun, is_idle=True)

    async def _probe_queues(self, after: DataId) -> DataId | None:
        """Tries to repair the next queued body. Returns where to go on, or None if a round is worthwhile now."""
        await self._switch.wait_running()
        settings = attrs.evolve(self._settings, rows=1)
        copier = Copier(self._context.registers, KeySpace.OBJECTS, settings)
        bodies, following, _ = await read_repair_queues(
            copier, self._context.drives_of, self._own_drives(), after
        )
        is_empty = after == NO_DATA_ID and following is None
        done_before = self.count.done
        await self._repair_bodies(copier, bodies)
        if is_empty or self.count.done > done_before:
            return None
        return following or NO_DATA_ID

    async def repair_all(self) -> None:
        """Processes the repair queues of this node's drives once.

        A body that was beyond repair is forgotten if it has left the queues, because it was deleted or repaired by
        another node.
        """
        unrepairable_before = set(self.count.unrepairable)
        self._unrepairable_seen = set()
        self._may_have_work = False
        try:
            await self._repair_weakest_first()
        except ClusterError:
            # There is no quorum now, and the next round tries again. Nothing is forgotten, because the unread pages may
            # hold any body.
            self._may_have_work = True
            return
        for data_id in unrepairable_before - self._unrepairable_seen:
            self.count.unrepairable.pop(data_id, None)

    async def _repair_weakest_first(self) -> None:
        """Scans the repair queues once for each number of intact shards that occurs, lowest first."""
        max_intact: float = 0
        while max_intact < math.inf:
            max_intact = await self._scan_queues(max_intact)

    async def _scan_queues(self, max_intact: float) -> float:
        """Reads all pages of the queues, and repairs the bodies that have at most `max_intact` intact shards.

        Returns the fewest intact shards of any body that it has skipped, or infinity if it has skipped none.
        """
        copier = Copier(self._context.registers, KeySpace.OBJECTS, self._settings)
        after: DataId | None = NO_DATA_ID
        next_max_intact = math.inf
        while after is not None:
            await self._switch.wait_running()
            is_first_page = after == NO_DATA_ID
            bodies, after, has_read_all = await read_repair_queues(
                copier, self._context.drives_of, self._own_drives(), after
            )
            if bodies or not has_read_all:
                self._may_have_work = True
            if not bodies:
                continue
            self._unrepairable_seen.update(
                body.data_id for body in bodies if body.data_id in self.count.unrepairable
            )
            if is_first_page and after is None:
                max_intact = math.inf  # the only page is already sorted, so one scan is enough
            due = [body for body in bodies if body.intact_shards <= max_intact]
            skipped = [body for body in bodies if body.intact_shards > max_intact]
            await self._repair_bodies(copier, due)
            for body in skipped:
                next_max_intact = min(next_max_intact, body.intact_shards)
        return next_max_intact

    def _own_drives(self) -> list[Drive]:
        """Returns this node's drives that hold a position."""
        # The context finds a drive only by a position, and any one of the drive's positions will do.
        places = {
            position.drive: (partition.id, number)
            for partition in self._layout().partitions
            for number, position in enumerate(partition.positions)
            if position.node == self._me
        }
        return [self._context.drives_of(partition)[number] for partition, number in places.values()]

    # -- repairing

    async def _repair_bodies(self, copier: Copier, bodies: Sequence[LackingBody]) -> None:
        """Takes this node's share of a page of the queues through the steps of a repair.

        The record of each body decides what happens to it. If the record refers to it, its missing shards are rebuilt.
        If it is garbage, it is removed from the queues. Otherwise it stays queued.
        """
        claimed = [body for body in bodies if body.lacking and self._should_repair(body)]
        claimed = await self._without_kept_files(copier, claimed)
        self._add_to_sample(bodies)
        lookup = await self._look_up_bodies(claimed)
        referenced = [body for body in claimed if body.data_id in lookup.parts]
        await self._rebuild_bodies(referenced, lookup.parts)
        if lookup.garbage:
            partitions = {body.partition for body in claimed if body.data_id in lookup.garbage}
            await self._unqueue_garbage(copier, lookup.garbage, partitions)

    def _should_repair(self, body: LackingBody) -> bool:
        """Returns whether this node repairs a body, which is normally left to the node of its first lacking position.

        That node may not know that its drive lacks the shard, if the state that refers to the body has reached only a
        few drives. So the other nodes take over a body that stays queued, and a random fraction of all.
        """
        positions = self._layout().partition(body.partition).positions
        first_lacking = min(body.lacking)
        if first_lacking < len(positions) and positions[first_lacking].node == self._me:
            return True
        if body.data_id in self._queued_last_round:
            return True
        return self._runtime.rng.random() < _TAKEOVER_FRACTION

    def _add_to_sample(self, bodies: Sequence[LackingBody]) -> None:
        """Remembers the first bodies of this round, so that the next round can tell whether they are still queued."""
        capacity = max(_MAX_SAMPLED - len(self._queued_this_round), 0)
        self._queued_this_round.update(body.data_id for body in bodies[:capacity])

    async def _without_kept_files(
        self, copier: Copier, bodies: Sequence[LackingBody]
    ) -> list[LackingBody]:
        """Returns the bodies that really lack shards, each with only those positions.

        A drive that has lost its index queues all its shards, although it still has their files (see kept_files.py).
        """
        confirmed: dict[DataId, list[int]] = {}

        async def confirm(body: LackingBody) -> None:
            confirmed[body.data_id] = await confirm_lacking(
                self._context, copier, body.data_id, body.partition, body.lacking
            )

        await for_each(bodies, self._settings.at_once, confirm)
        return [
            msgspec.structs.replace(body, lacking=confirmed[body.data_id])
            for body in bodies
            if confirmed.get(body.data_id)
        ]

    async def _look_up_bodies(self, bodies: Sequence[LackingBody]) -> _Lookup:
        """Reads the records of these bodies, once for each key. A key that cannot be read now is left out."""
        by_owner: dict[RowKey, set[DataId]] = {}
        for body in bodies:
            by_owner.setdefault(body.repair.owner, set()).add(body.data_id)
        lookup = _Lookup()

        async def look_up(owner: RowKey) -> None:
            async with self._switch.throttle().repair_slot(0):
                await self._look_up_key(owner, by_owner[owner], lookup)

        await for_each(sorted(by_owner), self._settings.at_once, look_up)
        return lookup

    async def _look_up_key(self, owner: RowKey, data_ids: set[DataId], lookup: _Lookup) -> None:
        """Adds to `lookup` what the record in the row `owner` says about these bodies. Raises ClusterError."""
        ref = healing_ref(owner)
        registers = self._context.registers
        try:
            state = (await registers.read(ref)).state
            of_versions = await read_parts(registers, ref, state, data_ids)
            referenced = {part.data_id: part for part in of_versions}
            if state.uploads and not data_ids.issubset(referenced):
                of_uploads = await read_open_parts(registers, ref, state)
                referenced |= {part.data_id: part for part in of_uploads}
        except StaleBucketError:  # background work gets this only for deleted buckets
            lookup.garbage += data_ids
            return
        lookup.parts |= {data_id: referenced[data_id] for data_id in data_ids & referenced.keys()}
        # A body without a reference is not necessarily garbage, because its PUT may still be running.
        unreferenced = sorted(data_ids - referenced.keys())
        if not unreferenced:
            return
        checks = [first_check(data_id, owner) for data_id in unreferenced]
        verdicts = await decide_bodies(registers, checks, self._settings.limits)
        for data_id, verdict in zip(unreferenced, verdicts, strict=True):
            if verdict is BodyVerdict.COLLECT:
                lookup.garbage.append(data_id)
            elif len(self._unreferenced) < _MAX_UNREFERENCED:
                self._unreferenced.add(data_id)

    async def _rebuild_bodies(
        self, bodies: Sequence[LackingBody], parts: Mapping[DataId, Part]
    ) -> None:
        """Rebuilds the missing shards of these bodies concurrently. `parts` describes each body, as its record does.

        The bodies with the fewest intact shards go first. Among those, the small ones do, and the others follow in
        the order in which they lie on the disks, or else in that of their age.
        """
        addresses = await self._rebuilder.locate(
            [(body.repair.owner, parts[body.data_id], body.lacking) for body in bodies]
        )

        def rank(body: LackingBody) -> tuple[int, bool, int, DataId]:
            is_large = parts[body.data_id].size > SMALL_WORK
            return body.intact_shards, is_large, addresses.get(body.data_id, 0), body.data_id

        async def rebuild(body: LackingBody) -> None:
            part = parts[body.data_id]
            async with self._bytes_in_flight.hold(min(part.size, _LARGE_BYTES)):
                await self._rebuild_body(body, part)

        await for_each(sorted(bodies, key=rank), self._settings.at_once, rebuild)

    async def _rebuild_body(self, body: LackingBody, part: Part) -> None:
        """Rebuilds the missing shards of one body and counts them, or reports that it is beyond repair."""
        owner = body.repair.owner
        drives = self._context.drives_for(owner)
        width = part.k + part.m
        positions = [position for position in body.lacking if position < min(width, len(drives))]
        if not positions:
            # While the code changes, a partition can be wider than the body. The further drives need no shard of it.
            copier = Copier(self._context.registers, KeySpace.OBJECTS, self._settings)
            request = DropMissingShards(data=[part.data_id], epoch=copier.epoch)
            await copier.ask_each([(drive, request) for drive in drives[width:]])
            self.count.dropped += 1
            return
        try:
            rebuilt = await self._rebuilder.rebuild(owner, part, positions)
        except ClusterError as error:
            await self._report_lost(body, str(error))
            return
        if rebuilt:
            self._on_repair(owner)
            self.count.unrepairable.pop(body.data_id, None)
        shard_bytes = -(-part.size // part.k)  # rounded up
        self.count.shards += len(rebuilt)
        self.count.bytes += len(rebuilt) * shard_bytes

    async def _report_lost(self, body: LackingBody, reason: str) -> None:
        """Emits BeyondRepair for a body whose repair has failed, once, and only if its record still refers to it."""
        if self.count.may_be_lost(body.data_id):
            return
        # A throttled page can take longer than the grace period of a body that is deleted meanwhile.
        owner = body.repair.owner
        lookup = _Lookup()
        await self._look_up_key(owner, {body.data_id}, lookup)
        if lookup.parts:
            self.count.unrepairable[body.data_id] = owner
            self._runtime.emit(BeyondRepair(owner, reason))

    async def _unqueue_garbage(
        self, copier: Copier, garbage: Sequence[DataId], partitions: Collection[PartitionId]
    ) -> None:
        """Removes bodies from the repair queues of all drives of these partitions."""
        request = DropMissingShards(data=garbage, epoch=copier.epoch)
        drives = {
            drive.drive_id: drive
            for partition in sorted(partitions)
            for drive in self._context.drives_of(partition)
        }
        await copier.ask_each([(drive, request) for drive in drives.values()])
        self.count.dropped += len(garbage)
