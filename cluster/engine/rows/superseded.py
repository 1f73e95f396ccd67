"""Discards what a chosen state has replaced: old data, old part lists, and the part rows of closed uploads."""

from collections.abc import Callable

import msgspec

from cluster.base.clock import Ballot
from cluster.base.ids import DataId, RowKey, UploadId
from cluster.engine.index.group_commit import GroupCommit
from cluster.engine.index.group_read import GroupRead
from cluster.engine.index.row_cache import Row
from cluster.engine.rows.drive_clock import DriveClock
from cluster.engine.rows.queues.reference_checks import ReferenceChecks
from cluster.register.keys import bucket_of, end_of, is_part, part_row
from cluster.register.messages import ScanRow
from cluster.register.mutations import record_data
from cluster.register.records import BodyId, KeyState, Register, Version, decode_parts, decode_state
from cluster.register.spill import has_moved, may_have_moved
from cluster.register.tiering import final_below

ReadBodyOf = Callable[[RowKey, Row, BodyId, Callable[[bytes | None], None]], None]
PARTS_AT_ONCE = 250  # part rows deleted per step; an upload may have 10,000
# A download continues with the copy of a recoded body, so the original need not take its space for long.
_RECODED_GRACE_MS = 200


class SupersededData:
    """Marks replaced data as garbage, which the drive removes after the grace period.

    `on_deleted` is called for each part row that is deleted.
    """

    def __init__(
        self,
        commits: GroupCommit,
        reads: GroupRead,
        reference_checks: ReferenceChecks,
        *,
        clock: DriveClock,
        grace_ms: int,
        on_deleted: Callable[[RowKey], None],
        read_body: ReadBodyOf,
    ) -> None:
        self._commits = commits
        self._reads = reads
        self._reference_checks = reference_checks
        self._clock = clock
        self._grace_ms = grace_ms
        self._on_deleted = on_deleted
        self._read_body = read_body

    def discard_replaced(self, key: RowKey, row: Row, register: Register) -> None:
        """Discards what the row's newly chosen state replaced, and clears the row's notes of that. It does not block.

        What was replaced is known from the notes that the row took when it accepted states, and from the op ring, in
        which the record lists the data that each of its recent operations removed.
        """
        state = register.state
        has_no_notes = not (row.superseded or row.old_lists or row.closed_uploads or row.has_gap)
        if has_no_notes and not (state.ring and state.ring[-1].removed):
            return  # it replaced nothing, or a small object
        still_open = {upload.upload_id for upload in state.uploads}
        if not is_part(key):
            self._discard_removed_data(row, state)
            self._drop_old_lists(key, row, register, still_open)
        for upload in row.closed_uploads:
            if upload not in still_open:  # the state that closed it was chosen
                self._close_upload(key, upload, row, register)
        row.superseded = ()
        row.old_lists = ()
        row.closed_uploads = ()
        row.has_gap = False

    def _discard_removed_data(self, row: Row, chosen: KeyState) -> None:
        """Discards the data that the record itself has referred to, and no longer does."""
        # A superseded version was not necessarily deleted. It may have moved to another register.
        deleted = [
            version
            for version in row.superseded
            if not has_moved(version, chosen, has_gap=row.has_gap)
        ]
        removed = {part.data_id for version in deleted for part in version.parts}
        # If the drive has missed states, only the op ring tells what they removed.
        operations = chosen.ring if row.has_gap else chosen.ring[-1:]
        for applied in operations:
            removed.update(applied.removed)
        recoded = _find_recoded(chosen)
        self.discard(removed - record_data(chosen) - recoded)
        self.discard(recoded, is_recoded=True)

    def _drop_old_lists(
        self, key: RowKey, row: Row, chosen: Register, still_open: set[UploadId]
    ) -> None:
        """Drops the long part lists that the chosen state lacks, and their parts unless something still needs them."""
        for version, rowid in row.old_lists:
            body = version.body
            upload = version.upload_id
            assert body is not None
            if row.body_rowids.get(body.id) == rowid:
                continue  # the state that dropped the list was never chosen
            # The parts must stay if the state that added the list was never chosen, or if the version moved.
            is_needed = body.id in row.body_rowids or upload in still_open
            if is_needed or has_moved(version, chosen.state, has_gap=row.has_gap):
                self._commits.batch.drop_bodies.add(rowid)
                self._commits.schedule()
            else:
                self._discard_list(key, row, chosen, rowid, upload)

    def discard(self, data: set[DataId], *, is_recoded: bool = False) -> None:
        """Marks unreferenced data as garbage. The grace period lets reads in flight finish."""
        grace_ms = min(self._grace_ms, _RECODED_GRACE_MS) if is_recoded else self._grace_ms
        if data:
            # The common due time marks the parts of one object; see ShardRows.list_garbage.
            self._commits.batch.garbage.update(dict.fromkeys(data, self._clock.due_in(grace_ms)))
            self._commits.schedule()

    def _discard_list(
        self, key: RowKey, row: Row, chosen: Register, rowid: int, upload: UploadId | None
    ) -> None:
        """Deletes the old part list at `rowid`, and discards its parts, except those that the chosen state still uses.

        If the state still has the version that `upload` created, then the list was replaced because some parts were
        recoded, and the new list is read first. Only final parts are then discarded. Copies from an earlier attempt at
        recoding are left to their reference checks, because a list with copies that was not chosen may be proposed
        again.
        """
        still_used = set(record_data(chosen.state))
        version = _find_made_by(upload, chosen.state) if upload else None
        new_list = _part_list_of(version)
        was_recoded = new_list is not None

        def on_old_list(data: bytes | None, _: str) -> None:
            if data is not None:
                parts = [
                    part
                    for part in decode_parts(data)
                    if version is None or part.intro <= final_below(version)
                ]
                self.discard({part.data_id for part in parts} - still_used, is_recoded=was_recoded)
                self._reference_checks.on_unreferenced(
                    key, parts, still_used, upload, chosen.ballot
                )
            self._commits.batch.drop_bodies.add(rowid)
            self._commits.schedule()

        def on_new_list(data: bytes | None) -> None:
            if data is None:
                # The new list may reference any part, so a search must find the unused ones.
                on_old_list(None, "")
            else:
                still_used.update(part.data_id for part in decode_parts(data))
                self._reads.submit(lambda index: index.body(rowid), on_old_list)

        if new_list is not None:
            self._read_body(key, row, new_list, on_new_list)
        else:
            self._reads.submit(lambda index: index.body(rowid), on_old_list)

    def _close_upload(self, key: RowKey, upload: UploadId, row: Row, register: Register) -> None:
        """Deletes the part rows of a closed upload, and discards the parts that the object does not use.

        If the object may have moved to a spill register, this is left to healing, which can read that register.
        """
        state = register.state
        still_used = set(record_data(state))
        bucket = bucket_of(key)
        # This is not always the newest version, since others may have been added before this state was chosen.
        version = _find_made_by(upload, state)
        if version is None and may_have_moved(upload, state):
            return
        start = part_row(bucket, upload, 0)
        stop = end_of(bucket + b"p" + upload)

        def on_read(rows: list[ScanRow] | None, _: str) -> None:
            """Deletes a page of part rows, and reads the next one. After a failed read, healing deletes the rest."""
            if rows is None:
                return
            for row_of_part in rows:
                self._delete_part(row_of_part, still_used, upload, register.ballot)
            if len(rows) == PARTS_AT_ONCE:
                read_parts(RowKey(rows[-1].row + b"\0"))

        def read_parts(cursor: RowKey) -> None:
            self._reads.submit(lambda index: index.scan(cursor, stop, PARTS_AT_ONCE), on_read)

        def on_list(data: bytes | None) -> None:
            # An unreadable list may reference any of the parts. Healing then reads it from other drives and drops
            # the part rows.
            if data is not None:
                still_used.update(part.data_id for part in decode_parts(data))
                read_parts(start)

        part_list = _part_list_of(version)
        if part_list is not None:
            self._read_body(key, row, part_list, on_list)
        else:
            read_parts(start)

    def _delete_part(
        self, stored: ScanRow, referred: set[DataId], upload: UploadId, chosen: Ballot
    ) -> None:
        """Deletes one part row of a closed upload, and discards its data unless that is in `referred`.

        `chosen` is the ballot of the state that closed the upload. A corrupt row is left alone.
        """
        try:
            state = decode_state(stored.encoded)
        except msgspec.DecodeError:
            return
        data = set(record_data(state)).union(*(applied.removed for applied in state.ring))
        self.discard(data - referred)
        parts = [part for version in state.held for part in version.parts]
        self._reference_checks.on_unreferenced(stored.row, parts, referred, upload, chosen)
        self._commits.batch.delete_head(stored.row)
        self._on_deleted(stored.row)
        self._commits.schedule()


def _find_made_by(upload: UploadId, state: KeyState) -> Version | None:
    """Returns the version that the completion of an upload has created, if the state has it."""
    return next((version for version in state.held if version.upload_id == upload), None)


def _part_list_of(version: Version | None) -> BodyId | None:
    """Returns the id of the body row with a version's long part list, if it has one."""
    if version is None or version.body is None or not version.body.count:
        return None
    return version.body.id


def _find_recoded(state: KeyState) -> set[DataId]:
    """Returns the data that the last change of a state has replaced by a copy in another erasure code."""
    if not state.ring or not state.ring[-1].removed:
        return set()
    last = state.ring[-1]
    # A copy is a part that the last change has added to a version that is older than that change.
    has_copy = any(
        part.intro == last.ballot and version.version_ballot < last.ballot
        for version in state.held
        for part in version.parts
    )
    return set(last.removed) if has_copy else set()
