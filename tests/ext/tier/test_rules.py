"""Which transitions a lifecycle configuration may have, and where they move a version."""

import pytest

from s3.buckets.lifecycle import DAY_SECONDS, StoredVersion, lifecycle_xml, parse_lifecycle
from s3.buckets.transitions import DEFAULT_MINIMUM, TransitionRules
from s3.errors import S3Error

DAY, LARGE = DAY_SECONDS, 128 * 1024


def step(tier, days=None, date=None):
    when = f"<Days>{days}</Days>" if date is None else f"<Date>{date}T00:00:00.000Z</Date>"
    return f"<Transition>{when}<StorageClass>{tier}</StorageClass></Transition>"


def old_step(tier, days, kept=None):
    newer = f"<NewerNoncurrentVersions>{kept}</NewerNoncurrentVersions>" if kept else ""
    content = f"<NoncurrentDays>{days}</NoncurrentDays>{newer}<StorageClass>{tier}</StorageClass>"
    return f"<NoncurrentVersionTransition>{content}</NoncurrentVersionTransition>"


def rule(actions, about="", status="Enabled"):
    return f"<Rule><ID>r</ID><Filter>{about}</Filter><Status>{status}</Status>{actions}</Rule>"


def parse(text):
    return parse_lifecycle(f"<LifecycleConfiguration>{text}</LifecycleConfiguration>".encode())


def version(day, size=LARGE, *, is_marker=False):
    return StoredVersion(modified=day * DAY, size=size, tags={}, is_marker=is_marker)


def test_transitions_are_read_back_as_they_were_written():
    for actions in (
        step("A", 0) + step("B", 9) + old_step("A", 3, 2),
        step("A", date="2030-01-01"),
    ):
        assert lifecycle_xml(parse(rule(actions))) == rule(actions)


@pytest.mark.parametrize(
    ("actions", "code"),
    [
        ("<Transition><Days>1</Days></Transition>", "MalformedXML"),
        ("<Transition><StorageClass>A</StorageClass></Transition>", "MalformedXML"),
        (step("A", -1), "InvalidArgument"),
        (step("A", 1) + step("B", 1), "InvalidRequest"),
        (step("A", 1) + step("A", 2), "InvalidRequest"),
        (step("A", 1) + step("B", date="2030-01-01"), "InvalidRequest"),
        (step("A", 5) + "<Expiration><Days>5</Days></Expiration>", "InvalidArgument"),
    ],
)
def test_transitions_without_a_clear_meaning_are_refused(actions, code):
    with pytest.raises(S3Error) as refusal:
        parse(rule(actions))
    assert refusal.value.code == code


TWO_STEPS = rule(step("A", 10) + step("B", 20))
HISTORY = [version(9, is_marker=True), version(5), version(1)]


@pytest.mark.parametrize(
    ("text", "versions", "index", "present", "day", "wanted"),
    [
        (TWO_STEPS, [version(0.5)], 0, "", 10.9, None),
        (TWO_STEPS, [version(0.5)], 0, "", 11, "A"),
        (TWO_STEPS, [version(0.5)], 0, "A", 11, None),
        (TWO_STEPS, [version(0.5)], 0, "A", 21, "B"),
        (TWO_STEPS, [version(0.5)], 0, "", 21, "B"),
        (TWO_STEPS, HISTORY, 0, "", 99, None),
        (TWO_STEPS, HISTORY, 1, "", 99, None),
        (rule(step("A", 0)), [version(0.5)], 0, "", 0.5, "A"),
        (rule(step("A", 0), status="Disabled"), [version(0)], 0, "", 1, None),
        (rule(step("A", 0), "<Prefix>other</Prefix>"), [version(0)], 0, "", 1, None),
        (rule(step("A", date="1970-01-03")), [version(0)], 0, "", 1, None),
        (rule(step("A", date="1970-01-03")), [version(5)], 0, "", 5, "A"),
        (rule(step("A", 0)), [version(0, LARGE - 1)], 0, "", 1, None),
        (
            rule(step("A", 0), "<ObjectSizeGreaterThan>5</ObjectSizeGreaterThan>"),
            [version(0, 9)],
            0,
            "",
            1,
            "A",
        ),
        (rule(old_step("A", 2)), HISTORY, 1, "", 10, None),
        (rule(old_step("A", 2)), HISTORY, 2, "", 10, "A"),
        (rule(old_step("A", 2, kept=1)), HISTORY, 1, "", 99, None),
        (rule(old_step("A", 2, kept=1)), HISTORY, 2, "", 99, "A"),
        (rule(old_step("STANDARD_IA", 0)), HISTORY, 1, "GLACIER", 99, None),
        (rule(old_step("DEEP_ARCHIVE", 0)), HISTORY, 1, "GLACIER", 99, "DEEP_ARCHIVE"),
    ],
)
def test_the_tier_of_a_version(text, versions, index, present, day, wanted):
    rules = TransitionRules(parse(text), DEFAULT_MINIMUM, DAY)
    assert rules.find_tier("key", versions, index, present, day * DAY) == wanted
