"""The durable queue of a drive's missing and corrupt shards. An entry is removed when its shard is rebuilt."""

from collections.abc import Callable, Collection, Sequence
from functools import partial
from itertools import product

import msgspec
from msgspec.structs import replace

from cluster.base.ids import DataId
from cluster.drives.drive import Backlog
from cluster.engine.index.group_commit import GroupCommit, KnownEmpty
from cluster.engine.index.group_read import GroupRead
from cluster.engine.index.rows import IndexReads
from cluster.engine.rows.queues.hints import find_hinted_drives, has_current_hints
from cluster.register.acceptor import Acceptor
from cluster.register.anti_entropy import (
    DropMissingShards,
    FindLacking,
    Lacking,
    ListMissingShards,
    ListShards,
    MissingShard,
    MissingShardPage,
)
from cluster.register.holdings import Holdings
from cluster.register.messages import Done, Failed, Reply, ReplyTo

_PAGES_PASSED = 8  # of shards, for one page of those that are in the requested partitions

RepairRequest = ListMissingShards | FindLacking | DropMissingShards | ListShards


class QueuePage(msgspec.Struct, frozen=True):
    """A page of the repair queue."""

    wanted: list[MissingShard]
    unwanted: list[tuple[DataId, int]]  # shards that do not belong on the drive
    next: DataId | None


class RepairQueue:
    """The handler of healing's requests about the drive's shards and its repair queue."""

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
        """Replies to one request, or refuses it if its epoch is not the drive's."""
        refusal = self._acceptor.check_epoch(request.epoch)
        if refusal is not None:
            reply(refusal)
        elif isinstance(request, ListMissingShards):
            self._list(request, reply)
        elif isinstance(request, ListShards):
            self._list_stored(request, reply)
        elif isinstance(request, DropMissingShards):
            for shard in product(request.data, self._acceptor.holdings.positions):
                self._commits.batch.repair_entries[shard] = None
            self._commits.schedule()
            self._reply_when_durable(self._commits.newest, reply, Done())
        else:
            self._reads.submit(partial(_find_lacking, request), partial(_reply_with, reply))

    def _list(self, request: ListMissingShards, reply: ReplyTo) -> None:
        """Replies with a page of the repair queue, and drops its entries for positions that have left the drive."""
        holdings = self._acceptor.holdings
        is_first_page = not any(request.after)
        if self._nothing_missing.is_known:
            reply(MissingShardPage([], None))
            return
        end_read = self._nothing_missing.begin_read()

        def on_read(page: QueuePage | None, error: str) -> None:
            is_page_empty = page is not None and not (page.wanted or page.unwanted)
            end_read(is_first_page and is_page_empty)
            if page is None:
                reply(Failed(error))
                return
            if holdings is self._acceptor.holdings:  # a newer layout may want the shards
                self.drop(page.unwanted)
            reply(MissingShardPage(page.wanted, page.next))

        self._reads.submit_scan(
            partial(read_queue_page, holdings, request.after, request.limit), on_read
        )

    def _list_stored(self, request: ListShards, reply: ReplyTo) -> None:
        """Replies with a page of the stored shards, once the index shows all that were reported as durable."""
        work = partial(_read_stored, self._acceptor.holdings, request)

        def read(is_durable: bool) -> None:
            if is_durable:
                self._reads.submit_scan(work, partial(_reply_with, reply))
            else:
                reply(Failed(self._commits.failed))

        self._commits.when_durable(self._commits.newest, read)

    def drop(self, shards: Sequence[tuple[DataId, int]]) -> None:
        """Removes these shards, each given by data id and position, from the queue in the open batch."""
        for shard in shards:
            self._commits.batch.repair_entries[shard] = None
            self._commits.schedule()


def read_queue_page(holdings: Holdings, after: DataId, limit: int, index: IndexReads) -> QueuePage:
    """Reads up to `limit` entries of the repair queue, divided by whether the layout wants their shards here.

    A drive that has never stored a layout wants all of them. The call blocks.
    """
    entries = index.missing_shards_after(after, limit)
    page = QueuePage([], [], entries[-1][0] if len(entries) == limit else None)
    for data_id, position, owner in entries:
        if holdings.record is None or holdings.keeps_shard(owner, position):
            page.wanted.append(MissingShard(data_id, owner, None))
        elif not holdings.stale or index.shard(data_id, position) is None:
            # The entry of a stored shard stays, because it tells the cleanup that the shard is corrupt.
            page.unwanted.append((data_id, position))
    return page


def _read_stored(holdings: Holdings, request: ListShards, index: IndexReads) -> MissingShardPage:
    """Reads a page of the shards that the drive stores for the requested partitions.

    The page may be short or empty although more follow, because it passes over only so many shards of other partitions.
    """
    wanted = set(request.partitions)
    listed = list[MissingShard]()
    after = request.after
    for _ in range(_PAGES_PASSED):
        shards = index.shards_after(after, request.limit)
        for shard in shards:
            if holdings.locate(shard.owner) in wanted:
                listed.append(MissingShard(shard.data_id, shard.owner, None))
        if len(shards) < request.limit:
            return MissingShardPage(listed, None)
        after = shards[-1].data_id
        if len(listed) >= request.limit:
            break
    return MissingShardPage(listed, after)


def measure_backlog(index: IndexReads, holdings: Holdings, without: Collection[DataId]) -> Backlog:
    """Returns the age of the hints and the number of moves, and which other drives have missed writes. Blocking.

    The bodies in `without` are not counted.
    """
    backlog = index.backlog(without)
    if not backlog.hints:
        return backlog
    if not has_current_hints(index, holdings):
        return replace(backlog, hints=0, oldest_hint_ms=0)
    return replace(backlog, behind=find_hinted_drives(index, holdings))


def _reply_with(reply: ReplyTo, result: Reply | None, error: str) -> None:
    """Sends the result of a read of the index, or its error if it has failed."""
    reply(result or Failed(error))


def _find_lacking(request: FindLacking, index: IndexReads) -> Reply:
    return Lacking(index.lacking(request.data))
