"""Finds the objects that the surviving drives cannot decode. This needs no quorum, and changes nothing.

For each row it takes the state with the highest ballot on any survivor, as reads do after a forced recovery, and counts
the shards in the survivors' indexes, and the files of drives that have lost their index. It cannot see corruption that
no read or scrub has detected yet.
"""

from collections import Counter
from collections.abc import Collection, Sequence
from contextlib import suppress
from itertools import product

import msgspec
from msgspec.structs import replace

from cluster.base.errors import CorruptError, UnavailableError
from cluster.base.ids import BucketId, DataId, DriveId, PartitionId, RowKey
from cluster.drives.drive import Drive, DriveError, DriveState
from cluster.erasure.shard_format import ShardHeader, digest_root
from cluster.healing.references import find_queued_part
from cluster.healing.row_repair import Copier
from cluster.healing.settings import HealingSettings, healing_ref, span_of
from cluster.layout.document import Layout
from cluster.layout.partitions import SYSTEM, DriveRef, KeySpace
from cluster.layout.votes import voters_of
from cluster.metadata.register_client import RegisterClient
from cluster.objects.buckets.records import bucket_name, decode_bucket
from cluster.register.anti_entropy import (
    FindLacking,
    Lacking,
    MissingShard,
    Sync,
    SyncPage,
    SyncRow,
)
from cluster.register.keys import is_part, owner_row
from cluster.register.partitions import partition_of
from cluster.register.records import BodyRef, Part, Version, decode_parts, decode_state
from cluster.register.shared import is_shared
from cluster.topology.layout_drives import LayoutDrives


class Undecodable(msgspec.Struct, frozen=True):
    """A version of an object with too few shards. The numbers are those of its worst part."""

    owner: RowKey  # the register of its key
    version_id: bytes | None
    shards: int
    needed: int


