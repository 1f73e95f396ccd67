"""Repairs a single row on a drive: copies the chosen state to it, or rewrites the row if its copy is corrupt."""

from collections.abc import Awaitable, Callable, Mapping, Sequence

import msgspec
import trio
from msgspec.structs import replace

from cluster.base.clock import BALLOT_ZERO, Ballot
from cluster.base.errors import ClusterError, CorruptError
from cluster.base.ids import DriveId, PartitionId, RowKey
from cluster.drives.drive import Drive
from cluster.healing.settings import HealingSettings, healing_ref, span_of
from cluster.layout.partitions import SYSTEM, KeySpace
from cluster.metadata.queries import ask_each, ask_one
from cluster.metadata.register_client import RegisterClient
from cluster.register.anti_entropy import (
    DropUnneeded,
    Install,
    ListMissing,
    MissingRows,
    RowAt,
    Sync,
    SyncPage,
    SyncRow,
)
from cluster.register.messages import (
    CHOSEN,
    Accept,
    Accepted,
    Body,
    Done,
    Learn,
    Nack,
    NeedBodies,
    NotVoting,
    ReadBody,
    Reply,
    Request,
    StaleBucket,
)
from cluster.register.partitions import key_space_of, partition_of
from cluster.register.records import BodyId, BodyRef, KeyState, decode_state
from cluster.topology.changes.positions import find_positions

type _Work[T] = Callable[[T], Awaitable[bool | None]]


