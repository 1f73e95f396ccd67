"""A rewind refuses what it cannot do truly, names each key that it leaves, and bypasses no protection."""

import base64
import hashlib
import json
from functools import partial

import pytest
import trio
from msgspec.structs import replace

from cluster.admin.api.base import AdminError
from cluster.admin.api.rewind import RewindPage
from cluster.base.supervision import Background
from cluster.objects.model import Rewind
from cluster.register.keys import LAST_ORDER
from ext.rewind.opening import list_notes
from ext.rewind.operations import RunningPages
from s3.buckets.history import find_horizons
from s3.buckets.settings import settings_of
from s3.delegation import S3Caller
from s3.errors import S3Error
from s3.objects.lock import date_text
from s3.policies.language import grants_of
from s3.request import Identity
from tests.support.objects.local_store import noise, open_store
from tests.support.s3.client import etag
from tests.support.s3.fake_objects import START_MS
from tests.support.s3.keys import KEY, NAMED
from tests.support.s3.lifecycle_rules import NEWER, OLD, document, expirer, rule
from tests.support.s3.rewindable_bucket import RewindableBucket

DAY_MS = 86_400_000
TAGS = b"<Tagging><TagSet><Tag><Key>a</Key><Value>b</Value></Tag></TagSet></Tagging>"


@pytest.fixture
async def bucket():
    return await RewindableBucket().create()


async def overwrite(bucket, key="k", headers=None):
    """Writes two versions, and returns a time between them."""
    await bucket.ask("PUT", key, b"old", headers)
    time_ms = await bucket.mark()
    await bucket.ask("PUT", key, b"new")
    return time_ms


def outcomes(keys):
    return {one.key: one.problem or one.action for one in keys}


async def test_a_bucket_without_versions_of_that_time_is_refused():
    bucket = await RewindableBucket().create(is_versioned=False)
    unversioned_ms = await overwrite(bucket)
    with pytest.raises(AdminError, match="has no versioning"):
        await bucket.rewind(unversioned_ms)
    await bucket.set_versioning("Enabled")
    for to_ms, message in [
        (unversioned_ms, "has kept versions only since 2023-11-14T22:13:24Z"),
        (START_MS, "has existed only since"),
        (bucket.now_ms() + 1, "is in the future"),
    ]:
        with pytest.raises(AdminError, match=message):
            await bucket.rewind(to_ms)
    await bucket.set_versioning("Suspended")
    with pytest.raises(AdminError, match="is suspended"):
        await bucket.rewind(bucket.now_ms())


async def test_a_key_that_was_written_during_a_suspension_is_named(bucket):
    await bucket.set_versioning("Suspended")
    await bucket.ask("PUT", "kept", b"old")
    to_ms = await overwrite(bucket, "lost")
    await bucket.set_versioning("Enabled")
    await bucket.ask("DELETE", "kept")
    kept, lost = await bucket.rewind(to_ms)
    assert (kept.action, lost.action) == ("restore", "none")
    assert "without versioning" in lost.problem
    assert await bucket.read_bodies() == {"kept": b"old", "lost": b"new"}


@pytest.mark.parametrize("is_deleted", [False, True])
async def test_a_time_that_a_rule_may_have_erased_is_refused(bucket, is_deleted):
    erased_ms = await overwrite(bucket, "logs/k")
    await bucket.ask("PUT", "other/k")
    bucket.pass_days(5)
    recent_ms = await overwrite(bucket, "logs/k")
    about = "<Filter><Prefix>logs/</Prefix></Filter>"
    await bucket.configure("lifecycle", document(rule(OLD.format(""), about)))
    await expirer(bucket.objects, bucket.now_ms() / 1000, []).run_once()
    if is_deleted:
        await bucket.ask("DELETE", lifecycle="")
        bucket.pass_days(30)  # a deleted rule removes nothing more
    name = "a former lifecycle rule" if is_deleted else "the lifecycle rule 'rule-1'"
    for prefix in ("", "logs/k"):
        with pytest.raises(AdminError, match=f"{name} may have .* before 2023-11-16T00:00:00Z"):
            await bucket.rewind(erased_ms, prefix)
    assert outcomes(await bucket.rewind(erased_ms, "other/", is_dry=True)) == {"other/k": "delete"}
    assert outcomes(await bucket.rewind(recent_ms)) == {"logs/k": "restore"}


