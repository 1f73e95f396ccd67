"""Turns events into the records of the audit log, the history and the feed. This module performs no I/O."""

from collections.abc import Callable
from datetime import datetime, timedelta

from cluster.admin.api.feed import AdminRecord, DeletionRecord, RequestRecord, RequestWait
from cluster.admin.service import AdminCall
from cluster.base.deletion_effects import DeletionEffect
from cluster.base.ids import DriveId
from cluster.base.request_waits import RequestWaits
from s3.answered import Answered
from s3.objects.deletions import KeyDeleted

_MAX_TEXT = 1024  # characters of a value that a client has chosen
_MAX_REASON = 2048  # it may have a key, and then the statement that matters
_LEAST_WAIT_SECONDS = 0.01
_MAX_WAITS = 5


def describe_request(
    event: Answered, time: datetime, node_name: str, name_node_of: Callable[[DriveId], str | None]
) -> RequestRecord:
    """Returns the record of a request. `name_node_of` returns the name of a drive's node."""
    is_brief = event.seconds < _LEAST_WAIT_SECONDS
    return RequestRecord(
        time=time,
        node_name=node_name,
        request_id=event.request_id,
        remote=event.remote,
        account=event.account,
        user=event.user,
        access_key=event.access_key,
        claimed_key=_clean(event.claimed_key),
        method=event.method,
        operation=event.operation,
        bucket=_clean(event.bucket),
        key=_clean(event.key),
        version_id=event.version_id,
        copy_source=_clean(event.copy_source),
        status=event.status,
        code=event.code,
        reason=_clean(event.reason or event.denial, _MAX_REASON),
        is_complete=event.is_complete,
        seconds=round(event.seconds, 6),
        first_byte_seconds=round(event.first_byte_seconds, 6),
        waits=() if is_brief else _describe_waits(event.waits, name_node_of),
        received_bytes=event.received_bytes,
        sent_bytes=event.sent_bytes,
        scheme=event.scheme,
        host=_clean(event.host),
        user_agent=_clean(event.user_agent),
    )


def _describe_waits(
    waits: RequestWaits, name_node_of: Callable[[DriveId], str | None]
) -> tuple[RequestWait, ...]:
    described = []
    for cause in sorted(waits, key=waits.__getitem__, reverse=True)[:_MAX_WAITS]:
        seconds = round(waits[cause], 3)
        if seconds < _LEAST_WAIT_SECONDS:
            break
        if isinstance(cause, str):
            described.append(RequestWait(cause, seconds))
        else:
            described.append(RequestWait("drive", seconds, cause.hex(), name_node_of(cause)))
    return tuple(described)


def describe_deletion(
    event: Answered | KeyDeleted,
    key: str,
    version_id: str | None,
    effect: DeletionEffect,
    time: datetime,
    node_name: str,
) -> DeletionRecord:
    """Returns the record of one key that an event has deleted."""
    return DeletionRecord(
        time=time,
        node_name=node_name,
        request_id=event.request_id,
        remote=event.remote,
        account=event.account,
        user=event.user,
        access_key=event.access_key,
        operation=event.operation,
        bucket=event.bucket or "",
        key=key,
        version_id=version_id,
        effect=effect,
    )


def describe_deletions(event: Answered, time: datetime, node_name: str) -> list[DeletionRecord]:
    """Returns the records of a DeleteObjects. They are a microsecond apart, so that a page can end between any two."""
    records = []
    for number, (key, version_id) in enumerate(event.deleted):
        effect = event.deletion_effects[number]
        own_time = time + timedelta(microseconds=number)
        records.append(describe_deletion(event, key, version_id, effect, own_time, node_name))
    return records


def describe_admin_call(event: AdminCall, time: datetime, node_name: str) -> AdminRecord:
    """Returns the record of an admin operation."""
    return AdminRecord(
        time=time,
        node_name=node_name,
        action=event.action,
        is_change=event.is_change,
        caller=event.caller.label,
        access_key=event.caller.access_key or None,
        remote=event.caller.remote or None,
        via=event.caller.via or None,
        request=event.request,
        status=event.status,
        seconds=round(event.seconds, 6),
    )


def _clean(text: str | None, limit: int = _MAX_TEXT) -> str | None:
    """Shortens a client's text, and escapes lone surrogates, which would make the record impossible to encode."""
    if text is None:
        return None
    if text.isascii():
        return text[:limit]
    return text[:limit].encode(errors="backslashreplace").decode()
