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
from typing import TypeAlias

import attrs
import msgspec
import trio

from cluster.base.errors import ClusterError, StaleBucketError
from cluster.base.ids import NO_DATA_ID, DataId, DriveId, PartitionId, RowKey
from cluster.base.path_sizes import SMALL_WORK
from cluster.drives.drive import ANSWERING, FULL, STAGING, Drive
from cluster.drives.succeeding_drive import SucceedingDrive
from cluster.drives.throttle import BackgroundSwitch
from cluster.drives.window import Window
from cluster.healing.references import decide_bodies, read_open_parts, read_parts
from cluster.healing.repair.kept_files import confirm_lacking
from cluster.healing.repair.reconstruction import Rebuilder
from cluster.healing.row_repair import Copier, for_each
from cluster.healing.settings import HealingSettings, healing_ref
from cluster.layout.document import Layout
from cluster.layout.partitions import Code, KeySpace
from cluster.metadata.members import DrivesOf
from cluster.objects.context import StoreContext
from cluster.register.anti_entropy import (
    DropMissingShards,
    FindLacking,
    Lacking,
    ListMissingShards,
    MissingShard,
    MissingShardPage,
)
from cluster.register.records import Part
from cluster.register.remote_bodies import BodyVerdict, first_check

_LOST_KEPT = 1000  # how many unrepairable bodies are remembered
_UNNAMED_KEPT = 1000
_LEFT_KEPT = 256
_LARGE_BYTES = 8 << 20  # a smaller body counts as a fraction of one in `repairs_at_once`
# The fraction of bodies that a node repairs although another node is responsible, in case that node cannot.
_TAKEOVER_FRACTION = 0.05


AfterRound: TypeAlias = Callable[[Collection[DataId]], Awaitable[None]]


class BeyondRepair(msgspec.Struct, frozen=True):
    """The event that too few shards of a body are readable to repair it. The repair will be retried."""

    owner: RowKey
    reason: str


class LackingBody(msgspec.Struct, frozen=True):
    """A body that lacks shards."""

    repair: MissingShard
    partition: PartitionId
    lacking: Collection[int]  # positions whose drives lack their shard and can accept it
    holders: int  # bitmap of the positions whose drives know of no missing shard

    @property
    def good(self) -> int:
        """The number of intact shards as far as the drives know. It may be too high while the code changes."""
        return self.holders.bit_count()

    def count_intact(self, code: Code | Part) -> int:
        """Returns the number of intact shards if the body has this code."""
        positions_of_code = (1 << (code.k + code.m)) - 1
        return (self.holders & positions_of_code).bit_count()

    def may_be_unreadable(self, layout: Layout) -> bool:
        """Returns False if the body has enough shards for every code that it may have."""
        codes = layout.stored_codes(layout.partition(self.partition))
        return any(self.count_intact(code) < code.k for code in codes)


@attrs.define
class RepairCount:
    """The repair statistics of this process."""

    shards: int = 0
    bytes: int = 0
    dropped: int = 0  # queue entries for bodies to which no record refers any more
    lost: dict[DataId, RowKey] = attrs.field(factory=dict)  # unrepairable bodies and their keys

    def may_be_lost(self, data_id: DataId) -> bool:
        """Returns whether the repair of a body has failed, or so many have that not all are remembered."""
        return data_id in self.lost or len(self.lost) >= _LOST_KEPT


def rank_bodies(
    partition: PartitionId,
    repairs: Mapping[DataId, MissingShard],
    answers: Mapping[int, Collection[DataId] | None],
    takers: Collection[int],
    former: Mapping[int, Collection[DataId] | None],
) -> list[LackingBody]:
    """Returns the bodies of a page that are in one partition, those with the fewest intact shards first.

    Args:
        partition: The partition of their shards.
        repairs: The repair queue entries.
        answers: For each position, the bodies that its drive lacks, or None if the drive did not respond.
        takers: The positions whose drives can accept shards.
        former: Like `answers`, for the previous drives of positions.
    """

    def has(lacked: Collection[DataId] | None, data_id: DataId) -> bool:
        return lacked is not None and data_id not in lacked

    bodies = []
    for data_id, repair in repairs.items():
        lacking = []
        holders = 0
        for position, lacked in sorted(answers.items()):
            if position in takers and lacked is not None and data_id in lacked:
                lacking.append(position)
            if has(lacked, data_id) or has(former.get(position), data_id):
                holders |= 1 << position
        bodies.append(LackingBody(repair, partition, lacking, holders))
    return sorted(bodies, key=lambda body: body.good)


