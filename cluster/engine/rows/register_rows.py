"""The rows of a drive's registers, which are read through a cache and written by group commit.

Changing a row also updates everything that depends on it: its bodies, the table of open uploads, its hint, and the
garbage entries for data that is no longer referenced.
"""

from collections.abc import Callable, Sequence
from functools import partial

import trio
from msgspec.structs import replace

from cluster.base.clock import BALLOT_ZERO
from cluster.base.ids import RowKey
from cluster.drives.drive import DriveError
from cluster.engine.index.group_commit import GroupCommit
from cluster.engine.index.group_read import FoundHeads, GroupRead
from cluster.engine.index.row_cache import Row, RowCache, decode_row
from cluster.engine.index.rows import HeadRow, pack_bodies, unpack_bodies
from cluster.engine.rows.bodies import RowBodies
from cluster.engine.rows.chosen_flags import ChosenFlags
from cluster.engine.rows.drive_clock import DriveClock
from cluster.engine.rows.known_gaps import KnownGaps
from cluster.engine.rows.outdated_rows import OutdatedRows
from cluster.engine.rows.queues.hints import HintedHandoff
from cluster.engine.rows.queues.missing_rows import KnownMissingRows
from cluster.engine.rows.queues.outbox import Outbox
from cluster.engine.rows.queues.reference_checks import ReferenceChecks
from cluster.engine.rows.queues.undecided_rows import UndecidedRows
from cluster.engine.rows.superseded import SupersededData
from cluster.engine.rows.unreferenced import UnreferencedShards
from cluster.register.acceptor import Acceptor, MarkChosen, WriteRow
from cluster.register.anti_entropy import RowAt
from cluster.register.changes import DropChanges
from cluster.register.counts import count_register
from cluster.register.holdings import DriveRole
from cluster.register.keys import AFTER_SYSTEM, is_object, is_part, owner_row
from cluster.register.messages import (
    CHANGES,
    CHOSEN,
    GONE,
    KEEPS_VERSIONS,
    LIVE,
    WITHDRAWN,
    Failed,
    Reply,
    ReplyTo,
    Withdraw,
    ignore_reply,
)
from cluster.register.records import BOTTOM, KeyState, Register, encode_state
from cluster.register.shared import is_shared

NOT_DURABLE = Failed("the drive failed before the write was durable")


