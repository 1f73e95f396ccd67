"""Preconditions and mutations are data: a commit evaluates them inside the compare-and-set.

A mutation maps the base state to the new state. Both are pure functions of (base, ballot), so a commit can be repeated.
Refusals are values, not exceptions: the proposer may first have to make sure that an earlier attempt cannot take
effect.
"""

from typing import TypeAlias

import msgspec
from msgspec.structs import replace

from cluster.base.clock import MAX_SKEW_MS, Ballot
from cluster.base.ids import DataId, UploadId
from cluster.register.records import (
    BodyRef,
    CompletedUpload,
    KeyState,
    Part,
    Upload,
    Version,
    encode_state,
)
from cluster.register.spill import (
    DONE_KEPT,
    CloseSpill,
    FillSpill,
    MoveVersions,
    SpillMutation,
    apply_spill,
    has_moved,
    may_change,
    may_delete,
    spill_when_long,
)


class _Data(msgspec.Struct, frozen=True, tag=True, kw_only=True):
    pass


class Absent(_Data, frozen=True):
    """There is no live object (a delete marker counts as none): If-None-Match: *."""


class Present(_Data, frozen=True):
    """There is a live object: If-Match: *."""


class ValidatorIn(_Data, frozen=True):
    """The live object has one of these validators: If-Match: "etag"."""

    validators: tuple[str, ...]


class ValidatorNotIn(_Data, frozen=True):
    """The live object, if any, has none of these validators: If-None-Match: "etag"."""

    validators: tuple[str, ...]


class SizeIs(_Data, frozen=True):
    """The live object has so many bytes."""

    size: int


class ModifiedAt(_Data, frozen=True):
    """The live object was last modified within this second since 1970: headers have no better resolution."""

    second: int


class AttributesAre(_Data, frozen=True):
    """The version that was introduced at this ballot has these attributes: read-modify-write of the attributes."""

    stamp: Ballot
    attributes: bytes


class HeadIs(_Data, frozen=True):
    """The newest version was introduced at this ballot (None: there is no version): read-modify-write."""

    stamp: Ballot | None


class HeadIsNot(_Data, frozen=True):
    """The version that was introduced at this ballot is not the newest one: it is noncurrent, or gone."""

    stamp: Ballot


class UploadOpen(_Data, frozen=True):
    """The upload has been neither completed nor aborted."""

    upload_id: UploadId


class RoomForVersion(_Data, frozen=True):
    """The key has room for one more version. A whole state must fit into one message."""


class RoomForUpload(_Data, frozen=True):
    """The key has room for one more open upload. Each write of the key carries all of them."""


Precondition: TypeAlias = (
    Absent
    | Present
    | ValidatorIn
    | ValidatorNotIn
    | SizeIs
    | ModifiedAt
    | AttributesAre
    | HeadIs
    | HeadIsNot
    | UploadOpen
    | RoomForVersion
    | RoomForUpload
)


class PutVersion(_Data, frozen=True):
    """Put a new newest version of a key (it may be a delete marker), or the value of a part or system register.

    The version's stamp, and the intro of its parts, are set to the ballot. `named`: the stamp is its id, too, and older
    versions stay. Otherwise it is the null version, and replaces the one before it.
    """

    version: Version
    named: bool = False


class DeleteVersion(_Data, frozen=True):
    """Remove the version with this id (None: the null version). The next older one may become the newest.

    Where there is no such version, the operation succeeds without a write.
    """

    version_id: bytes | None = None


class SetAttributes(_Data, frozen=True):
    """Replace the attributes of the version that was introduced at this ballot. It stays the same version."""

    stamp: Ballot
    attributes: bytes


class MovePart(_Data, frozen=True):
    """Let the version of this ballot refer to a copy of one of its parts. It stays the same version.

    After `until_ms` it is too late: nothing refers to the copy before, so it may have been collected.
    """

    stamp: Ballot
    old: DataId
    copy: Part  # its intro is set to the ballot
    until_ms: int


class MoveListedParts(_Data, frozen=True):
    """The same for a long part list: `new` is the list `old`, with copies in the place of some parts.

    The intro of these copies must be above the stamp.
    """

    stamp: Ballot
    old: BodyRef
    new: BodyRef
    until_ms: int


class OpenUpload(_Data, frozen=True):
    """Add an open upload; its `created` is set to the ballot."""

    upload: Upload


class CountPart(_Data, frozen=True):
    """Add to the `counted_bytes` of an open upload, after a part was stored or replaced in a bucket with a quota.

    Parts have their own registers, so they are not ordered with the end of their upload. This mutation is: a part counts
    from here on, and the mutation that closes the upload subtracts exactly what was added.
    """

    upload_id: UploadId
    added_bytes: int


