"""Reads a page of a drive's rows for the anti-entropy scan, and asks the other drives which of them they hold."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import NamedTuple

import msgspec

from cluster.base.clock import Ballot
from cluster.base.ids import RowKey
from cluster.drives.drive import Drive
from cluster.healing.row_repair import Copier
from cluster.healing.settings import span_of
from cluster.metadata.fan_out import group_by_drives
from cluster.register.anti_entropy import (
    GetBallots,
    HeldBallots,
    ListRows,
    RowAt,
    RowKind,
    RowPage,
)


class ScannedPage(msgspec.Struct, frozen=True):
    """The result of scanning one page."""

    rows: int = 0  # rows that needed work
    next: RowKey | None = None  # start of the next page, or None to start a new pass


class HeldRow(NamedTuple):
    """The ballot at which a drive holds a row. It is None if the row is corrupt, or the drive has not responded."""

    drive: Drive
    row: RowAt
    held: Ballot | None


async def list_rows(
    copier: Copier, own: Drive, kind: RowKind, start: RowKey | None, *, before_ms: int = 0
) -> RowPage | None:
    """Returns the next page of rows of one kind, or None if the drive does not respond."""
    first, stop = span_of(copier.key_space)
    request = ListRows(
        kind=kind,
        start=first if start is None else start,
        stop=stop,
        before_ms=before_ms,
        limit=copier.settings.rows,
        epoch=copier.epoch,
        key_space=copier.key_space,
    )
    page = await copier.ask(own, request)
    return page if isinstance(page, RowPage) else None


async def ask_ballots(
    copier: Copier, rows: Sequence[RowAt], is_asked: Callable[[Drive], bool] = lambda _: True
) -> list[HeldRow]:
    """Asks each voting drive once for its ballots of these rows. As a side effect, it records those that it lacks."""
    questions: list[tuple[Drive, GetBallots]] = []
    for drives, shared_rows in group_by_drives(copier.registers, rows, only_voters=True):
        request = GetBallots(rows=shared_rows, epoch=copier.epoch, key_space=copier.key_space)
        questions += [(drive, request) for drive in drives if is_asked(drive)]
    answers: list[HeldRow] = []
    for (drive, request), reply in zip(questions, await copier.ask_each(questions), strict=True):
        ballots: Sequence[Ballot | None] = [None] * len(request.rows)
        if isinstance(reply, HeldBallots) and len(reply.ballots) == len(ballots):
            ballots = reply.ballots
        answers += map(partial(HeldRow, drive), request.rows, ballots, strict=False)
    return answers


def find_missing(answers: Sequence[HeldRow]) -> list[tuple[Drive, RowKey]]:
    """Returns each row, with its drive, that a drive lacks or holds at a lower ballot."""
    return [
        (answer.drive, answer.row.row)
        for answer in answers
        if answer.held is not None and answer.held < answer.row.ballot
    ]
