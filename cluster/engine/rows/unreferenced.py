"""Finds the shards of a drive to which none of its rows refers, and gives each of them a reference check.

The drive remembers each new shard until a chosen state refers to it, and examines those that remain after a few
seconds. That memory does not survive a restart, so the drive also passes over all its shards after it was opened. It
does so again when it gains a vote, because it may have kept shards of objects that were deleted in its absence.

Nothing is decided here. A check makes the status count the shard, and leads to its removal only as I7 allows.
"""

from collections import deque
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import NamedTuple

import msgspec
import trio

from cluster.base.clock import Ballot
from cluster.base.ids import NO_DATA_ID, DataId, PartitionId, RowKey, data_id_hlc
from cluster.engine.index.group_commit import GroupCommit
from cluster.engine.index.group_read import GroupRead
from cluster.engine.index.rows import HeadRow, IndexReads, unpack_bodies
from cluster.engine.rows.drive_clock import DriveClock
from cluster.engine.rows.queues.reference_checks import ReferenceChecks
from cluster.register.acceptor import Acceptor
from cluster.register.holdings import DriveRole
from cluster.register.keys import (
    MAX_PART_NUMBER,
    bucket_of,
    is_part,
    overflows_of,
    part_row,
    part_upload,
    spills_from,
)
from cluster.register.messages import CHOSEN
from cluster.register.mutations import find_upload, record_data
from cluster.register.records import BodyId, KeyState, decode_state, named_parts

_COMMIT_SECONDS = 5.0  # a record usually follows its shards within this time
_MAX_NEW = 8192  # bodies that are remembered; a pass over all shards finds the others
_PAGE_BODIES = 64
# A step of a pass ends after this many pages or seconds, and is followed by a pause of ten times its duration.
_STEP_PAGES = 32
_STEP_SECONDS = 0.25
_PAUSE_FACTOR = 10
_SPILLS_READ = 64  # spill registers read per key for one page of bodies
_OVERFLOWS_READ = 32  # a body that is in none of these gets a reference check, which reads all
_LAST_MS = (1 << 48) - 1  # the latest time that a data id can have
_SOON_MS = 60_000  # a version is usually committed within this time of its data


class _NewBody(NamedTuple):
    due: float  # the Trio time at which it is examined
    part_row: RowKey | None  # the part's register, if that has referred to it


class _Range(NamedTuple):
    """The data ids in (after, last]."""

    after: DataId
    last: DataId


