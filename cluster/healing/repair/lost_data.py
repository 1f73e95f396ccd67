"""Finds the objects that can be neither read nor repaired at present, for lack of shards or of an intact row."""

from collections.abc import Callable, Container, Sequence

import msgspec

from cluster.base.errors import QuorumError
from cluster.base.ids import NO_DATA_ID, DataId, PartitionId, RowKey, data_id_hlc
from cluster.drives.drive import ANSWERING, Drive
from cluster.healing.repair.queues import LackingBody, read_repair_queues
from cluster.healing.row_repair import Copier, for_each
from cluster.healing.settings import healing_ref
from cluster.metadata.members import DrivesOf
from cluster.metadata.register_client import RegisterClient, RegisterRef
from cluster.metadata.scan import Scanner, Span
from cluster.objects.sharing.referrers import list_referrers
from cluster.register.anti_entropy import ListMissingShards, MissingShardPage
from cluster.register.keys import (
    MAX_PART_NUMBER,
    bucket_of,
    is_segment,
    other_registers_of,
    owner_row,
    part_row,
)
from cluster.register.records import KeyState, Part, SharedBody, Version, decode_parts
from cluster.register.shared import is_shared

_ROWS_AT_A_TIME = 64


class LostData(msgspec.Struct, frozen=True):
    """A version, or a part of an open upload, that cannot be read."""

    row: RowKey  # its register, which may be a part or a spill register
    partition: PartitionId  # of what is damaged
    version: Version | None = None  # None if the record itself is corrupt
    part: Part | None = None  # None if the damage is in the index
    shards: int = 0  # that can be read now

    @property
    def owner(self) -> RowKey:
        """The register of its key."""
        return owner_row(self.row)


async def find_lost_data(
    copier: Copier, drives_of: DrivesOf, limit: int, lost: list[LostData]
) -> None:
    """Appends the versions and uploaded parts whose bodies have too few shards to `lost`, up to `limit` entries.

    The candidates come from the repair queues. The short queues are searched first, so that the backlog of a rebuild
    does not hide what a read has found on another drive. For a shared body, all versions that refer to it are listed.
    If the call is cancelled, `lost` holds the results so far. Raises ClusterError.
    """
    registers = copier.registers
    found = set[DataId]()

    async def check(body: LackingBody) -> None:
        ref = healing_ref(body.repair.owner)
        users = await _find_users_of(registers, body)
        if not users or len(lost) >= limit:
            return
        *_, part = users[0]
        if (shards := body.count_intact(part)) >= part.k:
            return
        found.add(body.data_id)
        if is_shared(ref.row):
            shared = SharedBody(ref.row, reserved=0)
            users = []
            for referrer in dict.fromkeys(await list_referrers(registers, shared, limit)):
                key = healing_ref(referrer.owner)
                users += await _find_users(registers, key, lambda part: part.shared == shared)
        lost.extend(
            LostData(row, body.partition, version, part, shards) for row, version, _ in users
        )
        del lost[limit:]

    def is_candidate(body: LackingBody) -> bool:
        return body.data_id not in found and body.may_be_unreadable(registers.layout())

    for drives in await _group_by_queue_length(copier):
        after: DataId | None = NO_DATA_ID
        while after is not None and len(lost) < limit:
            bodies, after, _ = await read_repair_queues(copier, drives_of, drives, after)
            await for_each(list(filter(is_candidate, bodies)), copier.settings.at_once, check)


async def has_untried_repairs(
    copier: Copier, drives_of: DrivesOf, failed: Container[bytes], before_ms: int
) -> bool:
    """Returns whether a corrupt row or a queued body awaits its repair. Raises ClusterError.

    Lost rows do not count. Neither do the `failed` bodies, those that no record refers to, and those from after the
    hybrid time `before_ms`.
    """
    drives = copier.registers.directory.of_key_space(copier.key_space).drives
    after: DataId | None = NO_DATA_ID
    while after is not None:
        bodies, after, _ = await read_repair_queues(copier, drives_of, drives, after)
        for body in bodies:
            is_due = body.data_id not in failed and data_id_hlc(body.data_id) <= before_ms
            if is_due and body.lacking and await _find_users_of(copier.registers, body):
                return True
    lost: list[LostData] = []
    corrupt = await find_lost_rows(copier, _ROWS_AT_A_TIME, lost)
    return len(lost) < _ROWS_AT_A_TIME and bool(corrupt - {data.row for data in lost})