class AbortUpload(_Data, frozen=True):
    """Remove an open upload."""

    upload_id: UploadId


class CompleteUpload(_Data, frozen=True):
    """Put the version that the parts make, close the upload, and remember it in `done`, all at once."""

    upload_id: UploadId
    version: Version  # its parts keep the intro ballots of their own registers
    named: bool = False  # as in PutVersion


Mutation: TypeAlias = (
    PutVersion
    | DeleteVersion
    | SetAttributes
    | MovePart
    | MoveListedParts
    | OpenUpload
    | CountPart
    | AbortUpload
    | CompleteUpload
    | SpillMutation
)


class Refused(_Data, frozen=True):
    """A precondition does not hold.

    `reason` is "exists", "absent", "mismatch", "changed", "no-upload", "no-room", "uploads" or "moved".
    """

    reason: str
    base: KeyState


class Unchanged(_Data, frozen=True):
    """The base state needs no change: there is nothing to delete."""


MAX_VERSIONS = 10_000  # of a key
MAX_UPLOADS = 1000  # open ones of a key: as many as a page of their listing may have
MAX_RECORD_BYTES = 8 << 20  # of a state with its body rows: half of what a message may hold


def check_preconditions(conditions: tuple[Precondition, ...], base: KeyState) -> Refused | None:
    """The first condition that does not hold on `base`, as a refusal; None: all hold."""
    for condition in conditions:
        reason = _violation(condition, base)
        if reason is not None:
            return Refused(reason=reason, base=base)
    return None


def check_place(mutation: Mutation | None, base: KeyState) -> Refused | None:
    """Refuse to change a version on which another register decides, or will soon."""
    match mutation:
        case DeleteVersion(version_id=version_id):
            is_here = may_delete(version_id, base)
        case SetAttributes(stamp=stamp) | MovePart(stamp=stamp) | MoveListedParts(stamp=stamp):
            is_here = may_change(stamp, base)
        case _:
            return None
    return None if is_here else Refused(reason="moved", base=base)