class UnreferencedShards:
    """The search of one drive. Call `step` periodically while it `has_work`."""

    def __init__(
        self,
        acceptor: Acceptor,
        commits: GroupCommit,
        reads: GroupRead,
        checks: ReferenceChecks,
        clock: DriveClock,
    ) -> None:
        self._acceptor = acceptor
        self._commits = commits
        self._reads = reads
        self._checks = checks
        self._clock = clock
        self._new: dict[DataId, _NewBody] = {}  # oldest first
        self._voted = self._list_votes()
        self._needs_pass = True
        self._pass: deque[_Range] = deque()  # what is left of the current one
        self._paused_until = 0.0

    def note_stored(self, data_id: DataId) -> None:
        """Remembers the body of a shard that was just stored."""
        if data_id not in self._new:
            self._remember(data_id, None)

    def note_part(self, row: RowKey, state: KeyState) -> None:
        """Remembers the data that the register of a part refers to, so that it is examined soon.

        That reference does not keep the data alive, because the upload may have ended.
        """
        for data_id in sorted(record_data(state)):
            self._remember(data_id, row)

    def note_replaced(self, unchosen: KeyState, state: KeyState) -> None:
        """Remembers the data that `state` drops from a state that was not known to be chosen."""
        for data_id in sorted(record_data(unchosen) - record_data(state)):
            self.note_stored(data_id)

    def note_chosen(self, row: RowKey, state: KeyState) -> None:
        """Forgets the bodies of the newest version of a key, which become garbage in the usual way."""
        if self._new and state.versions and not is_part(row):
            for part in state.versions[0].parts:
                self._new.pop(part.data_id, None)

    def note_layout(self) -> None:
        """Schedules a pass if the drive's new layout gives it another vote."""
        voted = self._list_votes()
        self._needs_pass |= not voted <= self._voted
        self._voted = voted

    def _list_votes(self) -> set[tuple[PartitionId, int]]:
        """Returns the partitions in which the drive votes, each with the epoch since which it has held them."""
        held = self._acceptor.holdings.held.values()
        return {
            (holding.partition, holding.since)
            for holding in held
            if holding.role is DriveRole.VOTER
        }

    def _remember(self, data_id: DataId, row: RowKey | None) -> None:
        """Queues a body to be examined in a few seconds, or requests a pass over all shards if the queue is full.

        `row` is the register of the part that has referred to the body, if there is one.
        """
        self._new.pop(data_id, None)
        if len(self._new) < _MAX_NEW:
            self._new[data_id] = _NewBody(trio.current_time() + _COMMIT_SECONDS, row)
        else:
            self._needs_pass = True

    @property
    def has_work(self) -> bool:
        """Whether bodies wait to be examined, or a pass is needed or running."""
        return bool(self._new or self._needs_pass or self._pass)

    async def step(self) -> None:
        """Examines the new bodies that are due, and continues the pass, if there is one. Raises DriveError."""
        now = trio.current_time()
        if self._needs_pass or self._list_due(now):
            await self._commits.committed(self._commits.newest)  # the index must show these shards
        while due := self._list_due(now):
            await self._examine(due)
        if self._needs_pass and not self._pass:
            self._begin_pass()
        if self._pass and now >= self._paused_until:
            await self._continue_pass()

    def _list_due(self, now: float) -> dict[DataId, _NewBody]:
        """Returns a page of the new bodies whose records should have arrived by `now`, oldest first."""
        due = {}
        for data_id, body in islice(self._new.items(), _PAGE_BODIES):
            if body.due > now:
                break
            due[data_id] = body
        return due

    async def _examine(self, due: Mapping[DataId, _NewBody]) -> None:
        """Takes these bodies out of the queue, and adds a reference check for each to which no row refers."""
        part_rows = {data_id: body.part_row for data_id, body in due.items() if body.part_row}
        find = partial(_find_among, list(due), part_rows)
        unreferenced = await self._reads.run_scan(find)
        for data_id, body in due.items():
            if self._new.get(data_id) is not body:
                continue  # a row has changed during the read
            del self._new[data_id]
            if data_id in unreferenced:
                upload = None if body.part_row is None else part_upload(body.part_row)
                self._checks.add_unreferenced(data_id, unreferenced[data_id], upload)

    def _begin_pass(self) -> None:
        """Plans a pass over all shards. The recent ones come first, as they include nearly all that a crash leaves."""
        self._needs_pass = False
        old = _first_id_at(self._checks.old_before_ms)
        newest = _first_id_at(self._clock.hybrid_ms() + _SOON_MS)
        self._pass += [_Range(old, newest), _Range(NO_DATA_ID, old)]

    async def _continue_pass(self) -> None:
        """Searches the next pages of the pass for a limited time, and sets the pause that follows."""
        begun = trio.current_time()
        for _ in range(_STEP_PAGES):
            after, last = self._pass[0]
            end = await self._reads.run_scan(partial(_find_page_end, after, last))
            await self._search(after, end)
            if end == last:
                self._pass.popleft()
            else:
                self._pass[0] = _Range(end, last)
            if not self._pass or trio.current_time() > begun + _STEP_SECONDS:
                break
        ended = trio.current_time()
        self._paused_until = ended + _PAUSE_FACTOR * (ended - begun)

    async def search_old(self, after: DataId, last: DataId) -> None:
        """Examines those bodies in (after, last] that are too old to get their first reference. Raises DriveError.

        The scrubber calls it for all shards, which finds those whose rows were lost with a part of the index.
        """
        await self._search(after, min(last, _first_id_at(self._checks.old_before_ms)))

    async def _search(self, after: DataId, last: DataId) -> None:
        """Adds a reference check for each unreferenced body in (after, last] that is not waiting for its record."""
        find = partial(_find_between, after, last)
        for data_id, owner in (await self._reads.run_scan(find)).items():
            if data_id not in self._new:
                self._checks.add_unreferenced(data_id, owner, None)


def _first_id_at(hybrid_ms: int) -> DataId:
    """Returns the smallest data id that can be created at a hybrid time. An id begins with its time of creation."""
    return DataId(min(hybrid_ms, _LAST_MS).to_bytes(6, "big") + bytes(10))


def _find_page_end(after: DataId, last: DataId, index: IndexReads) -> DataId:
    """Returns the data id at which the page of bodies after `after` ends, which is at most `last`."""
    shards = index.shards_after(after, _PAGE_BODIES)
    return last if len(shards) < _PAGE_BODIES else min(last, shards[-1].data_id)


def _find_between(after: DataId, last: DataId, index: IndexReads) -> dict[DataId, RowKey]:
    """Returns the unreferenced bodies in (after, last] that have no check yet, each with the row of its key."""
    return _find_unreferenced(index.unchecked_bodies(after, last), {}, index)


