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
from cluster.register.age_rule import Limits, is_collectable
from cluster.register.keys import is_part, object_key, owner_row, part_upload
from cluster.register.records import KeyState, Part, Register
from cluster.register.shared import Referrer, SpacePart, decode_referrer, split_referrer_row

_Row = Annotated[bytes, msgspec.Meta(max_length=1059)]
_Bits = Annotated[int, msgspec.Meta(ge=0, le=(1 << 32) - 1)]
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
    owner: _Row
    ballot: Bytes16  # packed ballot of the state that added or dropped the body
    upload: _Upload  # the upload that the body is a part of; empty for a plain PUT
    seen: bool  # a chosen state referred to the body, or its writer knows that none ever will
    dead: bool  # the bucket is deleted
    positions: _Bits
    shared: _Row = b""  # for a reference, the row of its shared body

    @property
    def rank(self) -> bytes:
        """The sort key among checks of one body. The highest is the best informed, and is the one that is kept."""
        return bytes([self.dead, self.seen]) + self.ballot

    @property
    def is_from_search(self) -> bool:
        """Whether this is a result of `unreferenced_check`."""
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
    """Returns the reference checks needed when `state` replaces `held`, for the references that it drops."""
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
    for version in state.versions:
        for part in version.parts:
            if part.shared is not None:
                return True
    return False


def _remote_parts(state: KeyState) -> dict[DataId, tuple[Part, UploadId | None]]:
    """Returns the remote bodies of a record, each with the upload that it belongs to.

    A copy that replaced a part later belongs to no upload, because it may have been made long after the upload closed.
    """
    return {
        part.data_id: (part, version.upload_id if part.intro <= version.version_ballot else None)
        for version in state.versions
        for part in version.parts
        if part.shared is not None
    }


def all_positions(part: Part) -> int:
    """Returns the bitmap of all positions of a body."""
    return (1 << part.k + part.m) - 1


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
    """Returns a check for a body that `row` refers or referred to. By default, it covers all positions."""
    if is_part(row):
        upload = part_upload(row)
    shared = b"" if part.shared is None else part.shared.row
    return ReferenceCheck(
        part.data_id,
        0,
        0,
        owner_row(row),
        ballot.pack(),
        upload or b"",
        seen,
        dead,
        positions or all_positions(part),
        shared,
    )


def first_check(data_id: DataId, owner: RowKey, *, positions: int = 0) -> ReferenceCheck:
    """Returns a check for a body of which only the owner is known. Every other check outranks it."""
    return ReferenceCheck(data_id, 0, 0, owner, BALLOT_ZERO.pack(), b"", False, False, positions)


def unreferenced_check(
    data_id: DataId, owner: RowKey, position: int, upload: UploadId | None
) -> ReferenceCheck:
    """Returns the check for a shard to which no row on its drive refers."""
    check = first_check(data_id, owner, positions=1 << position)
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
    check = first_check(
        data_id,
        referrer.owner,
    )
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
    """Decides what to do with a body, given the data ids that the chosen state refers to (I7).

    The data of a plain PUT follows `is_collectable`. A part of a multipart upload is garbage once the upload has been
    closed without it.
    """
    data_id = DataId(check.data_id)
    checked_at = Ballot.unpack(check.ballot)
    if check.dead:
        return BodyVerdict.COLLECT
    if data_id in referred:
        if chosen.ballot >= checked_at:
            return BodyVerdict.KEEP
        # The state that was accepted at `checked_at` may still be chosen, until a higher one is.
        return (
            BodyVerdict.FENCE if now_ms > checked_at.hlc + limits.op_ttl_ms else BodyVerdict.LATER
        )
    if check.upload:
        if any(upload.upload_id == check.upload for upload in chosen.state.uploads):
            return BodyVerdict.OPEN
        is_newer = chosen.ballot.hlc > data_id_hlc(data_id)
        return BodyVerdict.COLLECT if is_newer else BodyVerdict.FENCE
    is_removed = check.seen or any(data_id in applied.removed for applied in chosen.state.ring)
    if not is_removed and any(
        upload.created.hlc <= data_id_hlc(data_id) for upload in chosen.state.uploads
    ):
        return BodyVerdict.OPEN  # the body may be a part of such an upload
    if is_collectable(chosen, data_id, seen_chosen=check.seen, limits=limits):
        return BodyVerdict.COLLECT
    is_old = now_ms > data_id_hlc(data_id) + limits.max_put_ms + limits.op_ttl_ms
    return BodyVerdict.FENCE if is_old else BodyVerdict.UNNAMED