async def read_repair_queues(
    copier: Copier,
    drives_of: DrivesOf,
    queues_of: Sequence[Drive],
    after: DataId,
    without: Collection[DriveId] = (),
) -> tuple[list[LackingBody], DataId | None, bool]:
    """Reads a page of some drives' repair queues, and asks the drives of these bodies which shards they lack.

    The drives in `without` are not asked, and count as if they had no shards.

    Returns:
        The bodies as from `rank_bodies`, the cursor for the next page (None after the last), and whether the queues of
            all drives in service were read.
    """
    request = ListMissingShards(
        after=after, limit=copier.settings.rows, epoch=copier.epoch, key_space=copier.key_space
    )
    asked = [(drive, request) for drive in queues_of if drive.state in ANSWERING]
    pages = [page for page in await copier.ask_each(asked) if isinstance(page, MissingShardPage)]
    end = min((page.next for page in pages if page.next is not None), default=None)
    repairs: dict[PartitionId, dict[DataId, MissingShard]] = {}
    for page in pages:
        for repair in page.repairs:
            # Entries beyond the shortest page are left for the next call.
            if end is None or repair.data_id <= end:
                repairs.setdefault(copier.locate(repair.owner), {})[repair.data_id] = repair
    holders = {partition: drives_of(partition) for partition in repairs}
    lacking = await _find_lacking(copier, repairs, holders, without)
    bodies: list[LackingBody] = []
    for partition, drives in holders.items():
        answers = {position: lacking.get(drive.drive_id) for position, drive in enumerate(drives)}
        former = {
            position: lacking.get(drive.former.drive_id)
            for position, drive in enumerate(drives)
            if isinstance(drive, SucceedingDrive)
        }
        takers = [
            position
            for position, drive in enumerate(drives)
            if drive.state in STAGING or (drive.state in FULL and not drive.cost)
        ]
        bodies += rank_bodies(partition, repairs[partition], answers, takers, former)
    return sorted(bodies, key=lambda body: body.good), end, len(pages) == len(asked)


async def _find_lacking(
    copier: Copier,
    data: Mapping[PartitionId, Collection[DataId]],
    holders: Mapping[PartitionId, Sequence[Drive]],
    without: Collection[DriveId],
) -> dict[DriveId, set[DataId]]:
    """Asks each drive once about the bodies of all its partitions, and returns what those that respond lack."""
    drives = dict[DriveId, Drive]()
    held = dict[DriveId, tuple[PartitionId, ...]]()
    for partition, members in holders.items():
        formers = [drive.former for drive in members if isinstance(drive, SucceedingDrive)]
        for drive in (*members, *(former for former in formers if former.state in ANSWERING)):
            if drive.drive_id not in without:
                drives[drive.drive_id] = drive
                held[drive.drive_id] = (*held.get(drive.drive_id, ()), partition)
    requests = {
        partitions: FindLacking(
            data=[data_id for partition in partitions for data_id in data[partition]],
            epoch=copier.epoch,
        )
        for partitions in set(held.values())
    }
    replies = await copier.ask_each(
        [(drives[drive_id], requests[held[drive_id]]) for drive_id in drives]
    )
    return {
        drive_id: set(reply.data)
        for drive_id, reply in zip(drives, replies, strict=True)
        if isinstance(reply, Lacking)
    }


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
        usual = min(seconds, self._last_idle_seconds)
        self._last_idle_seconds = seconds if is_idle else 0.0
        if is_idle:
            return max(self.period_seconds, 10 * usual)
        return max(0.0, self.period_seconds - seconds)


