"""The wire encoding and validation of register messages.

Each message class has a numeric tag and a "twin", which is a strictly typed, positional struct that is sent in its
place. The twins are generated from the fields of the classes, so no field can be left out. A test pins the encoding of
one message of each class, because nodes of other versions rely on it.
"""

from collections.abc import Mapping, Sequence
from functools import reduce
from operator import or_
from typing import Annotated, Any, get_origin

import msgspec

from cluster.base.clock import BALLOT_BYTES, MAX_LOGICAL, MAX_PROPOSER, Ballot
from cluster.base.ids import BucketId, DataId, RowKey
from cluster.base.wire import MAX_HLC, Bytes16, Wire, WireError
from cluster.layout.document import MAX_PARTITIONS
from cluster.register import anti_entropy, counts, messages
from cluster.register.anti_entropy import (
    BucketFence,
    DropHints,
    DropUnneeded,
    GetBallots,
    HeldBallots,
    Install,
    ListHints,
    ListMissing,
    ListRows,
    MissingRow,
    MissingRows,
    MissingShard,
    MissingShardPage,
    Purge,
    RowAt,
    RowPage,
    Sync,
    SyncPage,
    SyncRow,
)
from cluster.register.changes import DropChanges
from cluster.register.keys import (
    KINDS,
    MAX_OBJECT_KEY,
    SPILL_ROW_BYTES,
    is_part,
    is_spill,
    successor,
)
from cluster.register.messages import (
    Accept,
    Accepted,
    Done,
    Learn,
    Page,
    Prepare,
    Promise,
    Query,
    ReadBody,
    Reply,
    Request,
    ScanRow,
    Value,
)
from cluster.register.records import BodyId, KeyState, Register
from cluster.register.remote_bodies import ReferenceCheck

# The most frequent messages.
_OF_A_ROW = (Query, Prepare, Accept, Learn, ReadBody)
_SMALL = (Query, Prepare, Learn, ReadBody, Accepted, Done)
_NAMING_ROWS = (GetBallots, Purge, DropHints, DropUnneeded, DropChanges)
MAX_ROW = SPILL_ROW_BYTES + MAX_OBJECT_KEY  # spill rows have the longest prefix
MAX_PAGE_ROWS = 10_000
MAX_POSITIONS = 32  # drives that take part in a register
MAX_NAMED_ROWS = 1024  # rows per message of _NAMING_ROWS
MAX_SYNC_BYTES = 4 << 20  # bytes per page; an oversized row is sent with the bodies that fit
_ID_BYTES = 16
_PART_ROW_BYTES = 16 + 1 + 16 + 2
_Row = Annotated[bytes, msgspec.Meta(max_length=MAX_ROW)]
_Short = Annotated[bytes, msgspec.Meta(max_length=1024)]
_Bodies = dict[Bytes16, bytes]

# Tags must never be changed or reused.
_REQUESTS: dict[int, type] = {
    1: messages.Prepare,
    2: messages.Accept,
    3: messages.Learn,
    4: messages.Query,
    5: messages.ReadBody,
    6: messages.Scan,
    7: messages.ScanUploads,
    8: messages.Fence,
    9: anti_entropy.GetBallots,
    10: anti_entropy.Purge,
    11: anti_entropy.Install,
    12: anti_entropy.Sync,
    13: anti_entropy.ListMissing,
    14: anti_entropy.RaiseFloor,
    17: anti_entropy.ListHints,
    18: anti_entropy.DropHints,
    19: anti_entropy.ListRows,
    20: anti_entropy.DropUnneeded,
    23: anti_entropy.DropFences,
    24: anti_entropy.ListMissingShards,
    25: anti_entropy.FindLacking,
    26: anti_entropy.DropMissingShards,
    27: anti_entropy.ListChecks,
    40: counts.ReadCounts,
    41: DropChanges,
    42: anti_entropy.ReadHoldings,
    43: anti_entropy.ListShards,
}
_REPLIES: dict[int, type] = {
    1: messages.Promise,
    2: messages.Nack,
    3: messages.Accepted,
    4: messages.NeedBodies,
    5: messages.Expired,
    6: messages.Value,
    7: messages.Body,
    8: messages.Page,
    9: messages.Done,
    10: messages.NotVoting,
    11: messages.StaleEpoch,
    12: messages.StaleBucket,
    13: messages.Failed,
    14: anti_entropy.HeldBallots,
    15: anti_entropy.SyncPage,
    16: anti_entropy.MissingRows,
    17: anti_entropy.RowChanged,
    19: anti_entropy.RowPage,
    20: anti_entropy.MissingShardPage,
    21: anti_entropy.Lacking,
    22: anti_entropy.CheckPage,
    40: counts.DriveCounts,
    42: anti_entropy.HoldingsReport,
}


# The fields that levels 2 and 3 have appended, which version 1.0 does not send.
_APPENDED = {
    "set_id": -1,
    "partitions": (),
    "drive": b"",
    "hinted": (),
    "tagged_mask": 0,
    "with_shards": False,
    "shards": {},
    "lost": (),
    "is_corrupt": False,
    "only_corrupt": False,
}


