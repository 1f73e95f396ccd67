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
from cluster.objects.model import Bucket
from cluster.objects.read.get import StoredObject
from cluster.objects.sharing.referrers import body_ref
from cluster.objects.spill.registers import find_spill, locate_version, resolve_version
from cluster.objects.store import ObjectStore
from cluster.register.anti_entropy import FindLacking, Lacking, RaiseFloor
from cluster.register.changes import Cause
from cluster.register.keys import LAST_ORDER, is_part, owner_row, part_row
from cluster.register.messages import Accept, Accepted, Done
from cluster.register.mutations import AttributesAre, DeleteVersion, find_version
from cluster.register.partitions import key_space_of
from cluster.register.records import EMPTY, Part, Version, encode_state

_DELETION = Cause("delete")  # subscribers see an ordinary deletion of the version
_MAX_CHECKS = 3  # an object that was given up just before may have let the layout move on
_CHANGED = "the object or the layout has changed during the check: try again"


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
        """Deletes a version of which some data is lost. None is the null version."""
        registers = self._store.context.registers
        version_id = await resolve_version(registers, self.key_ref, version_id)
        ref, _ = await locate_version(registers, self.key_ref, version_id)
        unchanged = await self._require_lost(ref, version_id)
        await self._store.delete(
            self._bucket, self._key, (unchanged,), version_id=version_id or b"", cause=_DELETION
        )

    async def delete_part(self, ref: RegisterRef) -> None:
        """Deletes a part of an open upload. The upload keeps its other parts, and this one can be uploaded again."""
        unchanged = await self._require_lost(ref, None)
        await self._store.context.registers.commit(ref, DeleteVersion(), expect=(unchanged,))

    async def delete_record(self, ref: RegisterRef) -> None:
        """Replaces a record of which every copy is corrupt with a tombstone.

        No drive can promise for such a row, so a raised floor takes the place of the promises. The tombstone has the
        lowest ballot above it, and so cannot replace a write that follows another operator's tombstone.
        """
        registers = self._store.context.registers
        members = registers.members_for(ref)
        ceiling_ms = await self._require_corrupt(ref)
        if not is_part(ref.row) and await find_spill(registers, ref, LAST_ORDER):
            raise ConfigError("older versions of the key are intact, and would be lost as well")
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

    async def _require_lost(self, ref: RegisterRef, version_id: bytes | None) -> AttributesAre:
        """Raises ConfigError unless some data of a version is proved to be lost, within one epoch of the layout.

        Returns a precondition for the deletion, which holds while the register has the version that was examined.
        """
        context = self._store.context
        version = find_version((await context.registers.read(ref)).state, version_id)
        if version is None:
            raise NotFoundError("part" if is_part(ref.row) else "version")
        if version.tiered is not None:
            raise ConfigError(
                f"the tier {version.tiered.tier} holds this version, so it cannot be given up"
            )
        for _ in range(_MAX_CHECKS):
            epoch = context.layout().epoch
            if not await self._is_lost(ref, version):
                raise ConfigError("its data can be read or repaired, so it cannot be given up")
            # Shards also disappear when a body is recoded, or moves to other drives or to a tier.
            if find_version((await context.registers.read(ref)).state, version_id) != version:
                break
            if context.layout().epoch == epoch:
                return AttributesAre(
                    version_ballot=version.version_ballot, attributes=version.attributes
                )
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
