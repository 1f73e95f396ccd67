"""The recent records of one process, and the filters that select among them. This module performs no I/O.

Records stay in the process that made them until someone asks. A position in the feed is a time of the steady clock,
which all processes of a node share, so one number describes what a reader has seen of a whole node.
"""

import heapq
from collections import deque
from collections.abc import Iterable, Mapping
from operator import itemgetter
from typing import Literal, NamedTuple, get_args

import msgspec

from cluster.admin.api.feed import (
    LOG_LEVELS,
    AdminRecord,
    DeletionRecord,
    FeedKind,
    FeedRecord,
    GetFeed,
    LogRecord,
    RequestRecord,
)
from cluster.base.folding import fold
from cluster.base.ids import DEFAULT_ACCOUNT
from cluster.node.queries import ProcessQuery

WATCH_MS = 15_000  # how long after a poll the frequent kinds of records are still kept
_DEFAULT_KINDS: tuple[FeedKind, ...] = ("request", "admin", "log")
_KEPT_WHILE_WATCHED = {"request": 10_000, "admin-read": 1000}
_ALWAYS_KEPT = 1000  # records in each of the other rings
_MAX_BYTES = 2 << 20  # of the records in one answer

_RequestRing = Literal[
    "denied", "bad-signature", "unsigned", "server-error", "client-error", "slow"
]
Ring = FeedKind | _RequestRing | Literal["admin-refusal"]
REQUEST_RINGS: tuple[Ring, ...] = get_args(_RequestRing)
_RINGS_OF: Mapping[FeedKind, tuple[Ring, ...]] = {
    "request": ("request", *REQUEST_RINGS),
    "admin": ("admin", "admin-refusal"),
    "admin-read": ("admin-read",),
    "log": ("log",),
}
type _Entry = tuple[int, FeedRecord]  # with the time of the steady clock at which it was made


class FoundRecords(msgspec.Struct, frozen=True):
    """Records in order of time, and how many more were dropped."""

    records: list[FeedRecord]
    skipped: int


class FindRecords(ProcessQuery[FoundRecords], frozen=True):
    """Asks for the matching records that were made in (after_ms, until_ms] of the steady clock."""

    request: GetFeed
    after_ms: int
    until_ms: int


class TakeRecords(ProcessQuery[list[_Entry]], frozen=True):
    """Asks a gateway to give up the records of a ring. It answers with the newest, up to 2 MiB."""

    ring: Ring


class RecentRecords:
    """Ring buffers of records, none of which can push out those of another. `add` may be called from any thread."""

    def __init__(self) -> None:
        self._rings = {
            ring: deque[_Entry](maxlen=_KEPT_WHILE_WATCHED.get(ring, _ALWAYS_KEPT))
            for rings in _RINGS_OF.values()
            for ring in rings
        }
        self._watched_until: dict[Ring, int] = {}

    def is_wanted(self, ring: Ring, now_ms: int) -> bool:
        """Returns whether a ring keeps records now. When a watch ends, its records are freed."""
        until = self._watched_until.get(ring)
        if until is None:
            return ring not in _KEPT_WHILE_WATCHED
        if until < now_ms:
            del self._watched_until[ring]
            self._rings[ring].clear()
        return until >= now_ms

    def add(self, ring: Ring, record: FeedRecord, now_ms: int) -> None:
        """Keeps a record in place of the oldest of a ring, if the ring is wanted."""
        if self.is_wanted(ring, now_ms):
            self._rings[ring].append((now_ms, record))

    def take(self, query: TakeRecords) -> list[_Entry]:
        """See TakeRecords."""
        entries = list(self._rings[query.ring])
        self._rings[query.ring].clear()
        return entries[_find_first([record for _, record in entries], len(entries)) :]

    def merge(self, ring: Ring, entries: Iterable[_Entry]) -> None:
        """Adds the result of `take` in another process."""
        merged = heapq.merge(self._rings[ring], entries, key=itemgetter(0))
        self._rings[ring] = deque(merged, maxlen=_ALWAYS_KEPT)

    def find(self, query: FindRecords) -> FoundRecords:
        """Answers a poll, and keeps the kinds that it asks for during the next WATCH_MS."""
        records: dict[int, FeedRecord] = {}  # by their identities, since one can be in two rings
        overflows = 0
        for kind in set(query.request.kinds or _DEFAULT_KINDS):
            if kind in _KEPT_WHILE_WATCHED:
                self.is_wanted(kind, query.until_ms)  # frees the records of a watch that has ended
                self._watched_until[kind] = query.until_ms + WATCH_MS
            for ring in _RINGS_OF[kind]:
                entries = self._rings[ring].copy()  # another thread may be logging
                is_full = len(entries) == entries.maxlen and ring not in REQUEST_RINGS
                if is_full and 0 < query.after_ms < entries[0][0]:
                    overflows += 1
                records |= {id(record): record for record in _select(entries, query)}
        return keep_newest([FoundRecords(list(records.values()), overflows)], query.request.limit)


