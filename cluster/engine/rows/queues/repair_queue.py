"""The durable queue of a drive's missing and corrupt shards. An entry is removed when its shard is rebuilt."""

from collections.abc import Callable, Collection, Sequence
from functools import partial
from itertools import product
from typing import TypeAlias

import msgspec
from msgspec.structs import replace

from cluster.base.ids import DataId, PartitionId
from cluster.drives.drive import Backlog
from cluster.engine.index.group_commit import GroupCommit, KnownEmpty
from cluster.engine.index.group_read import GroupRead
from cluster.engine.index.rows import CheckKind, IndexReads
from cluster.engine.index.version_1_0 import sets_of_bodies
from cluster.engine.rows.queues.hints import find_hinted_drives
from cluster.layout.partitions import set_of
from cluster.register.acceptor import Acceptor
from cluster.register.anti_entropy import (
    CheckPage,
    DropMissingShards,
    FindLacking,
    Lacking,
    ListChecks,
    ListMissingShards,
    ListShards,
    MissingShard,
    MissingShardPage,
)
from cluster.register.holdings import Holdings
from cluster.register.messages import Done, Failed, Reply, ReplyTo
from cluster.register.remote_bodies import ReferenceCheck

_PAGES_PASSED = 8  # of shards, for one page of those that are in the requested partitions
_decoder = msgspec.msgpack.Decoder(ReferenceCheck)

RepairRequest: TypeAlias = (
    ListMissingShards | FindLacking | DropMissingShards | ListChecks | ListShards
)


class QueuePage(msgspec.Struct, frozen=True):
    """A page of the repair queue."""

    wanted: list[tuple[MissingShard, int]]  # each with the set of its shard
    unwanted: list[tuple[DataId, int]]  # shards that do not belong on the drive
    next: DataId | None


class RepairQueue:
    """The handler of healing's requests about the drive's shards, its repair queue and its own reference checks."""

    def __init__(
        self,
        acceptor: Acceptor,
        commits: GroupCommit,
        reads: GroupRead,
        reply_when_durable: Callable[[int, ReplyTo, Reply], None],
    ) -> None:
        self._acceptor = acceptor
        self._commits = commits
        self._reads = reads
        self._reply_when_durable = reply_when_durable
        self._nothing_missing = KnownEmpty(commits)

    def handle(self, request: RepairRequest, reply: ReplyTo) -> None:
        """Handles one request."""
        refusal = self._acceptor.check_epoch(request.epoch)
        if refusal is not None:
            reply(refusal)
        elif isinstance(request, ListMissingShards):
            self._list(request, reply)
        elif isinstance(request, ListShards):
            self._list_stored(request, reply)
        elif isinstance(request, DropMissingShards):
            for shard in product(request.data, self._acceptor.holdings.positions):
                self._commits.batch.heal[shard] = None
            self._commits.schedule()
            self._reply_when_durable(self._commits.newest, reply, Done())
        else:
            self._reads.submit(
                partial(_answer, request), lambda found, error: reply(found or Failed(error))
            )

    def _list(self, request: ListMissingShards, reply: ReplyTo) -> None:
        """Replies with the entries of a set. Those of positions that have left the drive are dropped on the way."""
        holdings = self._acceptor.holdings
        is_first = not any(request.after)
        if self._nothing_missing.is_known:
            reply(MissingShardPage([], None))
            return
        end_read = self._nothing_missing.begin_read()

        def on_read(found: QueuePage | None, error: str) -> None:
            end_read(is_first and found is not None and not (found.wanted or found.unwanted))
            if found is None:
                reply(Failed(error))
                return
            if holdings is self._acceptor.holdings:
                self.drop(found.unwanted)
            repairs = [one for one, set_id in found.wanted if request.set_id in {-1, set_id}]
            reply(MissingShardPage(repairs, found.next))

        self._reads.submit_scan(
            partial(read_queue_page, holdings, request.after, request.limit), on_read
        )

    def _list_stored(self, request: ListShards, reply: ReplyTo) -> None:
        """Replies once the index shows all shards that were reported as durable."""
        work = partial(_read_stored, self._acceptor.holdings, request)

        def read(is_durable: bool) -> None:
            if is_durable:
                self._reads.submit_scan(work, lambda found, error: reply(found or Failed(error)))
            else:
                reply(Failed(self._commits.failed))

        self._commits.when_durable(self._commits.newest, read)

    def drop(self, shards: Sequence[tuple[DataId, int]]) -> None:
        """Removes entries in the open batch."""
        for shard in shards:
            self._commits.batch.heal[shard] = None
            self._commits.schedule()


def read_queue_page(holdings: Holdings, after: DataId, limit: int, index: IndexReads) -> QueuePage:
    """Reads a page of the repair queue. Blocking.

    An entry whose set is unknown is unwanted. The drive has no row of its key, and queues it again if one arrives.
    """
    entries = index.missing_shards_after(after, limit)
    sets = sets_of_bodies(index, holdings, {data_id: owner for data_id, _, owner in entries})
    page = QueuePage([], [], entries[-1][0] if len(entries) == limit else None)
    for data_id, position, owner in entries:
        found = sets.get(data_id)
        if found is None and owner in index.losses:
            continue
        if found is None or (
            holdings.record is not None
            and found.shards not in holdings.sets_for_shard(owner, position)
        ):
            # The entry of a stored shard tells the cleanup that it is corrupt, and is removed with it.
            if found is None or not holdings.stale or index.shard(data_id, position) is None:
                page.unwanted.append((data_id, position))
        else:
            home = None if found.home == found.shards else found.home
            page.wanted.append((MissingShard(data_id, owner, home), found.shards))
    return page


def _read_stored(holdings: Holdings, request: ListShards, index: IndexReads) -> MissingShardPage:
    """Reads a page of the shards of some partitions. One whose set is unknown counts for each set that may have it."""
    wanted = set(request.partitions)
    listed = list[MissingShard]()
    after = request.after
    asked = {set_of(PartitionId(one)) for one in wanted}
    for _ in range(_PAGES_PASSED):
        shards = index.shards_after(after, request.limit)
        sets = sets_of_bodies(index, holdings, {one.data_id: one.owner for one in shards})
        for shard in shards:
            found = sets.get(shard.data_id)
            candidates = asked if found is None else {found.shards}
            if any(holdings.locate(one, shard.owner) in wanted for one in candidates):
                home = None if found is None or found.home == found.shards else found.home
                listed.append(MissingShard(shard.data_id, shard.owner, home))
        if len(shards) < request.limit:
            return MissingShardPage(listed, None)
        after = shards[-1].data_id
        if len(listed) >= request.limit:
            break
    return MissingShardPage(listed, after)


def measure_backlog(index: IndexReads, holdings: Holdings, without: Collection[DataId]) -> Backlog:
    """Returns IndexReads.backlog with the drives that are behind."""
    backlog = index.backlog(without)
    if not backlog.hints:
        return backlog
    return replace(backlog, behind=find_hinted_drives(index, holdings))


def _answer(request: FindLacking | ListChecks, index: IndexReads) -> Reply:
    if isinstance(request, FindLacking):
        return Lacking(index.lacking(request.data))
    packed = index.checks_after(int(CheckKind.OWN), request.after, request.limit)
    checks = [_decoder.decode(check) for check in packed]
    return CheckPage(checks, DataId(checks[-1].data_id) if len(checks) == request.limit else None)
