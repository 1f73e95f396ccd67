"""Copies to a voting drive the rows that it has missed (hinted handoff).

Each drive keeps a list of its missing rows. `deliver_hints` and the anti-entropy scan add to this list, and
`fill_missing_rows` processes it.
"""

from collections.abc import Callable, Sequence

import msgspec

from cluster.base.errors import UnavailableError
from cluster.base.ids import DriveId, RowKey
from cluster.drives.drive import Drive
from cluster.healing.row_repair import Copier, for_each
from cluster.healing.settings import span_of
from cluster.layout.partitions import KeySpace
from cluster.register.anti_entropy import (
    DropHints,
    GetBallots,
    HeldBallots,
    ListHints,
    MissingRow,
    RowAt,
    RowPage,
)
from cluster.register.messages import Done


class FilledRows(msgspec.Struct, frozen=True):
    """The number of rows that a round copied, and the number that failed and remain on the drive's list."""

    brought: int = 0
    left: int = 0


class DeliveredHints(msgspec.Struct, frozen=True):
    """The number of hinted rows that the drive lacked, and the number of hints that were dropped."""

    lacked: int = 0
    dropped: int = 0  # the drive already has these rows
    found_none: bool = False  # every peer has answered that it has no hint at all for the drive


async def fill_missing_rows(
    copier: Copier, drive: Drive, on_repair: Callable[[RowKey], None] = lambda _: None
) -> FilledRows:
    """Processes a page of missing rows: installs chosen ones, decides undecided ones and repairs corrupt ones.

    `on_repair` is called with each of the last kind.
    """
    missing_rows = await copier.missing_rows(drive, copier.settings.rows)
    if missing_rows is None:
        return FilledRows()

    async def fill(missing: MissingRow) -> bool:
        if missing.ballot is None:
            is_repaired = await copier.repair(drive, missing.row)
            if is_repaired:
                on_repair(missing.row)
            return is_repaired
        if not missing.chosen:
            await copier.decide_row(drive, missing.row, missing.ballot)
            return True
        return await copier.install_chosen(drive, missing.row, was_chosen=missing.ballot)

    left = await for_each(missing_rows.rows, copier.settings.at_once, fill)
    return FilledRows(len(missing_rows.rows) - left, left)


async def deliver_hints(
    copier: Copier, drive: Drive, peers: Sequence[Drive], cursors: dict[DriveId, RowKey]
) -> DeliveredHints:
    """Delivers one page of hints from each peer to a drive.

    The drive adds the rows that it lacks to its list of missing rows, and the peers drop their hints for the others.
    `cursors` holds this drive's position in each peer's hints, and wraps around after the last page. Together, the
    hints of n - Qw + 1 peers cover every missed row that was learned as chosen.
    """
    epoch = copier.epoch
    lacked = 0
    dropped = 0
    start, _ = span_of(copier.key_space)
    peer_cursors = [(peer, cursors.get(peer.drive_id, start)) for peer in peers]
    pages = await list_hints(copier, drive.drive_id, peer_cursors)
    are_first_pages = all(after == start for _, after in peer_cursors)
    found_none = are_first_pages and all(_is_empty_and_last(page) for page in pages)
    for peer, page in zip(peers, pages, strict=True):
        if page is None:
            continue
        held = await held_by(copier, drive, page.rows, epoch)
        if held is None:
            break  # the drive does not answer
        lacked += len(page.rows) - len(held)
        for drop in _plan_drops(copier, drive.drive_id, held, epoch):
            if isinstance(await copier.ask(peer, drop), Done):
                dropped += len(drop.rows)
        cursors[peer.drive_id] = page.next or start
    return DeliveredHints(lacked, dropped, found_none)


def _is_empty_and_last(page: RowPage | None) -> bool:
    return page is not None and not page.rows and page.next is None


