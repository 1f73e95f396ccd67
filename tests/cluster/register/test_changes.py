"""Tests which change entries a write adds to its record, and for which subscribers."""

import pytest
from msgspec.structs import replace

from cluster.base.clock import Ballot
from cluster.register.changes import (
    Announcement,
    Cause,
    Resubscribe,
    Subscription,
    add_change,
    without_changes,
)
from cluster.register.records import ChangeKind, KeyState, Version

CAUSE = Cause("put", lambda version: version.etag.encode())
ALL = Announcement("bucket", CAUSE, [Subscription("all")])


def at(number):
    return Ballot(number, 0, 0)


def version(number, **fields):
    plain = Version(b"%d" % number, False, at(number), 0, number, f"etag-{number}", b"", 0)
    return replace(plain, **fields)


OLD, NEW = version(1), version(2)


@pytest.mark.parametrize(
    ("before", "after", "kind", "changed"),
    [
        ([], [NEW], ChangeKind.CREATED, NEW),
        ([OLD], [NEW], ChangeKind.CREATED, NEW),
        ([NEW], [NEW, OLD], ChangeKind.CREATED, OLD),
        ([OLD], [version(2, delete_marker=True), OLD], ChangeKind.MARKER, NEW),
        ([NEW, OLD], [NEW], ChangeKind.REMOVED, OLD),
        ([NEW, OLD], [NEW, version(1, attributes=b"tags")], ChangeKind.UPDATED, OLD),
    ],
)
def test_a_change_names_the_version_that_differs(before, after, kind, changed):
    (change,) = add_change(ALL, KeyState(tuple(before)), KeyState(tuple(after)), at(9), 77)
    assert (change.kind, change.version_id, change.size) == (kind, changed.version_id, changed.size)
    assert (change.sequencer, change.time_ms, change.details) == (at(9), 77, changed.etag.encode())


def test_a_write_that_does_not_modify_versions_records_no_change():
    assert add_change(ALL, KeyState((OLD,)), KeyState((OLD,)), at(9), 0) == ()


def test_each_matching_subscriber_and_label_gets_the_change_once():
    subscriptions = [
        Subscription("a", "one", kinds=(ChangeKind.CREATED,)),
        Subscription("a", "one"),
        Subscription("a", "two"),
        Subscription("b", kinds=(ChangeKind.REMOVED,)),
    ]
    announcement = Announcement("bucket", CAUSE, subscriptions)
    (change,) = add_change(announcement, KeyState(), KeyState((NEW,)), at(9), 0)
    assert change.recipients == (("a", "one"), ("a", "two"))


def test_a_subscription_filters_by_cause_prefix_and_suffix():
    one = Subscription("a", causes=("put", "copy"), prefix=b"in/", suffix=b".jpg")
    assert one.may_match(b"in/a.jpg", "copy")
    assert not one.may_match(b"in/a.jpg", "delete")
    assert not one.may_match(b"out/a.jpg", "put")
    assert not one.may_match(b"in/a.png", "put")


def test_resubscribing_keeps_the_subscriptions_of_other_prefixes():
    old = [Subscription("a:1"), Subscription("b:1")]
    assert Resubscribe("a:", (Subscription("a:2"),)).apply(old) == (Subscription("a:2"), old[1])


def test_only_the_changes_up_to_a_ballot_are_dropped():
    state = KeyState()
    for number in (3, 5):
        new = KeyState((version(number),))
        state = replace(new, changes=add_change(ALL, state, new, at(number), 0))
    assert without_changes(state, at(2)) is None
    assert without_changes(state, at(4)) == replace(state, changes=state.changes[1:])
    assert without_changes(state, at(5)) == replace(state, changes=())
