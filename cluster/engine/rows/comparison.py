"""The drive's side of anti-entropy: it reports its rows, installs states that it missed, and purges tombstones.

The messages are defined in register.anti_entropy.
"""

from collections import OrderedDict
from collections.abc import Callable
from functools import partial

import trio
from msgspec.structs import replace

from cluster.base.clock import Ballot
from cluster.base.ids import RowKey
from cluster.engine.index.group_commit import GroupCommit
from cluster.engine.index.group_read import GroupRead
from cluster.engine.index.reads.pages import IndexPages
from cluster.engine.index.row_cache import Row
from cluster.engine.index.rows import ROWS_PASSED, HeadRow, IndexReads, unpack_bodies
from cluster.engine.rows.deleted_buckets import DeletedBuckets
from cluster.engine.rows.register_rows import RegisterRows
from cluster.engine.rows.scan_cursors import ScanCursors
from cluster.register.acceptor import (
    CORRUPT,
    REBUILDING,
    ROW_DAMAGED,
    Acceptor,
    MarkChosen,
    WriteRow,
)
from cluster.register.anti_entropy import (
    FIRST_ROW,
    BucketFence,
    DropFences,
    DropHints,
    DropUnneeded,
    GetBallots,
    HeldBallots,
    HoldingsReport,
    Install,
    ListHints,
    ListMissing,
    ListRows,
    MissingRow,
    MissingRows,
    Purge,
    RaiseFloor,
    ReadHoldings,
    RowAt,
    Sync,
    SyncPage,
    SyncRow,
)
from cluster.register.holdings import TAG_BITS, DriveRole, Holdings
from cluster.register.keys import bucket_of, is_part
from cluster.register.messages import Done, Failed, Learn, Reply, ReplyTo, Withdraw
from cluster.register.partitions import key_space_of
from cluster.register.records import BOTTOM, BodyId

_PURGED_BUDGET = 16 << 20  # bytes for tracking purged rows; older purges share one batch number
_PURGE_BYTES = 200  # memory per tracked row, without its key
_ROWS_AT_A_TIME = 64
_ROW_OVERHEAD_BYTES = 64  # what a row adds to a page besides its key, state and bodies
_UNDECIDED_SCAN = "undecided"
# One search for undecided rows makes so many reads of so many rows, which is about 1 MiB of the index.
_SEARCH_READS = 64
_SEARCHED_ROWS = 64


type AntiEntropyRequest = (
    GetBallots
    | Purge
    | Install
    | Sync
    | ListMissing
    | RaiseFloor
    | ListHints
    | DropHints
    | ListRows
    | DropUnneeded
    | DropFences
    | ReadHoldings
)
type PageRequest = Sync | ListHints | ListRows
type NamesRows = GetBallots | Purge | DropHints | DropUnneeded


