"""The lifecycle rules of a bucket: parses and writes them, and decides what has expired. Pure.

Source: "Lifecycle configuration elements", S3 User Guide. An object expires at the first midnight (UTC) after its days.
"""

import math
from collections.abc import Iterable, Mapping, Sequence
from datetime import UTC, datetime

import msgspec

from cluster.objects.model import Version
from s3.dates import LAST, parse_date
from s3.errors import S3Error
from s3.object_meta import decode, size_of
from s3.request import parse_count
from s3.xml import Element, element, parse_xml

DAY_SECONDS = 86_400.0
_LAST_MIDNIGHT = LAST // DAY_SECONDS * DAY_SECONDS  # what is due later is due then
_MAX_RULES = 1000
_MAX_ID = 255
_FILTERS = frozenset({"Prefix", "Tag", "ObjectSizeGreaterThan", "ObjectSizeLessThan"})
_ACTIONS = frozenset(
    {"Expiration", "NoncurrentVersionExpiration", "AbortIncompleteMultipartUpload"}
)
_KNOWN = frozenset({"ID", "Prefix", "Filter", "Status", *_ACTIONS})


class LifecycleRule(msgspec.Struct, frozen=True, array_like=True, kw_only=True):
    """Says which objects it is about, and when they, their old versions and open uploads go."""

    rule_id: str
    enabled: bool
    prefix: str = ""
    tags: dict[str, str] = {}
    above: int | None = None  # bytes: larger objects only
    below: int | None = None
    days: int | None = None
    date: int | None = None  # seconds since 1970
    marker: bool = False  # a delete marker goes when it is the only version left
    old_days: int | None = None  # after another version took its place
    old_kept: int = 0  # so many old versions stay in any case
    upload_days: int | None = None
    is_filtered: bool = True  # False: written with the older Prefix

    def is_about(self, key: str, size: int, tags: Mapping[str, str]) -> bool:
        """Whether the rule is about such an object."""
        return (
            key.startswith(self.prefix)
            and (self.above is None or size > self.above)
            and (self.below is None or size < self.below)
            and all(tags.get(name) == value for name, value in self.tags.items())
        )


class StoredVersion(msgspec.Struct, frozen=True, kw_only=True):
    """What the rules need to know of a version of a key."""

    modified: float  # seconds since 1970
    size: int
    tags: Mapping[str, str]
    is_marker: bool


def facts_of(version: Version) -> StoredVersion:
    """Makes what the rules need to know of a version in the store."""
    return StoredVersion(
        modified=version.mtime_ms / 1000, size=size_of(version), tags=decode(version.attributes).tags,
        is_marker=version.delete_marker,
    )  # fmt: skip


def due_at(since: float, days: int, day_seconds: float) -> float:
    """When something is due that began at `since`. Days are shorter in tests, and then there is no midnight."""
    due = min(since + days * day_seconds, _LAST_MIDNIGHT)
    return math.ceil(due / DAY_SECONDS) * DAY_SECONDS if day_seconds == DAY_SECONDS else due


def expiry(
    rules: Iterable[LifecycleRule],
    key: str,
    version: StoredVersion,
    day_seconds: float = DAY_SECONDS,
) -> tuple[float, str] | None:
    """Finds when the current version of a key expires, and by which rule; None: never."""
    found = []
    for rule in rules:
        if rule.enabled and rule.is_about(key, version.size, version.tags):
            if rule.days is not None:
                found.append((due_at(version.modified, rule.days, day_seconds), rule.rule_id))
            if rule.date is not None:
                found.append((float(rule.date), rule.rule_id))
    return min(found, default=None)


def expired_versions(
    rules: Sequence[LifecycleRule],
    key: str,
    versions: Sequence[StoredVersion],
    now: float,
    day_seconds: float,
) -> list[int]:
    """Finds the versions of a key that have expired, by their place. The newest is the first, and has the place 0."""
    found = []
    current = versions[0]
    if current.is_marker:
        if len(versions) == 1 and any(
            _drops_marker(r, key, current, now, day_seconds) for r in rules
        ):
            found.append(0)
    else:
        due = expiry(rules, key, current, day_seconds)
        if due is not None and due[0] <= now:
            found.append(0)
    for place, version in enumerate(versions[1:], 1):
        replaced = versions[place - 1].modified
        if any(
            rule.enabled
            and rule.old_days is not None
            and place > rule.old_kept
            and rule.is_about(key, version.size, version.tags)
            and due_at(replaced, rule.old_days, day_seconds) <= now
            for rule in rules
        ):
            found.append(place)
    return found


def _drops_marker(
    rule: LifecycleRule, key: str, marker: StoredVersion, now: float, day_seconds: float
) -> bool:
    if not (rule.enabled and rule.is_about(key, 0, {})):
        return False
    is_old = rule.days is not None and due_at(marker.modified, rule.days, day_seconds) <= now
    return rule.marker or is_old


def expired_upload(
    rules: Iterable[LifecycleRule],
    key: str,
    begun: float,
    now: float,
    day_seconds: float,
    default_days: int,
) -> bool:
    """Whether an open upload has been given up. Without a rule it has after `default_days`; 0: never."""
    days = [
        r.upload_days
        for r in rules
        if r.enabled and r.upload_days is not None and key.startswith(r.prefix)
    ]
    if default_days:
        days.append(default_days)
    return bool(days) and due_at(begun, min(days), day_seconds) <= now


# -- XML


