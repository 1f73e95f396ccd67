"""The drive's side of anti-entropy: it reports its rows, installs states that it missed, and purges tombstones.

The messages are defined in register.anti_entropy.
"""

from collections import OrderedDict
from collections.abc import Callable
from functools import partial
from typing import TypeAlias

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
from cluster.register.holdings import TAG_SHIFT, DriveRole, Holdings
from cluster.register.keys import bucket_of, is_part
from cluster.register.messages import Done, Failed, Learn, Reply, ReplyTo, Withdraw
from cluster.register.partitions import key_space_of
from cluster.register.records import BOTTOM, BodyId

_PURGED_BUDGET = 16 << 20  # bytes for tracking purged rows; older purges share one batch number
_PURGE_BYTES = 200  # memory per tracked row, without its key
_ROWS_AT_A_TIME = 64
_UNDECIDED_SCAN = "undecided"
# One search for undecided rows makes so many reads of so many rows, which is about 1 MiB of the index.
_SEARCH_READS = 64
_SEARCHED_ROWS = 64


AntiEntropyRequest: TypeAlias = (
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
PageRequest: TypeAlias = Sync | ListHints | ListRows
NamesRows: TypeAlias = GetBallots | Purge | DropHints | DropUnneeded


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
        self._searched_for: int | None = None  # `undecided.left_out` when the last search began
        self._purged: OrderedDict[RowKey, int] = OrderedDict()  # row -> batch that purged it
        self._purged_bytes = 0
        self._last_other_purge = commits.durable  # no row outside `_purged` was deleted later

    def handle(self, request: AntiEntropyRequest, reply: ReplyTo) -> Withdraw | None:
        """Handles one message, and replies once the state that the reply reflects is durable."""
        refusal = self._refuse(request)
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
        holdings = self._acceptor.holdings
        if refusal := self._refuse(request):  # the layout has changed meanwhile
            reply(refusal)
            return None
        if isinstance(request, Sync):
            return self._sync(request, reply)
        if isinstance(request, ListHints):
            return self._rows.hints.show(request, holdings, reply, self._note_undecided)
        return self._pages.show(request, holdings, reply)

    def _refuse(self, request: AntiEntropyRequest) -> Reply | None:
        refusal = self._acceptor.check_epoch(request.epoch)
        holdings = self._acceptor.holdings
        if refusal is None and isinstance(request, GetBallots | Purge):
            votes = all(holdings.votes_on(named.row) for named in request.rows)
            return None if votes and holdings.votes else REBUILDING
        if refusal is None and isinstance(request, Sync) and not request.is_survey:
            served = _served_partitions(holdings, request)
            return None if served and served.issuperset(request.partitions) else REBUILDING
        return refusal

    def _report_holdings(self, request: ReadHoldings, reply: ReplyTo) -> None:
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
            totals = list((by_tag or {}).values())
            sizes = [sum(size for size, _ in totals)] if totals else []
            versions = sum(count for _, count in totals)
            sized = replace(report, reserved=[0] * len(sizes), sizes=sizes, versions=versions)
            reply(Failed(error) if error else sized)

        if request.sizes:
            self._reads.submit(lambda index: index.sizes_by_tag(), on_read)
        else:
            reply(report)

    def _change_drive(self, request: RaiseFloor | DropFences) -> None:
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
        dead = self._acceptor.control.dead
        listed = []
        # Half of the page for each kind, so that neither starves the other.
        half = 0 if request.only_corrupt else (request.limit + 1) // 2
        undecided = self._rows.undecided.due(request, half, trio.current_time())
        missing = self._rows.missing.first(request, request.limit - len(undecided))
        for missing_row in undecided + missing:
            if bucket_of(missing_row.row) in dead:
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
            if self._searched_for == left_out:
                return
            await self._commits.committed(self._commits.newest)  # the index must show these rows
        is_first = start == FIRST_ROW
        following: RowKey | None = start
        for _ in range(_SEARCH_READS):
            rows, flags, following = await self._reads.run_scan(partial(_find_unchosen, start))
            for row in rows:
                self._note_undecided(row, flags.get(row.row, 0))
            if following is None:
                break
            start = following
        if is_first:
            self._searched_for = left_out
        cursors.note(_UNDECIDED_SCAN, following)

    def _note_undecided(self, stored: RowAt, flags: int) -> None:
        """Queues a stored row without the chosen flag for a quorum read, unless the row has changed since."""
        row = stored.row
        ballot = stored.ballot
        undecided = self._rows.undecided
        holdings = self._acceptor.holdings
        place = holdings.find(row)
        is_needed = place is not None and place.role is not DriveRole.FORMER
        if place and is_needed and row not in undecided and self._is_current(row, ballot):
            undecided.add(row, ballot, trio.current_time())

    def _is_current(self, key: RowKey, ballot: Ballot) -> bool:
        """Returns whether a stored row is still undecided at `ballot`, taking cached changes into account."""
        row = self._rows.cache.get(key)
        if row is None or row.register is None:
            return row is None
        return row.register.ballot == ballot and not row.register.chosen

    # -- messages that name several rows

    def _for_rows(
        self,
        request: NamesRows,
        handle_row: Callable[[int, RowAt, Row], None],
        conclude: Callable[[], None],
        reply: ReplyTo,
    ) -> None:
        """Calls `handle_row` for each row of the request as it is read, and then `conclude`.

        If a row cannot be read or the request is refused, `reply` receives the error and `conclude` is not called. The
        rows are not kept in the cache, because background scans visit every row and would flush it.
        """
        left = len(request.rows)
        is_over = False

        def fail(answer: Reply) -> None:
            nonlocal is_over
            if not is_over:
                is_over = True
                reply(answer)

        def on_row(offset: int, row: Row) -> None:
            nonlocal left
            refusal = self._acceptor.check_epoch(
                request.epoch
            )  # the layout may have changed meanwhile
            if refusal is not None:
                fail(refusal)
                return
            handle_row(offset, request.rows[offset], row)
            left -= 1
            if not left and not is_over:
                conclude()

        if not left:
            conclude()
        for offset, named in enumerate(request.rows):
            self._rows.with_row(named.row, partial(on_row, offset), fail, keep=False)

    def _get_ballots(self, request: GetBallots, reply: ReplyTo) -> None:
        """Replies with the ballots of the requested rows, and records a row as missing if its ballot is too old."""
        ballots: list[Ballot | None] = [None] * len(request.rows)
        seq = 0

        def handle_row(offset: int, named: RowAt, row: Row) -> None:
            nonlocal seq
            seq = max(seq, row.seq)
            if row.register is not None:
                ballots[offset] = row.register.ballot
                if row.register.ballot < named.ballot:
                    self._rows.missing.add(named.row, named.ballot)

        def conclude() -> None:
            answer = HeldBallots(ballots, self._commits.durable)
            self._rows.reply_when_durable(seq, reply, answer)

        self._for_rows(request, handle_row, conclude, reply)

    def _change_rows(
        self, request: Purge | DropUnneeded, change: Callable[[RowAt, Row], None], reply: ReplyTo
    ) -> None:
        self._for_rows(
            request, lambda _, named, row: change(named, row), lambda: self._confirm(reply), reply
        )

    def _purge(self, named: RowAt, row: Row) -> None:
        """Deletes a row if it is still the given tombstone."""
        held = CORRUPT if row.register is None else row.register
        chosen = self._acceptor.learn(Learn(row=named.row, ballot=named.ballot), held)
        if chosen is not None:
            held = chosen.register
            self._rows.mark_chosen(named.row, row, chosen)
        if not self._acceptor.purge(named, held):
            return
        self._rows.delete(named.row, row)
        self._put_floor()
        if self._purged.pop(named.row, None) is None:
            self._purged_bytes += _PURGE_BYTES + len(named.row)
        self._purged[named.row] = self._commits.seq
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
        """Acts as if the open batch purged unknown tombstones, for which other drives have raised this floor (I9)."""
        self.forget_purges()
        self._last_other_purge = self._commits.seq
        if self._acceptor.raise_floor(floor):
            self._put_floor()

    def _put_floor(self) -> None:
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
        known: list[RowKey] = []

        def handle_row(_: int, named: RowAt, row: Row) -> None:
            if row.register is not None and row.register.ballot <= named.ballot:
                known.append(named.row)

        self._for_rows(
            request, handle_row, lambda: self._rows.hints.drop(request, known, reply), reply
        )

    # -- whole states

    def _install(self, request: Install, reply: ReplyTo, row: Row) -> None:
        held = CORRUPT if row.register is None else row.register
        changed_at = max(row.seq, self._purged.get(request.row, self._last_other_purge))
        decision = self._acceptor.install(
            request, held, self._rows.bodies.list_intact(row), changed=changed_at > request.version
        )
        if request.is_corrupt and (row.register is None or isinstance(decision, Done)):
            if row.register == BOTTOM:
                self._rows.write_corrupt(request.row, row)
            self._rows.reply_when_durable(row.seq, reply, Done())
        elif isinstance(decision, WriteRow):
            self._rows.write(request.row, row, decision)
            if request.lost:
                self._rows.missing.add(request.row, None)
            self._rows.reply_when_durable(row.seq, reply, Done())
        elif isinstance(decision, MarkChosen):
            self._rows.mark_chosen(request.row, row, decision)
            self._rows.chosen_flags.write()
            self._rows.reply_when_durable(row.flag_seq, reply, Done())
        else:
            if row.register is not None and row.register.chosen:
                self._rows.undecided.drop(request.row)
            self._rows.reply_when_durable(row.seq, reply, decision)

    def _sync(self, request: Sync, reply: ReplyTo) -> Withdraw:
        holdings = self._acceptor.holdings

        def on_read(result: tuple[list[SyncRow], RowKey | None] | None, error: str) -> None:
            if result is None:
                reply(Failed(error))
                return
            rows, following = result
            if following == request.start:
                reply(ROW_DAMAGED)
                return
            for row in rows:
                if row.ballot is None:
                    self._rows.missing.add(row.row, None)
            control = self._acceptor.control
            fences = control.fences.items() if request.fences else []
            dead = control.dead
            is_swept = self._deleted_buckets.is_swept
            reply(
                SyncPage(
                    rows,
                    following,
                    control.gc_floor,
                    control.ceiling_ms,
                    [
                        BucketFence(bucket, epoch, bucket in dead, is_swept(bucket))
                        for bucket, epoch in fences
                    ],
                )
            )

        return self._reads.submit_scan(partial(_read_known, request, holdings), on_read)


def _find_unchosen(
    start: RowKey, index: IndexReads
) -> tuple[list[RowAt], dict[RowKey, int], RowKey | None]:
    rows, following = index.find_unchosen(start, _SEARCHED_ROWS)
    return rows, index.flags_of([unchosen.row for unchosen in rows]), following


def _served_partitions(holdings: Holdings, request: Sync) -> set[int]:
    """Returns the partitions of the requested key space whose rows the drive can supply."""
    places = holdings.of_key_space(key_space_of(request.start))
    return {place.partition for place in places if request.is_survey or not place.is_copying}


def _read_known(
    request: Sync, holdings: Holdings, index: IndexReads
) -> tuple[list[SyncRow], RowKey | None]:
    """Reads a page that ends before the first lost range (I36). A survey gets whatever is left."""
    lost = None if request.is_survey else index.losses.find_first(request.start, request.stop)
    if lost is None:
        return _read_page(request, holdings, index)
    rows, following = _read_page(replace(request, stop=lost), holdings, index)
    return rows, following or lost


def _read_page(
    request: Sync, holdings: Holdings, index: IndexReads
) -> tuple[list[SyncRow], RowKey | None]:
    """Reads rows with their bodies until the page is full. The first row is included whatever its size.

    Of the rows of other partitions, it reads only the keys and flags.
    """
    wanted = set(request.partitions) or _served_partitions(holdings, request)
    rows: list[SyncRow] = []
    cursor = request.start
    size = 0
    for _ in range(ROWS_PASSED // request.limit + 1):
        listed = index.scan_flags(cursor, request.stop, request.limit)
        flagged = [(key, flags) for key, _, flags in listed if holdings.locate(key) in wanted]
        for offset in range(0, len(flagged), _ROWS_AT_A_TIME):
            if offset and not index.has_time():
                return rows, flagged[offset][0]
            flags_by_key = dict(flagged[offset : offset + _ROWS_AT_A_TIME])
            for key, head in sorted(index.heads(list(flags_by_key)).items()):
                if len(rows) == request.limit or (rows and size >= request.max_bytes):
                    return rows, key
                row = _sync_row(key, flags_by_key[key], head, index, request.max_bytes - size)
                size += len(key) + len(row.encoded) + sum(map(len, row.bodies.values())) + 64
                rows.append(row)
        if len(listed) < request.limit:
            return rows, None
        cursor = RowKey(listed[-1][0] + b"\0")
        if len(rows) == request.limit or not index.has_time():
            break
    return rows, cursor


def _sync_row(
    key: RowKey, flags: int, head: HeadRow | None, index: IndexReads, budget_bytes: int
) -> SyncRow:
    if head is None:
        return SyncRow(key, None, flags >> TAG_SHIFT << TAG_SHIFT, b"", {})
    bodies: dict[BodyId, bytes] = {}
    for body, rowid in unpack_bodies(head.bodies).items():
        data = index.body(rowid) if budget_bytes > 0 else None
        if data is not None:
            bodies[body] = data
            budget_bytes -= len(data)
    return SyncRow(key, head.ballot.pack(), head.flags, head.state, bodies)
