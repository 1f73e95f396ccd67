"""Which source is the one that was copied before, and which settings are the same or weaker."""

import pytest

from cli.migrate.provenance import BucketBirth, judge_source, setting_digest, weakens_lock
from s3.protocol.xml import Element, parse_xml


@pytest.mark.parametrize(
    ("created_ms", "is_reliable", "recorded_ms", "verdict"),
    [
        (1234, True, 1234, True),
        (1234, True, 1000, True),  # recorded from ListBuckets
        (1234, True, 1233, False),
        (1234, True, 3000, False),  # an older bucket is another one, too
        (1234, True, 0, None),
        (9000, True, 0, False),  # younger than its supposed copy
        (9000, False, 1234, None),
        (9000, False, 9000, True),
        (0, False, 0, None),
        (0, False, 1234, None),
    ],
)
def test_a_source_is_recognized_by_its_creation(created_ms, is_reliable, recorded_ms, verdict):
    assert judge_source(BucketBirth(created_ms, is_reliable), recorded_ms, 5000) is verdict


def lock(mode, length):
    text = f"<L><Rule><DefaultRetention><Mode>{mode}</Mode>{length}</DefaultRetention></Rule></L>"
    return parse_xml(text.encode(), None)


@pytest.mark.parametrize(
    ("wanted", "is_weaker"),
    [
        (lock("COMPLIANCE", "<Years>1</Years>"), False),
        (lock("COMPLIANCE", "<Days>29</Days>"), True),
        (lock("GOVERNANCE", "<Years>9</Years>"), True),
        (Element("L"), True),
    ],
)
def test_a_default_retention_is_weaker_by_its_mode_or_its_length(wanted, is_weaker):
    assert weakens_lock(wanted, lock("COMPLIANCE", "<Days>30</Days>")) == is_weaker


def test_the_digest_of_a_setting_ignores_only_its_form():
    texts = b"<S><A>1</A><B>2</B></S>", b"<S> <B>2</B><C/><A>1</A></S>", b"<S><A>2</A><B>1</B></S>"
    first, reordered, other = (setting_digest(parse_xml(text, None)) for text in texts)
    assert first == reordered != other