class RowComparison:
    """The handler of anti-entropy messages on one drive.

    The version of a row is the number of the batch that last changed it, or an upper bound if the drive no longer knows
    that. In replies, the drive reports its last durable batch as `version`. Any later change to a row has a higher
    number, even after a restart, so an Install can detect that the row has changed in the meantime.
    """

    def __init__(
        self,
        rows: RegisterRows,
        deleted_buckets: DeletedBuckets,
        acceptor: Acceptor,
        commits: GroupCommit,
        reads: GroupRead,
    ) -> None:
        self._rows = rows
        self._deleted_buckets = deleted_buckets
        self._acceptor = acceptor
        self._commits = commits
        self._reads = reads
        self._pages = IndexPages(acceptor.control, reads)
        # The value of `undecided.left_out` when the last search for undecided rows began.
        self._left_out_at_search: int | None = None
        self.is_searching = False  # whether that search has pages left
        self._purged: OrderedDict[RowKey, int] = OrderedDict()  # row -> batch that purged it
        self._purged_bytes = 0
        self._last_other_purge = commits.durable  # no row outside `_purged` was deleted later

    def handle(self, request: AntiEntropyRequest, reply: ReplyTo) -> Withdraw | None:
        """Handles one message, and replies once the state that the reply reflects is durable."""
        refusal = self._find_refusal(request)
        if refusal is not None:
            reply(refusal)
            return None
        match request:
            case GetBallots():
                self._get_ballots(request, reply)
            case Purge():
                self._change_rows(request, self._purge, reply)
            case DropUnneeded():
                self._change_rows(request, self._drop_unneeded, reply)
            case DropHints():
                self._drop_hints(request, reply)
            case Install():
                self._rows.with_row(request.row, partial(self._install, request, reply), reply)
            case ListMissing():
                reply(MissingRows(self._list_missing(request), self._commits.durable))
            case ReadHoldings():
                self._report_holdings(request, reply)
            case Sync() | ListHints() | ListRows():
                # The page must include everything that was accepted before the drive switched to this epoch.
                return self._rows.with_stored_flags(partial(self._show_page, request, reply), reply)
            case RaiseFloor() | DropFences():
                self._change_drive(request)
                self._confirm(reply)
        return None

    def _show_page(self, request: PageRequest, reply: ReplyTo) -> Withdraw | None:
        """Replies with the requested page, after the wait for the chosen flags. The result withdraws the read."""
        holdings = self._acceptor.holdings
        if refusal := self._find_refusal(request):  # the layout has changed meanwhile
            reply(refusal)
            return None
        if isinstance(request, Sync):
            return self._sync(request, reply)
        if isinstance(request, ListHints):
            return self._rows.hints.show(
                request, holdings, reply, self._note_undecided, self._is_in_doubt
            )
        return self._pages.show(request, holdings, reply)

    def _find_refusal(self, request: AntiEntropyRequest) -> Reply | None:
        """Returns the reply that refuses a request, or None if the drive may serve it.

        Every request must have the drive's epoch. Those whose replies other drives rely on also require that this drive
        has all rows of the partitions in question.
        """
        refusal = self._acceptor.check_epoch(request.epoch)
        if refusal is not None:
            return refusal
        holdings = self._acceptor.holdings
        if isinstance(request, GetBallots | Purge):
            votes_on_all = all(holdings.votes_on(named.row) for named in request.rows)
            return None if votes_on_all and holdings.votes else REBUILDING
        if isinstance(request, Sync) and not request.is_survey:
            served = _served_partitions(holdings, request)
            return None if served and served.issuperset(request.partitions) else REBUILDING
        return None

    def _report_holdings(self, request: ReadHoldings, reply: ReplyTo) -> None:
        """Replies with how far the drive has followed the layout, and with its totals if they are requested."""
        holdings = self._acceptor.holdings
        outdated = self._rows.outdated
        report = HoldingsReport(
            self._acceptor.fenced.hlc,
            sorted(holdings.stale),
            holdings.has_old_tags,
            is_recoded=outdated.is_recoded,
            outdated_bytes=-1 if outdated.left_bytes is None else outdated.left_bytes,
            stuck=outdated.stuck,
        )

        def on_read(by_tag: dict[int, tuple[int, int]] | None, error: str) -> None:
            if error:
                reply(Failed(error))
            elif by_tag:
                total_bytes = sum(size for size, _ in by_tag.values())
                versions = sum(count for _, count in by_tag.values())
                reply(replace(report, reserved=[0], sizes=[total_bytes], versions=versions))
            else:
                reply(replace(report, reserved=[], sizes=[]))

        if request.sizes:
            self._reads.submit(lambda index: index.sizes_by_tag(), on_read)
        else:
            reply(report)

    def _change_drive(self, request: RaiseFloor | DropFences) -> None:
        """Adds a change that concerns the whole drive, rather than single rows, to the open batch."""
        if isinstance(request, DropFences):
            self._deleted_buckets.drop_fences(request)
            # Rows of deleted buckets are not in `_purged`, so an Install prepared earlier could resurrect one.
            self._last_other_purge = max(self._last_other_purge, self._commits.seq)
        elif self._acceptor.raise_floor(request.floor):
            self._put_floor()

    def _confirm(self, reply: ReplyTo) -> None:
        """Replies with Done once all changes made so far are durable."""
        self._rows.reply_when_durable(self._commits.newest, reply, Done())

    # -- missing and undecided rows

    def _list_missing(self, request: ListMissing) -> list[MissingRow]:
        """Lists missing and undecided rows, dropping those of deleted buckets, which can never be repaired."""
        deleted_buckets = self._acceptor.control.dead
        listed = []
        # Half of the page for each kind, so that neither starves the other.
        undecided_limit = 0 if request.only_corrupt else (request.limit + 1) // 2
        undecided = self._rows.undecided.due(request, undecided_limit, trio.current_time())
        missing = self._rows.missing.first(request, request.limit - len(undecided))
        for missing_row in undecided + missing:
            if bucket_of(missing_row.row) in deleted_buckets:
                self._rows.missing.drop(missing_row.row)
                self._rows.undecided.drop(missing_row.row)
            else:
                listed.append(missing_row)
        return listed

    async def find_undecided(self, cursors: ScanCursors) -> None:
        """Searches the next page of stored rows for rows that are not marked as chosen. Raises DriveError.

        A full pass runs after the drive is opened, and again whenever the in-memory list has overflowed. A pass that a
        restart has interrupted is finished first.
        """
        start = await cursors.load(_UNDECIDED_SCAN) or FIRST_ROW
        left_out = self._rows.undecided.left_out
        if start == FIRST_ROW:
            if self._left_out_at_search == left_out:
                return  # the list has had room for every undecided row since the last pass
            await self._commits.committed(self._commits.newest)  # the index must show these rows
        begins_pass = start == FIRST_ROW
        following: RowKey | None = start
        for _ in range(_SEARCH_READS):
            rows, following = await self._reads.run_scan(partial(_find_unchosen, start))
            for row in rows:
                self._note_undecided(row)
            if following is None:
                break
            start = following
        if begins_pass:
            self._left_out_at_search = left_out
        cursors.note(_UNDECIDED_SCAN, following)
        self.is_searching = following is not None

    def _note_undecided(self, stored: RowAt) -> None:
        """Queues a stored row without the chosen flag for a quorum read, unless the row has changed since."""
        holding = self._acceptor.holdings.find(stored.row)
        if holding is None or holding.role is DriveRole.FORMER:
            return  # the drive is about to delete the row
        undecided = self._rows.undecided
        if stored.row not in undecided and self._is_still_undecided(stored.row, stored.ballot):
            undecided.add(stored.row, stored.ballot, trio.current_time())
            self._rows.on_activity()

    def _is_in_doubt(self, row: RowKey) -> bool:
        """Returns whether a row waits for a quorum read, which one of a deleted bucket never gets."""
        if bucket_of(row) in self._acceptor.control.dead:
            return False
        return self._rows.undecided.is_in_doubt(row, trio.current_time())

    def _is_still_undecided(self, key: RowKey, ballot: Ballot) -> bool:
        """Returns whether a stored row is still undecided at `ballot`, taking cached changes into account."""
        row = self._rows.cache.get(key)
        if row is None:
            return True  # a row that had changed would be in the cache
        if row.register is None:
            return False  # it is corrupt, and is repaired instead
        return row.register.ballot == ballot and not row.register.chosen

    # -- messages that name several rows

    def _visit_rows(
        self,
        request: NamesRows,
        handle_row: Callable[[int, RowAt, Row], None],
        conclude: Callable[[], None],
        reply: ReplyTo,
    ) -> None:
        """Calls `handle_row` for each row of the request as it is read, and then `conclude`.

        `handle_row` receives the index in `request.rows`, that element, and the drive's row. If a row cannot be read or
        the request is refused, `reply` receives the error and `conclude` is not called. The rows are not kept in the
        cache, because background scans visit every row and would flush it.
        """
        rows_left = len(request.rows)
        has_failed = False

        def fail(answer: Reply) -> None:
            nonlocal has_failed
            if not has_failed:
                has_failed = True
                reply(answer)

        def on_row(offset: int, row: Row) -> None:
            nonlocal rows_left
            # The layout may have changed during the read.
            refusal = self._acceptor.check_epoch(request.epoch)
            if refusal is not None:
                fail(refusal)
                return
            handle_row(offset, request.rows[offset], row)
            rows_left -= 1
            if not rows_left and not has_failed:
                conclude()

        if not rows_left:
            conclude()
        for offset, named in enumerate(request.rows):
            self._rows.with_row(named.row, partial(on_row, offset), fail, keep=False)

    def _get_ballots(self, request: GetBallots, reply: ReplyTo) -> None:
        """Replies with the ballots of the requested rows, and records a row as missing if its ballot is too old."""
        ballots: list[Ballot | None] = [None] * len(request.rows)
        newest_batch = 0

        def handle_row(offset: int, named: RowAt, row: Row) -> None:
            nonlocal newest_batch
            newest_batch = max(newest_batch, row.seq)
            if row.register is not None:
                ballots[offset] = row.register.ballot
                if row.register.ballot < named.ballot:
                    self._rows.missing.add(named.row, named.ballot)

        def conclude() -> None:
            answer = HeldBallots(ballots, self._commits.durable)
            self._rows.reply_when_durable(newest_batch, reply, answer)

        self._visit_rows(request, handle_row, conclude, reply)

    def _change_rows(
        self, request: Purge | DropUnneeded, change: Callable[[RowAt, Row], None], reply: ReplyTo
    ) -> None:
        """Calls `change` for each row of the request, and replies with Done once the changes are durable."""
        self._visit_rows(
            request, lambda _, named, row: change(named, row), lambda: self._confirm(reply), reply
        )

    def _purge(self, named: RowAt, row: Row) -> None:
        """Deletes a row if it is still the given tombstone."""
        held = CORRUPT if row.register is None else row.register
        # Only chosen tombstones are purged, so the request also serves as a LEARN that the drive may have missed.
        chosen = self._acceptor.learn(Learn(row=named.row, ballot=named.ballot), held)
        if chosen is not None:
            held = chosen.register
            self._rows.mark_chosen(named.row, row, chosen)
        if not self._acceptor.purge(named, held):
            return
        self._rows.delete(named.row, row)
        self._put_floor()
        self._remember_purge(named.row)

    def _remember_purge(self, key: RowKey) -> None:
        """Notes that the open batch purges a row, so that an Install that was prepared earlier cannot bring it back.

        When the history outgrows its budget, its oldest entries are merged into one batch number for all other rows.
        """
        if self._purged.pop(key, None) is None:
            self._purged_bytes += _PURGE_BYTES + len(key)
        self._purged[key] = self._commits.seq
        while self._purged_bytes > _PURGED_BUDGET:
            oldest, seq = self._purged.popitem(last=False)
            self._purged_bytes -= _PURGE_BYTES + len(oldest)
            self._last_other_purge = max(self._last_other_purge, seq)

    def forget_purges(self) -> None:
        """Frees the per-row purge history, keeping only the number of the last batch that purged a row."""
        self._last_other_purge = max([self._last_other_purge, *self._purged.values()])
        self._purged.clear()
        self._purged_bytes = 0

    def note_forgotten(self, floor: Ballot) -> None:
        """Treats the rows that the index has lost for good like tombstones that the open batch purges.

        Other drives may have purged those rows, and have raised their floor to `floor` in doing so. This drive takes
        over that floor, and refuses every Install that was prepared earlier, so that no deleted row comes back (I9).
        """
        self.forget_purges()
        self._last_other_purge = self._commits.seq
        if self._acceptor.raise_floor(floor):
            self._put_floor()

    def _put_floor(self) -> None:
        """Adds the acceptor's floor, up to which it refuses all ballots, to the open batch."""
        self._commits.batch.ctl["gc_floor"] = self._acceptor.control.gc_floor.pack()
        self._commits.schedule()

    def _drop_unneeded(self, named: RowAt, row: Row) -> None:
        """Removes a row from the missing rows, and deletes it if it is a part row.

        A corrupt row is left until it is repaired, and a row with a newer ballot until it is checked again.
        """
        if row.register is None or row.register.ballot > named.ballot:
            return
        self._rows.missing.drop_up_to(named.row, named.ballot)
        if is_part(named.row) and row.register != BOTTOM:
            self._rows.unreferenced.note_part(named.row, row.register.state)
            self._rows.delete(named.row, row)

    def _drop_hints(self, request: DropHints, reply: ReplyTo) -> None:
        """Drops hints, except for rows whose state is newer than the ballot in the request."""
        delivered: list[RowKey] = []

        def handle_row(_: int, named: RowAt, row: Row) -> None:
            if row.register is not None and row.register.ballot <= named.ballot:
                delivered.append(named.row)

        self._visit_rows(
            request, handle_row, lambda: self._rows.hints.drop(request, delivered, reply), reply
        )

    # -- whole states

    def _install(self, request: Install, reply: ReplyTo, row: Row) -> None:
        """Stores a state from other drives if the acceptor allows it, and replies once it is durable."""
        held = CORRUPT if row.register is None else row.register
        changed_at = max(row.seq, self._purged.get(request.row, self._last_other_purge))
        decision = self._acceptor.install(
            request, held, self._rows.bodies.list_intact(row), changed=changed_at > request.version
        )
        if request.is_corrupt and (row.register is None or isinstance(decision, Done)):
            # No drive has an intact copy. If this one lacks the row, it must not go on reporting it as absent.
            if row.register == BOTTOM:
                self._rows.write_corrupt(request.row, row)
            self._rows.reply_when_durable(row.seq, reply, Done())
        elif isinstance(decision, WriteRow):
            self._rows.write(request.row, row, decision)
            if request.lost:
                # The state came without some inline data, so the row still needs a repair.
                self._rows.missing.add(request.row, None)
            self._rows.reply_when_durable(row.seq, reply, Done())
        elif isinstance(decision, MarkChosen):  # the drive has the state, and lacked only the flag
            self._rows.mark_chosen(request.row, row, decision)
            self._rows.chosen_flags.write()
            self._rows.reply_when_durable(row.flag_seq, reply, Done())
        else:
            # Nothing is written, and the decision is the reply.
            if row.register is not None and row.register.chosen:
                self._rows.undecided.drop(request.row)
            self._rows.reply_when_durable(row.seq, reply, decision)

    def _sync(self, request: Sync, reply: ReplyTo) -> Withdraw:
        """Replies with a page of complete rows for a drive that copies partitions. The result withdraws the read."""
        holdings = self._acceptor.holdings

        def on_read(result: tuple[list[SyncRow], RowKey | None] | None, error: str) -> None:
            if result is None:
                reply(Failed(error))
                return
            rows, following = result
            if following == request.start:  # the page begins in a lost range
                reply(ROW_DAMAGED)
                return
            for row in rows:
                if row.ballot is None:  # it is corrupt
                    self._rows.missing.add(row.row, None)
            control = self._acceptor.control
            fences = self._list_fences() if request.fences else []
            reply(SyncPage(rows, following, control.gc_floor, control.ceiling_ms, fences))

        return self._reads.submit_scan(partial(_read_page_before_loss, request, holdings), on_read)

    def _list_fences(self) -> list[BucketFence]:
        control = self._acceptor.control
        is_swept = self._deleted_buckets.is_swept
        return [
            BucketFence(bucket, epoch, bucket in control.dead, is_swept(bucket))
            for bucket, epoch in control.fences.items()
        ]


