"""Lifecycle rules select the right objects, expire them on time, and spare those that change during a scan."""

import msgspec
import pytest
import trio
from msgspec.structs import replace

from cluster.base.clock_trust import ClockVerdict
from cluster.base.errors import TooManyVersionsError, UnavailableError
from cluster.feed.model import QueueBacklog
from cluster.objects.model import Quota
from s3.buckets.expirer import ExpiryFailed, ObjectsExpired
from s3.buckets.lifecycle import (
    DAY_SECONDS,
    StoredVersion,
    expired_upload,
    expired_versions,
    expiry,
    lifecycle_xml,
    parse_lifecycle,
)
from s3.buckets.replication import (
    REPLICATION,
    SCAN_SUFFIX,
    Replication,
    ReplicationRule,
    write_queue,
)
from s3.buckets.settings import change_settings
from s3.encryption.segments import CUSTOMER, Encryption
from s3.errors import S3Error
from s3.objects.imports import ChangeTimes
from s3.objects.metadata import ObjectMeta, ReplicaState, encode
from tests.support.s3.client import Client
from tests.support.s3.fake_objects import START_MS, FakeObjects
from tests.support.s3.lifecycle_rules import NEWER, OLD, TAG, document, expirer, rule
from tests.support.s3.versioning import configuration

NOON = 1_700_000_000 // 86_400 * 86_400 + 43_200
BELOW = "<ObjectSizeLessThan>9</ObjectSizeLessThan>"
ANY_MARKER = "<Expiration><ExpiredObjectDeleteMarker>{}</ExpiredObjectDeleteMarker></Expiration>"
ABORT = "<AbortIncompleteMultipartUpload><DaysAfterInitiation>1</DaysAfterInitiation></AbortIncompleteMultipartUpload>"


def version(days_old=0.0, *, size=1, marker=False, **tags):
    return StoredVersion(
        modified=NOON - days_old * DAY_SECONDS, size=size, tags=tags, is_marker=marker
    )


def parsed(*rules):
    return parse_lifecycle(document(*rules))


@pytest.mark.parametrize(
    ("about", "found"),
    [
        ("", ["a/1", "a/2", "b"]),
        ("<Filter/>", ["a/1", "a/2", "b"]),
        ("<Prefix>a/</Prefix>", ["a/1", "a/2"]),
        ("<Filter><Prefix>a/</Prefix></Filter>", ["a/1", "a/2"]),
        ("<Filter><Tag><Key>tmp</Key><Value>yes</Value></Tag></Filter>", ["a/2", "b"]),
        ("<Filter><ObjectSizeGreaterThan>10</ObjectSizeGreaterThan></Filter>", ["a/2"]),
        ("<Filter><ObjectSizeLessThan>11</ObjectSizeLessThan></Filter>", ["a/1", "b"]),
        ("<Filter><And><Prefix>a/</Prefix><Tag><Key>tmp</Key><Value>yes</Value></Tag></And></Filter>", ["a/2"]),
    ],
)  # fmt: skip
def test_which_objects_a_rule_selects(about, found):
    rules = parsed(rule(about=about))
    objects = {
        "a/1": version(9, size=10),
        "a/2": version(9, size=11, tmp="yes"),
        "b": version(9, tmp="yes"),
    }
    assert [key for key, one in objects.items() if expiry(rules, key, one)] == found
    assert parse_lifecycle(document(lifecycle_xml(rules))) == rules
    assert not expired_versions(
        parsed(rule(about=about, status="Disabled")), "a/2", [objects["a/2"]], NOON, DAY_SECONDS
    )


async def test_objects_with_millions_of_years_to_live_are_written_and_read():
    client = Client()
    await client("PUT", "/bkt")
    body = document(rule("<Expiration><Days>2147483647</Days></Expiration>"))
    await client("PUT", "/bkt", "lifecycle", body=body)
    for method in ("PUT", "GET"):
        assert "31 Dec 9999" in (await client(method, "/bkt/k")).headers["x-amz-expiration"]


def test_an_object_expires_at_the_first_midnight_after_its_days():
    rules = parsed(rule("<Expiration><Days>2</Days></Expiration>"))
    due, name = expiry(rules, "k", version())
    assert (due, name) == (NOON + 2.5 * DAY_SECONDS, "rule-1")
    for now, places in ((due - 1, []), (due, [0])):
        assert expired_versions(rules, "k", [version()], now, DAY_SECONDS) == places
    assert expired_versions(rules, "k", [version()], NOON + 20, day_seconds=10.0) == [0]
    dated = parsed(rule("<Expiration><Date>2023-11-14T00:00:00Z</Date></Expiration>"))
    assert expired_versions(dated, "k", [version()], NOON, DAY_SECONDS) == [0]