def parse_lifecycle(body: bytes) -> tuple[LifecycleRule, ...]:
    """Parses the rules of a bucket. Raises S3Error."""
    nodes = parse_xml(body, "LifecycleConfiguration").all("Rule")
    if not 1 <= len(nodes) <= _MAX_RULES:
        raise S3Error("MalformedXML")
    rules = tuple(_parse_rule(node, number) for number, node in enumerate(nodes, 1))
    if len({rule.rule_id for rule in rules}) < len(rules):
        raise S3Error(
            "InvalidArgument", "Rule ID must be unique. Found same ID for more than one rule"
        )
    return rules


def _parse_rule(node: Element, number: int) -> LifecycleRule:
    names = {child.name for child in node.children}
    for name in names - _KNOWN:  # to ignore a transition would keep what is to be archived
        raise S3Error("NotImplemented", f"{name} of a lifecycle rule is not supported.")
    status, rule_id = node.get("Status"), node.get("ID") or f"rule-{number}"
    if (
        status not in {"Enabled", "Disabled"}
        or not names & _ACTIONS
        or {"Prefix", "Filter"} <= names
    ):
        raise S3Error("MalformedXML")
    if len(rule_id) > _MAX_ID:
        raise S3Error("InvalidArgument", "ID length should not exceed allowed limit of 255")
    filters = _filters(node)
    expiration = _only(node, "Expiration")
    old = _only(node, "NoncurrentVersionExpiration")
    uploads = _only(node, "AbortIncompleteMultipartUpload")
    date, marker = expiration.get("Date"), expiration.get("ExpiredObjectDeleteMarker")
    return LifecycleRule(
        rule_id=rule_id,
        enabled=status == "Enabled",
        prefix=next((one.text for one in filters if one.name == "Prefix"), ""),
        tags={one.get("Key") or "": one.get("Value") or "" for one in filters if one.name == "Tag"},
        above=_size(filters, "ObjectSizeGreaterThan"),
        below=_size(filters, "ObjectSizeLessThan"),
        days=_days(expiration, "Days"),
        date=None if date is None else _midnight(date),
        marker=marker == "true",
        old_days=_days(old, "NoncurrentDays"),
        old_kept=_days(old, "NewerNoncurrentVersions") or 0,
        upload_days=_days(uploads, "DaysAfterInitiation"),
        is_filtered="Filter" in names,
    )


def _filters(node: Element) -> list[Element]:
    """Finds the elements that say which objects a rule is about. Raises S3Error."""
    chosen = node.all("Filter")
    if not chosen:
        return node.all("Prefix")
    inner = chosen[0].children
    if len(inner) == 1 and inner[0].name == "And":
        inner = inner[0].children
    elif len(inner) > 1:
        raise S3Error("MalformedXML")
    if any(one.name not in _FILTERS for one in inner):
        raise S3Error("MalformedXML")
    return inner


def _only(node: Element, name: str) -> Element:
    return next(iter(node.all(name)), Element(name))


def _days(node: Element, name: str) -> int | None:
    text = node.get(name)
    if text is None:
        return None
    days = parse_count(text, name)
    if days < 1:
        raise S3Error(
            "InvalidArgument", f"'{name}' for {node.name} action must be a positive integer"
        )
    return days


def _size(filters: Sequence[Element], name: str) -> int | None:
    texts = [one.text.strip() for one in filters if one.name == name]
    if not texts:
        return None
    if not (texts[0].isascii() and texts[0].isdecimal() and len(texts[0]) < 18):
        raise S3Error("InvalidArgument", ArgumentName=name, ArgumentValue=texts[0])
    return int(texts[0])


def _midnight(text: str) -> int:
    try:
        seconds = parse_date(text)
    except ValueError:
        raise S3Error("MalformedXML") from None
    if seconds % DAY_SECONDS:
        raise S3Error("InvalidArgument", "'Date' must be at midnight GMT")
    return int(seconds)


def lifecycle_xml(rules: Iterable[LifecycleRule]) -> str:
    """Writes the content of the document that parse_lifecycle reads."""
    return "".join(f"<Rule>{_rule_xml(rule)}</Rule>" for rule in rules)


def _rule_xml(rule: LifecycleRule) -> str:
    prefix = element("Prefix", rule.prefix)
    more = [
        *(f"<Tag>{element('Key', k)}{element('Value', v)}</Tag>" for k, v in rule.tags.items()),
        *([element("ObjectSizeGreaterThan", rule.above)] if rule.above is not None else []),
        *([element("ObjectSizeLessThan", rule.below)] if rule.below is not None else []),
    ]
    if not rule.is_filtered:
        about = prefix
    elif more and (rule.prefix or len(more) > 1):
        about = f"<Filter><And>{prefix if rule.prefix else ''}{''.join(more)}</And></Filter>"
    else:
        about = f"<Filter>{more[0] if more else prefix}</Filter>"
    date = (
        None
        if rule.date is None
        else datetime.fromtimestamp(rule.date, UTC).strftime("%Y-%m-%dT00:00:00.000Z")
    )
    marker = element("ExpiredObjectDeleteMarker", "true" if rule.marker else None)
    actions = {
        "Expiration": element("Days", rule.days) + element("Date", date) + marker,
        "NoncurrentVersionExpiration": element("NoncurrentDays", rule.old_days)
        + element("NewerNoncurrentVersions", rule.old_kept or None),
        "AbortIncompleteMultipartUpload": element("DaysAfterInitiation", rule.upload_days),
    }
    rows = "".join(f"<{name}>{content}</{name}>" for name, content in actions.items() if content)
    status = element("Status", "Enabled" if rule.enabled else "Disabled")
    return element("ID", rule.rule_id) + about + status + rows
