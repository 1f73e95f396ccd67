"""The recent records of one process, and the filters that select among them. This module performs no I/O.

Records stay in the process that made them until someone asks. A position in the feed is a time of the steady clock,
which all processes of a node share, so one number describes what a reader has seen of a whole node.
"""

import math
from collections import deque
from collections.abc import Iterable
from typing import NamedTuple

import msgspec

from cluster.admin.api.feed import (
    LOG_LEVELS,
    AdminRecord,
    FeedKind,
    FeedRecord,
    GetFeed,
    LogRecord,
    RequestRecord,
)
from cluster.node.queries import ProcessQuery

WATCH_MS = 15_000  # how long after a poll the frequent kinds of records are still kept
_DEFAULT_KINDS: tuple[FeedKind, ...] = ("request", "admin", "log")
_ALWAYS_KEPT: dict[FeedKind, int] = {"admin": 1000, "log": 1000}
_KEPT_WHILE_WATCHED: dict[FeedKind, int] = {"request": 10_000, "admin-read": 1000}
_MAX_BYTES = 2 << 20  # of the records in one answer


class FoundRecords(msgspec.Struct, frozen=True):
    """Records in order of time, and how many more were dropped."""

    records: list[FeedRecord]
    skipped: int


class FindRecords(ProcessQuery[FoundRecords], frozen=True):
    """Asks for the matching records that were made in (after_ms, until_ms] of the steady clock."""

    request: GetFeed
    after_ms: int
    until_ms: int


class RecentRecords:
    """A ring buffer for each kind of record. `add` may be called from any thread."""

    def __init__(self) -> None:
        self._rings = {
            kind: deque[tuple[int, FeedRecord]](maxlen=length)
            for kind, length in (_ALWAYS_KEPT | _KEPT_WHILE_WATCHED).items()
        }
        self._watched_until: dict[FeedKind, float] = dict.fromkeys(_ALWAYS_KEPT, math.inf)

    def is_wanted(self, kind: FeedKind, now_ms: int) -> bool:
        """Returns whether records of this kind are kept now. When a watch ends, its records are freed."""
        until = self._watched_until.get(kind)
        if until is not None and until < now_ms:
            del self._watched_until[kind]
            self._rings[kind].clear()
        return kind in self._watched_until

    def add(self, kind: FeedKind, record: FeedRecord, now_ms: int) -> None:
        """Keeps a record in place of the oldest of its kind, if the kind is wanted."""
        if self.is_wanted(kind, now_ms):
            self._rings[kind].append((now_ms, record))

    def find(self, query: FindRecords) -> FoundRecords:
        """Answers a poll, and keeps the kinds that it asks for during the next WATCH_MS."""
        records = list[FeedRecord]()
        overflows = 0
        for kind in set(query.request.kinds or _DEFAULT_KINDS):
            if kind in _KEPT_WHILE_WATCHED:
                self.is_wanted(kind, query.until_ms)  # frees the records of a watch that has ended
                self._watched_until[kind] = query.until_ms + WATCH_MS
            ring = self._rings[kind].copy()  # another thread may be logging
            if len(ring) == ring.maxlen:
                oldest_ms, _ = ring[0]
                if 0 < query.after_ms < oldest_ms:
                    overflows += 1
            newest_first = []
            for made_ms, record in reversed(ring):
                if made_ms <= query.after_ms:
                    break
                if made_ms <= query.until_ms and is_match(record, query.request):
                    newest_first.append(record)
            records += reversed(newest_first)
        return keep_newest([FoundRecords(records, overflows)], query.request.limit)


def keep_newest(answers: Iterable[FoundRecords], limit: int) -> FoundRecords:
    """Merges answers, and keeps their newest records: at most `limit`, and at most 2 MiB."""
    records = list[FeedRecord]()
    skipped = 0
    for answer in answers:
        records += answer.records
        skipped += answer.skipped
    records.sort(key=lambda record: record.time)
    first = len(records)
    size = 0
    while first > max(0, len(records) - limit) and size < _MAX_BYTES:
        first -= 1
        size += len(msgspec.json.encode(records[first]))
    return FoundRecords(records[first:], skipped + first)


def is_match(record: FeedRecord, wanted: GetFeed) -> bool:
    """Returns whether a record passes all filters of a request, except for those of the kind and the node."""
    if isinstance(record, LogRecord):
        is_severe_enough = LOG_LEVELS.index(record.level) >= LOG_LEVELS.index(wanted.level)
        if not is_severe_enough:
            return False
    facts = _describe(record)
    operation = wanted.operation.lower().removeprefix("admin:")
    return (
        (not wanted.bucket or wanted.bucket == facts.bucket)
        and facts.key.startswith(wanted.prefix)
        and (not wanted.operation or operation == facts.operation.lower())
        and (not wanted.caller or wanted.caller in facts.callers)
        and (not wanted.errors or facts.is_error)
        and facts.seconds >= wanted.min_seconds
        and (not wanted.text or wanted.text.lower() in _text_of(record).lower())
    )


class _Facts(NamedTuple):
    """What the filters compare, in the same form for all kinds of records."""

    operation: str
    is_error: bool
    callers: tuple[str | None, ...] = ()  # all names by which a filter can select the caller
    bucket: str | None = None
    key: str = ""
    seconds: float = 0


def _describe(record: FeedRecord) -> _Facts:
    match record:
        case RequestRecord():
            return _Facts(
                operation=record.operation,
                is_error=record.status >= 400 or not record.is_complete,
                callers=(record.user, record.account, record.access_key, record.remote),
                bucket=record.bucket,
                key=record.key or "",
                seconds=record.seconds,
            )
        case AdminRecord():
            name = record.caller.partition(":")[2].removeprefix("user/")
            return _Facts(
                operation=record.action.removeprefix("admin:"),
                is_error=record.status >= 400,
                callers=(record.caller, name, record.access_key, record.remote),
                seconds=record.seconds,
            )
        case LogRecord():
            return _Facts(
                operation=record.event,
                is_error=record.level in {"warning", "error"},
                bucket=record.fields.get("bucket"),
            )


def _text_of(record: FeedRecord) -> str:
    values = msgspec.structs.astuple(record)
    if isinstance(record, LogRecord):
        values = record.node_name, record.event, *record.fields.values()
    return "\n".join(str(value) for value in values if value is not None)