KEPT = OLD.format("<NewerNoncurrentVersions>2</NewerNoncurrentVersions>")
MARKER = ANY_MARKER.format("true")


@pytest.mark.parametrize(
    ("action", "versions", "places"),
    [
        # A version becomes noncurrent when the next one is written.
        (OLD.format(""), [version(1), version(5), version(9), version(10)], [2, 3]),
        (KEPT, [version(8), version(9), version(10), version(11)], [3]),
        (KEPT, [version(8, marker=True), version(9), version(10), version(11)], [3]),
        (MARKER, [version(marker=True)], [0]),
        (MARKER, [version(marker=True), version(1)], []),
        (MARKER, [version(9)], []),
        ("<Expiration><Days>2</Days></Expiration>", [version(9, marker=True)], [0]),
        ("<Expiration><Days>2</Days></Expiration>", [version(1, marker=True)], []),
        ("<Expiration><Days>2</Days></Expiration>", [version(9), version(10)], [0]),
    ],
)  # fmt: skip
def test_old_versions_and_markers(action, versions, places):
    assert expired_versions(parsed(rule(action)), "k", versions, NOON, DAY_SECONDS) == places


def test_incomplete_uploads_are_aborted():
    action = (
        "<AbortIncompleteMultipartUpload>"
        "<DaysAfterInitiation>2</DaysAfterInitiation></AbortIncompleteMultipartUpload>"
    )
    rules = parsed(rule(action, "<Filter><Prefix>a</Prefix></Filter>"))
    for key, days_old, default, gone in (
        ("a", 4, 7, True), ("a", 1, 7, False), ("b", 4, 7, False), ("b", 9, 7, True),
        ("b", 99, 0, False), ("a", 4, 0, True),
        ("a", 1.9, 1, False), ("b", 1.9, 1, True),
    ):  # fmt: skip
        begun = NOON - days_old * DAY_SECONDS
        assert expired_upload(rules, key, begun, NOON, DAY_SECONDS, default) is gone, (
            key,
            days_old,
        )


@pytest.mark.parametrize(
    ("body", "code"),
    [
        (document(), "MalformedXML"),
        (document(rule(status="enabled")), "MalformedXML"),
        (document(rule("")), "MalformedXML"),
        (document(rule(about="<Prefix/><Filter/>")), "MalformedXML"),
        (document(rule(about="<Filter><Prefix/><Tag/></Filter>")), "MalformedXML"),
        (document(rule(about="<Filter><Colour/></Filter>")), "MalformedXML"),
        (document(rule("<Expiration><Days>0</Days></Expiration>")), "InvalidArgument"),
        (document(rule("<Expiration><Days>x</Days></Expiration>")), "InvalidArgument"),
        (document(rule("<Expiration><Date>2026-12-17T12:00:00Z</Date></Expiration>")), "InvalidArgument"),
        (document(rule("<Expiration><Date>soon</Date></Expiration>")), "MalformedXML"),
        (document(rule("<Expiration><Date>9999-12-31T12:00:00-12:00</Date></Expiration>")), "MalformedXML"),
        (document(rule(name=f"<ID>{'x' * 256}</ID>")), "InvalidArgument"),
        (document(rule(name="<ID>x</ID>"), rule(name="<ID>x</ID>")), "InvalidArgument"),
        (document(rule("<Expiration/>")), "MalformedXML"),
        (document(rule("<Expiration><ExpiredObjectDeleteMarker>yes</ExpiredObjectDeleteMarker></Expiration>")),
         "MalformedXML"),
        (document(rule(f"<NoncurrentVersionExpiration>{NEWER}</NoncurrentVersionExpiration>")), "InvalidRequest"),
        (document(rule(ABORT, f"<Filter>{TAG}</Filter>")), "InvalidRequest"),
        (document(rule(ANY_MARKER.format("true"), f"<Filter>{BELOW}</Filter>")), "InvalidRequest"),
        (document(rule(about=f"<Filter><And>{TAG}{TAG}</And></Filter>")), "InvalidTag"),
        (document(rule() * 1001), "MalformedXML"),
    ],
)  # fmt: skip
def test_rules_that_are_refused(body, code):
    with pytest.raises(S3Error) as caught:
        parse_lifecycle(body)
    assert caught.value.code == code