class Copier(msgspec.Struct, frozen=True):
    """Sends the requests of background work to the drives of one key space, and copies rows between them.

    It has no state, and uses the layout that is current at each call. A request times out after
    `settings.round_seconds`.
    """

    registers: RegisterClient
    key_space: KeySpace
    settings: HealingSettings

    @property
    def epoch(self) -> int:
        """The epoch of the current layout."""
        return self.registers.layout().epoch

    def locate(self, row: RowKey) -> PartitionId:
        """Returns the partition of a row under the current layout."""
        return partition_of(self.registers.layout().mask, row)

    def partitions_of(self, drive: DriveId) -> list[PartitionId]:
        """Returns the partitions of the key space in which a drive holds a position."""
        if self.key_space is KeySpace.SYSTEM:
            return [SYSTEM]
        held = find_positions(self.registers.layout(), drive)
        return [target.partition for target in held]

    def peers_of(self, drive: DriveId) -> list[Drive]:
        """Returns the drives that share a partition of the key space with a drive, whatever their state."""
        peers = {
            peer.drive_id: peer
            for partition in self.partitions_of(drive)
            for peer in self.registers.members_of(partition).drives
        }
        return [peer for peer in peers.values() if peer.drive_id != drive]

    async def ask(self, drive: Drive, request: Request) -> Reply | None:
        """Sends a request to a drive. Returns its reply, or None on a timeout."""
        return await ask_one(drive, request, self.registers.timer, self.settings.round_seconds)

    async def ask_each(self, questions: Sequence[tuple[Drive, Request]]) -> list[Reply | None]:
        """Sends requests to several drives concurrently. Returns the replies in order, with None for each timeout."""
        seconds = self.settings.round_seconds
        return await ask_each(questions, self.registers.timer, seconds)

    async def missing_rows(
        self, drive: Drive, limit: int, *, only_corrupt: bool = False
    ) -> MissingRows | None:
        """Returns up to `limit` of the rows that a drive knows it lacks, or None if it does not respond.

        The reply also has the drive's *version*, which changes whenever the drive purges rows. An Install must carry
        it, so that it cannot bring a purged row back. Callers that need only the version pass a limit of 0.
        """
        start, stop = span_of(self.key_space)
        request = ListMissing(
            limit=limit,
            epoch=self.epoch,
            start=start,
            stop=stop,
            key_space=self.key_space,
            only_corrupt=only_corrupt,
        )
        reply = await self.ask(drive, request)
        return reply if isinstance(reply, MissingRows) else None

    async def install(self, target: Drive, message: Install) -> bool:
        """Installs a state on a drive. Raises ClusterError.

        If the drive asks for the state's body rows, they are read from the others and the message is sent again.
        Returns True if the drive now holds this state or a newer one, or does not need the row.
        """
        reply = await self.ask(target, message)
        if isinstance(reply, NeedBodies):
            bodies = await self._read_body_rows(message.row, message.state, message.bodies)
            if bodies is None and (lost := await self._find_lost_inline(message)):
                message = replace(message, lost=lost)
                bodies = await self._read_body_rows(
                    message.row, message.state, message.bodies, lost
                )
            if bodies is None:
                return False
            reply = await self.ask(target, replace(message, bodies=bodies))
        if isinstance(reply, Nack):
            return reply.low >= message.ballot
        return isinstance(reply, Done | StaleBucket)

    async def survey(self, row: RowKey) -> list[SyncPage] | None:
        """Returns what each drive of a row holds of it, or None unless all of them answer."""
        members = self.registers.members_for(healing_ref(row))
        request = Sync(
            start=row,
            stop=RowKey(row + b"\0"),
            limit=1,
            max_bytes=1,
            epoch=members.epoch,
            is_survey=True,
            key_space=self.key_space,
        )
        replies = await self.ask_each([(drive, request) for drive in members.drives])
        pages = [reply for reply in replies if isinstance(reply, SyncPage)]
        return pages if len(pages) == len(replies) else None

    async def is_record_lost(self, row: RowKey) -> bool:
        """Returns whether every copy of a row is corrupt. It returns False if a drive does not respond."""
        pages = await self.survey(row)
        if pages is None:
            return False
        copies = [copy for page in pages for copy in page.rows]
        return bool(copies) and all(copy.ballot is None for copy in copies)

    async def is_body_lost(self, row: RowKey, body: BodyRef) -> bool:
        """Returns whether every drive of a row answers that it lacks a body row of the chosen state.

        Raises ClusterError.
        """
        ref = healing_ref(row)
        members = self.registers.members_for(ref)
        request = ReadBody(row=row, body=body.id, epoch=members.epoch)
        replies = await self.ask_each([(drive, request) for drive in members.drives])
        if not all(isinstance(reply, Body) and reply.data is None for reply in replies):
            return False
        is_needed = body.id in (await self.registers.read(ref)).state.body_ids()
        return is_needed and self.epoch == members.epoch

    async def _find_lost_inline(self, message: Install) -> tuple[BodyId, ...]:
        """Returns the inline data of a state that no drive has any more, which an Install may leave out.

        A part list is never left out, because its shards would not move.
        """
        bodies = [version.body for version in message.state.held if version.body]
        inline = [body for body in bodies if not body.count]
        return tuple([body.id for body in inline if await self.is_body_lost(message.row, body)])

    async def install_chosen(
        self, target: Drive, row: RowKey, *, was_chosen: Ballot | None = None
    ) -> bool:
        """Installs the currently chosen state, and returns whether that succeeded. Raises ClusterError.

        If a state was chosen at `was_chosen` but a quorum does not have the row, then the row has been purged and the
        drive does not need it. Without `was_chosen` nothing can be concluded, because the row may be about to be
        chosen.
        """
        chosen = await self._read_chosen(target, row)
        if chosen is None:
            return False
        if chosen.ballot == BALLOT_ZERO:
            if was_chosen is None:
                return True
            unneeded = DropUnneeded(rows=[RowAt(row, was_chosen)], epoch=chosen.epoch)
            return isinstance(await self.ask(target, unneeded), Done)
        if was_chosen is not None and chosen.ballot < was_chosen:
            # Only drives that a forced recovery gave up had that state. A fresh ballot outranks it.
            await self.registers.confirm(healing_ref(row), rewrite=True)
            return True
        return await self.install(target, chosen)

    async def decide_row(self, target: Drive, row: RowKey, ballot: Ballot) -> None:
        """Decides a state that a drive accepted at `ballot` without receiving LEARN. Raises ClusterError.

        Afterwards, either that state or a newer one is chosen. The drive keeps the row listed until it learns which.
        """
        chosen = await self._read_chosen(target, row)
        if chosen is None:
            return
        if chosen.ballot >= ballot:
            await self.install(target, chosen)
        else:
            # A fresh ballot either adopts the accepted state or outranks it.
            await self.registers.confirm(healing_ref(row), rewrite=True)

    async def _read_chosen(self, target: Drive, row: RowKey) -> Install | None:
        """Returns an Install of the chosen state, or None if the drive does not respond. Raises ClusterError."""
        # The version is read first. If the drive purges the row afterwards, its version changes and it refuses the
        # Install.
        missing_rows = await self.missing_rows(target, 0)
        if missing_rows is None:
            return None
        epoch = self.epoch
        reading = await self.registers.read(healing_ref(row), bodies=True)
        return Install(
            row=row,
            ballot=reading.ballot,
            epoch=epoch,
            version=missing_rows.version,
            state=reading.state,
            chosen=True,
            bodies=reading.bodies,
            key_space=self.key_space,
        )

    async def copy_from(self, source: Drive, target: Drive, row: RowKey) -> bool:
        """Copies a chosen state from one drive to another, even if a quorum has purged it. Raises ClusterError."""
        missing_rows = await self.missing_rows(target, 0)
        if missing_rows is None:
            return False
        epoch = self.epoch
        request = Sync(
            start=row,
            stop=RowKey(row + b"\0"),
            limit=1,
            max_bytes=self.settings.page_bytes,
            epoch=epoch,
            key_space=self.key_space,
        )
        page = await self.ask(source, request)
        if not isinstance(page, SyncPage) or not page.rows:
            return False
        message = make_install(page.rows[0], missing_rows.version, epoch)
        return message is not None and message.chosen and await self.install(target, message)

    async def repair(self, target: Drive, row: RowKey) -> bool:
        """Replaces a drive's corrupt copy of a row. Returns False if this must be retried later. Raises ClusterError.

        The row is written back at a fresh ballot, which exceeds any ballot that the corrupt copy can have had. The
        drive is then sent the same ACCEPT again, including the body rows that the other drives did not need.
        """
        epoch = self.epoch
        ref = healing_ref(row)
        register = await self.registers.confirm(ref, rewrite=True)
        bodies = await self._read_body_rows(row, register.state, {})
        if bodies is None or self.epoch != epoch:
            return False  # an ACCEPT belongs to the epoch of its PREPARE
        again = Accept(
            row=row,
            ballot=register.ballot,
            epoch=epoch,
            bucket_epoch=ref.bucket_epoch,
            base=BALLOT_ZERO,
            state=register.state,
            bodies=bodies,
            key_space=self.key_space,
        )
        reply = await self.ask(target, again)
        await self.ask(target, Learn(row=row, ballot=register.ballot, key_space=self.key_space))
        # A rebuilding drive gives this reply even if it has stored the row.
        if isinstance(reply, NotVoting):
            missing_rows = await self.missing_rows(target, self.settings.rows)
            return missing_rows is not None and all(
                missing.row != row for missing in missing_rows.rows
            )
        return isinstance(reply, Accepted)

    async def _read_body_rows(
        self,
        row: RowKey,
        state: KeyState,
        have: Mapping[BodyId, bytes],
        without: Sequence[BodyId] = (),
    ) -> Mapping[BodyId, bytes] | None:
        """Returns the body rows of a state, which hold its inline data and part lists, or None if one cannot be read.

        Those in `have` are not read again, and those in `without` are left out.
        """
        ref = healing_ref(row)
        bodies = dict(have)
        for version in state.held:
            body = version.body
            if body is None or body.id in bodies or body.id in without:
                continue
            try:
                data = await self.registers.read_body(ref, body)
            except CorruptError:
                return None
            if data is None:
                return None
            bodies[body.id] = data
        return bodies


