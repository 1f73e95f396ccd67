"""The register that records how far a rotation of the cluster's secrets has come, and the rules of its steps (ADR 68).

The register holds no secret that an old one decrypts. Every member does what the current step asks of it, and then adds
itself to `ready`. A step ends only when all members are ready, so no two of them are more than one step apart.
"""

from collections.abc import Collection
from typing import Literal

import msgspec
from msgspec.structs import replace

from cluster.base.ids import NodeId
from cluster.metadata.document import Document
from cluster.metadata.register_client import RegisterClient
from cluster.state.secrets import identify_key

ROTATION_DOCUMENT = b"rotation"

# prepare:  the members store the new secrets, and one of them backs them up. Nothing depends on them yet.
# activate: the members use the new secrets, and still accept the old ones.
# rewrap:   one member encrypts again what the old master key has encrypted.
# confirm:  the operator decides when the sessions of the old master key end.
# drop:     the members forget the old secrets.
type Step = Literal["prepare", "activate", "rewrap", "confirm", "drop"]


class Rotation(msgspec.Struct, frozen=True, array_like=True):
    """A rotation that has not ended.

    Master keys are named by cluster.state.secrets.identify_key, and certificate authorities by their fingerprints. The
    names of a secret that is not being rotated are empty.
    """

    step: Step
    started_ms: int
    new_key: bytes = b""
    old_key: bytes = b""
    # The old master key, encrypted with the new one. It is empty from the step "drop" on.
    sealed_old_key: bytes = b""
    ready: tuple[NodeId, ...] = ()  # the members that have done this step
    problems: tuple[tuple[NodeId, str], ...] = ()  # why other members have not
    has_backup: bool = False
    is_confirmed: bool = False
    new_authority: bytes = b""
    old_authority: bytes = b""
    revocations: int = 0  # the length of Layout.revoked before the new secrets were made

    def waits_for(self, members: Collection[NodeId]) -> list[NodeId]:
        """Returns the members that have yet to do this step."""
        return [node for node in members if node not in self.ready]

    def may_advance(self, members: Collection[NodeId]) -> bool:
        """Returns whether the step may end."""
        needs_operator = self.step == "confirm" and not self.is_confirmed
        return self.has_backup and not needs_operator and not self.waits_for(members)

    def with_report(self, node: NodeId, problem: str, *, has_backup: bool) -> Rotation:
        """Returns the rotation after a member has done this step, or has failed to for the reason `problem`."""
        ready = set(self.ready) - {node}
        problems = dict(self.problems)
        problems.pop(node, None)
        if problem:
            problems[node] = problem
        else:
            ready.add(node)
        return replace(
            self,
            ready=tuple(sorted(ready)),
            problems=tuple(sorted(problems.items())),
            has_backup=self.has_backup or has_backup,
        )


class RotationRecord(msgspec.Struct, frozen=True, array_like=True):
    """The content of the register."""

    rotation: Rotation | None = None
    retired_keys: tuple[bytes, ...] = ()  # the master keys that no state directory may keep
    key_rotated_ms: int = 0  # when a rotation last activated a master key; 0 if none has
    authority: bytes = b""  # the certificate authority that a rotation has last activated
    authority_rotated_ms: int = 0
    # The master keys that a key server has wrapped, by their ids. No node stores these in any other form.
    wrapped_keys: tuple[tuple[bytes, bytes], ...] = ()
    # The `revocations` of the last rotation of each secret that has ended.
    key_revocations: int = 0
    authority_revocations: int = 0

    @property
    def position(self) -> tuple[object, ...]:
        """What identifies the rotation and its step. A report or a decision holds only for one position."""
        rotation = self.rotation
        if rotation is None:
            return ()
        return rotation.started_ms, rotation.new_key, rotation.new_authority, rotation.step

    @property
    def active_key(self) -> bytes:
        """The master key that a rotation in progress has activated, or b""."""
        if self.rotation is None or self.rotation.step == "prepare":
            return b""
        return self.rotation.new_key

    @property
    def stores_new_key(self) -> bool:
        """Whether a rotation has put a new master key into the state directories. That key decrypts the old one."""
        if self.rotation is None or not self.rotation.new_key:
            return False
        return self.rotation.new_key not in dict(self.wrapped_keys)

    def has_retired(self, keys: Collection[bytes]) -> bool:
        """Returns whether `keys` is not empty, and rotations have replaced all of these master keys."""
        return bool(keys) and all(identify_key(key) in self.retired_keys for key in keys)

    def list_exposed(self, revocations: int) -> list[str]:
        """Returns the names of the valid secrets that a revoked node may know, given the length of Layout.revoked."""
        counts = {"master-key": self.key_revocations, "authority": self.authority_revocations}
        return [name for name, count in counts.items() if count < revocations]

    def advanced(self, now_ms: int) -> RotationRecord:
        """Returns the record at the next step."""
        assert self.rotation is not None
        fresh = replace(self.rotation, ready=(), problems=())
        match fresh.step:
            case "prepare":
                return self._activated(replace(fresh, step="activate"), max(1, now_ms))
            case "activate":
                following: Step = "rewrap" if fresh.new_key else "drop"
                return replace(self, rotation=replace(fresh, step=following))
            case "rewrap":
                return replace(self, rotation=replace(fresh, step="confirm"))
            case "confirm":
                return replace(self, rotation=replace(fresh, step="drop", sealed_old_key=b""))
            case "drop":
                return self._ended(fresh)

    def _ended(self, rotation: Rotation) -> RotationRecord:
        """Returns the record after the last step. It notes which revocations the new secrets have made up for."""
        record = replace(self, rotation=None)
        if rotation.new_key:
            record = replace(record, key_revocations=rotation.revocations)
        if rotation.new_authority:
            record = replace(record, authority_revocations=rotation.revocations)
        return record

    def _activated(self, rotation: Rotation, now_ms: int) -> RotationRecord:
        """Returns the record in which the new secrets of `rotation` are in force, and the old master key is retired."""
        record = self
        if rotation.new_key:
            record = replace(self._with_retired_key(rotation.old_key), key_rotated_ms=now_ms)
        if rotation.new_authority:
            record = replace(record, authority=rotation.new_authority, authority_rotated_ms=now_ms)
        return replace(record, rotation=rotation)

    def cancelled(self) -> RotationRecord:
        """Returns the record without its rotation, whose new secrets have not been used."""
        assert self.rotation is not None
        assert self.rotation.step == "prepare"
        new_key = self.rotation.new_key
        record = self._with_retired_key(new_key) if new_key else self
        return replace(record, rotation=None)

    def _with_retired_key(self, key_id: bytes) -> RotationRecord:
        """Returns the record with a master key listed as retired, and without its wrapped form."""
        return replace(
            self,
            retired_keys=(*self.retired_keys, key_id),
            wrapped_keys=tuple(
                (other_id, wrapped) for other_id, wrapped in self.wrapped_keys if other_id != key_id
            ),
        )


ROTATION_DECODER = msgspec.msgpack.Decoder(RotationRecord)


def rotation_document(registers: RegisterClient) -> Document[RotationRecord]:
    """Returns the register, which holds an empty RotationRecord until the first rotation begins."""
    return Document(registers, ROTATION_DOCUMENT, ROTATION_DECODER, RotationRecord())
