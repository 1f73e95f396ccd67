"""The driver of a drive's registers, which passes messages to the pure acceptor and applies its decisions to the rows.

A reply that reveals a row is sent only when that row is durable. LEARN is the exception, because it states a fact and
promises nothing. Readers see the chosen flag at once, and it becomes durable with a later commit (see chosen_flags). If
the flag is lost, the next reader confirms the state again.
"""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from cluster.base.ids import DriveId, RowKey
from cluster.engine.index.group_commit import GroupCommit
from cluster.engine.index.group_read import GroupRead
from cluster.engine.index.losses import Losses
from cluster.engine.index.row_cache import Row
from cluster.engine.rows.comparison import RowComparison
from cluster.engine.rows.deleted_buckets import DeletedBuckets
from cluster.engine.rows.drive_clock import DriveClock
from cluster.engine.rows.layout_copy import LayoutCopy
from cluster.engine.rows.listing_pages import ListingPages
from cluster.engine.rows.lost_rows import LostRows
from cluster.engine.rows.queues.repair_queue import RepairQueue, RepairRequest
from cluster.engine.rows.register_rows import NOT_DURABLE, RegisterRows
from cluster.engine.rows.scan_cursors import ScanCursors
from cluster.engine.rows.small_shards import SmallShards
from cluster.engine.rows.sync_checkpoints import SyncCheckpoints
from cluster.register.acceptor import (
    CORRUPT,
    REBUILDING,
    ROW_DAMAGED,
    Acceptor,
    GivePromise,
    MarkChosen,
    WriteRow,
)
from cluster.register.changes import DropChanges
from cluster.register.counts import ReadCounts
from cluster.register.holdings import DriveRole, Holdings
from cluster.register.messages import (
    Accept,
    Accepted,
    Body,
    Done,
    Failed,
    Fence,
    Learn,
    Prepare,
    Query,
    ReadBody,
    ReplyTo,
    Request,
    Scan,
    ScanUploads,
    Value,
    Withdraw,
)
from cluster.register.records import BodyId, Register

_ALL_POSITIONS = 0xFFFFFFFF
_SINGLE_ROW_REQUESTS = (Accept, Learn, Prepare, Query, ReadBody)  # the most frequent first