async def test_the_expiry_of_current_versions_is_undone(bucket):
    await bucket.configure("lifecycle", document(rule()))
    await bucket.ask("PUT", "k", b"old")
    to_ms = await bucket.mark()
    bucket.pass_days(5)
    await expirer(bucket.objects, bucket.now_ms() / 1000, []).run_once()
    assert outcomes(await bucket.rewind(to_ms)) == {"k": "restore"}


async def test_a_rule_that_keeps_some_versions_is_judged_by_key(bucket):
    await bucket.configure("lifecycle", document(rule(OLD.format(NEWER))))
    await bucket.ask("PUT", "busy", b"old")
    to_ms = await overwrite(bucket, "calm")
    for key in ("busy", "busy", "busy", "calm"):
        await bucket.ask("PUT", key, b"new")
    bucket.pass_days(5)
    await expirer(bucket.objects, bucket.now_ms() / 1000, []).run_once()
    doubt = "a lifecycle rule may have removed its version of that time"
    assert outcomes(await bucket.rewind(to_ms)) == {"busy": doubt, "calm": "restore"}
    assert outcomes(await bucket.rewind(to_ms)) == {"busy": doubt}


async def test_the_notes_of_former_rules_stay_few_and_cover_all_of_them(bucket):
    for number in range(40):
        about = f"<Filter><Prefix>logs/{number}/</Prefix></Filter>"
        await bucket.configure("lifecycle", document(rule(OLD.format(""), about)))
    horizons = find_horizons(settings_of(bucket.objects.buckets["bkt"]), START_MS / 1000, 86_400)
    assert len(horizons) <= 17
    for number in range(40):
        assert any(f"logs/{number}/".startswith(one.prefix) for one in horizons)


async def import_version(bucket, key, body, time_ms):
    await bucket.ask("PUT", key, body, {"x-amz-storectl-last-modified": date_text(time_ms)})


async def test_an_imported_version_counts_from_its_arrival(bucket):
    await bucket.ask("PUT", "k", b"old")
    to_ms = await bucket.mark()
    await import_version(bucket, "k", b"imported", START_MS - DAY_MS)
    await bucket.rewind(to_ms)
    assert await bucket.read_bodies() == {"k": b"old"}


async def test_a_migrated_history_reaches_back_before_the_bucket(bucket):
    for body, days in ((b"first", 9), (b"equal time", 9), (b"encrypted", 1)):
        await import_version(bucket, "k", body, START_MS - days * DAY_MS)
    await import_version(bucket, "young", b"unknown", START_MS - DAY_MS)
    restored, young = await bucket.rewind(START_MS - 9 * DAY_MS)
    assert (restored.action, young.action) == ("restore", "none")
    assert await bucket.read_bodies() == {"k": b"equal time", "young": b"unknown"}


@pytest.mark.parametrize("changes", [{"mtime_ms": START_MS * 2}, {"mtime_ms": 5, "misdated_ms": 1}])
async def test_a_key_with_dates_from_a_wrong_clock_is_named(bucket, changes):
    to_ms = await overwrite(bucket)
    if "misdated_ms" in changes:
        changes = changes | {"misdated_ms": to_ms + 1}
    ((row, state),) = bucket.objects.rows.items()
    versions = (replace(state.versions[0], **changes), *state.versions[1:])
    bucket.objects.rows[row] = replace(state, versions=versions)
    assert outcomes(await bucket.rewind(to_ms)) == {
        "k": "a wrong clock has dated some of its versions"
    }


async def test_tags_that_were_replaced_in_place_are_named(bucket):
    await bucket.ask("PUT", "k", b"old")
    to_ms = await bucket.mark()
    bucket.pass_days(1)
    await bucket.configure("tagging", TAGS, "k")
    await bucket.ask("DELETE", "k")
    for action in ("restore", "none"):
        (key,) = await bucket.rewind(to_ms)
        assert (key.action, "tags were replaced" in key.problem) == (action, True)


