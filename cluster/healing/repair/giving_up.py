"""Deletes what is damaged beyond repair, at an operator's request and regardless of object lock (I35).

The loss is always proved anew from the drives. The repair queues are no evidence, because they also list shards that
are only late, and shards that were unreadable for a while (I35).
"""

from collections.abc import Collection

import attrs

from cluster.base.clock import BALLOT_ZERO, Ballot, floor_at
from cluster.base.errors import (
    ConfigError,
    NotFoundError,
    OutcomeUnknownError,
    QuorumError,
    UnavailableError,
)
from cluster.base.ids import DriveId, RowKey, UploadId
from cluster.healing.repair.damaged_body import DamagedBody
from cluster.healing.row_repair import Copier
from cluster.healing.settings import HealingSettings, healing_ref
from cluster.metadata.register_client import RegisterRef
from cluster.objects.model import NULL_VERSION, Bucket
from cluster.objects.read.get import StoredObject
from cluster.objects.sharing.referrers import body_ref
from cluster.objects.snapshots.changes import with_loss
from cluster.objects.snapshots.pruning import drop_lost_version
from cluster.objects.snapshots.reading import find_held
from cluster.objects.spill.overflow import read_page
from cluster.objects.store import ObjectStore
from cluster.register.anti_entropy import FindLacking, Lacking, RaiseFloor
from cluster.register.changes import Cause
from cluster.register.keys import is_part, other_registers_of, owner_row, part_row
from cluster.register.messages import Accept, Accepted, Done
from cluster.register.mutations import AttributesAre, DeleteVersion, find_version
from cluster.register.partitions import key_space_of
from cluster.register.records import EMPTY, Part, Version, encode_state

_DELETION = Cause("delete")  # subscribers see an ordinary deletion of the version
_MAX_CHECKS = 3  # an object that was given up just before may have let the layout move on
_CHANGED = "the object or the layout has changed during the check: try again"
_INTACT = "its data can be read or repaired, so it cannot be given up"


def _is_unchanged(version: Version) -> AttributesAre:
    """Returns the precondition that holds while a register has the version that was examined."""
    return AttributesAre(version_ballot=version.version_ballot, attributes=version.attributes)


