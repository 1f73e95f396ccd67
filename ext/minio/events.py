"""MinIO's ARNs, its names of events, and the form of its messages, as observed on a running MinIO. Pure."""

import re
from typing import Any
from urllib.parse import quote_plus

from cluster.register.records import ChangeKind
from ext.notifications.dialects import EventDialect, EventFacts
from ext.notifications.events import EVENT_OF_CHANGE, EVENT_OF_READ, event_record
from s3.objects.causes import CauseName
from s3.objects.metadata import ObjectMeta
from s3.protocol.messages import decode_header

# MinIO writes a list or a hash to Redis, so its consumers could not read our stream.
MINIO_TARGET_KINDS = ("webhook", "nats", "kafka")
_UPDATED = ChangeKind.UPDATED
_SAME_GROUPS = ("s3:ObjectCreated:", "s3:ObjectRemoved:", "s3:Replication:")
_EVENTS = {
    **{change: name for change, name in EVENT_OF_CHANGE.items() if name.startswith(_SAME_GROUPS)},
    **EVENT_OF_READ,
    (_UPDATED, CauseName.PUT_TAGS): "s3:ObjectCreated:PutTagging",
    (_UPDATED, CauseName.DELETE_TAGS): "s3:ObjectCreated:DeleteTagging",
    (_UPDATED, CauseName.RETENTION): "s3:ObjectCreated:PutRetention",
    (_UPDATED, CauseName.LEGAL_HOLD): "s3:ObjectCreated:PutLegalHold",
    (ChangeKind.REMOVED, CauseName.EXPIRY): "s3:ObjectRemoved:Delete",
    (ChangeKind.MARKER, CauseName.EXPIRY): "s3:ObjectRemoved:DeleteMarkerCreated",
    (_UPDATED, CauseName.TRANSITION): "s3:ObjectTransition:Complete",
    (_UPDATED, CauseName.RESTORE_REQUESTED): "s3:ObjectRestore:Post",
    (_UPDATED, CauseName.RESTORED): "s3:ObjectRestore:Completed",
}
_WORD_START = re.compile(r"(?<![^-])[a-z]")


def minio_arn(region: str, name: str, kind: str) -> str:
    """Returns the ARN that MinIO gives a target."""
    return f"arn:minio:sqs:{region}:{name}:{kind}"


def _format_message(facts: EventFacts) -> dict[str, Any]:
    event = facts.event
    name = _EVENTS[facts.change.kind, facts.change.cause]
    caller = event.principal.rpartition("/")[2]
    record = event_record(event, rule="Config", region=facts.region, owner=caller)
    record |= {
        "eventVersion": "2.0",
        "eventSource": "minio:s3",
        "eventName": name,
        "userIdentity": {"principalId": caller},
        "source": {"host": event.remote, "port": "", "userAgent": ""},
    }
    record["requestParameters"] |= {"principalId": caller, "region": facts.region}
    about = record["s3"]["object"]
    about["key"] = quote_plus(event.key)
    if facts.meta is not None:
        about |= {"contentType": facts.meta.content_type, "userMetadata": _metadata_of(facts.meta)}
    return {"EventName": name, "Key": f"{event.bucket}/{event.key}", "Records": [record]}


def _metadata_of(meta: ObjectMeta) -> dict[str, str]:
    user = {
        "X-Amz-Meta-" + _WORD_START.sub(lambda match: match[0].upper(), name): decode_header(value)
        for name, value in meta.user.items()
    }
    return {"content-type": meta.content_type} | meta.headers | user


MINIO_EVENTS = EventDialect(
    name="minio",
    arn=re.compile(minio_arn(r"[\w.-]{0,64}", "([^:]+)", f"({'|'.join(MINIO_TARGET_KINDS)})")),
    arn_form=f"{minio_arn('', 'NAME', 'KIND')} for {', '.join(MINIO_TARGET_KINDS)}",
    events=_EVENTS,
    message=_format_message,
    needs_meta=True,
)
