"""Translates the changes of the change feed to S3's events, and those to JSON messages.

Source: "Event notification types and destinations" and "Event message structure" in the Amazon S3 User Guide.
"""

import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any
from urllib.parse import quote_plus

import xxhash

from cluster.feed.model import ObjectChange
from cluster.register.records import ChangeKind
from cluster.register.version_ids import version_text
from ext.notifications.api import ObjectEvent, target_arn
from ext.notifications.dialects import EventDialect, EventFacts
from s3.encryption.digests import NO_CIPHER, DigestCipher, is_encrypted
from s3.objects.causes import CauseName, decode_details
from s3.objects.etags import ETagCodec
from s3.objects.lock import date_text
from s3.request import DEFAULT_S3_REGION, KeySource

_CREATED = ChangeKind.CREATED
_MARKER = ChangeKind.MARKER
_REMOVED = ChangeKind.REMOVED
_UPDATED = ChangeKind.UPDATED
# Other changes are not events. Subscriptions are stored, so a new line affects only rules that are written afterwards.
EVENT_OF_CHANGE: Mapping[tuple[ChangeKind, str], str] = {
    (_CREATED, CauseName.PUT): "s3:ObjectCreated:Put",
    (_CREATED, CauseName.POST): "s3:ObjectCreated:Post",
    (_CREATED, CauseName.COPY): "s3:ObjectCreated:Copy",
    (_CREATED, CauseName.MULTIPART): "s3:ObjectCreated:CompleteMultipartUpload",
    (_CREATED, CauseName.REPLICA): "s3:ObjectCreated:Put",
    (_REMOVED, CauseName.DELETE): "s3:ObjectRemoved:Delete",
    (_MARKER, CauseName.DELETE): "s3:ObjectRemoved:DeleteMarkerCreated",
    (_MARKER, CauseName.REPLICA): "s3:ObjectRemoved:DeleteMarkerCreated",
    (_UPDATED, CauseName.PUT_TAGS): "s3:ObjectTagging:Put",
    (_UPDATED, CauseName.DELETE_TAGS): "s3:ObjectTagging:Delete",
    (_UPDATED, CauseName.ACL): "s3:ObjectAcl:Put",
    (_REMOVED, CauseName.EXPIRY): "s3:LifecycleExpiration:Delete",
    (_MARKER, CauseName.EXPIRY): "s3:LifecycleExpiration:DeleteMarkerCreated",
    (_UPDATED, CauseName.TRANSITION): "s3:LifecycleTransition",
    (_UPDATED, CauseName.RESTORE_REQUESTED): "s3:ObjectRestore:Post",
    (_UPDATED, CauseName.RESTORED): "s3:ObjectRestore:Completed",
    (_UPDATED, CauseName.RESTORE_EXPIRED): "s3:ObjectRestore:Delete",
    # AWS has no event for every successful copy, so this is MinIO's name.
    (_UPDATED, CauseName.REPLICATED): "s3:Replication:OperationCompletedReplication",
    (_UPDATED, CauseName.REPLICATION_FAILED): "s3:Replication:OperationFailedReplication",
}
CAUSE_OF_READ: Mapping[str, str] = {
    "GetObject": CauseName.GET,
    "HeadObject": CauseName.HEAD,
    "GetObjectAttributes": CauseName.GET_ATTRIBUTES,
    "GetObjectRetention": CauseName.GET_RETENTION,
    "GetObjectLegalHold": CauseName.GET_LEGAL_HOLD,
}
# AWS has no events for reads. These are MinIO's names, which only watches and the rules of other dialects may use.
EVENT_OF_READ: Mapping[tuple[ChangeKind, str], str] = {
    (ChangeKind.READ, CauseName.GET): "s3:ObjectAccessed:Get",
    (ChangeKind.READ, CauseName.HEAD): "s3:ObjectAccessed:Head",
    (ChangeKind.READ, CauseName.GET_ATTRIBUTES): "s3:ObjectAccessed:Attributes",
    (ChangeKind.READ, CauseName.GET_RETENTION): "s3:ObjectAccessed:GetRetention",
    (ChangeKind.READ, CauseName.GET_LEGAL_HOLD): "s3:ObjectAccessed:GetLegalHold",
}
EVENT_NAMES = {**EVENT_OF_CHANGE, **EVENT_OF_READ}