@pytest.mark.parametrize(
    "about",
    [
        "", "<Prefix></Prefix>", "<Prefix>a&amp;b</Prefix>", "<Filter></Filter>", "<Filter><Prefix></Prefix></Filter>",
        f"<Filter>{TAG}</Filter>", f"<Filter>{BELOW}</Filter>", "<Filter><And><Prefix>a</Prefix></And></Filter>",
        f"<Filter><And><Prefix></Prefix>{TAG}<ObjectSizeGreaterThan>0</ObjectSizeGreaterThan>{BELOW}</And></Filter>",
    ],
)  # fmt: skip
def test_rules_round_trip(about):
    actions = [
        "<Expiration><Date>1970-01-08T00:00:00.000Z</Date></Expiration>",
        ANY_MARKER.format("false"),
        f"<NoncurrentVersionExpiration><NoncurrentDays>3</NoncurrentDays>{NEWER}</NoncurrentVersionExpiration>",
    ]
    if TAG not in about and BELOW not in about:
        actions.append(ANY_MARKER.format("true") + ABORT)
    rules = "".join(rule(action, about, name=f"<ID>{n}</ID>") for n, action in enumerate(actions))
    assert lifecycle_xml(parse_lifecycle(document(rules))) == rules


async def test_a_round_removes_what_has_expired_and_nothing_else(autojump_clock):
    client, events = Client(), []
    for name in ("bkt", "kept", "plain"):
        await client("PUT", f"/{name}")
    await client("PUT", "/kept", "versioning", body=configuration("Enabled"))
    about = "<Filter><Prefix>tmp/</Prefix></Filter>"
    body = document(rule(about=about), rule(OLD.format(""), name="<ID>old</ID>"))
    for name in ("bkt", "kept"):
        assert (await client("PUT", f"/{name}", "lifecycle", body=body)).status == 200
        for number in range(3):
            await client("PUT", f"/{name}/tmp/{number}", body=b"1")
            await client("PUT", f"/{name}/tmp/{number}", body=b"2")
        await client("PUT", f"/{name}/other")
    await client("PUT", "/plain/tmp/1")
    await client("POST", "/plain/big", "uploads")
    reported = (await client("HEAD", "/bkt/tmp/1")).headers["x-amz-expiration"]
    assert reported.endswith('GMT", rule-id="rule-1"')
    assert "x-amz-expiration" not in (await client("HEAD", "/bkt/other")).headers
    begun = START_MS / 1000
    await expirer(client.objects, begun + 3600, events).run_once()
    assert events == []
    deletions = []
    await expirer(client.objects, begun + 3 * DAY_SECONDS, events, deletions=deletions).run_once()
    assert sorted((one.bucket, one.key) for one in deletions) == [
        (name, f"tmp/{number}") for name in ("bkt", "kept") for number in range(3)
    ]
    assert events == [
        ObjectsExpired(bucket=name, versions=3, uploads=0) for name in ("bkt", "kept")
    ]
    for name in ("bkt", "kept"):
        assert (await client("GET", f"/{name}")).texts("Contents/Key") == ["other"]
    assert len((await client("GET", "/kept", "versions")).texts("Version")) == 7
    events.clear()
    await expirer(client.objects, begun + 9 * DAY_SECONDS, events).run_once()
    # The noncurrent versions expire now. That leaves only their delete markers, which the next round removes.
    assert events == [
        ObjectsExpired(bucket="kept", versions=6, uploads=0), ObjectsExpired(bucket="plain", versions=0, uploads=1),
    ]  # fmt: skip
    await expirer(client.objects, begun + 9 * DAY_SECONDS, events).run_once()
    assert (await client("GET", "/kept", "versions")).texts("Version/Key") == ["other"]
    assert (await client("GET", "/kept", "versions")).texts("DeleteMarker/Key") == []


