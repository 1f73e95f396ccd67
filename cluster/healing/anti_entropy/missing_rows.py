"""Copies to a voting drive the rows that it has missed (hinted handoff).

Each drive keeps a list of its missing rows. `deliver_hints` and the anti-entropy scan add to this list, and
`fill_missing_rows` processes it.
"""

from collections.abc import Sequence

import msgspec

from cluster.base.ids import DriveId, RowKey
from cluster.drives.drive import Drive
from cluster.healing.row_repair import Copier, for_each
from cluster.healing.settings import span_of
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


async def fill_missing_rows(copier: Copier, drive: Drive) -> FilledRows:
    """Processes a page of missing rows: installs chosen ones, decides undecided ones and repairs corrupt ones."""
    missing_rows = await copier.missing_rows(drive, copier.settings.rows)
    if missing_rows is None:
        return FilledRows()

    async def fill(missing: MissingRow) -> bool:
        if missing.ballot is None:
            return await copier.repair(drive, missing.row)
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
    members = copier.table.members_of(copier.set_id)
    position = next(
        (i for i, one in enumerate(members.drives) if one.drive_id == drive.drive_id), None
    )
    if position is None:
        return DeliveredHints()
    epoch, places = members.epoch, len(members.drives)
    lacked = dropped = 0
    limit, (start, stop) = copier.settings.rows, span_of(copier.set_id)
    afters = [cursors.get(peer.drive_id, start) for peer in peers]
    # Most cursors are at the start. Peers with the same cursor share one message, which is sent only once per node.
    questions = {
        after: ListHints(position=position, after=after, stop=stop, limit=limit, epoch=epoch)
        for after in afters
    }
    pages = await copier.ask_each([(p, questions[a]) for p, a in zip(peers, afters, strict=True)])
    for peer, page in zip(peers, pages, strict=True):
        if not isinstance(page, RowPage):
            continue
        has = await held_by(copier, drive, page.rows, epoch)
        if has is None:
            break  # the drive does not answer
        lacked += len(page.rows) - len(has)
        if has:
            drop = DropHints(position=position, places=places, rows=has, epoch=epoch)
            if isinstance(await copier.ask(peer, drop), Done):
                dropped += len(has)
        cursors[peer.drive_id] = page.next or start
    return DeliveredHints(lacked, dropped)


async def held_by(
    copier: Copier, drive: Drive, rows: Sequence[RowAt], epoch: int
) -> list[RowAt] | None:
    """Returns the rows that the drive holds at the same or a higher ballot, or None if it does not respond."""
    if not rows:
        return []
    held = await copier.ask(drive, GetBallots(rows=rows, epoch=epoch))
    if not isinstance(held, HeldBallots) or len(held.ballots) != len(rows):
        return None
    answers = zip(rows, held.ballots, strict=True)
    return [row for row, ballot in answers if ballot is not None and ballot >= row.ballot]
