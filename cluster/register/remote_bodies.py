"""Reference checks, which prompt a node to read the chosen state of a key and to decide whether a body is garbage.

A check proves nothing by itself. It concerns either a body whose shards are on the drive that keeps the check, or a
reference to a shared body.

Such a reference is called remote, because another register owns its shards. The shared body does not see the states of
the key, so a drive that accepts a state without the reference writes a check in the same transaction. If the reference
turns out to be garbage, its referrer is removed.
"""

import enum
from collections.abc import Collection, Iterable
from typing import Annotated

import msgspec

from cluster.base.clock import BALLOT_ZERO, Ballot
from cluster.base.ids import DataId, RowKey, UploadId, data_id_hlc
from cluster.base.wire import Bytes16, Uint32, Wire
from cluster.layout.position_set import PositionSet
from cluster.register.age_rule import Limits, is_collectable
from cluster.register.keys import is_part, object_key, owner_row, part_upload
from cluster.register.records import KeyState, Part, Register
from cluster.register.shared import Referrer, SpacePart, decode_referrer, split_referrer_row

_Row = Annotated[bytes, msgspec.Meta(max_length=1059)]
_Positions = Annotated[int, msgspec.Meta(ge=0, le=(1 << 32) - 1)]
_Upload = Annotated[bytes, msgspec.Meta(max_length=16)]
LOWEST_RANK = bytes(2) + BALLOT_ZERO.pack()  # of a check that has no reason to doubt its body
# No state has these ballots. They mark the checks of `unreferenced_check`, and rank one that knows its upload higher.
_UNREFERENCED = Ballot(0, 1, 0).pack()
_UNREFERENCED_PART = Ballot(0, 2, 0).pack()


class ReferenceCheck(Wire, frozen=True):
    """A pending task to ask a register whether it refers to a body, and to act on the answer at `positions`."""

    data_id: Bytes16
    reserved_1: Uint32  # always 0
    reserved_2: Uint32  # always 0
    owner: _Row  # the register that is asked
    ballot: Bytes16  # packed ballot of the state that added or dropped the body
    upload: _Upload  # the upload that the body is a part of; empty for a plain PUT
    seen: bool  # a chosen state referred to the body, or its writer knows that none ever will
    dead: bool  # the bucket is deleted
    positions: _Positions  # the bitmap of a PositionSet
    shared: _Row = b""  # for a reference, the row of its shared body

    @property
    def rank(self) -> bytes:
        """The sort key among checks of one body. The highest is the best informed, and is the one that is kept."""
        return bytes([self.dead, self.seen]) + self.ballot

    @property
    def is_from_search(self) -> bool:
        """Whether the drive made this check because it found a shard to which none of its rows refers."""
        return self.ballot in {_UNREFERENCED, _UNREFERENCED_PART}


class BodyVerdict(enum.Enum):
    """The action to take on a body, according to the chosen state of its register."""

    KEEP = "keep"  # referenced; drives that lack their shard queue a repair
    OPEN = "open"  # its upload is open; like KEEP, and check again later
    COLLECT = "collect"  # garbage; delete it after the grace period
    FENCE = "fence"  # inconclusive; rewrite the state at a new ballot and check again
    UNNAMED = "unnamed"  # its PUT failed or is still running; check again later
    LATER = "later"  # nothing can be decided yet


def checks_on_change(
    row: RowKey, held: Register, state: KeyState, ballot: Ballot
) -> list[ReferenceCheck]:
    """Returns a check for each reference to a shared body that is dropped when `state` replaces `held` at `ballot`."""
    if not has_remote_body(held.state):
        return []
    kept = _remote_parts(state)
    return [
        make_check(row, part, ballot, upload, seen=held.chosen)
        for data_id, (part, upload) in _remote_parts(held.state).items()
        if data_id not in kept
    ]


def has_remote_body(state: KeyState) -> bool:
    """Returns whether the record refers to a shared body."""
    for version in state.held:
        for part in version.parts:
            if part.shared is not None:
                return True
    return False


def _remote_parts(state: KeyState) -> dict[DataId, tuple[Part, UploadId | None]]:
    """Returns a record's references to shared bodies by data id, each with the upload that it belongs to.

    A copy that replaced a part later belongs to no upload, because it may have been made long after the upload closed.
    """
    references = {}
    for version in state.held:
        for part in version.parts:
            if part.shared is not None:
                is_original = part.intro <= version.version_ballot
                upload = version.upload_id if is_original else None
                references[part.data_id] = part, upload
    return references


def all_positions(part: Part) -> int:
    """Returns the bitmap of all positions of a body."""
    return PositionSet.first(part.k + part.m).bitmap