async def test_a_key_that_cannot_expire_is_reported_and_blocks_no_other(autojump_clock):
    class Refusing(FakeObjects):
        async def delete(self, bucket, key, *arguments, **options):
            if key == b"0":
                raise TooManyVersionsError(10_000)
            return await super().delete(bucket, key, *arguments, **options)

    client, objects, events = Client(), Refusing(), []
    objects.buckets, objects.rows = client.objects.buckets, client.objects.rows
    await client("PUT", "/bkt")
    await client("PUT", "/bkt", "lifecycle", body=document(rule()))
    for number in range(40):
        await client("PUT", f"/bkt/{number}")
    await expirer(objects, START_MS / 1000 + 3 * DAY_SECONDS, events).run_once()
    assert events == [
        ExpiryFailed(bucket="bkt", reason=f"'0': {TooManyVersionsError(10_000)}"),
        ObjectsExpired(bucket="bkt", versions=39, uploads=0),
    ]


async def test_a_round_reads_only_the_keys_that_a_rule_can_remove(autojump_clock):
    read = []

    class Counting(FakeObjects):
        async def list_versions(self, bucket, **options):
            page = await super().list_versions(bucket, **options)
            read.extend(entry.key for entry in page.entries)
            return page

    client, objects = Client(), Counting()
    objects.buckets, objects.rows = client.objects.buckets, client.objects.rows
    rules = [rule(about=f"<Filter><Prefix>{one}</Prefix></Filter>") for one in ("d", "b/c", "b/")]
    await client("PUT", "/bkt")
    await client(
        "PUT", "/bkt", "lifecycle", body=document(*rules, rule(ABORT), rule(status="Disabled"))
    )
    for key in ("a", "b/a", "b/c", "c", "d", "e"):
        await client("PUT", f"/bkt/{key}")
    await expirer(objects, START_MS / 1000 + 9 * DAY_SECONDS, []).run_once()
    assert read == [b"b/a", b"b/c", b"d"]
    assert (await client("GET", "/bkt")).texts("Contents/Key") == ["a", "c", "e"]


async def bucket_with_a_rule_an_object_and_an_upload():
    client = Client()
    await client("PUT", "/bkt")
    await client("PUT", "/bkt", "lifecycle", body=document(rule()))
    await client("PUT", "/bkt/k")
    await client("POST", "/bkt/big", "uploads")
    return client


DISPUTED = ClockVerdict("it disagrees with the others", None, None)


async def test_after_a_forward_jump_only_what_is_due_without_the_jump_expires(autojump_clock):
    client, events = await bucket_with_a_rule_an_object_and_an_upload(), []
    verdict = ClockVerdict("it has jumped twice", ahead_ms=9 * 86_400_000)
    now = START_MS / 1000 + 9 * DAY_SECONDS
    async with trio.open_nursery() as nursery:
        nursery.start_soon(expirer(client.objects, now, events, verdict=lambda: verdict).run)
        await trio.sleep(2000)
        assert events == []
        verdict = ClockVerdict("it has jumped", ahead_ms=5 * 86_400_000)
        await trio.sleep(1000)
        assert events == [ObjectsExpired(bucket="bkt", versions=1, uploads=0)]
        nursery.cancel_scope.cancel()


async def test_nothing_expires_until_the_clock_is_trusted_again(autojump_clock):
    client, events = await bucket_with_a_rule_an_object_and_an_upload(), []
    verdict = DISPUTED
    now = START_MS / 1000 + 9 * DAY_SECONDS
    async with trio.open_nursery() as nursery:
        nursery.start_soon(expirer(client.objects, now, events, verdict=lambda: verdict).run)
        await trio.sleep(2000)
        assert events == [ExpiryFailed(bucket="bkt", reason=DISPUTED.doubt)]
        verdict = ClockVerdict()
        await trio.sleep(1000)  # long before midnight
        assert events[1:] == [ObjectsExpired(bucket="bkt", versions=1, uploads=1)]
        nursery.cancel_scope.cancel()


async def test_an_untrusted_clock_aborts_no_upload_of_a_bucket_without_rules(autojump_clock):
    client, now = Client(), START_MS / 1000 + 9 * DAY_SECONDS
    await client("PUT", "/bkt")
    await client("POST", "/bkt/big", "uploads")
    assert not await expirer(client.objects, now, [], verdict=lambda: DISPUTED).run_once()
    assert (await client("GET", "/bkt", "uploads")).texts("Upload/Key") == ["big"]