def _patterns_for(event: str) -> set[str]:
    group = event.rpartition(":")[0]
    return {event} if group == "s3" else {event, f"{group}:*"}


def patterns_of(events: Iterable[str]) -> frozenset[str]:
    """Returns what a filter may name: one of the events, or all events of a group, as in s3:ObjectCreated:*."""
    return frozenset[str]().union(*map(_patterns_for, events))


EVENT_PATTERNS = patterns_of(EVENT_OF_CHANGE.values())
READ_PATTERNS = patterns_of(EVENT_OF_READ.values())
WATCHABLE_PATTERNS = EVENT_PATTERNS | READ_PATTERNS


def is_named_by(event: str, patterns: Collection[str]) -> bool:
    """Returns whether one of the patterns names an event."""
    return not _patterns_for(event).isdisjoint(patterns)


async def events_of(changes: Sequence[ObjectChange], keys: KeySource) -> list[ObjectEvent]:
    """Returns the event of each change. Raises UnavailableError if the key of an encrypted ETag cannot be read."""
    needs_key = any(is_encrypted(change.etag) for change in changes)
    cipher = DigestCipher(await keys.default_secrets()) if needs_key else NO_CIPHER
    return [_event_of(change, cipher) for change in changes]


def message_id_of(change: ObjectChange) -> str:
    """Returns the id of the message for a change and the rule that it has matched."""
    return f"{change.sequencer.hex()}-{xxhash.xxh3_64_hexdigest(change.label.encode())}"


def _format_message(facts: EventFacts) -> dict[str, Any]:
    region = facts.region or DEFAULT_S3_REGION
    record = event_record(facts.event, rule=facts.change.label, region=region, owner=facts.owner)
    return {"Records": [record]}


OWN_DIALECT = EventDialect(
    name="",
    arn=re.compile(target_arn("([^:]+)", "([a-z]+)")),
    arn_form=target_arn("NAME", "KIND"),
    events=EVENT_OF_CHANGE,
    message=_format_message,
)


def event_record(event: ObjectEvent, *, rule: str, region: str, owner: str) -> dict[str, Any]:
    """Returns an item of `Records`."""
    about = {
        "key": quote_plus(event.key, safe="/"),
        "size": event.size,
        "eTag": event.etag,
        "versionId": event.version_id,
        "sequencer": event.sequencer,
    }
    return {
        "eventVersion": "2.1",
        "eventSource": "aws:s3",
        "awsRegion": region,
        "eventTime": date_text(event.time_ms),
        "eventName": event.name.removeprefix("s3:"),
        "userIdentity": {"principalId": event.principal},
        "requestParameters": {"sourceIPAddress": event.remote},
        "responseElements": {"x-amz-request-id": event.request_id, "x-amz-id-2": event.request_id},
        "s3": {
            "s3SchemaVersion": "1.0",
            "configurationId": rule,
            "bucket": {
                "name": event.bucket,
                "ownerIdentity": {"principalId": owner},
                "arn": f"arn:aws:s3:::{event.bucket}",
            },
            "object": {name: value for name, value in about.items() if value is not None},
        },
    }


def _event_of(change: ObjectChange, cipher: DigestCipher) -> ObjectEvent:
    details = decode_details(change.details)
    has_data = not change.delete_marker and change.kind is not _REMOVED
    etag = ETagCodec(change.bucket, cipher).for_client(change.key, change.etag)
    caller = "/".join(filter(None, (details.account, details.user)))
    if not caller:  # a change without a request is the store's own, such as an expiry
        caller = "anonymous" if details.request_id else "storectl"
    return ObjectEvent(
        # Only the rules of another dialect select a change for which S3 has no event.
        name=EVENT_NAMES.get((change.kind, change.cause), change.cause),
        bucket=change.bucket,
        key=change.key.decode(),
        time_ms=change.time_ms,
        sequencer=change.sequencer.hex().upper(),
        version_id=version_text(change.version_id) if change.version_id else None,
        size=details.size if has_data else None,
        etag=etag if has_data else None,
        principal=caller,
        remote=details.remote,
        request_id=details.request_id,
    )
