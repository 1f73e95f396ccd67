"""Formats the records of the feed and of the history."""

from cli.output.text import escaped, format_size
from cluster.admin.api.feed import (
    AdminRecord,
    DeletionRecord,
    FeedRecord,
    LostRecord,
    RequestRecord,
    RequestWait,
)
from cluster.admin.api.history import HistoryRecord

_EFFECTS = {
    "deleted": "",
    "marker-removed": "a delete marker was removed",
    "not-found": "there was nothing to delete",
}


def format_record(record: FeedRecord | HistoryRecord, *, with_date: bool = False) -> str:
    """Returns one line for people, in which a client's text is escaped."""
    moment = record.time.time().isoformat("milliseconds")
    if with_date:
        moment = f"{record.time.date()} {moment}"
    return escaped("  ".join([moment, record.node_name, *filter(None, _list_words(record))]))


def _list_words(record: FeedRecord | HistoryRecord) -> list[str | None]:
    match record:
        case RequestRecord():
            target = "/".join(name for name in (record.bucket, record.key) if name) or "-"
            return [
                f"{record.status} {record.operation} {target}",
                _name_caller(record),
                record.claimed_key and f"claims the key {record.claimed_key}",
                f"{record.seconds * 1000:.1f} ms",
                f"in {format_size(record.received_bytes)}" if record.received_bytes else "",
                f"out {format_size(record.sent_bytes)}" if record.sent_bytes else "",
                record.code,
                record.reason,
                "" if record.is_complete else "incomplete",
                f"waited for {', '.join(map(_format_wait, record.waits))}" if record.waits else "",
            ]
        case DeletionRecord():
            return [
                f"{record.operation} {record.bucket}/{record.key}",
                record.version_id and f"version {record.version_id}",
                _EFFECTS[record.effect],
                record.remote and _name_caller(record),
                record.access_key and f"with the key {record.access_key}",
            ]
        case AdminRecord():
            return [
                f"{record.status} {record.action} {record.request}",
                record.caller + (f"@{record.remote}" if record.remote else ""),
                record.via and f"via {record.via}",
            ]
        case LostRecord(records=None):
            return [
                "a process crashed before this time, and may not have recorded its last requests",
                _describe_gap(record),
            ]
        case LostRecord():
            return [f"{record.records:,} records were lost before this time", _describe_gap(record)]
        case _:
            fields = record.fields.items()
            pairs = (f"{name}={value}" for name, value in fields if value is not None)
            return [f"{record.level} {record.event}", *pairs]


def _describe_gap(record: LostRecord) -> str:
    if record.since is None:
        return ""
    return f"the gap begins at {record.since:%Y-%m-%d %H:%M:%S} or later"


def _name_caller(record: RequestRecord | DeletionRecord) -> str:
    return f"{record.user or record.account or 'anonymous'}@{record.remote}"


def _format_wait(wait: RequestWait) -> str:
    what = f"drive {wait.drive[:8]} of {wait.node_name}" if wait.drive else wait.cause
    return f"{what} {wait.seconds * 1000:.0f} ms"
