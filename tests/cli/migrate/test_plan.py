"""Which versions of a key a migration copies, given two listings."""

import pytest
from hypothesis import given, strategies as st
from msgspec.structs import replace

from cli.migrate.plan import plan_key
from ext.remotes.listing import ListedVersion


def versions(text):
    """Parses versions such as "a1 b2 -3#x": an ETag, or - for a delete marker, a second, and perhaps an id."""
    return [
        ListedVersion(
            version_id=word.partition("#")[2],
            mtime_ms=int(word[1:].partition("#")[0]) * 1000,
            etag=word[0].strip("-"),
            is_marker=word[0] == "-",
        )
        for word in text.split()
    ]


@pytest.mark.parametrize(
    ("source", "target", "is_versioned", "missing", "overtaken", "surplus"),
    [
        ("a1 -2 b3", "", True, "a1 -2 b3", "", ""),
        ("a1 -2 b3", "a1 -2", True, "b3", "", ""),
        ("a1 a1 a1", "a1 a1", True, "a1", "", ""),  # the same data, three times within a second
        ("a1#y", "a1#x a1#y", True, "", "", "a1#x"),  # the first of two equal versions was deleted
        ("b1#y a1#z", "a1#x b1#y a1#z", True, "", "", "a1#x"),
        ("b1#y a1#z", "a1#x b1#y", True, "a1#z", "", "a1#x"),
        ("a1#x b2#y", "a1#new b2#y", True, "", "", ""),
        ("a1 c3", "a1 b2", True, "c3", "", "b2"),  # b2 was deleted from the source
        ("a1 b2 c3", "a1 c3", True, "", "b2", ""),
        ("a1 b2 d9", "a1 x5", True, "d9", "b2", "x5"),  # a client has written x5 to the target
        ("", "a1", False, "", "", "a1"),
        ("b2", "a1", False, "b2", "", ""),
        ("a1", "x5", False, "", "a1", "x5"),
        (".1", "a1", False, "", "", ""),  # that ETag cannot be imported
    ],
)
def test_a_plan(source, target, is_versioned, missing, overtaken, surplus):
    plan = plan_key(versions(source), versions(target), is_versioned=is_versioned)
    assert (plan.missing, plan.overtaken, plan.surplus) == (
        versions(missing),
        versions(overtaken),
        versions(surplus),
    )


@given(
    words=st.lists(st.builds("{}{}".format, st.sampled_from("ab-"), st.integers(1, 3)), max_size=8),
    copied=st.integers(0, 8),
)
def test_a_run_continues_exactly_where_another_has_stopped(words, copied):
    source = [replace(one, mtime_ms=one.mtime_ms + 999) for one in versions(" ".join(words))]
    target = versions(" ".join(words[:copied]))  # its listing has whole seconds
    plan = plan_key(source, target, is_versioned=True)
    assert plan.present == list(zip(source, target, strict=False))
    assert (plan.missing, plan.overtaken, plan.surplus) == (source[copied:], [], [])