def _find_unchosen(start: RowKey, index: IndexReads) -> tuple[list[RowAt], RowKey | None]:
    """Returns those of the next rows that lack the chosen flag, and the key at which the search continues, or None."""
    return index.find_unchosen(start, _SEARCHED_ROWS)


def _served_partitions(holdings: Holdings, request: Sync) -> set[int]:
    """Returns the partitions of the requested key space whose rows the drive can supply.

    These are the ones that it has copied completely. The survey of a forced recovery accepts incomplete ones, too.
    """
    held = holdings.of_key_space(key_space_of(request.start))
    return {holding.partition for holding in held if request.is_survey or not holding.is_copying}


def _read_page_before_loss(
    request: Sync, holdings: Holdings, index: IndexReads
) -> tuple[list[SyncRow], RowKey | None]:
    """Like `_read_page`, but ends the page before the first range of keys that the index has lost.

    The receiver would otherwise take the lost rows for absent (I36). The survey of a forced recovery gets all rows that
    are left.
    """
    lost = None if request.is_survey else index.losses.find_first(request.start, request.stop)
    if lost is None:
        return _read_page(request, holdings, index)
    rows, following = _read_page(replace(request, stop=lost), holdings, index)
    return rows, following or lost


def _read_page(
    request: Sync, holdings: Holdings, index: IndexReads
) -> tuple[list[SyncRow], RowKey | None]:
    """Reads rows with their bodies until the page is full, and returns them with the start of the next page, or None.

    The first row is included whatever its size. Of the rows of other partitions, it reads only the keys and flags, and
    it passes over at most ROWS_PASSED rows in all.
    """
    wanted = set(request.partitions) or _served_partitions(holdings, request)
    rows: list[SyncRow] = []
    cursor = request.start
    page_bytes = 0
    for _ in range(ROWS_PASSED // request.limit + 1):
        listed = index.scan_flags(cursor, request.stop, request.limit)
        candidates = [(key, flags) for key, _, flags in listed if holdings.locate(key) in wanted]
        for offset in range(0, len(candidates), _ROWS_AT_A_TIME):
            if offset and not index.has_time():
                return rows, candidates[offset][0]
            flags_by_key = dict(candidates[offset : offset + _ROWS_AT_A_TIME])
            for key, head in sorted(index.heads(list(flags_by_key)).items()):
                if len(rows) == request.limit or (rows and page_bytes >= request.max_bytes):
                    return rows, key
                row = _build_sync_row(
                    key, flags_by_key[key], head, index, request.max_bytes - page_bytes
                )
                page_bytes += len(key) + len(row.encoded) + sum(map(len, row.bodies.values()))
                page_bytes += _ROW_OVERHEAD_BYTES
                rows.append(row)
        if len(listed) < request.limit:
            return rows, None
        cursor = RowKey(listed[-1][0] + b"\0")
        if len(rows) == request.limit or not index.has_time():
            break
    return rows, cursor


def _build_sync_row(
    key: RowKey, flags: int, head: HeadRow | None, index: IndexReads, budget_bytes: int
) -> SyncRow:
    """Returns a row for a page, with its bodies until `budget_bytes` is used up. `head` is None if it is corrupt."""
    if head is None:
        return SyncRow(key, None, flags & TAG_BITS, b"", {})
    bodies: dict[BodyId, bytes] = {}
    for body, rowid in unpack_bodies(head.bodies).items():
        data = index.body(rowid) if budget_bytes > 0 else None
        if data is not None:
            bodies[body] = data
            budget_bytes -= len(data)
    return SyncRow(key, head.ballot.pack(), head.flags, head.state, bodies)