def _sent_fields(kind: type) -> dict[str, object]:
    return {name: hint for name, hint in kind.__annotations__.items() if name != "is_bulk"}


def _make_twin(kind: type, fields: Mapping[Any, Any], **options: Any) -> Any:
    twins: list[Any] = [
        (name, fields.get(hint, hint), *([_APPENDED[name]] if name in _APPENDED else []))
        for name, hint in _sent_fields(kind).items()
    ]
    return msgspec.defstruct(kind.__name__, twins, bases=(Wire,), frozen=True, **options)


_FIELDS: dict[Any, Any] = {
    int: Annotated[int, msgspec.Meta(ge=-1, le=(1 << 63) - 1)],
    bytes: _Short,
    RowKey: _Row,
    RowKey | None: _Row | None,
    BucketId: Bytes16,
    BodyId: Bytes16,
    DataId: Bytes16,
    DataId | None: Bytes16 | None,
    Mapping[BodyId, bytes]: _Bodies,
    Mapping[int, bytes]: dict[Annotated[int, msgspec.Meta(ge=0, lt=MAX_POSITIONS)], bytes],
}
# msgspec already validates these NamedTuples and array-like structs strictly, so they need no twins.
for _item in (ScanRow, SyncRow, BucketFence, MissingRow, MissingShard, ReferenceCheck):
    _FIELDS[Sequence[_item]] = tuple[_item, ...]  # type: ignore[valid-type]
_FIELDS[Sequence[RowAt]] = Annotated[tuple[RowAt, ...], msgspec.Meta(max_length=MAX_NAMED_ROWS)]
_FIELDS[Sequence[DataId]] = Annotated[tuple[Bytes16, ...], msgspec.Meta(max_length=MAX_PAGE_ROWS)]
_FIELDS[Sequence[BodyId]] = tuple[Bytes16, ...]
_FIELDS[Sequence[BucketId]] = Annotated[tuple[Bytes16, ...], msgspec.Meta(max_length=MAX_PAGE_ROWS)]
_FIELDS[Sequence[counts.Counts]] = tuple[counts.Counts, ...]
_FIELDS[Sequence[int]] = Annotated[tuple[int, ...], msgspec.Meta(max_length=MAX_PARTITIONS + 1)]
_FIELDS[Sequence[Ballot | None]] = tuple[Ballot | None, ...]

_Twins = dict[type, Any]
_request_twins: _Twins = {
    kind: _make_twin(kind, _FIELDS, tag=number) for number, kind in _REQUESTS.items()
}
_reply_twins: _Twins = {
    kind: _make_twin(kind, _FIELDS, tag=number) for number, kind in _REPLIES.items()
}


class _Fields:
    """The field metadata of one message class, precomputed because encoding is on the hot path."""

    def __init__(self, kind: type, twin: Any) -> None:
        fields = _sent_fields(kind)
        self.kind, self.twin = kind, twin
        self.names = list(fields)
        # These are tuples on the wire.
        self.lists = [
            name
            for name, hint in fields.items()
            if get_origin(hint) is Sequence and name not in _APPENDED
        ]
        self.ballots = [name for name in self.names if name in _BALLOTS]
        self.bounds = [name for name in self.names if name in _BOUNDS]


_BALLOTS = {"ballot", "base", "low", "floor", "gc_floor"}
_BOUNDS = {"start", "stop", "next"}
_fields: dict[Any, _Fields] = {}
for _twins in (_request_twins, _reply_twins):
    for _kind, _twin in _twins.items():
        _fields[_kind] = _fields[_twin] = _Fields(_kind, _twin)

# Types of the fields in messages that carry any register request or reply.
RequestTwin: Any = reduce(or_, _request_twins.values())
ReplyTwin: Any = reduce(or_, _reply_twins.values())


def pack_request(request: Request) -> Any:
    """Converts a request to its twin."""
    return _pack(request)


def pack_reply(reply: Reply) -> Any:
    """Converts a reply to its twin."""
    return _pack(reply)


def unpack_request(twin: Any) -> Request:
    """Converts a decoded twin to a request. Raises WireError for an invalid ballot, row key or page size."""
    request: Request = _unpack(twin)
    for ballot in _ballots(request):
        _check_ballot(ballot)
    if isinstance(request, _OF_A_ROW):
        _check_row(request.row)
        return request
    if isinstance(request, ListHints | DropHints) and not 0 <= request.position < MAX_POSITIONS:
        raise WireError(f"invalid position {request.position}")
    if isinstance(request, DropHints) and not 0 < request.places <= MAX_POSITIONS:
        raise WireError(f"a set of {request.places} drives")
    if isinstance(request, _NAMING_ROWS):
        for named in request.rows:
            _check_row(named.row)
    elif hasattr(request, "row"):
        _check_row(request.row)
    limit = getattr(request, "limit", 1)
    least = 0 if isinstance(request, ListMissing) else 1  # a caller may ask for the version alone
    if not least <= limit <= MAX_PAGE_ROWS:
        raise WireError(f"a page of {limit} rows")
    if isinstance(request, Sync) and not 0 < request.max_bytes <= MAX_SYNC_BYTES:
        raise WireError(f"a page of {request.max_bytes} bytes")
    if isinstance(request, ListRows) and not 0 <= request.before_ms <= MAX_HLC:
        raise WireError(f"invalid hybrid time: {request.before_ms}")
    return request