@attrs.frozen
class GivingUp:
    """Gives up what one key has lost. `written_off` is as in DamagedBody.

    Each method raises ConfigError if the item is not lost, UnavailableError if a drive that may have it does not
    answer, and NotFoundError if it does not exist.
    """

    _store: ObjectStore
    _bucket: Bucket
    _key: bytes
    _written_off: Collection[DriveId]

    @property
    def key_ref(self) -> RegisterRef:
        """The register of the key."""
        ref = self._store.context.key_ref(self._bucket, self._key)
        return healing_ref(ref.row)

    def part_ref(self, upload: UploadId, number: int) -> RegisterRef:
        """Returns the register of a part of an open upload."""
        row = part_row(self._bucket.bucket_id, upload, number, self._key)
        return healing_ref(row)

    async def delete_version(self, version_id: bytes | None) -> None:
        """Deletes a version of which some data is lost, also from all snapshots. None is the null version.

        If snapshots keep several versions with this id, the intact ones stay.
        """
        registers = self._store.context.registers
        record = (await registers.read(self.key_ref)).state
        held = await find_held(registers, self.key_ref, record, version_id or NULL_VERSION)
        if not held:
            raise NotFoundError("version")
        lost = [version for ref, version in held if await self._is_proved_lost(ref, version)]
        if not lost:
            raise ConfigError(_INTACT)
        for version in lost:
            await self._mark_snapshots(version.born, version.ended)
            if not version.ended:
                await self._store.delete(
                    self._bucket,
                    self._key,
                    (_is_unchanged(version),),
                    version_id=version.version_id or NULL_VERSION,
                    cause=_DELETION,
                )
            await drop_lost_version(registers, self.key_ref, version)

    async def delete_part(self, ref: RegisterRef) -> None:
        """Deletes a part of an open upload. The upload keeps its other parts, and this one can be uploaded again."""
        registers = self._store.context.registers
        part = find_version((await registers.read(ref)).state, None)
        if part is None:
            raise NotFoundError("part")
        if not await self._is_proved_lost(ref, part):
            raise ConfigError(_INTACT)
        await registers.commit(ref, DeleteVersion(), expect=(_is_unchanged(part),))

    async def delete_record(self, ref: RegisterRef) -> None:
        """Replaces a record of which every copy is corrupt with a tombstone.

        No drive can promise for such a row, so a raised floor takes the place of the promises. The tombstone has the
        lowest ballot above it, and so cannot replace a write that follows another operator's tombstone.
        """
        registers = self._store.context.registers
        members = registers.members_for(ref)
        ceiling_ms = await self._require_corrupt(ref)
        if not is_part(ref.row) and await self._has_other_registers(ref):
            raise ConfigError("older versions of the key are intact, and would be lost as well")
        if not is_part(ref.row):
            await self._mark_snapshots()
        floor = RaiseFloor(floor=floor_at(ceiling_ms), epoch=members.epoch)
        replies = await registers.ask_each([(drive, floor) for drive in members.drives])
        if not all(isinstance(reply, Done) for reply in replies):
            raise UnavailableError(_CHANGED)
        await self._require_corrupt(ref)
        tombstone = Accept(
            row=ref.row,
            ballot=Ballot(ceiling_ms + 1, 0, 0),
            epoch=members.epoch,
            base=BALLOT_ZERO,
            bucket_epoch=ref.bucket_epoch,
            state=EMPTY,
            bodies={},
            key_space=key_space_of(ref.row),
        )
        replies = await registers.ask_each([(drive, tombstone) for drive in members.drives])
        if not any(isinstance(reply, Accepted) for reply in replies):
            raise OutcomeUnknownError("no drive has confirmed the deletion: try again")
        await registers.confirm(ref, rewrite=True)

    async def _mark_snapshots(self, born: int = 0, ended: int = 0) -> None:
        """Comes before the deletion, so that no snapshot ever lacks a version without saying so."""
        buckets = self._store.context.buckets
        await buckets.change_snapshots(self._bucket, lambda old, _: with_loss(old, born, ended))

    async def _has_other_registers(self, ref: RegisterRef) -> bool:
        registers = self._store.context.registers
        holders, _ = await read_page(registers, ref, *other_registers_of(ref.row), 1)
        return bool(holders)

    async def _require_corrupt(self, ref: RegisterRef) -> int:
        """Raises ConfigError unless every copy of a row is corrupt, or UnavailableError if a drive does not answer.

        Returns a hybrid time in milliseconds above which no drive of the row has promised anything.
        """
        registers = self._store.context.registers
        try:
            await registers.read(ref)
        except QuorumError:
            copier = Copier(registers, key_space_of(ref.row), HealingSettings())
            pages = await copier.survey(ref.row)
        else:
            raise ConfigError("the metadata of this key can be read, so it cannot be given up")
        if pages is None:
            raise UnavailableError("a drive that may have the metadata does not answer")
        copies = [row for page in pages for row in page.rows]
        # An earlier attempt may have left its tombstone on some drives.
        if not copies or any(
            copy.ballot and copy.encoded != encode_state(EMPTY) for copy in copies
        ):
            raise ConfigError("not every copy of the metadata is corrupt, so it cannot be given up")
        return max(max(page.ceiling_ms, page.gc_floor.hlc) for page in pages)

    async def _is_proved_lost(self, ref: RegisterRef, version: Version) -> bool:
        """Returns whether some data of a version in the register `ref` is lost, within one epoch of the layout."""
        context = self._store.context
        if version.tiered is not None:
            raise ConfigError(
                f"the tier {version.tiered.tier} holds this version, so it cannot be given up"
            )
        for _ in range(_MAX_CHECKS):
            epoch = context.layout().epoch
            if not await self._is_lost(ref, version):
                return False
            # Shards also disappear when a body is recoded, or moves to other drives or to a tier.
            if version not in (await context.registers.read(ref)).state.held:
                break
            if context.layout().epoch == epoch:
                return True
        raise UnavailableError(_CHANGED)

    async def _is_lost(self, ref: RegisterRef, version: Version) -> bool:
        """Returns whether a version's inline data or part list is lost, or one of its parts cannot be decoded."""
        context = self._store.context
        copier = Copier(context.registers, key_space_of(ref.row), HealingSettings())
        if version.body is not None and await copier.is_body_lost(ref.row, version.body):
            return True
        parts = tuple(await StoredObject(context, ref, version, {}).parts())
        bodies = {part: await self._find_body(ref, part) for part in parts}
        lacking = {part: await self._count_lacking(*body) for part, body in bodies.items()}
        for part in sorted(parts, key=lambda part: -lacking[part]):
            if await DamagedBody(context, *bodies[part], self._written_off).is_lost():
                if await self._find_body(ref, part) != bodies[part]:
                    raise UnavailableError(_CHANGED)
                return True
        return False

    async def _find_body(self, ref: RegisterRef, part: Part) -> tuple[RowKey, Part]:
        """Returns the owner and the description of a part's shards, which may be those of a shared body."""
        if part.shared is None:
            return owner_row(ref.row), part
        stored = (await self._store.context.registers.read(body_ref(part.shared))).state.live
        if stored is None:
            raise UnavailableError(_CHANGED)
        return part.shared.row, stored.parts[0]

    async def _count_lacking(self, owner: RowKey, part: Part) -> int:
        """Counts the shards that are known to be bad, so that the damaged part of a large object is read first."""
        context = self._store.context
        request = FindLacking(data=[part.data_id], epoch=context.layout().epoch)
        drives = context.drives_for(owner)[: part.k + part.m]
        replies = await context.registers.ask_each([(drive, request) for drive in drives])
        return sum(isinstance(reply, Lacking) and bool(reply.data) for reply in replies)
