"""Preconditions and mutations, which a commit evaluates inside its compare-and-set.

A mutation maps the base state to the new state. Both are plain data, and are evaluated as pure functions of the base
state and the ballot, so that a commit can be retried. Refusals are values rather than exceptions, because the proposer
may first have to ensure that an earlier attempt can no longer take effect.
"""

import msgspec
from msgspec.structs import replace

from cluster.base.clock import Ballot
from cluster.base.ids import DataId, UploadId
from cluster.register.external import AdoptData, ImportVersions, apply_external
from cluster.register.order import (
    Insertion,
    NoteDeletion,
    add_version,
    may_insert,
    note_deletion,
    place_version,
    remove_version,
)
from cluster.register.overflow import EndOverflow, Prune, end_overflow, overflow_when_long, prune
from cluster.register.records import (
    BodyRef,
    CompletedUpload,
    KeyState,
    Part,
    Upload,
    Version,
    encode_state,
)
from cluster.register.snapshots import NO_KEEPING, Keeping, keep_history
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
)
from cluster.register.tiering import SetTiered, apply_tiered


class _Data(msgspec.Struct, frozen=True, tag=True, kw_only=True):
    """The base class of the preconditions, the mutations and their results in this module."""


class Absent(_Data, frozen=True):
    """Requires that there is no live object (`If-None-Match: *`). A delete marker counts as no object."""


class Present(_Data, frozen=True):
    """Requires that there is a live object (`If-Match: *`)."""


class ETagIn(_Data, frozen=True):
    """Requires that the live object has one of these ETags (`If-Match`)."""

    etags: tuple[str, ...]


class ETagNotIn(_Data, frozen=True):
    """Requires that the live object, if there is one, has none of these ETags (`If-None-Match`)."""

    etags: tuple[str, ...]


class SizeIs(_Data, frozen=True):
    """Requires that the live object has this size in bytes."""

    size: int


class ModifiedAt(_Data, frozen=True):
    """Requires that the live object was last modified in this second of Unix time, the resolution of HTTP dates."""

    second: int


class AttributesAre(_Data, frozen=True):
    """Requires that the version with this ballot has these attributes. It guards a read-modify-write of them."""

    version_ballot: Ballot
    attributes: bytes


class HeadIs(_Data, frozen=True):
    """Requires that the newest version has this ballot, or that there is no version if `version_ballot` is None."""

    version_ballot: Ballot | None


class HeadIsNot(_Data, frozen=True):
    """Requires that the version with this ballot is noncurrent or deleted."""

    version_ballot: Ballot


class UploadOpen(_Data, frozen=True):
    """Requires that the upload has been neither completed nor aborted."""

    upload_id: UploadId


class BelowVersionLimit(_Data, frozen=True):
    """Requires that the record can take another version. It is limited because a state must fit into one message."""


class BelowUploadLimit(_Data, frozen=True):
    """Requires that the key has fewer than MAX_UPLOADS open uploads. Every write of the key carries all of them."""


type Precondition = (
    Absent
    | Present
    | ETagIn
    | ETagNotIn
    | SizeIs
    | ModifiedAt
    | AttributesAre
    | HeadIs
    | HeadIsNot
    | UploadOpen
    | BelowVersionLimit
    | BelowUploadLimit
)


class PutVersion(_Data, frozen=True):
    """Adds the newest version of a key, possibly a delete marker, or sets the value of a part or system register.

    The ballot of the commit becomes the version ballot, and the `intro` of the version's parts. If `named` is true, the
    version gets an id, and older versions are kept. Otherwise it replaces the null version. With an `insertion`, it
    keeps the id and the position that it has in another cluster, and replaces nothing.
    """

    version: Version
    named: bool = False
    insertion: Insertion | None = None


class DeleteVersion(_Data, frozen=True):
    """Removes the version with this id, or the null version if the id is None.

    If there is no such version, the operation succeeds without a write.
    """

    version_id: bytes | None = None


class SetAttributes(_Data, frozen=True):
    """Replaces the attributes of the version with this ballot, without creating a new version.

    With a new `mtime_ms`, clients and subscribers see the version as written again.
    """

    version_ballot: Ballot
    attributes: bytes
    mtime_ms: int | None = None


class ReplacePart(_Data, frozen=True):
    """Replaces one part of the version with this ballot by a copy, without creating a new version.

    It has no effect after the hybrid time `until_ms`, when the copy may have been collected as unreferenced (I7).
    """

    version_ballot: Ballot
    old: DataId
    copy: Part  # its `intro` is set to the ballot of the commit
    until_ms: int