async def test_what_was_written_while_the_clock_was_behind_does_not_expire_early(autojump_clock):
    client, events = await bucket_with_a_rule_an_object_and_an_upload(), []
    begun, error = START_MS / 1000, 3650 * DAY_SECONDS
    for passed, expired in ((3600, 0), (9 * DAY_SECONDS, 1)):
        now = begun + error + passed
        await expirer(client.objects, now, events, hybrid=begun + passed).run_once()
        assert events == [ObjectsExpired(bucket="bkt", versions=1, uploads=1)] * expired


async def test_an_object_that_is_replaced_while_it_expires_stays(autojump_clock):
    client = Client()
    await client("PUT", "/bkt")
    await client("PUT", "/bkt", "lifecycle", body=document(rule()))
    await client("PUT", "/bkt/k", body=b"old")
    assert await expire_after(client, lambda: client("PUT", "/bkt/k", body=b"new")) == []
    assert (await client("GET", "/bkt/k")).body == b"new"


async def expire_after(client, interference):
    """Runs a round in which `interference` happens between the listing and each deletion. Returns the events."""

    class Racing(FakeObjects):
        async def delete(self, bucket, key, expect=(), **options):
            await interference()
            return await client.objects.delete(bucket, key, expect, **options)

    racing, events = Racing(), []
    racing.buckets, racing.rows = client.objects.buckets, client.objects.rows
    await expirer(racing, START_MS / 1000 + 9 * DAY_SECONDS, events).run_once()
    return events


async def test_an_old_version_that_is_restored_while_it_expires_stays(autojump_clock):
    client = Client()
    await client("PUT", "/bkt")
    await client("PUT", "/bkt", "versioning", body=configuration("Enabled"))
    await client("PUT", "/bkt", "lifecycle", body=document(rule(OLD.format(""))))
    await client("PUT", "/bkt/k", body=b"old")
    marker = (await client("DELETE", "/bkt/k")).headers["x-amz-version-id"]
    assert (
        await expire_after(client, lambda: client("DELETE", "/bkt/k", f"versionId={marker}")) == []
    )
    assert (await client("GET", "/bkt/k")).body == b"old"


async def test_an_object_that_loses_its_tag_while_it_expires_stays(autojump_clock):
    client = Client()
    await client("PUT", "/bkt")
    about = "<Filter><Tag><Key>tmp</Key><Value>yes</Value></Tag></Filter>"
    await client("PUT", "/bkt", "lifecycle", body=document(rule(about=about)))
    await client("PUT", "/bkt/k", body=b"kept", headers={"x-amz-tagging": "tmp=yes"})
    assert await expire_after(client, lambda: client("DELETE", "/bkt/k", "tagging")) == []
    assert (await client("GET", "/bkt/k")).body == b"kept"


async def test_a_deletion_that_fails_is_reported_with_its_key(autojump_clock):
    client = Client()
    await client("PUT", "/bkt")
    await client("PUT", "/bkt", "lifecycle", body=document(rule()))
    await client("PUT", "/bkt/k")

    async def fail():
        raise UnavailableError("no quorum")

    assert await expire_after(client, fail) == [ExpiryFailed(bucket="bkt", reason="'k': no quorum")]


async def test_a_round_reviews_the_quota_of_every_bucket(autojump_clock):
    counted = []

    class Counted(FakeObjects):
        async def review_quota(self, bucket):
            counted.append(bucket.name)

    objects = Counted()
    await objects.create_bucket("free", "root", b"")
    await objects.create_bucket("limited", "root", b"", quota=Quota(bytes=1))
    await expirer(objects, START_MS / 1000, []).run_once()
    assert counted == ["free", "limited"]


async def test_rounds_begin_soon_after_the_start_and_after_each_midnight(autojump_clock):
    began = []

    class Counting(FakeObjects):
        async def list_buckets(self, after):
            began.append(trio.current_time())
            return []

    with trio.move_on_after(3 * DAY_SECONDS):
        await expirer(Counting(), NOON, []).run()
    assert began[0] < DAY_SECONDS / 100
    assert len(began) >= 3


async def test_a_round_that_cannot_list_the_buckets_is_repeated_soon(autojump_clock):
    events, began = [], []

    class Refusing(FakeObjects):
        async def list_buckets(self, after):
            began.append(trio.current_time())
            if len(began) == 1:
                raise UnavailableError("no quorum")
            return []

    with trio.move_on_after(DAY_SECONDS / 10):
        await expirer(Refusing(), NOON, events).run()
    assert events == [ExpiryFailed(bucket="", reason="no quorum")]
    assert len(began) == 2


