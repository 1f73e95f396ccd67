"""The notification rules of a bucket: their XML, and which events they select. Pure.

Source: PutBucketNotificationConfiguration in the Amazon S3 API Reference, and "Event notification types and
destinations" in the User Guide.
"""

import re
from collections import defaultdict
from collections.abc import Sequence

import msgspec

from cluster.objects.model import Bucket
from cluster.register.changes import Resubscribe, Subscription
from cluster.register.records import ChangeKind
from ext.notifications.api import target_arn
from ext.notifications.events import EVENT_OF_CHANGE, EVENT_PATTERNS, is_named_by
from s3.buckets.extension_settings import ExtensionSetting
from s3.errors import S3Error, invalid_argument
from s3.protocol.documents import parse_document
from s3.protocol.xml import Element, element

PENDING = "notify:"  # with the name of a target, the name of its queue in the change feed
MAX_NOTIFICATION_RULES = 100
# Of the ids, prefixes and suffixes of all rules. Every request reads them, and a write stores the ids that it matches.
MAX_NOTIFICATION_BYTES = 8192
_ARN = re.compile(r"arn:storectl:sqs::([^:]+):([a-z]+)")
_MAX_ID_LENGTH = 255


class NotificationRule(msgspec.Struct, frozen=True, array_like=True):
    """One QueueConfiguration. `events` are members of EVENT_PATTERNS."""

    id: str
    target: str
    kind: str
    events: tuple[str, ...]
    prefix: str = ""
    suffix: str = ""

    @property
    def arn(self) -> str:
        """The ARN of the target."""
        return target_arn(self.target, self.kind)


class NotificationRules(msgspec.Struct, frozen=True, array_like=True):
    """The stored configuration of a bucket (docs/formats/notifications.md)."""

    rules: tuple[NotificationRule, ...]


NOTIFICATIONS = ExtensionSetting("notifications", NotificationRules)


def rules_of(bucket: Bucket) -> tuple[NotificationRule, ...]:
    """Returns the rules of a bucket."""
    stored = NOTIFICATIONS.of(bucket)
    return () if stored is None else stored.rules


def parse_notification_rules(body: bytes) -> tuple[NotificationRule, ...]:
    """Parses a NotificationConfiguration. A rule without an id gets its number. Raises S3Error."""
    found = parse_document(body, "NotificationConfiguration").all("QueueConfiguration")
    if len(found) > MAX_NOTIFICATION_RULES:
        raise S3Error("InvalidArgument", f"A bucket may have {MAX_NOTIFICATION_RULES} rules.")
    ids = [one.get("Id") for one in found]
    free = (name for n in range(1, 2 * len(ids) + 1) if (name := f"rule-{n}") not in ids)
    rules = tuple(
        _parse_rule(one, name or next(free)) for one, name in zip(found, ids, strict=True)
    )
    if len({rule.id for rule in rules}) < len(rules):
        raise S3Error("InvalidArgument", "Each rule must have an Id of its own.")
    size = sum(len(f"{rule.id}{rule.prefix}{rule.suffix}".encode()) for rule in rules)
    if size > MAX_NOTIFICATION_BYTES:
        problem = f"The ids and filters of all rules may have {MAX_NOTIFICATION_BYTES} bytes."
        raise S3Error("InvalidArgument", problem)
    return rules


def notification_xml(rules: Sequence[NotificationRule]) -> str:
    """Returns the content of a NotificationConfiguration."""
    return "".join(f"<QueueConfiguration>{_rule_xml(rule)}</QueueConfiguration>" for rule in rules)


def subscriptions_for(rules: Sequence[NotificationRule]) -> Resubscribe:
    """Returns what makes the change feed record exactly the events of these rules, labelled with their ids."""
    subscriptions = []
    for rule in rules:
        causes = defaultdict[ChangeKind, list[str]](list)
        for (kind, cause), event in EVENT_OF_CHANGE.items():
            if is_named_by(event, rule.events):
                causes[kind].append(cause)
        filters = rule.prefix.encode(), rule.suffix.encode()
        subscriptions += [
            Subscription(PENDING + rule.target, rule.id, (kind,), tuple(names), *filters)
            for kind, names in causes.items()
        ]
    return Resubscribe(PENDING, tuple(subscriptions))


def _parse_rule(node: Element, rule_id: str) -> NotificationRule:
    if len(rule_id) > _MAX_ID_LENGTH:
        raise S3Error("InvalidArgument", f"An Id may have {_MAX_ID_LENGTH} characters.")
    arn, events = node.get("Queue"), [one.text.strip() for one in node.all("Event")]
    if arn is None or not events:
        raise S3Error("MalformedXML", "A QueueConfiguration needs a Queue and an Event.")
    named = _ARN.fullmatch(arn)
    if named is None:
        form = target_arn("NAME", "KIND")
        raise invalid_argument("Queue", arn, f"The ARN of a target has the form {form}.")
    for event in events:
        if event not in EVENT_PATTERNS:
            raise invalid_argument(
                "Event", event, f"The event {event} is not supported for notifications."
            )
    filters: dict[str, str] = {}
    for one in node.child("Filter").child("S3Key").all("FilterRule"):
        name, value = (one.get("Name") or "").lower(), one.child("Value").text
        if name not in {"prefix", "suffix"} or name in filters:
            raise invalid_argument("Name", name, "A filter may have one prefix and one suffix.")
        filters[name] = value
    return NotificationRule(rule_id, named[1], named[2], tuple(dict.fromkeys(events)), **filters)


def _rule_xml(rule: NotificationRule) -> str:
    filters = "".join(
        f"<FilterRule>{element('Name', name)}{element('Value', value)}</FilterRule>"
        for name, value in (("prefix", rule.prefix), ("suffix", rule.suffix))
        if value
    )
    return (
        element("Id", rule.id)
        + element("Queue", rule.arn)
        + "".join(element("Event", event) for event in rule.events)
        + (f"<Filter><S3Key>{filters}</S3Key></Filter>" if filters else "")
    )
