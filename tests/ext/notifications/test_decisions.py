"""Rules, the settings of targets, and the decision to give up on a message."""

import pytest

from cluster.base.errors import ConfigError
from ext.notifications.api import TargetSettings
from ext.notifications.attempts import MAX_STRIKES, DeliveryAttempts
from ext.notifications.events import EVENT_PATTERNS
from ext.notifications.rules import notification_xml, parse_notification_rules
from ext.notifications.targets import TargetSecrets, check_target
from s3.errors import S3Error
from s3.protocol.xml import document
from tests.support.checkout import ROOT

QUEUE = "<Queue>arn:storectl:sqs::hook:webhook</Queue>"
RULE = f"{QUEUE}<Event>s3:ObjectCreated:*</Event>"


def parse(*rules, name="QueueConfiguration"):
    content = "".join(f"<{name}>{rule}</{name}>" for rule in rules)
    return parse_notification_rules(document("NotificationConfiguration", content))


def filtered(*pairs):
    rules = (f"<FilterRule><Name>{n}</Name><Value>{v}</Value></FilterRule>" for n, v in pairs)
    return f"{RULE}<Filter><S3Key>{''.join(rules)}</S3Key></Filter>"


def test_rules_get_unused_ids_and_round_trip():
    rules = parse(filtered(("Prefix", "a &amp; "), ("suffix", ".é")), f"<Id>rule-1</Id>{RULE}")
    assert [(one.id, one.prefix, one.suffix) for one in rules] == [
        ("rule-2", "a & ", ".é"),
        ("rule-1", "", ""),
    ]
    written = document("NotificationConfiguration", notification_xml(rules))
    assert parse_notification_rules(written) == rules


@pytest.mark.parametrize(
    ("rules", "code"),
    [
        ([QUEUE], "MalformedXML"),
        ([f"{QUEUE}<Event>s3:ObjectAccessed:*</Event>"], "InvalidArgument"),
        ([f"{QUEUE}<Event>s3:*</Event>"], "InvalidArgument"),
        ([RULE.replace("arn:storectl:sqs::hook:webhook", "http://10.0.0.1/")], "InvalidArgument"),
        ([filtered(("prefix", "a"), ("prefix", "b"))], "InvalidArgument"),
        ([filtered(("infix", "a"))], "InvalidArgument"),
        ([filtered(("prefix", "a" * 1000))] * 9, "InvalidArgument"),
        ([f"<Id>same</Id>{RULE}"] * 2, "InvalidArgument"),
        ([RULE] * 101, "InvalidArgument"),
    ],
)
def test_rules_that_would_not_be_obeyed_are_refused(rules, code):
    with pytest.raises(S3Error) as raised:
        parse(*rules)
    assert raised.value.code == code


def test_other_destinations_are_not_implemented():
    with pytest.raises(S3Error) as raised:
        parse("", name="TopicConfiguration")
    assert raised.value.code == "NotImplemented"


def test_every_event_is_documented():
    reference = (ROOT / "docs/how-to/notifications.md").read_text()
    for event in EVENT_PATTERNS:
        assert event.endswith("*") or f":{event.rpartition(':')[2]}`" in reference


@pytest.mark.parametrize(
    ("kind", "url", "more", "problem"),
    [
        ("webhook", "https://user:secret@host/", {}, "without credentials"),
        ("webhook", "file:///etc/passwd", {}, "must be like"),
        ("webhook", "http://host:99999/", {}, "must be like"),
        ("webhook", "http://host/", {"topic": "a"}, "does not apply"),
        ("webhook", "http://host/", {"ca_certificates": "x"}, "without TLS"),
        ("webhook", "https://host/", {"ca_certificates": "x"}, "not in PEM"),
        ("webhook", "https://host/", {"ca_certificates": "BEGIN PRIVATE KEY"}, "a private key"),
        ("nats", "nats://a:1,b:2", {"topic": "a.*"}, "without wildcards"),
        ("redis", "redis://host/0?password=x", {"topic": "a"}, "must be like"),
        ("redis", "redis://host", {"topic": "a", "jetstream": True}, "does not apply"),
        ("kafka", "kafka://host", {"topic": "a", "user": "ann"}, "needs a password"),
    ],
)
def test_unusable_targets_are_refused(kind, url, more, problem):
    with pytest.raises(ConfigError, match=problem):
        check_target(TargetSettings(kind=kind, url=url, **more), TargetSecrets())


def test_an_outage_of_any_length_makes_no_dead_letter_and_slows_the_attempts():
    attempts, pauses = DeliveryAttempts(), []
    attempts.note_accepted("before")
    for number in range(10_000):
        assert not attempts.note_failed(str(number % 3))
        if attempts.suggest_outage:
            pauses.append(attempts.take_pause())
    assert pauses[:3] == [0.5, 1, 2]
    assert max(pauses) == pauses[-1] == 30


def test_a_message_that_fails_among_successes_is_given_up():
    attempts, given_up = DeliveryAttempts(), []
    for number in range(MAX_STRIKES + 1):
        given_up.append(attempts.note_failed("poison"))
        attempts.note_accepted(str(number))
    assert given_up == [False] * MAX_STRIKES + [True]