SENDS = ReplicationRule(rule_id="", enabled=True, bucket="there", prefix="w", existing=True)
TO_WEST = Replication(remote="west", rules=(SENDS,))
UNSENT = ReplicaState(TO_WEST.destination_id("there"))


@pytest.mark.parametrize(
    ("meta", "count"),
    [
        (ObjectMeta(), 2),
        (ObjectMeta(replicas=(replace(UNSENT, has_failed=True),)), 2),
        (ObjectMeta(replicas=(replace(UNSENT, is_stored=True, sent=ChangeTimes()),)), 1),
        (ObjectMeta(encryption=Encryption(CUSTOMER)), 1),
    ],
    ids=["pending", "refused", "completed", "SSE-C"],
)
async def test_a_version_that_waits_for_replication_does_not_expire(autojump_clock, meta, count):
    client, events = Client(), []
    await client("PUT", "/bkt")
    await client("PUT", "/bkt", "versioning", body=configuration("Enabled"))
    await client("PUT", "/bkt", "lifecycle", body=document(rule(OLD.format(""))))
    bucket = await client.objects.get_bucket("bkt")
    for key in "waits", "waits", "other", "other":
        await client("PUT", f"/bkt/{key}")
        await client.objects.change_attributes(bucket, key.encode(), None, lambda _: encode(meta))
    await client.objects.change_bucket(bucket, change_settings(REPLICATION.set_to(TO_WEST)))
    await expirer(client.objects, START_MS / 1000 + 99 * DAY_SECONDS, events).run_once()
    kept = (await client("GET", "/bkt", "versions")).texts("Version/Key")
    assert kept == ["other", *["waits"] * count]


CHANGED_MS = START_MS + 3_600_000


@pytest.mark.parametrize(
    ("since", "oldest_ms", "count"),
    [
        (CHANGED_MS, START_MS, 2),
        (None, START_MS, 2),
        (CHANGED_MS, None, 1),
        (CHANGED_MS, CHANGED_MS + 60_000, 1),
    ],
    ids=["waiting", "rule is starting", "caught up", "only later changes wait"],
)
@pytest.mark.parametrize("suffix", ["", SCAN_SUFFIX], ids=["queued", "overflowed"])
async def test_a_version_that_may_wait_from_before_a_change_of_the_rules_does_not_expire(
    autojump_clock, since, oldest_ms, count, suffix
):
    client = Client()
    await client("PUT", "/bkt")
    await client("PUT", "/bkt", "versioning", body=configuration("Enabled"))
    await client("PUT", "/bkt", "lifecycle", body=document(rule(OLD.format(""))))
    for key in "waits", "waits", "other", "other":
        await client("PUT", f"/bkt/{key}")
    changed = replace(TO_WEST, rules=(replace(SENDS, existing=None, since=since),))
    bucket = await client.objects.get_bucket("bkt")
    await client.objects.change_bucket(bucket, change_settings(REPLICATION.set_to(changed)))
    queues = [(write_queue(bucket, changed, "there") + suffix, QueueBacklog(oldest_ms=oldest_ms))]
    now = START_MS / 1000 + 99 * DAY_SECONDS
    await expirer(client.objects, now, [], queues=queues).run_once()
    kept = (await client("GET", "/bkt", "versions")).texts("Version/Key")
    assert kept == ["other", *["waits"] * count]


@pytest.mark.parametrize("is_replaced", [False, True])
async def test_a_scan_that_has_begun_does_not_apply_a_removed_rule(autojump_clock, is_replaced):
    client, events = await bucket_with_a_rule_an_object_and_an_upload(), []
    await client("PUT", "/bkt", "lifecycle", body=document(rule(), rule(ABORT, name="<ID>a</ID>")))

    async def take_the_rules_back():
        if is_replaced:
            other = rule(about="<Filter><Prefix>tmp/</Prefix></Filter>")
            assert (await client("PUT", "/bkt", "lifecycle", body=document(other))).status == 200
        else:
            assert (await client("DELETE", "/bkt", "lifecycle")).status == 204

    scan = expirer(client.objects, START_MS / 1000 + 90 * DAY_SECONDS, events, upload_days=0)
    assert await msgspec.structs.replace(scan, wait_running=take_the_rules_back).run_once()
    assert events == []
    assert (await client("HEAD", "/bkt/k")).status == 200
    assert (await client("GET", "/bkt", "uploads")).texts("Upload/Key") == ["big"]