class ReplacePartList(_Data, frozen=True):
    """Like ReplacePart, for a long part list. `new` is the list `old` with some parts replaced by copies.

    The `intro` of each copy must be above the version ballot.
    """

    version_ballot: Ballot
    old: BodyRef
    new: BodyRef
    until_ms: int


class OpenUpload(_Data, frozen=True):
    """Adds an open upload, with `created` set to the ballot of the commit."""

    upload: Upload


class CountPart(_Data, frozen=True):
    """Adds to the `counted_bytes` of an open upload, before a part is committed in a bucket with a quota.

    Parts have their own registers, so their writes are not ordered relative to the end of the upload, whereas this
    mutation is. A part counts towards the quota once this mutation is applied, and the mutation that closes the upload
    subtracts exactly what was added.
    """

    upload_id: UploadId
    added_bytes: int


class AbortUpload(_Data, frozen=True):
    """Removes an open upload."""

    upload_id: UploadId


class CompleteUpload(_Data, frozen=True):
    """Atomically adds the version assembled from the parts, closes the upload, and records it in `done`."""

    upload_id: UploadId
    version: Version  # its parts keep the intro ballots of their own registers
    named: bool = False  # as in PutVersion
    insertion: Insertion | None = None


type Mutation = (
    PutVersion
    | DeleteVersion
    | NoteDeletion
    | SetAttributes
    | SetTiered
    | ImportVersions
    | AdoptData
    | ReplacePart
    | ReplacePartList
    | OpenUpload
    | CountPart
    | AbortUpload
    | CompleteUpload
    | SpillMutation
    | EndOverflow
    | Prune
)
# These change what clients see of a key, so the snapshots must keep what it was.
_VISIBLE = (PutVersion, CompleteUpload, DeleteVersion, SetAttributes)


class Refused(_Data, frozen=True):
    """A precondition does not hold.

    `reason` is "exists", "absent", "mismatch", "changed", "no-upload", "versions", "uploads", "moved" or "tiered".
    For the last one, `base` has only the versions whose copies need a RELEASE task (cluster.register.tiering).
    """

    reason: str
    base: KeyState


class Unchanged(_Data, frozen=True):
    """The result of a mutation that leaves the base state as it is, such as deleting a version that does not exist."""


MAX_VERSIONS = 10_000  # per key
MAX_UPLOADS = 1000  # per key; equal to the largest page of an upload listing
MAX_RECORD_BYTES = 8 << 20  # for a state and its body rows; half of the message size limit


def check_preconditions(conditions: tuple[Precondition, ...], base: KeyState) -> Refused | None:
    """Returns a refusal for the first condition that does not hold on `base`, or None if all hold."""
    for condition in conditions:
        reason = _violation(condition, base)
        if reason is not None:
            return Refused(reason=reason, base=base)
    return None


def requires_object(conditions: tuple[Precondition, ...]) -> bool:
    """Returns whether one of the conditions can hold only for an object that exists."""
    return any(
        isinstance(condition, Present | ETagIn | SizeIs | ModifiedAt) for condition in conditions
    )


def check_not_moved(mutation: Mutation | None, base: KeyState) -> Refused | None:
    """Returns a refusal if the mutation targets a version that is in, or is moving to, a spill register.

    The insertion of a version from another store is refused in the same way, unless `base` proves that the key lacks
    it. In both cases, the caller must look the version up, and then try again.
    """
    match mutation:
        case PutVersion(insertion=insertion) | CompleteUpload(insertion=insertion):
            may_proceed = insertion is None or may_insert(insertion, base)
        case DeleteVersion(version_id=version_id):
            may_proceed = may_delete(version_id, base)
        case SetAttributes() | SetTiered() | AdoptData() | ReplacePart() | ReplacePartList():
            may_proceed = may_change(mutation.version_ballot, base)
        case _:
            return None
    return None if may_proceed else Refused(reason="moved", base=base)


def _violation(condition: Precondition, base: KeyState) -> str | None:
    """Returns the reason for refusing an operation with this condition (see Refused), or None if it holds."""
    live = base.live
    match condition:
        case Absent():
            return None if live is None else "exists"
        case Present() | ETagIn() | SizeIs() | ModifiedAt():
            if live is None:
                return "absent"
            return None if _matches(condition, live) else "mismatch"
        case ETagNotIn(etags=etags):
            return "mismatch" if live is not None and live.etag in etags else None
        case AttributesAre() | HeadIs() | HeadIsNot():
            return None if _is_as_read(condition, base) else "changed"
        case UploadOpen(upload_id=upload_id):
            return None if find_upload(base, upload_id) is not None else "no-upload"
        case BelowVersionLimit() | BelowUploadLimit():
            return _exceeded_limit(condition, base)


