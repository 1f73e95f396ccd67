"""Determines whether objects depend on drives that are about to stop, because the other drives lack shards.

A drive learns of a missing shard from the record that refers to it. The check therefore has two steps, which must run
in this order: first whether the remaining drives have missed any records, then what is in their repair queues.
"""

from collections.abc import Collection, Sequence

from cluster.base.errors import CorruptError, StaleBucketError, UnavailableError
from cluster.base.ids import NO_DATA_ID, DataId, DriveId, data_id_hlc
from cluster.drives.drive import ANSWERING, Drive
from cluster.drives.replacement_drive import ReplacementDrive
from cluster.healing.anti_entropy.missing_rows import find_missed_rows
from cluster.healing.references import find_queued_part
from cluster.healing.repair.queues import LackingBody, read_repair_queues
from cluster.healing.row_repair import Copier, for_each
from cluster.metadata.members import DrivesOf
from cluster.register.anti_entropy import FindLacking, Lacking
from cluster.register.records import Part


async def find_lagging_drive(
    copier: Copier, gone: Collection[DriveId], ignored: range
) -> DriveId | None:
    """Returns a remaining drive that lacks a record for which another drive holds a hint, or None.

    `gone` holds the drives that are stopping or out of service. Writes whose hybrid time in milliseconds is in
    `ignored` do not count. Raises UnavailableError if a drive does not respond.
    """
    for drive in copier.registers.directory.of_key_space(copier.key_space).drives:
        peers = [peer for peer in copier.peers_of(drive.drive_id) if peer.state in ANSWERING]
        if drive.drive_id not in gone and await find_missed_rows(copier, drive, peers, ignored):
            return drive.drive_id
    return None


async def has_exposed_body(
    copier: Copier,
    drives_of: DrivesOf,
    gone: Collection[DriveId],
    stopping: Collection[DriveId],
    ignored: range,
) -> bool:
    """Returns whether a version or an uploaded part is readable now, but not without the drives in `gone`.

    `gone` holds the drives that are out of service, and those in `stopping`, which still respond. The repair queues are
    read until such a body is found. Uploads whose hybrid time in milliseconds is in `ignored` do not count. Raises
    UnavailableError if the answer cannot be determined.
    """
    exposed: list[LackingBody] = []

    async def check(body: LackingBody) -> None:
        part = None if exposed else await _find_part(copier, body)
        if part is None:
            return
        holders = drives_of(body.partition)[: part.k + part.m]
        intact = body.count_intact(part)
        previous_drives = [
            drive.previous for drive in holders if isinstance(drive, ReplacementDrive)
        ]
        leaving = [drive for drive in (*holders, *previous_drives) if drive.drive_id in stopping]
        if intact >= part.k:
            return
        # A body that is already unreadable must not block the restart of every node.
        if intact + await _count_shards(copier, leaving, body) >= part.k:
            exposed.append(body)

    after: DataId | None = NO_DATA_ID
    while after is not None and not exposed:
        remaining = [
            drive
            for drive in copier.registers.directory.of_key_space(copier.key_space).drives
            if drive.drive_id not in gone
        ]
        bodies, after, is_complete = await read_repair_queues(
            copier, drives_of, remaining, after, gone
        )
        endangered = (body for body in bodies if body.may_be_unreadable(copier.registers.layout()))
        counted = [body for body in endangered if data_id_hlc(body.data_id) not in ignored]
        failures = await for_each(counted, copier.settings.at_once, check)
        if not exposed and not is_complete:
            raise UnavailableError("the check waits for a drive to list its missing shards")
        if not exposed and failures:
            raise UnavailableError("the check waits for the metadata of objects that lack shards")
    return bool(exposed)


async def _find_part(copier: Copier, body: LackingBody) -> Part | None:
    """Returns a queued body's description, or None if no readable record refers to it. Raises UnavailableError."""
    try:
        return await find_queued_part(copier.registers, body.repair)
    except StaleBucketError, CorruptError:  # the bucket is deleted, or the part list is lost
        return None


async def _count_shards(copier: Copier, drives: Sequence[Drive], body: LackingBody) -> int:
    """Counts the drives that may hold their shard of the body."""
    request = FindLacking(data=[body.data_id], epoch=copier.epoch)
    replies = await copier.ask_each([(drive, request) for drive in drives])
    return sum(not (isinstance(reply, Lacking) and reply.data) for reply in replies)
