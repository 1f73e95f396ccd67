"""The notification rules of a bucket: their XML, and which events they select. Pure.

Source: PutBucketNotificationConfiguration in the Amazon S3 API Reference, and "Event notification types and
destinations" in the User Guide.
"""

import itertools
from collections import defaultdict
from collections.abc import Sequence

import msgspec

from cluster.objects.model import Bucket
from cluster.register.changes import Resubscribe, Subscription
from cluster.register.records import ChangeKind
from ext.notifications.api import target_arn
from ext.notifications.dialects import EventDialect, find_dialect, label_of
from ext.notifications.events import OWN_DIALECT, READ_PATTERNS, is_named_by, patterns_of
from s3.buckets.extension_settings import ExtensionSetting
from s3.errors import S3Error, invalid_argument
from s3.protocol.documents import parse_document
from s3.protocol.xml import Element, element

PENDING_PREFIX = "notify:"  # followed by the name of a target, it names its queue of changes
MAX_NOTIFICATION_RULES = 100
# Of the ids, prefixes and suffixes of all rules. Every request reads them, and a write stores the ids that it matches.
MAX_NOTIFICATION_BYTES = 8192
_MAX_ID_LENGTH = 255


class NotificationRule(msgspec.Struct, frozen=True, array_like=True):
    """One QueueConfiguration. `foreign_arn` is the ARN as it was written, if that chose another dialect."""

    id: str
    target: str
    kind: str
    events: tuple[str, ...]
    prefix: str = ""
    suffix: str = ""
    foreign_arn: str = ""

    @property
    def arn(self) -> str:
        """The ARN of the target."""
        return self.foreign_arn or target_arn(self.target, self.kind)

    @property
    def dialect(self) -> str:
        """The name of its EventDialect."""
        return self.foreign_arn.split(":")[1] if self.foreign_arn else ""

    def repeats(self, other: NotificationRule) -> bool:
        """Returns whether two rules differ only in their ids."""
        return msgspec.structs.replace(self, id=other.id) == other


class NotificationRules(msgspec.Struct, frozen=True, array_like=True):
    """The stored configuration of a bucket (docs/formats/notifications.md)."""

    rules: tuple[NotificationRule, ...]


NOTIFICATIONS = ExtensionSetting("notifications", NotificationRules)


def rules_of(bucket: Bucket) -> tuple[NotificationRule, ...]:
    """Returns the rules of a bucket."""
    stored = NOTIFICATIONS.of(bucket)
    return () if stored is None else stored.rules


def parse_notification_rules(
    body: bytes, dialects: Sequence[EventDialect] = ()
) -> tuple[NotificationRule, ...]:
    """Parses a NotificationConfiguration. A rule without an id gets its number. Raises S3Error.

    A rule of another dialect is left out if it has no id and repeats an earlier one. Jobs add theirs at every start.
    """
    nodes = parse_document(body, "NotificationConfiguration").all("QueueConfiguration")
    if len(nodes) > MAX_NOTIFICATION_RULES:
        raise S3Error("InvalidArgument", f"A bucket may have {MAX_NOTIFICATION_RULES} rules.")
    given_ids = [node.get("Id") for node in nodes]
    numbered_ids = (f"rule-{number}" for number in itertools.count(1))
    free_ids = (rule_id for rule_id in numbered_ids if rule_id not in given_ids)
    rules: list[NotificationRule] = []
    for node, given_id in zip(nodes, given_ids, strict=True):
        rule = _parse_rule(node, given_id or next(free_ids), (OWN_DIALECT, *dialects))
        is_repetition = not given_id and rule.dialect and any(map(rule.repeats, rules))
        if not is_repetition:
            rules.append(rule)
    if len({rule.id for rule in rules}) < len(rules):
        raise S3Error("InvalidArgument", "Each rule must have an Id of its own.")
    size = sum(len(f"{rule.id}{rule.prefix}{rule.suffix}".encode()) for rule in rules)
    if size > MAX_NOTIFICATION_BYTES:
        problem = f"The ids and filters of all rules may have {MAX_NOTIFICATION_BYTES} bytes."
        raise S3Error("InvalidArgument", problem)
    return tuple(rules)