def _matches(condition: Present | ETagIn | SizeIs | ModifiedAt, live: Version) -> bool:
    """Returns whether the live object is the one that a client's condition describes."""
    match condition:
        case Present():
            return True
        case ETagIn(etags=etags):
            return live.etag in etags
        case SizeIs(size=size):
            return live.size == size
        case ModifiedAt(second=second):
            return live.mtime_ms // 1000 == second


def _is_as_read(condition: AttributesAre | HeadIs | HeadIsNot, base: KeyState) -> bool:
    """Returns whether what the caller of a read-modify-write has read is still true."""
    if isinstance(condition, AttributesAre):
        return any(
            version.version_ballot == condition.version_ballot
            and version.attributes == condition.attributes
            for version in base.versions
        )
    head = base.head
    head_ballot = None if head is None else head.version_ballot
    if isinstance(condition, HeadIs):
        return head_ballot == condition.version_ballot
    return head_ballot != condition.version_ballot


def _exceeded_limit(condition: BelowVersionLimit | BelowUploadLimit, base: KeyState) -> str | None:
    """Returns the reason for refusing another upload or version (see Refused), or None if there is room for it."""
    if isinstance(condition, BelowUploadLimit):
        return None if len(base.uploads) < MAX_UPLOADS else "uploads"
    return None if _fits_another_version(base) else "versions"


def _fits_another_version(base: KeyState) -> bool:
    """Returns whether a record is below the limits on the number of its versions and on its size."""
    if len(base.held) >= MAX_VERSIONS:
        return False
    # A drive that missed some states gets the whole next one, with all bodies, in one message.
    bodies = sum(version.body.size for version in base.held if version.body is not None)
    return bodies + len(encode_state(base)) <= MAX_RECORD_BYTES


def find_version(state: KeyState, version_id: bytes | None) -> Version | None:
    """Returns the version with this id, if any. An id of None selects the null version."""
    return next((version for version in state.versions if version.version_id == version_id), None)


def find_upload(state: KeyState, upload_id: UploadId) -> Upload | None:
    """Returns the open upload with this id, if any."""
    return next((upload for upload in state.uploads if upload.upload_id == upload_id), None)


def apply_with_snapshots(
    mutation: Mutation, base: KeyState, ballot: Ballot, keeping: Keeping, *, is_record: bool
) -> KeyState | Unchanged | Refused:
    """Like `apply_mutation`, for a register of a bucket with snapshots. `is_record` is false for its older versions."""
    if isinstance(mutation, SetTiered) and keeping.snapshots:
        return Unchanged()  # a snapshot cannot keep a copy on a tier
    changed = apply_mutation(mutation, base, ballot, keeping)
    if isinstance(changed, Unchanged):
        return changed
    if isinstance(mutation, _VISIBLE):
        changed = keep_history(base, changed, keeping)
        has_grown = len(changed.kept) > len(base.kept) or isinstance(mutation, SetAttributes)
        if has_grown and not _fits_another_version(base):
            return Refused(reason="versions", base=base)
    return overflow_when_long(changed, ballot) if is_record else changed


def apply_mutation(
    mutation: Mutation, base: KeyState, ballot: Ballot, keeping: Keeping = NO_KEEPING
) -> KeyState | Unchanged:
    """Returns the state after the mutation, without the operation's entry in the op ring.

    `ballot` becomes the ballot of a new version, and the `intro` of its parts.
    """
    match mutation:
        case PutVersion(version=version):
            if version.parts:
                parts = tuple(replace(part, intro=ballot) for part in version.parts)
                version = replace(version, parts=parts)
            _, new = _introduce(version, base, ballot, mutation)
            return new
        case DeleteVersion(version_id=version_id):
            new = remove_version(base, version_id, ballot)
            return Unchanged() if new is base else new
        case NoteDeletion(order=order):
            return note_deletion(base, order)
        case SetAttributes():
            return _set_attributes(mutation, base)
        case ImportVersions() | AdoptData() | SetTiered() | ReplacePart() | ReplacePartList():
            return _place_data(mutation, base, ballot)
        case OpenUpload() | CountPart():
            return replace(base, uploads=_change_uploads(mutation, base.uploads, ballot))
        case AbortUpload(upload_id=upload_id):
            return _close_upload(base, upload_id)
        case CompleteUpload(upload_id=upload_id, version=version):
            placed, new = _introduce(version, _close_upload(base, upload_id), ballot, mutation)
            done = CompletedUpload(upload_id, ballot, placed.etag, placed.version_id)
            completions = (*base.done, done)
            return replace(new, done=completions[-DONE_KEPT:])
        case MoveVersions() | FillSpill() | CloseSpill() | EndOverflow() | Prune():
            return _tidy(mutation, base, ballot, keeping) or Unchanged()