async def test_what_a_client_writes_meanwhile_stays(bucket, monkeypatch):
    await bucket.ask("PUT", "before its page", b"old")
    to_ms = await overwrite(bucket, "during its copy")
    planned = await bucket.mark()
    await bucket.ask("PUT", "before its page", b"client")
    await bucket.ask("PUT", "created", b"client")
    get = type(bucket.objects).get

    async def write_and_get(*arguments):
        monkeypatch.undo()
        await bucket.ask("PUT", "during its copy", b"client")
        return await get(*arguments)

    monkeypatch.setattr(type(bucket.objects), "get", write_and_get)
    keys = await bucket.rewind(to_ms, planned=planned)
    assert [one.problem for one in keys] == ["a client has written it since the plan was made"] * 3
    assert set((await bucket.read_bodies()).values()) == {b"client"}


async def test_two_rewinds_at_once_change_each_key_once_and_report_no_conflict(bucket):
    to_ms = await overwrite(bucket)
    await bucket.ask("PUT", "added")
    rewinder = await bucket.open(to_ms)
    page = await rewinder.target.read_page("")
    await bucket.rewind(to_ms)
    results = [
        await rewinder._rewind_key(one, bucket.now_ms(), bucket.read) for one in page.changes
    ]
    assert results == [None, None]
    assert len(await bucket.list_version_ids()) == 5


async def as_read(record):
    return record


@pytest.mark.slow
async def test_a_suspension_during_a_page_costs_no_null_version(tmp_path):
    async with open_store(tmp_path) as local:
        bucket = await RewindableBucket(local.store).create(is_versioned=False)
        await bucket.ask("PUT", "k", b"null")
        await bucket.set_versioning("Enabled")
        to_ms = await overwrite(bucket)
        rewinder = await bucket.open(to_ms)
        (change,) = (await rewinder.target.read_page("")).changes
        record = await bucket.read()
        await bucket.set_versioning("Suspended")
        key = await rewinder._rewind_key(change, await bucket.mark(), partial(as_read, record))
        assert key.problem == "the settings of the bucket have changed meanwhile"
        assert (await bucket.ask("GET", "k", versionId="null")).body == b"null"


async def test_a_restored_version_has_only_the_default_retention():
    bucket = await RewindableBucket().create(x_amz_bucket_object_lock_enabled="true")
    lock = {
        "x-amz-object-lock-mode": "COMPLIANCE",
        "x-amz-object-lock-retain-until-date": "2099-01-01T00:00:00Z",
        "x-amz-object-lock-legal-hold": "ON",
        "content-md5": base64.b64encode(hashlib.md5(b"old").digest()).decode(),
    }
    to_ms = await overwrite(bucket, headers=lock)
    default = (
        "<Rule><DefaultRetention><Mode>GOVERNANCE</Mode><Days>1</Days></DefaultRetention></Rule>"
    )
    body = f"<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled>{default}</ObjectLockConfiguration>"
    await bucket.configure("object-lock", body.encode())
    until = date_text(bucket.now_ms() + DAY_MS)
    assert "1-day GOVERNANCE retention" in "".join(
        list_notes(await bucket.read(), Rewind(planned=0, to_ms=to_ms))
    )
    await bucket.rewind(to_ms)
    headers = (await bucket.ask("HEAD", "k")).headers
    assert {name: value for name, value in headers.items() if "object-lock" in name} == {
        "x-amz-object-lock-mode": "GOVERNANCE",
        "x-amz-object-lock-retain-until-date": until,
    }
    assert await bucket.rewind(to_ms) == []


async def test_a_version_with_a_customers_key_is_restored_without_that_key(bucket):
    name = "x-amz-server-side-encryption-customer-"
    key = {
        f"{name}algorithm": "AES256",
        f"{name}key": base64.b64encode(KEY).decode(),
        f"{name}key-md5": base64.b64encode(hashlib.md5(KEY).digest()).decode(),
    }
    await bucket.rewind(await overwrite(bucket, headers=key))
    assert (await bucket.ask("GET", "k", headers=key)).body == b"old"