def _violation(condition: Precondition, base: KeyState) -> str | None:
    live = base.live
    match condition:
        case Absent():
            return "exists" if live is not None else None
        case Present():
            return "absent" if live is None else None
        case ValidatorIn(validators=validators):
            if live is None:
                return "absent"
            return None if live.validator in validators else "mismatch"
        case ValidatorNotIn(validators=validators):
            return "mismatch" if live is not None and live.validator in validators else None
        case SizeIs(size=size):
            return _compare(live, live is not None and live.size == size)
        case ModifiedAt(second=second):
            return _compare(live, live is not None and live.mtime_ms // 1000 == second)
        case AttributesAre(stamp=stamp, attributes=attributes):
            same = any(v.stamp == stamp and v.attributes == attributes for v in base.versions)
            return None if same else "changed"
        case HeadIs(stamp=stamp) | HeadIsNot(stamp=stamp):
            is_head = (base.head.stamp if base.head is not None else None) == stamp
            return None if is_head == isinstance(condition, HeadIs) else "changed"
        case UploadOpen(upload_id=upload_id):
            return None if find_upload(base, upload_id) is not None else "no-upload"
        case RoomForVersion() | RoomForUpload():
            return _missing_room(condition, base)


def _compare(live: Version | None, is_equal: bool) -> str | None:
    if live is None:
        return "absent"
    return None if is_equal else "mismatch"


def _missing_room(condition: RoomForVersion | RoomForUpload, base: KeyState) -> str | None:
    if isinstance(condition, RoomForUpload):
        return None if len(base.uploads) < MAX_UPLOADS else "uploads"
    return None if _has_room(base) else "no-room"


def _has_room(base: KeyState) -> bool:
    if len(base.versions) >= MAX_VERSIONS:
        return False
    # A drive that missed some states gets the whole next one, with all bodies, in one message.
    bodies = sum(version.body.size for version in base.versions if version.body is not None)
    return bodies + len(encode_state(base)) <= MAX_RECORD_BYTES


def find_version(state: KeyState, version_id: bytes | None) -> Version | None:
    """The version with this id; None: the null version."""
    return next((v for v in state.versions if v.version_id == version_id), None)


def find_upload(state: KeyState, upload_id: UploadId) -> Upload | None:
    """The open upload with this id."""
    return next((upload for upload in state.uploads if upload.upload_id == upload_id), None)


def apply_mutation(mutation: Mutation, base: KeyState, ballot: Ballot) -> KeyState | Unchanged:
    """Make the new state, without its ring entry.

    `ballot` becomes the stamp of a new version and the intro of its parts.
    """
    match mutation:
        case PutVersion(version=version, named=named):
            if version.parts:
                parts = tuple(replace(part, intro=ballot) for part in version.parts)
                version = replace(version, parts=parts)
            return _introduce(version, base, ballot, named=named)
        case DeleteVersion(version_id=version_id):
            left = _without(base, version_id)
            return Unchanged() if len(left) == len(base.versions) else replace(base, versions=left)
        case SetAttributes(stamp=stamp, attributes=attributes):
            versions = (
                replace(v, attributes=attributes) if v.stamp == stamp else v for v in base.versions
            )
            return replace(base, versions=tuple(versions))
        case MovePart() | MoveListedParts():
            return _move(mutation, base, ballot)
        case OpenUpload() | CountPart():
            return replace(base, uploads=_change_uploads(mutation, base.uploads, ballot))
        case AbortUpload(upload_id=upload_id):
            return _close(base, upload_id)
        case CompleteUpload(upload_id=upload_id, version=version, named=named):
            new = _introduce(version, _close(base, upload_id), ballot, named=named)
            done = CompletedUpload(upload_id, ballot, version.validator)
            return replace(new, done=(*base.done, done)[-DONE_KEPT:])
        case MoveVersions() | FillSpill() | CloseSpill():
            return apply_spill(mutation, base, ballot) or Unchanged()


def _change_uploads(
    mutation: OpenUpload | CountPart, uploads: tuple[Upload, ...], ballot: Ballot
) -> tuple[Upload, ...]:
    if isinstance(mutation, OpenUpload):
        return (*uploads, replace(mutation.upload, created=ballot))
    return tuple(
        replace(upload, counted_bytes=upload.counted_bytes + mutation.added_bytes)
        if upload.upload_id == mutation.upload_id
        else upload
        for upload in uploads
    )


def _move(move: MovePart | MoveListedParts, base: KeyState, ballot: Ballot) -> KeyState | Unchanged:
    if ballot.hlc > move.until_ms:
        return Unchanged()

    def moved(version: Version) -> Version:
        if isinstance(move, MoveListedParts):
            return replace(version, body=move.new) if version.body == move.old else version
        copy = replace(move.copy, intro=ballot)
        return replace(
            version, parts=tuple(copy if p.data_id == move.old else p for p in version.parts)
        )

    versions = tuple(moved(v) if v.stamp == move.stamp else v for v in base.versions)
    return Unchanged() if versions == base.versions else replace(base, versions=versions)


def _introduce(version: Version, base: KeyState, ballot: Ballot, *, named: bool) -> KeyState:
    head = base.head
    # A promise shows only states of lower ballots: so stamps rise from version to version.
    assert head is None or head.stamp < ballot
    mtime_ms, misdated_ms = _date_after(head, version.mtime_ms)
    introduced = replace(
        version,
        version_id=ballot.pack() if named else None,
        stamp=ballot,
        mtime_ms=mtime_ms,
        misdated_ms=misdated_ms,
    )
    versions = (introduced, *_without(base, introduced.version_id))
    return spill_when_long(replace(base, versions=versions), ballot)


def _date_after(head: Version | None, wall_ms: int) -> tuple[int, int]:
    """The `mtime_ms` and `misdated_ms` of a version that is written over `head` at this time.

    A small skew between clocks must not make the newest version look older than the one before it. But a date that is
    far ahead is not inherited: it would stay the same for all writes until that date comes.
    """
    if head is None:
        return wall_ms, 0
    is_skew = wall_ms < head.mtime_ms <= wall_ms + MAX_SKEW_MS
    latest_ms = max(head.mtime_ms, head.misdated_ms)
    is_misdated = latest_ms > wall_ms + 1000  # HTTP cannot tell dates within a second apart anyway
    return head.mtime_ms if is_skew else wall_ms, latest_ms if is_misdated else 0


def _without(base: KeyState, version_id: bytes | None) -> tuple[Version, ...]:
    return tuple(v for v in base.versions if v.version_id != version_id)


def _close(base: KeyState, upload_id: UploadId) -> KeyState:
    return replace(base, uploads=tuple(u for u in base.uploads if u.upload_id != upload_id))


def record_data(state: KeyState) -> frozenset[DataId]:
    """The data ids of all parts in the record of a state; long part lists are not included."""
    return frozenset(part.data_id for version in state.versions for part in version.parts)


def removed_data(old: KeyState, new: KeyState) -> tuple[DataId, ...]:
    """The data ids in the record of `old` that `new` removed, in order. Versions that moved keep their data."""
    left = {part.data_id for v in old.versions if not has_moved(v, new) for part in v.parts}
    return tuple(sorted(left - record_data(new)))