def _tidy(
    mutation: SpillMutation | EndOverflow | Prune, base: KeyState, ballot: Ballot, keeping: Keeping
) -> KeyState | None:
    """Applies one of the mutations that keep a register small. Returns None if there is nothing to do."""
    match mutation:
        case EndOverflow():
            return end_overflow(mutation, base, ballot)
        case Prune():
            return prune(mutation, base, keeping, ballot)
        case _:
            return apply_spill(mutation, base, ballot)


def _set_attributes(mutation: SetAttributes, base: KeyState) -> KeyState:
    """Returns the state with the new attributes. It has the same content as `base` if the version is gone."""

    def change(version: Version) -> Version:
        if version.version_ballot != mutation.version_ballot:
            return version
        mtime_ms = mutation.mtime_ms or version.mtime_ms
        return replace(version, attributes=mutation.attributes, mtime_ms=mtime_ms)

    return replace(base, versions=tuple(map(change, base.versions)))


def _place_data(
    mutation: ImportVersions | AdoptData | SetTiered | ReplacePart | ReplacePartList,
    base: KeyState,
    ballot: Ballot,
) -> KeyState | Unchanged:
    """Applies one of the mutations that say where the data of versions is stored.

    Each has a deadline, after which the result is Unchanged. So it is if the version is no longer as the mutation
    expects.
    """
    match mutation:
        case ImportVersions() | AdoptData():
            return apply_external(mutation, base, ballot) or Unchanged()
        case SetTiered():
            return apply_tiered(mutation, base, ballot) or Unchanged()
        case _:
            return _replace_parts(mutation, base, ballot)


def _replace_parts(
    mutation: ReplacePart | ReplacePartList, base: KeyState, ballot: Ballot
) -> KeyState | Unchanged:
    """Makes a version refer to copies of its data, unless the deadline has passed or it no longer has the old data."""

    def change(version: Version) -> Version:
        if version.version_ballot != mutation.version_ballot:
            return version
        if isinstance(mutation, ReplacePartList):
            return replace(version, body=mutation.new) if version.body == mutation.old else version
        copy = replace(mutation.copy, intro=ballot)
        parts = (copy if part.data_id == mutation.old else part for part in version.parts)
        return replace(version, parts=tuple(parts))

    changed = replace(
        base, versions=tuple(map(change, base.versions)), kept=tuple(map(change, base.kept))
    )
    return Unchanged() if ballot.hlc > mutation.until_ms or changed == base else changed


def _change_uploads(
    mutation: OpenUpload | CountPart, uploads: tuple[Upload, ...], ballot: Ballot
) -> tuple[Upload, ...]:
    """Returns the open uploads of a key with a new one added, or with the quota bytes of one increased."""
    if isinstance(mutation, OpenUpload):
        return (*uploads, replace(mutation.upload, created=ballot))
    return tuple(
        replace(upload, counted_bytes=upload.counted_bytes + mutation.added_bytes)
        if upload.upload_id == mutation.upload_id
        else upload
        for upload in uploads
    )


def _introduce(
    version: Version, base: KeyState, ballot: Ballot, mutation: PutVersion | CompleteUpload
) -> tuple[Version, KeyState]:
    """Returns the version with its ballot, its id and its place in the order, and the state that has it."""
    placed = place_version(version, base, ballot, mutation.insertion, named=mutation.named)
    return placed, add_version(placed, base, mutation.insertion)


def _close_upload(base: KeyState, upload_id: UploadId) -> KeyState:
    """Returns the state without this open upload."""
    still_open = tuple(upload for upload in base.uploads if upload.upload_id != upload_id)
    return replace(base, uploads=still_open)


def record_data(state: KeyState) -> frozenset[DataId]:
    """Returns the data ids of the parts stored in the record itself, without those of long part lists."""
    held = state.versions + state.kept
    return frozenset(part.data_id for version in held for part in version.parts)


def removed_data(old: KeyState, new: KeyState) -> tuple[DataId, ...]:
    """Returns the sorted data ids that the state `old` refers to and its successor `new` has dropped.

    A version that has only moved to another register keeps its data, so that is not included.
    """
    dropped = record_data(old) - record_data(new)
    if dropped and new.has_other_registers:
        for version in old.held:
            if version.parts and has_moved(version, new):
                dropped -= {part.data_id for part in version.parts}
    return tuple(sorted(dropped))