def make_check(
    row: RowKey,
    part: Part,
    ballot: Ballot,
    upload: UploadId | None,
    *,
    positions: int = 0,
    seen: bool = False,
    dead: bool = False,
) -> ReferenceCheck:
    """Returns a check for the body `part`, which the register `row` refers or referred to.

    The other arguments become the fields of the ReferenceCheck. `positions` is a bitmap, and 0 stands for all
    positions. If `row` is the register of a part, the check names its upload and asks the register of its key.
    """
    if is_part(row):
        upload = part_upload(row)
    shared = b"" if part.shared is None else part.shared.row
    return ReferenceCheck(
        data_id=part.data_id,
        reserved_1=0,
        reserved_2=0,
        owner=owner_row(row),
        ballot=ballot.pack(),
        upload=upload or b"",
        seen=seen,
        dead=dead,
        positions=positions or all_positions(part),
        shared=shared,
    )


def first_check(data_id: DataId, owner: RowKey, *, positions: int = 0) -> ReferenceCheck:
    """Returns a check for a body of which only the owner is known. Every other check outranks it."""
    return ReferenceCheck(
        data_id=data_id,
        reserved_1=0,
        reserved_2=0,
        owner=owner,
        ballot=BALLOT_ZERO.pack(),
        upload=b"",
        seen=False,
        dead=False,
        positions=positions,
    )


def unreferenced_check(
    data_id: DataId, owner: RowKey, position: int, upload: UploadId | None
) -> ReferenceCheck:
    """Returns the check for a shard to which no row on its drive refers.

    `owner` and `position` are those of the shard, and `upload` is the upload that it was written for, if that is known.
    """
    check = first_check(data_id, owner, positions=PositionSet.of([position]).bitmap)
    if upload is None:
        return msgspec.structs.replace(check, ballot=_UNREFERENCED)
    return msgspec.structs.replace(check, ballot=_UNREFERENCED_PART, upload=upload)


def first_shared_check(row: RowKey, state: KeyState) -> ReferenceCheck | None:
    """Returns the check that finds out whether a referrer or a shared body is still needed, or None for other states.

    The check of a body has the body's own row as its owner. Raises msgspec.DecodeError.
    """
    if state.live is None:
        return None
    if SpacePart.BODIES.has(row):
        body = row
        data_id = DataId(object_key(row))
        referrer = Referrer(row, reserved=0)
    elif SpacePart.REFERRERS.has(row):
        body, data_id = split_referrer_row(row)
        referrer = decode_referrer(state.live.attributes)
    else:
        return None
    check = first_check(data_id, referrer.owner)
    return msgspec.structs.replace(check, shared=body)


def unreferenced_remote_parts(parts: Iterable[Part], referred: Collection[DataId]) -> list[Part]:
    """Returns the references whose data ids are not in `referred`."""
    return [part for part in parts if part.shared is not None and part.data_id not in referred]


def decide_body(
    check: ReferenceCheck,
    chosen: Register,
    referred: Collection[DataId],
    *,
    now_ms: int,
    limits: Limits,
) -> BodyVerdict:
    """Decides what to do with the body that a check is about (I7).

    The data of a plain PUT follows `is_collectable`. A part of a multipart upload is garbage once the upload has been
    closed without it.

    `chosen` is a chosen state of the body's owner, and `referred` are all data ids that it refers to. `now_ms` is
    hybrid time.
    """
    data_id = DataId(check.data_id)
    checked_at = Ballot.unpack(check.ballot)
    if check.dead:
        return BodyVerdict.COLLECT
    if data_id in referred:
        if chosen.ballot >= checked_at:
            return BodyVerdict.KEEP
        # The state that was accepted at `checked_at` may still be chosen, until a higher one is.
        is_abandoned = now_ms > checked_at.hlc + limits.op_ttl_ms
        return BodyVerdict.FENCE if is_abandoned else BodyVerdict.LATER
    if check.upload:
        if any(upload.upload_id == check.upload for upload in chosen.state.uploads):
            return BodyVerdict.OPEN
        # A state from before the part was written may lack the upload only because that was opened later.
        is_newer = chosen.ballot.hlc > data_id_hlc(data_id)
        return BodyVerdict.COLLECT if is_newer else BodyVerdict.FENCE
    is_removed = check.seen or any(data_id in applied.removed for applied in chosen.state.ring)
    has_older_upload = any(
        upload.created.hlc <= data_id_hlc(data_id) for upload in chosen.state.uploads
    )
    if has_older_upload and not is_removed:
        return BodyVerdict.OPEN  # the body may be a part of such an upload
    if is_collectable(chosen, data_id, seen_chosen=check.seen, limits=limits):
        return BodyVerdict.COLLECT
    # Once the data is too old to be committed, a rewrite at a new ballot makes it collectable.
    is_old = now_ms > data_id_hlc(data_id) + limits.max_put_ms + limits.op_ttl_ms
    return BodyVerdict.FENCE if is_old else BodyVerdict.UNNAMED