def _select(entries: deque[_Entry], query: FindRecords) -> list[FeedRecord]:
    newest_first = []
    for made_ms, record in reversed(entries):
        if made_ms <= query.after_ms:
            break
        if made_ms <= query.until_ms and is_match(record, query.request):
            newest_first.append(record)
    return newest_first[::-1]


def keep_newest(answers: Iterable[FoundRecords], limit: int) -> FoundRecords:
    """Merges answers, and keeps their newest records: at most `limit`, and at most 2 MiB."""
    records = list[FeedRecord]()
    skipped = 0
    for answer in answers:
        records += answer.records
        skipped += answer.skipped
    records.sort(key=lambda record: record.time)
    first = _find_first(records, limit)
    return FoundRecords(records[first:], skipped + first)


def _find_first(records: list[FeedRecord], limit: int) -> int:
    """Returns the index from which the records are at most `limit`, and fit into an answer."""
    first = len(records)
    size = 0
    while first > max(0, len(records) - limit) and size < _MAX_BYTES:
        first -= 1
        size += len(msgspec.json.encode(records[first]))
    return first


def is_match(record: FeedRecord | DeletionRecord, wanted: GetFeed) -> bool:
    """Returns whether a record passes all filters of a request, except for those of the kind and the node."""
    if isinstance(record, LogRecord):
        is_severe_enough = LOG_LEVELS.index(record.level) >= LOG_LEVELS.index(wanted.level)
        if not is_severe_enough:
            return False
    facts = _describe(record)
    operation = wanted.operation.lower().removeprefix("admin:")
    return (
        (not wanted.bucket or fold(wanted.bucket) == facts.bucket)
        and fold(facts.key).startswith(fold(wanted.prefix))
        and (not wanted.operation or operation == facts.operation.lower())
        and (not wanted.caller or fold(wanted.caller) in map(fold, filter(None, facts.callers)))
        and (not wanted.errors or facts.is_error)
        and facts.seconds >= wanted.min_seconds
        and (not wanted.text or fold(wanted.text) in fold(_text_of(record)))
    )


class _Facts(NamedTuple):
    """What the filters compare, in the same form for all kinds of records."""

    operation: str
    is_error: bool
    callers: tuple[str | None, ...] = ()  # all names by which a filter can select the caller
    bucket: str | None = None
    key: str = ""
    seconds: float = 0


def _describe(record: FeedRecord | DeletionRecord) -> _Facts:
    match record:
        case RequestRecord():
            return _Facts(
                operation=record.operation,
                is_error=record.status >= 400 or not record.is_complete or bool(record.reason),
                callers=(*_list_callers(record), record.claimed_key),
                bucket=record.bucket,
                key=record.key or "",
                seconds=record.seconds,
            )
        case DeletionRecord():
            return _Facts(
                operation=record.operation,
                is_error=False,
                callers=_list_callers(record),
                bucket=record.bucket,
                key=record.key,
            )
        case AdminRecord():
            name = record.caller.partition(":")[2].removeprefix("user/")
            subject = _find_subject(record)
            return _Facts(
                operation=record.action.removeprefix("admin:"),
                is_error=record.status >= 400,
                callers=(record.caller, name, record.access_key, record.remote),
                bucket=subject.bucket,
                key=subject.key or "",
                seconds=record.seconds,
            )
        case LogRecord():
            return _Facts(
                operation=record.event,
                is_error=record.level in {"warning", "error"},
                bucket=record.fields.get("bucket"),
            )


def _list_callers(record: RequestRecord | DeletionRecord) -> tuple[str | None, ...]:
    """The name "root" means the root key, and not the users of its account, which are usually all users."""
    is_user_of_root = record.user is not None and record.account == DEFAULT_ACCOUNT
    account = None if is_user_of_root else record.account
    return record.user, account, record.access_key, record.remote


class _Subject(msgspec.Struct):
    """The fields of an admin request that name a bucket or an object."""

    bucket: str | None = None
    key: str | None = None


def _find_subject(record: AdminRecord) -> _Subject:
    try:
        return msgspec.json.decode(record.request, type=_Subject)
    except msgspec.DecodeError:  # the request was cut off
        return _Subject()


def _text_of(record: FeedRecord | DeletionRecord) -> str:
    values = msgspec.structs.astuple(record)
    if isinstance(record, LogRecord):
        values = record.node_name, record.event, *record.fields.values()
    elif not isinstance(record, AdminRecord) and record.key:
        values = *values, f"{record.bucket}/{record.key}"
    return "\n".join(str(value) for value in values if value not in (None, ()))
