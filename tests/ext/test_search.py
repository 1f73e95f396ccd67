"""The pages of the scans that find keys and add up sizes."""

import pytest

from cluster.admin.api.base import AdminError
from cluster.admin.api.search import DirectoryUsage, FindObjects, GetDirectoryUsage
from ext.search.directories import DirectoryScan
from ext.search.finding import find_objects
from ext.search.positions import LISTED_ENTRIES
from tests.support.s3.rewindable_bucket import RewindableBucket

KEYS = [f"d{number % 3}/{number:04}/object" for number in range(1300)]


@pytest.fixture
async def bucket():
    made = RewindableBucket()
    await made.create()
    for key in [*KEYS, *KEYS[:10]]:
        await made.ask("PUT", key, b"abc")
    await made.ask("DELETE", KEYS[0])
    return made


@pytest.mark.parametrize("with_deleted", [False, True])
async def test_the_pages_of_a_search_have_each_match_once(bucket, with_deleted):
    record = await bucket.objects.get_bucket("bkt")
    found, cursor = [], ""
    while cursor is not None:
        request = FindObjects("bkt", "OBJ", with_deleted=with_deleted, cursor=cursor)
        page = await find_objects(bucket.s3.context, record, request)
        assert len(page.objects) <= 100
        found += [one.key for one in page.objects]
        cursor = page.cursor
    assert found == sorted(KEYS if with_deleted else KEYS[1:])


@pytest.mark.parametrize(("depth", "directories"), [(0, 1), (1, 3), (2, 1300), (9, 1300)])
async def test_the_pages_of_a_measurement_add_up_to_the_bucket(bucket, depth, directories):
    record = await bucket.objects.get_bucket("bkt")
    usages, cursor = [], ""
    while cursor is not None:
        request = GetDirectoryUsage("bkt", depth=depth, cursor=cursor)
        page = await DirectoryScan(bucket.objects, record, request).run()
        usages += page.directories
        cursor = page.cursor
    whole = sum(usages, DirectoryUsage(prefix=""))
    assert (whole.objects, whole.current_bytes, whole.noncurrent_bytes) == (1299, 3897, 33)
    assert len({usage.prefix for usage in usages}) == directories


@pytest.mark.parametrize("cursor", ["x", "ä", "k8QAxAFhwg=="])
async def test_a_cursor_that_no_page_has_given_is_refused(cursor):
    bucket = RewindableBucket()
    await bucket.create()
    record = await bucket.objects.get_bucket("bkt")
    with pytest.raises(AdminError, match="cursor"):
        await find_objects(bucket.s3.context, record, FindObjects("bkt", "a", cursor=cursor))


async def test_the_old_versions_of_a_key_add_up_across_listings():
    bucket = RewindableBucket()
    await bucket.create()
    for key in ["a"] * 3 + ["b"] * (LISTED_ENTRIES + 1) + ["c"]:
        await bucket.ask("PUT", key, b"12")
    await bucket.ask("DELETE", "c")
    record = await bucket.objects.get_bucket("bkt")
    found, cursor = [], ""
    while cursor is not None:
        request = GetDirectoryUsage("bkt", cursor=cursor)
        page = await DirectoryScan(bucket.objects, record, request).run()
        found += [(old.key, old.bytes) for old in page.largest_old]
        cursor = page.cursor
    assert sorted(found) == [("a", 4), ("b", 2 * LISTED_ENTRIES), ("c", 2)]