async def list_hints(
    copier: Copier, drive: DriveId, cursors: Sequence[tuple[Drive, RowKey]]
) -> list[RowPage | None]:
    """Returns from each peer the next page of the rows that a drive has missed, or None if it does not respond.

    `cursors` has each peer with the row after which its page begins.
    """
    partitions = copier.partitions_of(drive)
    _, stop = span_of(copier.key_space)
    members = copier.registers.members_of(partitions[0]).drives if partitions else ()
    position = next(
        (index for index, member in enumerate(members) if member.drive_id == drive), None
    )
    if position is None:
        return [RowPage([], None)] * len(cursors)
    # Most cursors are at the start. Peers with the same cursor share one message, which is sent only once per node.
    questions = {
        after: ListHints(
            position=position,
            after=after,
            stop=stop,
            limit=copier.settings.rows,
            epoch=copier.epoch,
            key_space=copier.key_space,
            drive=b"" if copier.key_space is KeySpace.SYSTEM else drive,
        )
        for _, after in cursors
    }
    pages = await copier.ask_each([(peer, questions[after]) for peer, after in cursors])
    return [page if isinstance(page, RowPage) else None for page in pages]


async def find_missed_rows(
    copier: Copier, drive: Drive, peers: Sequence[Drive], ignored: range = range(0)
) -> Sequence[RowKey]:
    """Returns some rows that a drive lacks according to the hints of its peers, or none if it has them all.

    Writes whose hybrid time in milliseconds is in `ignored` do not count. Neither do the hints of a peer that has left
    the row's partition: it hears of no more deletions, so it may name a row that no drive needs. Raises
    UnavailableError if a drive does not respond, or has yet to learn the outcome of a hinted write.
    """
    cursors = [(peer, span_of(copier.key_space)[0]) for peer in peers]
    while cursors:
        epoch = copier.epoch
        asked = cursors
        cursors = []
        pages = await list_hints(copier, drive.drive_id, asked)
        for (peer, _), page in zip(asked, pages, strict=True):
            if page is None:
                raise UnavailableError(
                    f"drive {peer.drive_id.hex()[:8]} cannot tell yet which writes the others have missed"
                )
            missed = [
                row
                for row in page.rows
                if row.ballot.hlc not in ignored and _is_member(copier, peer, row.row)
            ]
            held = await held_by(copier, drive, missed, epoch)
            if lacking := set(missed).difference(held or ()):
                return [hint.row for hint in lacking]
            if page.next is not None:
                cursors.append((peer, page.next))
    return ()


def _is_member(copier: Copier, drive: Drive, row: RowKey) -> bool:
    """Returns whether a drive still belongs to a row's partition."""
    members = copier.registers.members_of(copier.locate(row))
    return any(member.drive_id == drive.drive_id for member in members.drives)


def _plan_drops(
    copier: Copier, drive: DriveId, rows: Sequence[RowAt], epoch: int
) -> list[DropHints]:
    """Returns the requests with which a peer drops its hints that `drive` has missed these rows.

    A hint names a position, so the rows are grouped by the drive's position and the width of their partition. The hints
    of a position that the drive is handing over are meant for its learner, and stay.
    """
    by_position: dict[tuple[int, int], list[RowAt]] = {}
    for row in rows:
        members = copier.registers.members_of(copier.locate(row.row))
        places = len(members.drives)
        if members.handover is not None:
            # The second drive of a handover is listed last, and has no position of its own.
            places -= 1
        for position, member in enumerate(members.drives[:places]):
            if member.drive_id == drive and position != members.handover:
                by_position.setdefault((position, places), []).append(row)
    return [
        DropHints(position=position, places=places, rows=hinted, epoch=epoch)
        for (position, places), hinted in by_position.items()
    ]


async def held_by(
    copier: Copier, drive: Drive, rows: Sequence[RowAt], epoch: int
) -> list[RowAt] | None:
    """Returns the rows that the drive holds at the same or a higher ballot, or None if it does not respond."""
    if not rows:
        return []
    held = await copier.ask(drive, GetBallots(rows=rows, epoch=epoch, key_space=copier.key_space))
    if not isinstance(held, HeldBallots) or len(held.ballots) != len(rows):
        return None
    answers = zip(rows, held.ballots, strict=True)
    return [row for row, ballot in answers if ballot is not None and ballot >= row.ballot]