def unpack_reply(twin: Any) -> Reply:
    """Converts a decoded twin to a reply. Raises WireError if it is invalid."""
    reply: Reply = _unpack(twin)
    for ballot in _ballots(reply):
        _check_ballot(ballot)
    if isinstance(reply, Page | SyncPage):
        _check_rows(reply.rows)
    if isinstance(reply, SyncPage):
        _check_sync(reply)
    if isinstance(reply, MissingRows | RowPage):
        for want in reply.rows:
            _check_row(want.row)
    if isinstance(reply, MissingShardPage):
        for repair in reply.repairs:
            _check_row(repair.owner)
            if len(repair.data_id) != _ID_BYTES:
                raise WireError("invalid data id")
    return reply


def _pack(message: Any) -> Any:
    fields = _fields[type(message)]
    values = {name: getattr(message, name) for name in fields.names}
    for name in fields.lists:
        values[name] = tuple(values[name])
    for name in fields.bounds:
        values[name] = _fit_bound(values[name])
    return fields.twin(**values)


def _fit_bound(bound: bytes | None) -> bytes | None:
    """Returns a bound of at most MAX_ROW bytes that divides the rows exactly as the given one does.

    A client's prefix or marker can be longer, and so is the position after a row of the maximum length. A peer would
    refuse such a message, and with it all other operations on the same stream.
    """
    return bound if bound is None or len(bound) <= MAX_ROW else successor(bound[:MAX_ROW])


def _unpack(twin: Any) -> Any:
    """Converts a twin to its message. Tuples become lists again, so that the result equals the original."""
    fields = _fields[type(twin)]
    values = {name: getattr(twin, name) for name in fields.names}
    for name in fields.lists:
        values[name] = list(values[name])
    return fields.kind(**values)


def _ballots(message: Request | Reply) -> list[Ballot]:
    """Returns every ballot in a message.

    All must be validated, because packing an out-of-range ballot would raise an error inside the drive.
    """
    found: list[Ballot] = []
    for name in _fields[type(message)].ballots:
        ballot = getattr(message, name)
        if ballot is not None:
            found.append(ballot)
    if isinstance(message, _SMALL):
        return found
    if isinstance(message, Accept | Install):
        found += _state_ballots(message.state)
    if isinstance(message, (*_NAMING_ROWS, MissingRows, RowPage)):
        found += [named.ballot for named in message.rows if named.ballot is not None]
    if isinstance(message, HeldBallots):
        found += [ballot for ballot in message.ballots if ballot is not None]
    if isinstance(message, Promise | Value):
        found += _register_ballots(message.register)
    return found


def _register_ballots(register: Register) -> list[Ballot]:
    return [register.ballot, *_state_ballots(register.state)]


def _state_ballots(state: KeyState) -> list[Ballot]:
    found = [applied.ballot for applied in state.ring]
    found += [upload.created for upload in state.uploads]
    found += [done.version_ballot for done in state.done]
    if state.changes:
        found += [change.sequencer for change in state.changes]
    if state.spilled is not None:
        found.append(state.spilled.changed)
    for version in state.versions:
        found.append(version.version_ballot)
        found += [part.intro for part in version.parts]
        if version.tiered is not None:
            found.append(version.tiered.changed)
    return found


def _check_row(row: RowKey) -> None:
    """Raises WireError unless the row key has a known kind and, for a part or spill row, a complete prefix."""
    if (
        row[16:17] not in KINDS
        or (is_part(row) and len(row) < _PART_ROW_BYTES)
        or (is_spill(row) and len(row) < SPILL_ROW_BYTES)
    ):
        raise WireError("invalid row key")


def _check_ballot(ballot: Ballot) -> None:
    if not (
        0 <= ballot.hlc <= MAX_HLC
        and 0 <= ballot.logical <= MAX_LOGICAL
        and 0 <= ballot.proposer <= MAX_PROPOSER
    ):
        raise WireError(f"invalid ballot: {ballot}")


def _check_rows(rows: Sequence[ScanRow | SyncRow]) -> None:
    for row in rows:
        if len(row.row) > MAX_ROW or len(row.ballot or bytes(BALLOT_BYTES)) != BALLOT_BYTES:
            raise WireError("invalid row in a page")


def _check_sync(page: SyncPage) -> None:
    for row in page.rows:
        _check_row(row.row)
        if any(len(body) != _ID_BYTES for body in row.bodies):
            raise WireError("invalid body id")
    if any(len(fence.bucket) != _ID_BYTES for fence in page.fences):
        raise WireError("invalid bucket id")


def fit_page(page: Page, max_bytes: int) -> Page:
    """Truncates a page to `max_bytes`, keeping at least one row. `next` is then the first row omitted."""
    size = 0
    for index, row in enumerate(page.rows):
        size += len(row.row) + len(row.encoded) + 64
        if size > max_bytes and index > 0:
            return Page(page.rows[:index], row.row)
    return page