def make_install(row: SyncRow, version: int, epoch: int) -> Install | None:
    """Builds an Install from a row of a page. Returns None if the row is corrupt or cannot be decoded.

    `version` is that of the target drive from before the page was read (see `Copier.missing_rows`).
    """
    if row.ballot is None:
        return None
    try:
        state = decode_state(row.encoded)
    except msgspec.DecodeError:
        return None
    return Install(
        row=row.row,
        ballot=Ballot.unpack(row.ballot),
        epoch=epoch,
        version=version,
        state=state,
        chosen=bool(row.flags & CHOSEN),
        bodies=row.bodies,
        key_space=key_space_of(row.row),
    )


async def for_each[T](items: Sequence[T], at_once: int, work: _Work[T]) -> int:
    """Calls `work` for every item, `at_once` at a time, and returns the number of items that failed.

    An item fails if `work` returns False or raises ClusterError. Failed items are retried one at a time until one fails
    again, because a busy drive refuses some of many concurrent requests, and might always refuse the same ones.
    """
    if not items:
        return 0
    failed: list[T] = []
    waiting = iter(items)

    async def work_through() -> None:
        failed.extend([item for item in waiting if not await _succeeds(work, item)])

    async with trio.open_nursery() as nursery:
        for _ in range(min(at_once, len(items))):
            nursery.start_soon(work_through)
    for tried, item in enumerate(failed):
        if not await _succeeds(work, item):
            return len(failed) - tried
    return 0


async def _succeeds[T](work: _Work[T], item: T) -> bool:
    try:
        return await work(item) is not False
    except ClusterError:
        return False