def notification_xml(rules: Sequence[NotificationRule]) -> str:
    """Returns the content of a NotificationConfiguration."""
    return "".join(f"<QueueConfiguration>{_rule_xml(rule)}</QueueConfiguration>" for rule in rules)


def subscriptions_for(
    rules: Sequence[NotificationRule], dialects: Sequence[EventDialect]
) -> Resubscribe:
    """Returns what makes the change feed record exactly the events of these rules, whose dialects must be given."""
    subscriptions = []
    for rule in rules:
        dialect = find_dialect((OWN_DIALECT, *dialects), rule.dialect)
        assert dialect is not None
        causes = defaultdict[ChangeKind, list[str]](list)
        label = label_of(dialect.name, rule.id)
        for (kind, cause), event in dialect.events.items():
            if is_named_by(event, rule.events):
                causes[kind].append(cause)
        filters = rule.prefix.encode(), rule.suffix.encode()
        subscriptions += [
            Subscription(PENDING_PREFIX + rule.target, label, (kind,), tuple(names), *filters)
            for kind, names in causes.items()
        ]
    return Resubscribe(PENDING_PREFIX, tuple(subscriptions))


def _parse_rule(node: Element, rule_id: str, dialects: Sequence[EventDialect]) -> NotificationRule:
    if len(rule_id) > _MAX_ID_LENGTH:
        raise S3Error("InvalidArgument", f"An Id may have {_MAX_ID_LENGTH} characters.")
    arn = node.get("Queue")
    events = [event.text.strip() for event in node.all("Event")]
    if arn is None or not events:
        raise S3Error("MalformedXML", "A QueueConfiguration needs a Queue and an Event.")
    dialect, target, kind = _parse_arn(arn, dialects)
    _check_events(events, dialect)
    filters: dict[str, str] = {}
    for filter_rule in node.child("Filter").child("S3Key").all("FilterRule"):
        name = (filter_rule.get("Name") or "").lower()
        value = filter_rule.child("Value").text
        if name not in {"prefix", "suffix"} or name in filters:
            raise invalid_argument("Name", name, "A filter may have one prefix and one suffix.")
        filters[name] = value
    named = tuple(dict.fromkeys(events))
    foreign_arn = arn if dialect.name else ""
    return NotificationRule(rule_id, target, kind, named, **filters, foreign_arn=foreign_arn)


def _parse_arn(arn: str, dialects: Sequence[EventDialect]) -> tuple[EventDialect, str, str]:
    for dialect in dialects:
        if named := dialect.arn.fullmatch(arn):
            return dialect, named[1], named[2]
    forms = ", or ".join(dialect.arn_form for dialect in dialects)
    raise invalid_argument("Queue", arn, f"The ARN of a target has the form {forms}.")


def _check_events(events: Sequence[str], dialect: EventDialect) -> None:
    sent = patterns_of(dialect.events.values())
    for event in events:
        if event not in sent:
            problem = f"The event {event} is not supported for notifications."
            if event in READ_PATTERNS:
                problem += (
                    " Only a rule with MinIO's ARN has reads. With mc, add --event put,delete."
                )
            raise invalid_argument("Event", event, problem)


def _rule_xml(rule: NotificationRule) -> str:
    filters = "".join(
        f"<FilterRule>{element('Name', name)}{element('Value', value)}</FilterRule>"
        for name, value in (("prefix", rule.prefix), ("suffix", rule.suffix))
        if value
    )
    content = element("Id", rule.id) + element("Queue", rule.arn)
    content += "".join(element("Event", event) for event in rule.events)
    if filters:
        content += f"<Filter><S3Key>{filters}</S3Key></Filter>"
    return content