class ShardRepair:
    """Processes the repair queues of one node's drives while `run` is running."""

    def __init__(
        self, context: StoreContext, settings: HealingSettings, switch: BackgroundSwitch
    ) -> None:
        self._context = context
        self._settings = settings
        self._switch = switch
        self._me = context.node_id
        self._layout = context.layout
        self._runtime = context.runtime
        # Bodies that were queued because of an accepted state that may never be chosen.
        self._unnamed: set[DataId] = set()
        self._left: set[DataId] = set()  # a sample of the bodies seen in the previous round
        self._lacking: set[DataId] = set()  # the same for the current round
        # The unrepairable bodies that this round has not found queued.
        self._unseen: set[DataId] = set()
        self._rebuilder = Rebuilder(context, switch)
        self._bodies = Window(lambda: settings.repairs_at_once * _LARGE_BYTES)
        self.count = RepairCount()

    async def run(
        self, wait_for_layout: Callable[[], Awaitable[None]], after_round: AfterRound
    ) -> None:
        """Runs until cancelled. A layout change starts a round early, because a drive may have got a position.

        `after_round` is called with the queued bodies to which no record refers yet.
        """
        pacing = RoundPacing(self._settings.repair_seconds)
        while True:
            begun = trio.current_time()
            before = (self.count.shards, self.count.dropped)
            self._unnamed.clear()
            self._left = self._lacking
            self._lacking = set()
            await self.repair_all()
            await after_round(self._unnamed)
            is_idle = before == (self.count.shards, self.count.dropped)
            # With an empty queue, a round is slow only because of the load, and a move may wait for the next one.
            seconds = trio.current_time() - begun if self._lacking else 0.0
            delay = pacing.delay_after(seconds, is_idle=is_idle)
            delay *= 1 + self._runtime.rng.random() / 2
            with trio.move_on_after(delay):
                await wait_for_layout()

    async def repair_all(self) -> None:
        """Processes the repair queues of this node's drives once."""
        self._unseen = set(self.count.lost)
        try:
            await self._repair_weakest_first()
        except ClusterError:  # no quorum now: the next round tries again
            self._unseen.clear()
        for data_id in self._unseen:
            self.count.lost.pop(data_id, None)

    async def _repair_weakest_first(self) -> None:
        """Scans the repair queues once for each number of intact shards that occurs, lowest first."""
        good: float = 0
        while good < math.inf:
            good = await self._scan_queues(good)

    async def _scan_queues(self, most: float) -> float:
        """Repairs the bodies with at most `most` intact shards. Returns the next higher count, or infinity.

        If the queues fit into one page, all bodies are repaired, whatever `most` is.
        """
        copier = Copier(self._context.registers, KeySpace.OBJECTS, self._settings)
        after: DataId | None = NO_DATA_ID
        left = math.inf
        while after is not None:
            await self._switch.wait_running()
            is_first = after == NO_DATA_ID
            drives_of = self._context.drives_of
            mine = self._own_drives()
            bodies, after, _ = await read_repair_queues(copier, drives_of, mine, after)
            if not bodies:
                continue
            self._unseen.difference_update(body.repair.data_id for body in bodies)
            if is_first and after is None:
                most = math.inf  # there is only one page, and it is already sorted
            await self._repair_bodies(copier, [body for body in bodies if body.good <= most])
            left = min([left, *(body.good for body in bodies if body.good > most)])
        return left

    def _own_drives(self) -> list[Drive]:
        """Returns this node's drives that hold a position."""
        places = {
            position.drive: (partition.id, number)
            for partition in self._layout().partitions
            for number, position in enumerate(partition.positions)
            if position.node == self._me
        }
        return [self._context.drives_of(partition)[number] for partition, number in places.values()]

    # -- repairing

    async def _repair_bodies(self, copier: Copier, bodies: Sequence[LackingBody]) -> None:
        """Rebuilds the shards of the bodies for which this node is responsible, and unqueues those that are garbage."""
        layout = self._layout()

        def is_mine(body: LackingBody) -> bool:
            positions = layout.partition(body.partition).positions
            first = min(body.lacking)
            is_first = first < len(positions) and positions[first].node == self._me
            # The responsible node may not know that its drive lacks the shard, if the state that refers to it reached
            # only a few drives.
            return (
                is_first
                or body.repair.data_id in self._left
                or self._runtime.rng.random() < _TAKEOVER_FRACTION
            )

        claimed = [body for body in bodies if body.lacking and is_mine(body)]
        mine = await self._confirm(copier, claimed)
        capacity = _LEFT_KEPT - len(self._lacking)
        self._lacking.update(body.repair.data_id for body in bodies[: max(capacity, 0)])
        parts: dict[DataId, Part] = {}
        gone: list[DataId] = []
        by_owner: dict[RowKey, list[MissingShard]] = {}
        for body in mine:
            by_owner.setdefault(body.repair.owner, []).append(body.repair)

        async def find(owner: RowKey) -> None:
            async with self._switch.throttle().repair_slot(0):
                await self._find_parts(owner, by_owner[owner], parts, gone)

        async def repair(body: LackingBody) -> None:
            part = parts[body.repair.data_id]
            async with self._bodies.hold(min(part.size, _LARGE_BYTES)):
                await self._repair(body, part)

        await for_each(sorted(by_owner), self._settings.at_once, find)
        known = [body for body in mine if body.repair.data_id in parts]
        await for_each(await self._sort(known, parts), self._settings.at_once, repair)
        if gone:
            request = DropMissingShards(data=gone, epoch=copier.epoch)
            partitions = {body.partition for body in mine if body.repair.data_id in gone}
            drives = {
                drive.drive_id: drive
                for partition in sorted(partitions)
                for drive in self._context.drives_of(partition)
            }
            await copier.ask_each([(drive, request) for drive in drives.values()])
            self.count.dropped += len(gone)

    async def _sort(
        self, bodies: Sequence[LackingBody], parts: Mapping[DataId, Part]
    ) -> list[LackingBody]:
        """Sorts bodies by their number of intact shards, and then as they lie on the disks, or else by their age."""
        addresses = await self._rebuilder.locate(
            [(body.repair.owner, parts[body.repair.data_id], body.lacking) for body in bodies]
        )

        def rank(body: LackingBody) -> tuple[int, bool, int, DataId]:
            data_id = body.repair.data_id
            return body.good, parts[data_id].size > SMALL_WORK, addresses.get(data_id, 0), data_id

        return sorted(bodies, key=rank)

    async def _confirm(self, copier: Copier, bodies: Sequence[LackingBody]) -> list[LackingBody]:
        """Leaves out the shards whose files a drive has kept through the renewal of its index."""
        lacking: dict[DataId, list[int]] = {}

        async def confirm(body: LackingBody) -> None:
            data_id = body.repair.data_id
            lacking[data_id] = await confirm_lacking(
                self._context, copier, data_id, body.partition, body.lacking
            )

        await for_each(bodies, self._settings.at_once, confirm)
        return [
            msgspec.structs.replace(body, lacking=positions)
            for body in bodies
            if (positions := lacking.get(body.repair.data_id))
        ]

    async def _find_parts(
        self,
        owner: RowKey,
        repairs: Sequence[MissingShard],
        parts: dict[DataId, Part],
        gone: list[DataId],
    ) -> None:
        """Looks up the queued bodies of one key. Adds referenced ones to `parts`, and garbage to `gone`."""
        ref = healing_ref(owner)
        registers = self._context.registers
        wanted = {repair.data_id for repair in repairs}
        try:
            state = (await registers.read(ref)).state
            referenced = {
                part.data_id: part for part in await read_parts(registers, ref, state, wanted)
            }
            if state.uploads and not wanted <= referenced.keys():
                referenced |= {
                    part.data_id: part for part in await read_open_parts(registers, ref, state)
                }
        except StaleBucketError:  # background work gets this only for deleted buckets
            gone += wanted
            return
        parts |= {data_id: referenced[data_id] for data_id in wanted & referenced.keys()}
        unnamed = sorted(wanted - referenced.keys())
        if not unnamed:
            return
        checks = [first_check(data_id, owner) for data_id in unnamed]
        verdicts = await decide_bodies(registers, checks, self._settings.limits)
        for data_id, verdict in zip(unnamed, verdicts, strict=True):
            if verdict is BodyVerdict.COLLECT:
                gone.append(data_id)
            elif len(self._unnamed) < _UNNAMED_KEPT:
                self._unnamed.add(data_id)

    async def _repair(self, body: LackingBody, part: Part) -> None:
        repair = body.repair
        lost = self.count.lost
        drives = self._context.drives_for(repair.owner)
        positions = [
            position for position in body.lacking if position < min(part.k + part.m, len(drives))
        ]
        if not positions:  # the drives of a wider code have no shard of this body
            copier = Copier(self._context.registers, KeySpace.OBJECTS, self._settings)
            request = DropMissingShards(data=[part.data_id], epoch=copier.epoch)
            await copier.ask_each([(drive, request) for drive in drives[part.k + part.m :]])
            self.count.dropped += 1
            return
        try:
            done = await self._rebuilder.rebuild(repair.owner, part, positions)
        except ClusterError as error:
            if repair.data_id not in lost and len(lost) < _LOST_KEPT:
                # A throttled page can take longer than the grace period of a body that is deleted meanwhile.
                needed: dict[DataId, Part] = {}
                await self._find_parts(repair.owner, [repair], needed, [])
                if needed:
                    lost[repair.data_id] = repair.owner
                    self._runtime.emit(BeyondRepair(repair.owner, str(error)))
            return
        if done:
            lost.pop(repair.data_id, None)
        self.count.shards += len(done)
        self.count.bytes += len(done) * -(-part.size // part.k)
