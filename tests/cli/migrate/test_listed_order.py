"""The order of a key's versions follows from IsLatest and the times, and not from the order of a listing."""

import pytest

from ext.remotes.listing import ListedVersion, ListingEntry, order_versions


def entries(text):
    """Each word is an id, a colon and a time. A star marks the latest."""
    for word in text.split():
        name, _, time = word.rstrip("*").partition(":")
        yield ListingEntry(ListedVersion(version_id=name, mtime_ms=int(time)), "*" in word)


@pytest.mark.parametrize(
    ("listed", "oldest_first"),
    [
        ("c:3* b:2 a:1", "a b c"),
        ("b:2 c:3* a:1", "a b c"),  # delete markers first
        ("c:3* a:1 b:2", "a b c"),  # versions first
        ("c:1* b:1 a:1", "a b c"),
        ("a:1 b:1 c:1*", "a b c"),
        ("b:1* a:2", "a b"),  # the listing of objects must confirm it
        ("b:2* b:2* a:1", "a b"),
        ("b:1* a:1 null:1*", "null a b"),
        ("null:2* a:1", "a null"),
        ("b:2* a:1*", None),
        ("b:2 a:1", None),
        ("a:2* a:1", None),
    ],
)
def test_versions_are_ordered_or_refused(listed, oldest_first):
    found = order_versions("key", list(entries(listed)), is_ordered=False)
    ids = " ".join(version.version_id for version in found.versions)
    assert (None if found.is_contradictory else ids) == oldest_first


def test_the_order_of_storectl_holds_against_the_times():
    found = order_versions("key", list(entries("c:3* b:1 a:2")), is_ordered=True)
    assert [version.version_id for version in found.versions] == ["a", "b", "c"]