class Registers:
    """The handler of all register messages on one drive."""

    def __init__(
        self,
        drive: DriveId,
        acceptor: Acceptor,
        commits: GroupCommit,
        reads: GroupRead,
        *,
        cache_bytes: int,
        last_body: int,
        has_changes: bool,
        steady_ms: Callable[[], int],
        grace_ms: int,
        on_layout: Callable[[], None],
        on_write: Callable[[RowKey], None],
        on_activity: Callable[[], None],
        losses: Callable[[], Losses],
    ) -> None:
        """Assembles the parts that handle the messages. See RegisterRows for most of the arguments.

        `on_layout` is called when a new layout has taken effect, and `losses` returns what the index has lost.
        """
        self._acceptor = acceptor
        self._commits = commits
        self._reads = reads
        self.clock = DriveClock(acceptor, commits, steady_ms)
        self.rows = RegisterRows(
            acceptor,
            commits,
            reads,
            cache_bytes=cache_bytes,
            last_body=last_body,
            has_changes=has_changes,
            clock=self.clock,
            grace_ms=grace_ms,
            on_write=on_write,
            on_activity=on_activity,
        )
        self._cache = self.rows.cache
        # These messages are the hot path, so they are dispatched with as few Python calls as possible.
        self._on_row: dict[type, Callable[[Any, ReplyTo, Row], None]] = {
            Query: self._query,
            Prepare: self._prepare,
            Accept: self._accept,
            Learn: self._learn,
            ReadBody: self._read_body,
        }
        self.reference_checks = self.rows.reference_checks
        self._on_layout = on_layout
        self.layout = LayoutCopy(drive, acceptor, commits, self._follow_layout)
        self.sync_checkpoints = SyncCheckpoints(commits, reads)
        self.scan_cursors = ScanCursors(acceptor, commits, reads, self.rows)
        self.small_shards = SmallShards(reads)
        self._listings = ListingPages(acceptor, reads, self.rows)
        self._deleted_buckets = DeletedBuckets(acceptor, commits, reads, self.rows)
        self.repair_queue = RepairQueue(acceptor, commits, reads, self.rows.reply_when_durable)
        self._comparison = RowComparison(self.rows, self._deleted_buckets, acceptor, commits, reads)
        self.lost_rows = LostRows(acceptor, commits, self.rows, self._comparison, losses)

    def _follow_layout(self) -> None:
        """Adapts the queues to a layout that has just taken effect, and tells the drive about it."""
        self.rows.forget_departed()
        self.rows.unreferenced.note_layout()
        self._on_layout()

    @property
    def holdings(self) -> Holdings:
        """The drive's partitions under the layout that is in effect."""
        return self._acceptor.holdings

    @property
    def is_in_sync(self) -> bool:
        """Whether the drive knows of no row that it or another drive has missed, and of none that is undecided."""
        return self.rows.hints.is_empty and not self.lacks_rows

    @property
    def lacks_rows(self) -> bool:
        """Whether the drive knows of a row that it has missed, or that is undecided."""
        return bool(self.rows.missing or self.rows.undecided)

    @property
    def is_gc_paused(self) -> bool:
        """Whether the drive's layout forbids the removal of garbage."""
        return self._acceptor.is_gc_paused

    def handle(self, request: Request, reply: ReplyTo) -> Withdraw | None:
        """Handles one message, and replies once the state that the reply reflects is durable.

        For a read that has to wait, it may return a function that withdraws the request.
        """
        if self._commits.is_full or self._reads.is_full:
            reply(Failed("the drive is overloaded"))
        elif isinstance(request, _SINGLE_ROW_REQUESTS):
            on_row = self._on_row[type(request)]
            row = self._cache.get(request.row)
            if row is not None:
                on_row(request, reply, row)
            else:
                with_body = isinstance(request, Query) and request.bodies
                then = partial(on_row, request, reply)
                self.rows.with_row(request.row, then, reply, with_body=with_body)
                if isinstance(request, Query):
                    return partial(self.rows.withdraw, request.row, then)
        elif isinstance(request, Scan | ScanUploads):
            return self._listings.handle(request, reply)
        elif isinstance(request, ReadCounts):
            self._listings.show_counts(request, reply)
        elif isinstance(request, DropChanges):
            self.rows.drop_changes(request)
            reply(Done())
        elif isinstance(request, Fence):
            self._fence(request, reply)
        elif isinstance(request, RepairRequest):
            self.repair_queue.handle(request, reply)
        else:
            return self._comparison.handle(request, reply)
        return None

    @property
    def is_searching(self) -> bool:
        """Whether `sweep` is in the middle of a scan for undecided rows."""
        return self._comparison.is_searching

    async def sweep(self) -> bool:
        """Writes pending chosen flags, deletes some rows of deleted buckets, and scans a page for undecided rows.

        Returns whether more rows may remain to be deleted. Raises DriveError.
        """
        self.rows.chosen_flags.write()
        is_more = not self.is_gc_paused and await self._deleted_buckets.sweep()
        await self._comparison.find_undecided(self.scan_cursors)
        return is_more

    def drop_caches(self) -> None:
        """Frees the memory of the row cache, of the acceptor's promises and of the history of purges."""
        self.rows.drop_caches()
        self._acceptor.forget_promises()
        self._comparison.forget_purges()

    def _read_body(self, request: ReadBody, reply: ReplyTo, row: Row) -> None:
        """Replies with a body of the row.

        The reply lacks the data only if the body is certainly missing or corrupt. If the row refers to it, the row is
        then queued for repair.
        """

        def on_read(data: bytes | None) -> None:
            rowid = row.body_rowids.get(request.body)
            if data is None and rowid is not None:
                # The first read does not tell a corrupt body from a failed read, so it is repeated.
                self._reads.submit(lambda index: index.body(rowid), partial(on_reread, rowid))
                return
            if data is None and row.register and request.body in row.register.state.body_ids():
                self.rows.missing.add(request.row, None)
            self.rows.reply_when_durable(row.seq, reply, Body(data))

        def on_reread(rowid: int, data: bytes | None, error: str) -> None:
            if data is None and not error:
                self.rows.note_bad_body(request.row, rowid)
            self.rows.reply_when_durable(row.seq, reply, Failed(error) if error else Body(data))

        self._cache.note_use(request.row)
        self.rows.bodies.read(request.row, row, request.body, on_read)

    def _query(self, request: Query, reply: ReplyTo, row: Row) -> None:
        """Replies with the register, and on request with the newest version's inline data or small shards.

        Sending those along saves the coordinator of a small GET a round trip.
        """
        refusal = self._acceptor.check_request(request)
        if refusal is not None:
            reply(refusal)
            return
        register = row.register
        if register is None:
            reply(ROW_DAMAGED)
            return
        self._cache.note_use(request.row)
        if not register.chosen:
            register = self._acceptor.show(register)
        live = register.state.live
        wants_body = request.bodies and live is not None and live.tiered is None
        # A body with a `count` is a list of parts, rather than the data of an inline object.
        if wants_body and live is not None and live.body is not None and not live.body.count:
            body = live.body.id
            self.rows.bodies.read(
                request.row,
                row,
                body,
                lambda data: self._answer_value(row, register, body, data, reply),
            )
        elif request.with_shards and live is not None and (part := live.small_part) is not None:
            answer = partial(self.rows.reply_when_durable, row.seq, reply)
            layout = self._acceptor.holdings.layout
            self.small_shards.read(part, layout, lambda shards: answer(Value(register, {}, shards)))
        else:
            self.rows.reply_when_durable(row.seq, reply, Value(register))

    def _answer_value(
        self, row: Row, register: Register, body: BodyId, data: bytes | None, reply: ReplyTo
    ) -> None:
        """Replies with the register and its inline body, or without the body if `data` could not be read."""
        bodies: Mapping[BodyId, bytes] = {} if data is None else {body: data}
        self.rows.reply_when_durable(row.seq, reply, Value(register, bodies))

    def _prepare(self, request: Prepare, reply: ReplyTo, row: Row) -> None:
        """Handles the first phase of Paxos. A promise is sent once the row and the acceptor's ceiling are durable.

        Promises themselves are kept only in memory. The ceiling is an upper bound on them that survives a restart.
        """
        decision = self._acceptor.prepare(
            request, CORRUPT if row.register is None else row.register
        )
        if not isinstance(decision, GivePromise):
            reply(decision)
            return
        if decision.ceiling_ms is not None:
            self.rows.put_ceiling(decision.ceiling_ms)
            self._commits.schedule()
        self.rows.reply_when_durable(max(row.seq, self.rows.ceiling_seq), reply, decision.reply)

    def _accept(self, request: Accept, reply: ReplyTo, row: Row) -> None:
        """Handles the second phase of Paxos, and replies once the accepted state is durable.

        A drive that is rebuilding the partition stores the state too, but its reply does not count as a vote.
        """
        held = CORRUPT if row.register is None else row.register
        intact_bodies = self.rows.bodies.list_intact(row) if row.body_rowids else ()
        decision = self._acceptor.accept(request, held, intact_bodies)
        if isinstance(decision, WriteRow):
            self.rows.write(request.row, row, decision)
        elif not isinstance(decision, Accepted):  # which would mean that it has the state already
            reply(decision)
            return
        seq = max(row.seq, self._commits.durable)
        holdings = self._acceptor.holdings
        holding = decision.holding if isinstance(decision, WriteRow) else holdings.find(request.row)
        has_vote = holding is not None and holding.role is not DriveRole.REBUILDING
        self.rows.reply_when_durable(seq, reply, Accepted(seq) if has_vote else REBUILDING)
        self._commits.launch_early()

    def _learn(self, request: Learn, reply: ReplyTo, row: Row) -> None:
        """Marks a row as chosen at the given ballot, or as missing if the drive lacks that state."""
        holding = self._acceptor.holdings.find(request.row)
        if holding is None:
            reply(Done())
            return
        held = CORRUPT if row.register is None else row.register
        decision = self._acceptor.learn(request, held)
        if isinstance(decision, MarkChosen):
            self.rows.mark_chosen(request.row, row, decision)
        elif row.register is not None and self._acceptor.misses(request, held):
            self.rows.missing.add(request.row, request.ballot)
        if request.acceptors != -1:  # the set of the drives that have accepted is final
            self._store_hint(request, row.register)
        reply(Done())

    def _store_hint(self, request: Learn, register: Register | None) -> None:
        """Records which drives have not accepted the chosen state, so that anti-entropy delivers it to them."""
        if register is not None and register.chosen and register.ballot > request.ballot:
            return  # only the hint for the later state matters
        self.rows.hints.put(request.row, ~request.acceptors & _ALL_POSITIONS)
        self.rows.chosen_flags.write()  # a hint is delivered only if its row is marked chosen

    def _fence(self, request: Fence, reply: ReplyTo) -> None:
        """Raises the epoch below which a bucket's requests are refused, or marks it as deleted, and replies durably."""
        if self._acceptor.fence(request):
            bucket_epoch = self._acceptor.control.fences[request.bucket]
            self._commits.batch.fences[request.bucket] = (bucket_epoch, request.dead)
            self._commits.schedule()
        layout_epoch = request.epoch  # 0 if the sender does not ask for a vote
        # A drive without a vote stores the fence too, but must not count towards the sender's quorum.
        refusal = self._acceptor.check_vote(layout_epoch) if layout_epoch else None
        vote = refusal or Done()
        # An earlier fence may not be durable yet.
        self._commits.when_durable(
            self._commits.newest, lambda ok: reply(vote if ok else NOT_DURABLE)
        )