async def _find_users_of(
    registers: RegisterClient, body: LackingBody
) -> list[tuple[RowKey, Version, Part]]:
    ref = healing_ref(body.repair.owner)
    return await _find_users(registers, ref, lambda part: part.data_id == body.data_id)


async def _group_by_queue_length(copier: Copier) -> tuple[Sequence[Drive], Sequence[Drive]]:
    """Returns the drives in service whose repair queues fit into one page, and then the others."""
    drives = copier.registers.directory.of_key_space(copier.key_space).drives
    request = ListMissingShards(
        after=NO_DATA_ID, limit=copier.settings.rows, epoch=copier.epoch, key_space=copier.key_space
    )
    asked = [(drive, request) for drive in drives if drive.state in ANSWERING]
    short = []
    long = []
    for (drive, _), page in zip(asked, await copier.ask_each(asked), strict=True):
        if isinstance(page, MissingShardPage) and page.next is None:
            short.append(drive)
        else:
            long.append(drive)
    return short, long


async def find_lost_rows(copier: Copier, limit: int, lost: list[LostData]) -> set[RowKey]:
    """Like `find_lost_data`, for the rows that drives have found corrupt, and that the others cannot supply.

    Returns the corrupt rows that it has examined.
    """
    registers = copier.registers
    rows = dict[RowKey, None]()
    drives = [
        drive
        for drive in registers.directory.of_key_space(copier.key_space).drives
        if drive.state in ANSWERING
    ]

    async def collect(index: int) -> None:
        if listed := await copier.missing_rows(drives[index], limit, only_corrupt=True):
            rows.update(
                {missing.row: None for missing in listed.rows if not is_segment(missing.row)}
            )

    async def check(row: RowKey) -> None:
        try:
            state = (await registers.read(healing_ref(row))).state
        except QuorumError:
            lost.append(LostData(row, copier.locate(row)))
        else:
            for version in state.held:
                if version.body is not None and await copier.is_body_lost(row, version.body):
                    lost.append(LostData(row, copier.locate(row), version))  # noqa: PERF401 - it may be cancelled
        del lost[limit:]

    await for_each(range(len(drives)), len(drives), collect)
    examined = list(rows)[:limit]
    await for_each(examined, copier.settings.at_once, check)
    return set(examined)


async def _find_users(
    registers: RegisterClient, ref: RegisterRef, is_wanted: Callable[[Part], bool]
) -> list[tuple[RowKey, Version, Part]]:
    """Returns the wanted parts of a key's versions and open uploads, each with its register and its version."""
    users: list[tuple[RowKey, Version, Part]] = []

    async def search(row: RowKey, state: KeyState) -> None:
        for version in state.held:
            parts = version.parts
            if version.body is not None and version.body.count:
                data = await registers.read_body(healing_ref(row), version.body)
                parts = () if data is None else decode_parts(data)
            users.extend((row, version, part) for part in parts if is_wanted(part))

    own = (await registers.read(ref)).state
    bucket = bucket_of(ref.row)
    await search(ref.row, own)
    spans = [other_registers_of(ref.row)] if own.has_other_registers else []
    spans += [
        (
            part_row(bucket, upload.upload_id, 0),
            part_row(bucket, upload.upload_id, MAX_PART_NUMBER + 1),
        )
        for upload in own.uploads
    ]
    cursor: RowKey | None
    for start, stop in spans:
        cursor = start
        while cursor is not None:
            span = Span(start=cursor, stop=stop, bucket_epoch=ref.bucket_epoch, owner=ref.row)
            rows, cursor = await Scanner(registers).scan(span, _ROWS_AT_A_TIME, only_live=False)
            for scanned in rows:
                await search(scanned.row, scanned.state or KeyState())
    return users
