"""Reference checks tell the drives of a remote body, which lies in another set than its register, what becomes of it.

The drives of a remote body do not see the states of its key. So they cannot know which bodies are garbage, nor which
shards they lack. Therefore a drive that accepts a state writes, in the same transaction, a check for each remote body
that the state brings without some shards, and for each that it leaves out. The check is sent to the body's drives,
stored there, and only then deleted here. It proves nothing: the node of the body's drive reads the key's chosen state,
and acts on that.
"""

import enum
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from typing import Annotated

import msgspec

from cluster.base.clock import BALLOT_ZERO, Ballot
from cluster.base.ids import DataId, RowKey, UploadId, data_id_hlc
from cluster.base.wire import Bytes16, Uint32, Wire
from cluster.register.age_rule import Limits, is_collectable
from cluster.register.keys import is_part, owner_row, part_upload
from cluster.register.records import BodyId, KeyState, Part, Register, decode_parts

_Row = Annotated[bytes, msgspec.Meta(max_length=1059)]
_Bits = Annotated[int, msgspec.Meta(ge=0, le=(1 << 32) - 1)]
_Upload = Annotated[bytes, msgspec.Meta(max_length=16)]


class ReferenceCheck(Wire, frozen=True):
    """Ask the register whether it refers to this body, and act on the answer at these positions of the body's set."""

    data_id: Bytes16
    set_id: Uint32  # where the body lies
    home: Uint32  # set of the register
    owner: _Row
    ballot: Bytes16  # packed; of the state that brought the body, or left it out
    upload: _Upload  # to which the body belongs as a part; empty: a direct PUT
    seen: bool  # a chosen state referred to the body
    dead: bool  # the bucket is deleted
    positions: _Bits

    @property
    def rank(self) -> bytes:
        """Of two checks of one body that of the higher rank knows more, and stays."""
        return bytes([self.dead, self.seen]) + self.ballot


class BodyVerdict(enum.Enum):
    """What is to be done with a body, by the chosen state of its owner."""

    KEEP = "keep"  # it is referred to: drives that lack their shard record heal debt
    OPEN = "open"  # its upload is open: the same, and check again later
    COLLECT = "collect"  # it is garbage: remove it after the grace
    FENCE = (
        "fence"  # the state is too old to tell: write it back at a fresh ballot, and check again
    )
    UNNAMED = "unnamed"  # its PUT has failed, or is not over: check again later
    LATER = "later"  # nothing can be decided yet


def checks_on_change(
    row: RowKey, home: int, held: Register, state: KeyState, ballot: Ballot
) -> list[ReferenceCheck]:
    """Make the checks that accepting `state` over `held` calls for, for bodies in other sets than `home`."""
    if not has_remote_body(held.state, home) and not has_remote_body(state, home):
        return []
    before, after = _remote_parts(held.state, home), _remote_parts(state, home)
    checks = []
    for data_id, (part, upload) in after.items():
        missing = ~part.staged & all_positions(part)
        if missing and data_id not in before:
            checks.append(make_check(row, home, part, ballot, upload, positions=missing))
    for data_id, (part, upload) in before.items():
        if data_id not in after:
            checks.append(make_check(row, home, part, ballot, upload, seen=held.chosen))
    return checks


def checks_on_lists(
    row: RowKey, home: int, accepted: Register, bodies: Mapping[BodyId, bytes]
) -> list[ReferenceCheck]:
    """Make the checks for copies that lack shards, in the long part lists among these body rows.

    The other parts of a list had registers of their own, which made their checks.
    """
    checks = []
    for version in accepted.state.versions:
        if version.body is not None and version.body.count and version.body.id in bodies:
            with suppress(msgspec.DecodeError):  # readers refuse it, too
                checks += [
                    make_check(row, home, part, accepted.ballot, None, positions=missing)
                    for part in decode_parts(bodies[version.body.id])
                    if part.set_id != home and part.intro > version.stamp
                    if (missing := ~part.staged & all_positions(part))
                ]
    return checks


def has_remote_body(state: KeyState, home: int) -> bool:
    """Whether the record refers to a body in another set than `home`."""
    for version in state.versions:
        for part in version.parts:
            if part.set_id != home:
                return True
    return False


def _remote_parts(state: KeyState, home: int) -> dict[DataId, tuple[Part, UploadId | None]]:
    """The remote bodies of a record, and the uploads to which they belong.

    A copy that came into a version later is no part of its upload: it may come when that has long been closed.
    """
    return {
        part.data_id: (part, version.upload_id if part.intro <= version.stamp else None)
        for version in state.versions
        for part in version.parts
        if part.set_id != home
    }


def all_positions(part: Part) -> int:
    """A bitmap of all positions of a body's set."""
    return (1 << part.k + part.m) - 1


def make_check(
    row: RowKey,
    home: int,
    part: Part,
    ballot: Ballot,
    upload: UploadId | None,
    *,
    positions: int = 0,
    seen: bool = False,
    dead: bool = False,
) -> ReferenceCheck:
    """A check on a body that the register `row` refers, or referred, to; for all positions unless some are given."""
    if is_part(row):
        upload = part_upload(row)
    return ReferenceCheck(
        part.data_id, part.set_id, home, owner_row(row), ballot.pack(), upload or b"", seen, dead,
        positions or all_positions(part),
    )  # fmt: skip


def first_check(
    data_id: DataId, owner: RowKey, home: int, *, set_id: int = 0, positions: int = 0
) -> ReferenceCheck:
    """A check on a body of which nothing is known but its owner. Any other check outranks it."""
    return ReferenceCheck(
        data_id, set_id, home, owner, BALLOT_ZERO.pack(), b"", False, False, positions
    )


def unreferenced_remote_parts(
    parts: Iterable[Part], referred: Collection[DataId], home: int
) -> list[Part]:
    """The parts in other sets than `home` to which nothing refers any more."""
    return [part for part in parts if part.set_id != home and part.data_id not in referred]


def decide_body(
    check: ReferenceCheck,
    chosen: Register,
    referred: Collection[DataId],
    *,
    now_ms: int,
    limits: Limits,
) -> BodyVerdict:
    """Decide what is to be done with a body. `referred` are all data ids to which the chosen state refers.

    The rules are those for shards in the home set (`is_collectable`); parts of an upload go when that is closed without
    them.
    """
    data_id, checked_at = DataId(check.data_id), Ballot.unpack(check.ballot)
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
    if not is_removed and any(u.created.hlc <= data_id_hlc(data_id) for u in chosen.state.uploads):
        return BodyVerdict.OPEN  # it may be a part of that
    if is_collectable(chosen, data_id, seen_chosen=check.seen, limits=limits):
        return BodyVerdict.COLLECT
    is_old = now_ms > data_id_hlc(data_id) + limits.max_put_ms + limits.op_ttl_ms
    return BodyVerdict.FENCE if is_old else BodyVerdict.UNNAMED
