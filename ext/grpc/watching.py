"""The method Watch, which is ListenBucketNotification with other messages."""

from datetime import UTC, datetime
from typing import Any

from ext.grpc.exchange import GrpcExchange
from ext.grpc.schema import PROTO
from ext.notifications.api import ObjectEvent
from ext.notifications.events import EVENT_PATTERNS
from ext.notifications.listening import EventStream
from s3.errors import S3Error


async def watch_for_call(exchange: GrpcExchange, request: Any) -> None:
    """Implements Watch; see ext.grpc.objects. It ends with an error when the caller loses its permission."""
    if unknown := set(request.events) - EVENT_PATTERNS:
        groups = ", ".join(sorted(pattern for pattern in EVENT_PATTERNS if pattern.endswith("*")))
        raise S3Error("InvalidArgument", f"{min(unknown)} is not an event. Try one of {groups}.")
    query = [("events", name) for name in sorted(set(request.events) or EVENT_PATTERNS)]
    query += [("prefix", request.prefix), ("suffix", request.suffix)]
    headers = {"x-amz-security-token": exchange.session_token}
    response = await exchange.start(
        exchange.s3_call("GET", request.bucket, query=query, headers=headers)
    )
    stream = response.body
    if not isinstance(stream, EventStream):
        response.end(received=0, sent=0, is_complete=False)
        raise S3Error("NotImplemented", "Watch needs the extension 'notifications'.")
    try:
        await exchange.send(PROTO.WatchResponse())
        while not (exchange.call.has_ended or exchange.is_stopping.is_set()):
            if (page := await stream.next_page()) is not None:
                has_gap = bool(page.skipped or page.unreachable)
                events = map(_event_message, page.events)
                await exchange.send(PROTO.WatchResponse(events=events, has_gap=has_gap))
    finally:
        response.end(received=0, sent=0, is_complete=True)
        await stream.aclose()  # noqa: ASYNC102 - it does not wait
    raise S3Error("ServiceUnavailable", "This node is stopping. Watch on another one.")


def _event_message(event: ObjectEvent) -> Any:
    return PROTO.Event(
        name=event.name,
        key=event.key,
        version_id=event.version_id,
        size=event.size,
        etag=event.etag,
        time=datetime.fromtimestamp(event.time_ms / 1000, UTC),
        sequencer=event.sequencer,
    )