async def test_what_the_bucket_or_its_keys_refuse_now_is_not_restored(bucket):
    await bucket.ask("PUT", "public", b"old", {"x-amz-acl": "public-read"})
    to_ms = await overwrite(bucket, "encrypted", NAMED)
    await bucket.ask("DELETE", "public")
    bucket.keys.names["shop"] = False
    block = "<PublicAccessBlockConfiguration><BlockPublicAcls>true</BlockPublicAcls></PublicAccessBlockConfiguration>"
    await bucket.configure("publicAccessBlock", block.encode())
    assert outcomes(await bucket.rewind(to_ms)) == {
        "encrypted": "shop is disabled",
        "public": "The bucket blocks public ACLs.",
    }


def user_without(action):
    statements = [
        {"Effect": "Allow", "Action": "s3:*", "Resource": "*"},
        {"Effect": "Deny", "Action": action, "Resource": "*"},
    ]
    grants = grants_of((json.dumps({"Version": "2012-10-17", "Statement": statements}),))

    async def identify():
        return Identity(access_key="AK", owner="root", user="ann", grants=grants)

    return S3Caller(identify=identify, remote="10.0.0.1", is_secure=True)


@pytest.mark.parametrize(
    ("action", "key"),
    [
        ("s3:DeleteObject", "added"),
        ("s3:PutObject", "k"),
        ("s3:PutObjectAcl", "k"),
        ("s3:PutObjectTagging", "k"),
        ("s3:GetObjectVersion", "k"),
        ("s3:GetObjectVersionTagging", "k"),
    ],
)
async def test_each_change_needs_the_permissions_of_its_s3_request(bucket, action, key):
    to_ms = await overwrite(bucket, headers={"x-amz-tagging": "a=b", "x-amz-acl": "public-read"})
    await bucket.ask("PUT", "added")
    done = outcomes(await bucket.rewind(to_ms, caller=user_without(action)))
    assert done == {"added": "delete", "k": "restore", key: f"you are not allowed {action} on it"}
    assert list(outcomes(await bucket.rewind(to_ms, is_dry=True))) == [key]


async def test_a_caller_who_may_not_list_the_versions_learns_nothing(bucket):
    with pytest.raises(S3Error, match="AccessDenied"):
        await bucket.rewind(await overwrite(bucket), caller=user_without("s3:ListBucketVersions"))


async def test_a_long_page_runs_once_for_all_its_requests(autojump_clock, nursery):
    runs = []

    async def work():
        runs.append(trio.current_time())
        await trio.sleep(50)
        return RewindPage([], 1, None)

    pages, background = RunningPages(), Background(nursery, print)
    answers = [await pages.wait_for("page", work, background) for _ in range(4)]
    assert answers == [None, None, RewindPage([], 1, None), None]
    assert runs == [0, 50]
    await trio.sleep(200)
    assert not pages._pages


async def test_a_copy_does_not_take_a_restored_foreign_etag_for_its_md5(tmp_path):
    body = noise(100_000)
    foreign = "ab" * 16
    imported = {"x-amz-storectl-last-modified": date_text(START_MS), "x-amz-storectl-etag": foreign}
    async with open_store(tmp_path) as local:
        bucket = await RewindableBucket(local.store).create()
        await bucket.ask("PUT", "k", body, imported)
        to_ms = await bucket.mark()
        await bucket.ask("PUT", "k", b"new")
        await bucket.rewind(to_ms)
        assert (await bucket.ask("HEAD", "k")).headers["etag"] == f'"{foreign}"'
        copied = await bucket.ask("PUT", "copy", headers={"x-amz-copy-source": "bkt/k"})
        assert copied.text("ETag") == etag(body)


async def test_each_key_that_has_lost_a_version_is_named_once_in_any_page():
    bucket = await RewindableBucket().create()
    kept = [f"{number:04}" for number in range(0, 2400, 400)]
    for key in kept:
        await bucket.ask("PUT", key, b"old")
    then = await bucket.mark()
    for key in (*kept, "other"):
        await bucket.ask("PUT", key, b"new")
    bucket.deleted = {f"{number:04}": LAST_ORDER for number in range(2100)}
    keys = await bucket.rewind(then)
    assert [(one.key, one.action) for one in keys] == [
        *((key, "none") for key in bucket.deleted),
        ("other", "delete"),
    ]
    assert await bucket.read_bodies() == dict.fromkeys(kept, b"new")