class Survey:
    """A read-only view of the surviving drives. Every method raises UnavailableError if one does not respond."""

    def __init__(
        self,
        registers: RegisterClient,
        layout: Layout,
        drives: LayoutDrives,
        survivors: Collection[DriveId],
    ) -> None:
        self._registers = registers
        self._layout = layout
        self._drives = drives
        self._survivors = survivors
        self._settings = HealingSettings()

    async def bucket_names(self) -> dict[BucketId, str]:
        """Returns the names of all buckets by id."""
        names = {}
        start: RowKey | None = span_of(KeySpace.SYSTEM)[0]
        while start is not None:
            rows, start = await self._read_page(KeySpace.SYSTEM, start)
            for row in rows:
                name = bucket_name(row.row)
                live = decode_state(row.encoded).live
                body = live.body if name and live is not None else None
                if body is not None and (data := await self._read_body(row, body)):
                    names[decode_bucket(data).bucket_id] = name
        return names

    async def check_page(self, start: RowKey) -> tuple[list[Undecodable], RowKey | None]:
        """Checks the next page of objects. Returns the findings, and the next cursor or None at the end."""
        rows, next_start = await self._read_page(KeySpace.OBJECTS, start)
        versions = [
            (owner_row(row.row), version, await self._parts_of(row, version))
            for row in rows
            if not is_part(row.row) and not is_shared(row.row)
            for version in decode_state(row.encoded).held
        ]
        all_parts = [owned for _, _, parts in versions for owned in parts or ()]
        shards = await self._count_shards(all_parts)
        distinct = {part.data_id: (owner, part) for owner, part in all_parts}
        for owner, part in distinct.values():
            if shards[part.data_id] < part.k:
                shards[part.data_id] += await self._count_files(owner, part)
        findings = []
        for owner, version, parts in versions:
            if parts is None:
                counts = [(0, 1)]  # a lost part list counts as a part without shards
            else:
                counts = [(shards[part.data_id], part.k) for _, part in parts]
            # The worst part is the one with the fewest shards to spare.
            left, needed = min(counts, key=lambda count: count[0] - count[1], default=(0, 0))
            if left < needed:
                findings.append(Undecodable(owner, version.version_id, left, needed))
        return findings, next_start

    async def is_lost(self, repair: MissingShard, absent: Collection[int]) -> bool:
        """Returns whether a body is referenced but has too few shards. Unlike the other methods, this needs a quorum.

        The positions in `absent`, whose drives cannot be reached now, are assumed to have their shards.
        """
        part = await find_queued_part(self._registers, repair)
        if part is None:
            return False
        shards = await self._count_shards([(repair.owner, part)], absent)
        return shards[part.data_id] < part.k

    async def _count_shards(
        self, parts: Sequence[tuple[RowKey, Part]], assumed: Collection[int] = ()
    ) -> Counter[DataId]:
        """Returns the number of surviving shards of each body. `parts` has each body with the row of its key.

        A position counts if its present or previous drive is a survivor and has the shard, or if it is in `assumed`.
        """
        counts = Counter[DataId]()
        page_size = self._settings.rows
        by_partition: dict[PartitionId, set[DataId]] = {}
        for owner, part in parts:
            partition_id = partition_of(self._layout.mask, owner)
            by_partition.setdefault(partition_id, set()).add(part.data_id)
        for partition_id, data_ids in by_partition.items():
            partition = self._layout.partition(partition_id)
            wanted = list(data_ids)
            holders = [
                (number, self._drives.drive(ref))
                for number, position in enumerate(partition.positions)
                for ref in (position.ref, position.previous)
                if ref is not None and ref.drive in self._survivors
            ]
            for first in range(0, len(wanted), page_size):
                page = wanted[first : first + page_size]
                held = await self._find_held(holders, page) | set(product(assumed, page))
                counts.update(data_id for _, data_id in held)
        return counts

    async def _count_files(self, owner: RowKey, part: Part) -> int:
        """Counts the shard files of a part on faulty drives, at the positions that have no survivor."""
        partition = self._layout.partition(partition_of(self._layout.mask, owner))
        stripes = -(-part.size // (part.k * part.block))
        count = 0
        for number, position in enumerate(partition.positions[: part.k + part.m]):
            drive = self._drives.drive(position.ref)
            refs = (position.ref, position.previous)
            is_counted = any(ref is not None and ref.drive in self._survivors for ref in refs)
            if drive.state is DriveState.FAULTY and not is_counted:
                header = ShardHeader(
                    data_id=part.data_id,
                    owner=owner_row(owner),
                    position=number,
                    k=part.k,
                    m=part.m,
                    block=part.block,
                    codec=part.codec,
                )
                with suppress(DriveError):
                    digests = await drive.read_digests(header, stripes)
                    if digest_root(digests) == part.digest_root:
                        count += 1
        return count

    async def _find_held(
        self, holders: Sequence[tuple[int, Drive]], data: Sequence[DataId]
    ) -> set[tuple[int, DataId]]:
        """Returns the position and the body of each shard that the `holders` have of the bodies in `data`."""
        request = FindLacking(data=data, epoch=self._layout.epoch, is_survey=True)
        replies = await self._copier(KeySpace.SYSTEM).ask_each(
            [(drive, request) for _, drive in holders]
        )
        held = set[tuple[int, DataId]]()
        for (position, drive), reply in zip(holders, replies, strict=True):
            if not isinstance(reply, Lacking):
                raise _silent(drive)
            held.update((position, data_id) for data_id in set(data).difference(reply.data))
        return held

    async def _read_page(
        self, key_space: KeySpace, start: RowKey, stop: RowKey | None = None
    ) -> tuple[list[SyncRow], RowKey | None]:
        """Returns the newest copy of each row in the next page, and the next cursor."""
        held = self._find_surviving_voters(key_space)
        drives = [self._drives.drive(ref) for ref in held]
        request = Sync(
            start=start,
            stop=stop or span_of(key_space)[1],
            limit=self._settings.rows,
            max_bytes=self._settings.page_bytes,
            epoch=self._layout.epoch,
            is_survey=True,
            key_space=key_space,
        )
        requests = (replace(request, partitions=tuple(partitions)) for partitions in held.values())
        replies = await self._copier(key_space).ask_each(list(zip(drives, requests, strict=True)))
        pages = []
        for drive, reply in zip(drives, replies, strict=True):
            if not isinstance(reply, SyncPage):
                raise _silent(drive)
            pages.append(reply)
        end = min((page.next for page in pages if page.next is not None), default=None)
        copies = [row for page in pages for row in page.rows if end is None or row.row < end]
        copies.sort(key=lambda row: (row.row, row.ballot or b""))
        return list({row.row: row for row in copies if row.ballot is not None}.values()), end

    def _find_surviving_voters(self, key_space: KeySpace) -> dict[DriveRef, list[PartitionId]]:
        """Returns the survivors that vote in a key space, each with the partitions in which it does."""
        if key_space is KeySpace.SYSTEM:
            partitions = [SYSTEM]
        else:
            partitions = [partition.id for partition in self._layout.partitions]
        voters: dict[DriveRef, list[PartitionId]] = {}
        for partition in partitions:
            for ref in voters_of(self._layout, partition).refs:
                if ref.drive in self._survivors:
                    voters.setdefault(ref, []).append(partition)
        return voters

    async def _parts_of(
        self, row: SyncRow, version: Version
    ) -> Sequence[tuple[RowKey, Part]] | None:
        """Returns the parts with a version's shards and their owners, or None if a part list or shared body is lost."""
        parts = version.parts
        if version.body is not None and version.body.count:
            data = await self._read_body(row, version.body)
            if data is None:
                return None
            parts = decode_parts(data)
        owned = [(row.row, part) for part in parts if part.shared is None]
        for body in {part.shared for part in parts if part.shared is not None}:
            rows, _ = await self._read_page(KeySpace.OBJECTS, body.row, RowKey(body.row + b"\0"))
            stored = decode_state(rows[0].encoded).live if rows else None
            if stored is None:
                return None
            owned += [(body.row, part) for part in stored.parts]
        return owned

    async def _read_body(self, row: SyncRow, body: BodyRef) -> bytes | None:
        """Returns the inline data or part list to which a row refers, or None if it cannot be read."""
        try:
            ref = healing_ref(row.row)
            return row.bodies.get(body.id) or await self._registers.read_body(ref, body)
        except CorruptError:
            return None

    def _copier(self, key_space: KeySpace) -> Copier:
        return Copier(self._registers, key_space, self._settings)


def _silent(drive: Drive) -> UnavailableError:
    return UnavailableError(f"drive {drive.drive_id.hex()[:8]} did not answer: try again")