class RegisterRows:
    """Reads rows and applies the acceptor's decisions to them."""

    def __init__(
        self,
        acceptor: Acceptor,
        commits: GroupCommit,
        reads: GroupRead,
        *,
        cache_bytes: int,
        last_body: int,
        has_changes: bool,
        clock: DriveClock,
        grace_ms: int,
        on_write: Callable[[RowKey], None],
        on_activity: Callable[[], None],
    ) -> None:
        """`on_write` is called for each row that is written, before any read can observe the change.

        `last_body` is the highest rowid that the body table has used, and `has_changes` says whether the stored outbox
        has rows. Garbage is kept for `grace_ms`. `on_activity` is called when the node's background tasks may have new
        work, which is after each commit and for each missing row.
        """
        self._acceptor = acceptor
        self._commits = commits
        self._reads = reads
        self.clock = clock
        self._on_write = on_write
        self.on_activity = on_activity
        self.cache = RowCache(cache_bytes)
        self._waiting: dict[RowKey, list[tuple[Callable[[Row], None], ReplyTo]]] = {}
        self._not_kept: set[RowKey] = set()  # rows being read that are to be evicted after use
        self._gaps = KnownGaps(commits, reads)
        self.ceiling_seq = 0  # the batch that makes the acceptor's ceiling durable
        self.on_bad_body: Callable[[], None] = lambda: None
        self.on_corrupt: Callable[[], None] = lambda: None  # any row has failed its checksum
        self.missing = KnownMissingRows(on_activity)
        self.undecided = UndecidedRows()
        self.outbox = Outbox(acceptor, commits, reads, is_empty=not has_changes)
        self.hints = HintedHandoff(commits, reads)
        self.outdated = OutdatedRows(acceptor, commits, reads)
        self.chosen_flags = ChosenFlags(commits)
        self.deletions = 0  # writes that may have left a tombstone, or the parts of a closed upload
        self.bodies = RowBodies(commits, reads, self.cache, last=last_body)
        self.reference_checks = ReferenceChecks(
            acceptor, commits, reads, clock=clock, grace_ms=grace_ms
        )
        self.unreferenced = UnreferencedShards(
            acceptor, commits, reads, self.reference_checks, clock
        )
        self.superseded = SupersededData(
            commits,
            reads,
            self.reference_checks,
            clock=clock,
            grace_ms=grace_ms,
            on_deleted=self.on_deleted,
            read_body=self.bodies.read,
        )
        commits.on_durable = self._on_committed
        reads.set_head_receiver(self._on_read)

    def _on_committed(self) -> None:
        self._trim()
        self.on_activity()

    # -- reading

    def with_row(
        self,
        key: RowKey,
        then: Callable[[Row], None],
        reply: ReplyTo,
        *,
        with_body: bool = False,
        keep: bool = True,
    ) -> None:
        """Calls `then` with the row, immediately if no read is needed. If the read fails, `reply` receives the error.

        `with_body` prefetches the row's inline body in the same read. If `keep` is false, a row that was not already
        cached is evicted after use, unless it was modified.
        """
        row = self.cache.get(key)
        if row is not None:
            then(row)
        elif key in self._waiting:
            self._waiting[key].append((then, reply))
        elif key in self._gaps:  # the row is known not to exist
            row = Row(BOTTOM, {}, 0, 0)
            self.cache.put(key, row)
            then(row)
            if not keep:
                self.cache.evict(key, self._commits.durable)
            self._trim()
        else:
            self._waiting[key] = [(then, reply)]
            if not keep:
                self._not_kept.add(key)
            self._reads.read_head(key, with_body=with_body)

    def withdraw(self, key: RowKey, then: Callable[[Row], None]) -> None:
        """Withdraws the call of `with_row` that passed `then`, whose `reply` then receives an error.

        It does nothing if the read has begun, or if another call waits for the same row.
        """
        waiting = self._waiting.get(key, ())
        if len(waiting) != 1:
            return
        waiter, reply = waiting[0]
        if waiter is then and self._reads.withdraw_head(key):
            del self._waiting[key]
            self._not_kept.discard(key)
            reply(Failed(WITHDRAWN))

    async def visit(self, keys: Sequence[RowKey], then: Callable[[RowKey, Row], None]) -> None:
        """Calls `then` for each of these rows, without keeping them in the cache. Raises DriveError."""
        unvisited = set(keys)
        is_done = trio.Event()
        errors: list[Reply] = []

        def on_row(key: RowKey, row: Row) -> None:
            then(key, row)
            unvisited.discard(key)
            if not unvisited:
                is_done.set()

        def fail(error: Reply) -> None:
            errors.append(error)
            is_done.set()

        for key in keys:
            self.with_row(key, partial(on_row, key), fail, keep=False)
        if keys:
            await is_done.wait()
        if errors:
            raise DriveError("the index cannot be read")

    def _on_read(self, heads: FoundHeads, wanted: list[RowKey], error: str) -> None:
        """Caches the `wanted` rows after a batched read, and passes each to the calls of `with_row` that wait for it.

        A row that has entered the cache during the read is newer than the stored one, and is used instead.
        """
        rows = heads.rows
        for key in wanted:
            waiting = self._waiting.pop(key, [])
            is_kept = key not in self._not_kept
            self._not_kept.discard(key)
            if error:
                for _, reply in waiting:
                    reply(Failed(error))
                continue
            row = self.cache.get(key)
            if row is None and key in heads.lost:
                # The key is in a lost range. It counts as corrupt until the whole range is refilled, so the row is
                # neither kept in the cache nor queued for repair.
                row = decode_row(None, {})
                is_kept = False
                self.cache.put(key, row)
            elif row is None:
                if key in rows:
                    row = decode_row(rows[key], heads.bodies, heads.flags.get(key, 0))
                else:
                    row = Row(BOTTOM, {}, 0, 0)
                self.cache.put(key, row)
                if row.register is None:
                    self.on_corrupt()
                    is_kept = False  # the fault may pass
                    self._acceptor.corrupt_bound(key)
                    self.missing.add(key, None)
            for then, _ in waiting:  # an earlier waiter may have evicted or replaced the row
                then(self.cache.get_or_put_back(key, row))
            if not is_kept:  # not earlier, because all waiters must modify the same cached row
                self.cache.evict(key, self._commits.durable)
        if not error and len(rows) < len(wanted):
            # A key was absent. Knowing the gap around it may save the reads of further new keys.
            self._gaps.find_gap(next(key for key in wanted if key not in rows))
        self._trim()

    def read_again(self, key: RowKey) -> None:
        """Rereads a row that appears to be corrupt in the index, and records it as missing if it is."""
        row = self.cache.get(key)
        if row is not None and max(row.seq, row.flag_seq) <= self._commits.durable:
            self.cache.drop(key)
        self.with_row(key, lambda _: None, lambda _: None)

    def note_bad_body(self, key: RowKey, rowid: int) -> None:
        """Queues a row for repair because its body at `rowid` is corrupt. That body is kept until it is replaced."""

        def note(row: Row) -> None:
            if row.register is not None and rowid in row.body_rowids.values():
                self.on_corrupt()
                self.on_bad_body()
                self.bodies.mark_corrupt(rowid)
                self.missing.add(key, None)

        self.with_row(key, note, lambda _: None)

    def note_restored(self) -> None:
        """Takes note that lost rows are back in the index, without having passed through the cache."""
        self.drop_caches()
        self.outbox.note_write()

    def drop_caches(self) -> None:
        """Clears the known gaps and evicts all durable rows."""
        self.cache.clear(self._commits.durable)
        self._gaps.clear()

    def _trim(self) -> None:
        """Shrinks the cache to its budget, and writes the chosen flags if one of them keeps a row in the cache."""
        if not self.cache.trim(self._commits.durable):
            self.chosen_flags.write()

    def reply_when_durable(self, seq: int, reply: ReplyTo, answer: Reply) -> None:
        """Sends `answer` once batch `seq` is durable.

        A drive that has failed always replies with an error, even about rows that are durable.
        """
        if self._commits.failed:
            reply(NOT_DURABLE)
        elif seq <= self._commits.durable:
            reply(answer)
        else:
            self._commits.when_durable(seq, lambda ok: reply(answer if ok else NOT_DURABLE))

    def with_stored_flags(self, read: Callable[[], Withdraw | None], reply: ReplyTo) -> Withdraw:
        """Calls `read` once all states accepted so far, and their chosen flags, are in the index.

        `reply` receives an error instead if the commit fails. The returned function withdraws the request, also after
        `read` has started a read that can be withdrawn.
        """
        is_wanted = True
        withdraw_read: Withdraw | None = None

        def on_durable(is_durable: bool) -> None:
            nonlocal withdraw_read
            if is_durable and is_wanted:
                withdraw_read = read()
            else:
                reply(Failed(WITHDRAWN) if is_durable else NOT_DURABLE)

        def withdraw() -> None:
            nonlocal is_wanted
            is_wanted = False
            if withdraw_read is not None:
                withdraw_read()

        self.chosen_flags.write()
        self._commits.when_durable(self._commits.newest, on_durable)
        return withdraw

    # -- changing

    def write(self, key: RowKey, row: Row, write: WriteRow) -> None:
        """Adds an accepted state to the open batch, and sets `row.seq` to the number of that batch."""
        self._on_write(key)
        batch = self._commits.batch
        old = row.register.state if row.register is not None else BOTTOM.state
        register = write.register
        state = register.state
        row.tag = self._acceptor.holdings.tag_of(write.holding.partition)
        self.bodies.write(row, old, write)
        # If the drive missed intermediate states, only the op ring records the data that they removed.
        row.has_gap |= write.missed
        if write.names_data or state.uploads or old.uploads:
            self._write_dependents(key, row, old, write)
        if is_shared(key):
            self.reference_checks.on_shared_write(key, old, state)
        # The write may leave a tombstone, or the parts of a closed upload, which a scan has to remove.
        if not state.versions or old.uploads:
            self.deletions += 1
        row.register = register
        row.seq = self._commits.seq
        if row.has_old_lists and register.chosen:
            self.bodies.drop_old_lists(row, state)
        encoded = write.encoded
        batch.heads[key] = _head_row(key, register, encoded, row)
        if old.versions:
            batch.replaced[key] = state
        # A chosen flag that is still to be written belongs to the old state.
        batch.chosen.discard(key)
        self.chosen_flags.drop(key)
        self.chosen_flags.write_if_due()
        self._gaps.add_row(key)
        if write.ceiling_ms is not None:
            self.put_ceiling(write.ceiling_ms)
        if state.changes:
            self.outbox.note_write()
        if register.chosen:
            self._on_chosen_write(key, row, write)
        else:
            self.undecided.add(key, register.ballot, trio.current_time(), is_new=True)
        self.missing.drop_up_to(key, register.ballot)
        self.cache.put_again(key, row, len(encoded) + sum(map(len, row.body_data.values())))
        self._commits.schedule()

    def _on_chosen_write(self, key: RowKey, row: Row, write: WriteRow) -> None:
        """Does the work of a LEARN for a state that is already known to be chosen when it is written."""
        register = write.register
        self.outbox.note_chosen(key, register)
        if write.missed:
            # The drive may also have missed the states that closed these uploads.
            row.closed_uploads += tuple(done.upload_id for done in register.state.done)
        self.superseded.discard_replaced(key, row, register)
        self.unreferenced.note_chosen(key, register.state)
        self.undecided.drop(key)

    def write_corrupt(self, key: RowKey, row: Row, *, has_changes: bool = False) -> None:
        """Adds a row that fails its checksum to the open batch, in the place of one whose state is unknown.

        With `has_changes`, it appears in the outbox, whose readers then get its changes from a quorum (I24).
        """
        self._on_write(key)
        holdings = self._acceptor.holdings
        row.register = None
        row.seq = self._commits.seq
        row.tag = holdings.tag_of(holdings.locate(key))
        flags = CHOSEN | LIVE | row.tag
        if has_changes:
            flags |= CHANGES
        self._commits.batch.heads[key] = HeadRow(key, BALLOT_ZERO, flags, b"", b"", is_corrupt=True)
        self._gaps.add_row(key)
        self._acceptor.corrupt_bound(key)
        self.missing.add(key, None)
        self.cache.put_again(key, row, 0)
        self._commits.schedule()

    def _write_dependents(self, key: RowKey, row: Row, old: KeyState, write: WriteRow) -> None:
        """Updates the other tables for a row whose old or new state references shards or open uploads."""
        batch = self._commits.batch
        register = write.register
        self.reference_checks.on_write(key, row.register, write)
        row.superseded += write.superseded
        if is_part(key):
            self.unreferenced.note_part(key, old)
            self.unreferenced.note_part(key, register.state)
        elif row.register is not None and not row.register.chosen:
            self.unreferenced.note_replaced(old, register.state)
        if is_object(key):
            self._update_uploads(key, row, old, register.state)
        if write.brings_outdated:
            self.outdated.note_arrival()
        if write.left_out:
            # These hints become durable with the state, because the writer may die before it sends its own (I37).
            self.hints.put(key, write.left_out)
        # These are the parts whose shards the drive may lack.
        for part in write.repair:
            batch.repair_if_absent[part.data_id, write.holding.position] = owner_row(key)
            if write.holding.role is DriveRole.LEARNER:
                batch.moving.add((part.data_id, write.holding.position))

    def put_ceiling(self, ceiling_ms: int) -> None:
        """Adds the acceptor's new ceiling, the upper bound on the ballots that it has promised, to the open batch."""
        self._commits.batch.ctl["ceiling_ms"] = b"%d" % ceiling_ms
        self.ceiling_seq = self._commits.seq
        self.clock.follow_ceiling()

    def _update_uploads(self, key: RowKey, row: Row, old: KeyState, new: KeyState) -> None:
        """Notes in `row` which uploads the new state closes, and updates the table of the keys with open uploads."""
        if old.uploads == new.uploads:
            return
        still_open = {upload.upload_id for upload in new.uploads}
        row.closed_uploads += tuple(
            upload.upload_id for upload in old.uploads if upload.upload_id not in still_open
        )
        if bool(old.uploads) != bool(new.uploads):
            self._commits.batch.uploads[key] = bool(new.uploads)

    def mark_chosen(self, key: RowKey, row: Row, decision: MarkChosen) -> None:
        """Sets a row's chosen flag, and discards what the chosen state replaced."""
        batch = self._commits.batch
        register = decision.register
        row.register = register
        head = batch.heads.get(key)
        if row.has_old_lists and self.bodies.drop_old_lists(row, register.state):
            # The row has fewer bodies now, so all of it is written again.
            batch.heads[key] = _head_row(key, register, encode_state(register.state), row)
            row.flag_seq = self._commits.seq
            self._commits.schedule()
        elif head is not None:  # the row is still in the open batch, so the flag costs nothing
            batch.heads[key] = replace(head, flags=head.flags | CHOSEN)
            row.flag_seq = self._commits.seq
        else:
            self.chosen_flags.add(key, row)
            if key < AFTER_SYSTEM:
                # After a crash, a row without the flag is unreadable without an accept quorum. Every start needs these.
                self.chosen_flags.write()
        self.missing.drop_up_to(key, register.ballot)
        self.undecided.drop(key)
        self.superseded.discard_replaced(key, row, register)
        self.unreferenced.note_chosen(key, register.state)
        self.outbox.note_chosen(key, register)

    def drop_changes(self, message: DropChanges) -> None:
        """Removes changes that the change feed has collected from their rows, which keep their ballots.

        Nothing waits for this write.
        """
        for named in message.rows:
            row = self.cache.get(named.row)
            if row is not None:
                self._drop_changes(message, named, row)
            else:
                self.with_row(named.row, partial(self._drop_changes, message, named), ignore_reply)

    def _drop_changes(self, message: DropChanges, named: RowAt, row: Row) -> None:
        """Does the work of `drop_changes` for one row. The write joins the next commit that is made anyway."""
        held = row.register
        key = named.row
        batch = self._commits.batch
        if held is None:
            return
        dropped = message.apply(named, held.state)
        if dropped is None:
            return
        state, encoded = dropped
        register = Register(held.ballot, state, held.chosen)
        row.register = register
        row.flag_seq = self._commits.seq
        if key in batch.heads:
            batch.heads[key] = _head_row(key, register, encoded, row)
        else:  # updating the stored row in place is cheaper than replacing it
            bodies = pack_bodies(row.body_rowids.items())
            batch.states[key] = HeadRow(
                key, held.ballot, _flags_of(register) | row.tag, encoded, bodies
            )
        self.chosen_flags.drop(key)
        if not batch.has_deferred:
            self._commits.defer()

    def delete(self, key: RowKey, row: Row) -> None:
        """Deletes a row and its bodies in the open batch."""
        self._commits.batch.delete_head(key)
        self.bodies.drop_all(row)
        self.on_deleted(key)
        self._commits.schedule()

    def delete_stored(self, head: HeadRow) -> None:
        """Like `delete`, for a row that was read from the index, and that no request can change any more."""
        self._commits.batch.delete_head(head.row)
        self._commits.batch.drop_bodies.update(unpack_bodies(head.bodies).values())
        self.on_deleted(head.row)
        self._commits.schedule()

    def update_tag(self, key: RowKey, row: Row) -> None:
        """Writes a row again if it was tagged before a split. A corrupt row is tagged by its repair."""
        if row.tag != self._find_tag(key):
            self.write_again(key, row)

    def _find_tag(self, key: RowKey) -> int:
        """Returns the tag that names the row's partition under the current layout."""
        holdings = self._acceptor.holdings
        return holdings.tag_of(holdings.locate(key))

    def write_again(self, key: RowKey, row: Row) -> None:
        """Adds a row to the open batch as it is, but with a current tag, unless it is corrupt or empty."""
        register = row.register
        batch = self._commits.batch
        if register is None or register.ballot == BALLOT_ZERO:
            return
        row.tag = self._find_tag(key)
        row.flag_seq = self._commits.seq
        batch.heads[key] = _head_row(key, register, encode_state(register.state), row)
        batch.chosen.discard(key)
        self.chosen_flags.drop(key)
        self._commits.schedule()

    def forget_departed(self) -> None:
        """Drops the missing and undecided rows of the partitions that have left the drive, or are leaving it."""
        holdings = self._acceptor.holdings

        def is_needed(key: RowKey) -> bool:
            holding = holdings.find(key)
            return holding is not None and holding.role is not DriveRole.FORMER

        self.missing.keep_only(is_needed)
        self.undecided.keep_only(is_needed)

    def on_deleted(self, key: RowKey) -> None:
        """Updates the cache and the in-memory queues for a row that the open batch deletes."""
        self.missing.drop(key)
        self.undecided.drop(key)
        self.chosen_flags.drop(key)
        # Cache the empty state until the deletion is durable, or a read would find the old row in the index.
        self.cache.put(key, Row(BOTTOM, {}, self._commits.seq, 0))


def _head_row(key: RowKey, register: Register, encoded: bytes, row: Row) -> HeadRow:
    """Returns a register in the form in which the index stores it. `encoded` is its encoded state."""
    bodies = pack_bodies(row.body_rowids.items()) if row.body_rowids else b""
    counts = count_register(key, register.state)
    return HeadRow(key, register.ballot, _flags_of(register) | row.tag, encoded, bodies, counts)


def _flags_of(register: Register) -> int:
    """Returns the flags by which the index selects rows without decoding their states.

    LIVE means that the newest version is an object, and GONE that the state is a tombstone. CHANGES means that it
    holds changes for the change feed, and KEEPS_VERSIONS that it holds something only for snapshots.
    """
    state = register.state
    if state.versions:
        flags = 0 if state.versions[0].delete_marker else LIVE
    else:
        flags = GONE if state.is_tombstone else 0
    if register.chosen:
        flags |= CHOSEN
    if state.changes:
        flags |= CHANGES
    if state.generation and state.serves_snapshots:
        flags |= KEEPS_VERSIONS
    return flags
