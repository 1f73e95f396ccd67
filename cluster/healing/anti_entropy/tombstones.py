"""Purges old tombstones, once all drives of their partition hold them (I9)."""

from collections.abc import Collection, Sequence

from cluster.base.ids import PartitionId, RowKey
from cluster.drives.drive import ANSWERING, Drive
from cluster.healing.anti_entropy.pages import (
    HeldRow,
    ScannedPage,
    ask_ballots,
    find_missing,
    list_rows,
)
from cluster.healing.row_repair import Copier, for_each
from cluster.healing.settings import is_settled
from cluster.layout.document import Layout
from cluster.metadata.fan_out import group_by_drives
from cluster.register.anti_entropy import (
    Purge,
    RowAt,
    RowKind,
)
from cluster.register.messages import Done


async def purge(
    copier: Copier,
    layout: Layout,
    own: Drive,
    start: RowKey | None = None,
    *,
    after_ms: int,
    leads: Collection[PartitionId] | None = None,
) -> ScannedPage:
    """Purges one drive's next page of old tombstones from all n drives of their partitions, which must respond (I9).

    If a drive lacks a tombstone, the tombstone is copied to it and purged in a later round. Such a drive may still hold
    the deleted state, or an earlier purge may have reached only some drives. `after_ms` and `leads` are as in
    `_find_cutoffs`.
    """
    if layout.import_stage == "keys":  # a key without a tombstone would be imported again (I41)
        return ScannedPage(next=start)
    before_ms = _find_cutoffs(copier, layout, own, after_ms, leads)
    if not before_ms:
        return ScannedPage(next=start)
    page = await list_rows(copier, own, RowKind.TOMBSTONE, start, before_ms=max(before_ms.values()))
    if page is None or layout.epoch != copier.epoch:
        return ScannedPage(next=start)
    rows = [
        tombstone
        for tombstone in page.rows
        if tombstone.ballot.hlc < before_ms.get(copier.locate(tombstone.row), 0)
    ]
    answers = await ask_ballots(copier, rows)
    missing = find_missing(answers)

    async def copy(target: tuple[Drive, RowKey]) -> bool:
        return await copier.copy_from(own, *target)

    await for_each(missing, copier.settings.at_once, copy)
    ready = held_by_all(rows, answers) if layout.epoch == copier.epoch else []
    requests: list[tuple[Drive, Purge]] = []
    for drives, shared_rows in group_by_drives(copier.registers, ready):
        request = Purge(rows=shared_rows, epoch=layout.epoch, key_space=copier.key_space)
        requests += [(drive, request) for drive in drives]
    if not all(isinstance(reply, Done) for reply in await copier.ask_each(requests)):
        ready = []
    return ScannedPage(len(ready) + len(missing), page.next)


def _find_cutoffs(
    copier: Copier,
    layout: Layout,
    own: Drive,
    after_ms: int,
    leads: Collection[PartitionId] | None,
) -> dict[PartitionId, int]:
    """Returns the partitions that can be purged now, each with the hybrid time in ms that a tombstone must precede.

    A tombstone must be `after_ms` old in the partitions that the drive leads, and twice as old in the others. If
    `leads` is None, it leads all.
    """
    now_ms = copier.registers.clock.tick().hlc
    cutoffs = {}
    for partition in copier.partitions_of(own.drive_id):
        if layout.epoch != copier.epoch or not is_settled(layout, partition):
            continue
        # A drive may be away for months, and nothing can be purged without it.
        if all(drive.state in ANSWERING for drive in copier.registers.members_of(partition).drives):
            is_leader = leads is None or partition in leads
            cutoffs[partition] = now_ms - (after_ms if is_leader else 2 * after_ms)
    return cutoffs


def held_by_all(named: Sequence[RowAt], answers: Sequence[HeldRow]) -> list[RowAt]:
    """Returns the rows that every asked drive holds at the same or a higher ballot. A corrupt copy does not count."""
    lacking = {
        answer.row for answer in answers if answer.held is None or answer.held < answer.row.ballot
    }
    return [row for row in named if row not in lacking]