def _find_among(
    bodies: Iterable[DataId],
    part_rows: Mapping[DataId, RowKey],
    index: IndexReads,
) -> dict[DataId, RowKey]:
    """Like `_find_between`, for the given bodies. `part_rows` has the register of each that is known to be a part."""
    owners: dict[DataId, RowKey] = {}
    for data_id in bodies:
        just_before = DataId(data_id[:-1])  # a prefix sorts before the id itself
        owner = index.unchecked_bodies(just_before, data_id).get(data_id)
        if owner:
            owners[data_id] = owner
    return _find_unreferenced(owners, part_rows, index)


def _find_unreferenced(
    owners: Mapping[DataId, RowKey],
    part_rows: Mapping[DataId, RowKey],
    index: IndexReads,
) -> dict[DataId, RowKey]:
    """Returns those of the bodies in `owners` that no chosen local row references.

    The number of rows that are read for one key is limited. A reference that this misses merely causes a quorum read.
    """
    by_owner: dict[RowKey, set[DataId]] = {}
    for data_id, owner in owners.items():
        by_owner.setdefault(owner, set()).add(data_id)
    for owner, head in index.heads(list(by_owner)).items():
        if head is not None and head.flags & CHOSEN:
            with suppress(msgspec.DecodeError):  # the references of a corrupt row are unknown
                by_owner[owner] = _without_referenced(by_owner[owner], head, part_rows, index)
    return {data_id: owner for data_id, owner in owners.items() if data_id in by_owner[owner]}


def _without_referenced(
    bodies: set[DataId], head: HeadRow, part_rows: Mapping[DataId, RowKey], index: IndexReads
) -> set[DataId]:
    """Returns those of a key's bodies that neither its versions nor its open uploads reference.

    It looks in the places in the order of their cost, and stops when no body is left: in the record `head`, in its part
    lists, in the spill registers with its older versions, and in the part rows of its uploads.
    """
    state = decode_state(head.state)
    unreferenced = bodies - record_data(state)
    if unreferenced:
        unreferenced -= _read_named_data(head, index)
    if unreferenced and state.has_other_registers:
        # Spill registers sort newest first, so the scan begins at the latest time at which a body was likely committed.
        ballot = Ballot(data_id_hlc(max(unreferenced)) + _SOON_MS, 0, 0)
        spills = index.scan_heads(*spills_from(head.row, ballot.pack()), _SPILLS_READ)
        if state.overflow is not None:
            spills = [*spills, *index.scan_heads(*overflows_of(head.row), _OVERFLOWS_READ)]
        for spill in spills:
            if spill.flags & CHOSEN:
                unreferenced -= _read_named_data(spill, index)
    if unreferenced and state.uploads:
        if unreferenced <= part_rows.keys():
            rows = {part_rows[data_id] for data_id in unreferenced}
            unreferenced -= _read_parts(rows, state, index)
        else:
            unreferenced -= _scan_parts(head.row, state, index)
    return unreferenced


def _read_named_data(head: HeadRow, index: IndexReads) -> set[DataId]:
    """Returns the data of all versions of a row, including that in long part lists."""
    rowids = unpack_bodies(head.bodies)

    def read_list(body: BodyId) -> bytes | None:
        return index.body(rowids[body]) if body in rowids else None

    return {part.data_id for part in named_parts(decode_state(head.state), read_list)}


def _read_parts(rows: Collection[RowKey], key_state: KeyState, index: IndexReads) -> set[DataId]:
    """Returns the data of those part rows whose uploads are open."""
    open_rows = [row for row in rows if find_upload(key_state, part_upload(row)) is not None]
    heads = [head for head in index.heads(open_rows).values() if head is not None]
    return {data_id for head in heads for data_id in record_data(decode_state(head.state))}


def _scan_parts(owner: RowKey, key_state: KeyState, index: IndexReads) -> set[DataId]:
    """Returns the data of the parts of a key's open uploads, of which it reads as many as one upload can have."""
    bucket = bucket_of(owner)
    heads: list[HeadRow] = []
    for upload in key_state.uploads:
        wanted = MAX_PART_NUMBER - len(heads)
        if wanted:
            start = part_row(bucket, upload.upload_id, 0)
            stop = part_row(bucket, upload.upload_id, MAX_PART_NUMBER + 1)
            heads += index.scan_heads(start, stop, wanted)
    return {data_id for head in heads for data_id in record_data(decode_state(head.state))}
