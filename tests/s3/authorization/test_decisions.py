"""Secondary permissions, what refusals and headers reveal, and the condition keys of multipart uploads."""

import re

import attrs
import pytest

from s3.http.rate_limits import RateLimit, RateLimits
from s3.operations import OBJECT, S3_OPERATIONS
from tests.support.s3.client import Client, etag
from tests.support.s3.sample_requests import (
    CONTENT,
    EVERYBODY,
    SAMPLES,
    UNTIL,
    Store,
    form,
    rule,
    user_with,
)

ALL = rule("Allow", "s3:*")
BUCKET = ["arn:aws:s3:::bkt", "arn:aws:s3:::bkt/*"]
PUT, GET, COPY = SAMPLES["PutObject"], SAMPLES["GetObject"], SAMPLES["CopyObject"]
SSE = "x-amz-server-side-encryption"


def at(sample, key):
    return attrs.evolve(sample, path=f"/bkt/{key}")


async def store_that_denies(where, action, condition=None):
    """Denies an action by the user's own policy, or by the bucket's."""
    if where == "user":
        return Store(user_with(ALL, rule("Deny", action, "*", condition)))
    store = Store(user_with(ALL))
    await store.set_policy(rule("Deny", action, BUCKET, condition, Principal="*"))
    return store


@pytest.mark.parametrize("where", ["user", "bucket"])
@pytest.mark.parametrize(
    ("action", "sample", "otherwise"),
    [
        ("s3:GetObjectTagging", COPY, 200),
        ("s3:PutObjectTagging", COPY, 200),
        ("s3:GetObject", PUT.adding({"if-match": etag(CONTENT)}), 200),
        ("s3:ListBucket", at(GET, "missing"), 404),
        ("s3:ListBucket", at(SAMPLES["PutObjectTagging"], "missing"), 404),
        ("s3:ListBucket", at(PUT, "missing").adding({"if-match": "*"}), 404),
        ("s3:ListBucket", COPY.adding({"x-amz-copy-source": "bkt/missing"}), 404),
    ],
)
async def test_a_deny_holds_for_secondary_permissions(where, action, sample, otherwise):
    assert (await Store(user_with(ALL)).send(sample)).status == otherwise
    assert (await (await store_that_denies(where, action)).send(sample)).status == 403


@pytest.mark.parametrize("where", ["user", "bucket"])
@pytest.mark.parametrize("sample", [GET, SAMPLES["HeadObject"], GET.adding({"if-none-match": "*"})])
@pytest.mark.parametrize(
    ("action", "hidden"),
    [
        ("s3:GetObjectTagging", {b"tagging-count"}),
        ("s3:GetObjectRetention", {b"object-lock-mode", b"object-lock-retain-until-date"}),
        ("s3:GetObjectLegalHold", {b"object-lock-legal-hold"}),
    ],
)
async def test_headers_about_tags_and_locks_need_their_permissions(where, sample, action, hidden):
    async def header_names(store):
        await store.send(SAMPLES["PutObjectRetention"])
        await store.send(SAMPLES["PutObjectLegalHold"])
        return {name.removeprefix(b"x-amz-") for name, _ in (await store.send(sample)).headers}

    assert (
        await header_names(Store(user_with(ALL)))
        - await header_names(await store_that_denies(where, action))
        == hidden
    )


@pytest.mark.parametrize("name", [one.name for one in S3_OPERATIONS if one.target is OBJECT])
@pytest.mark.parametrize("is_signed", [True, False])
async def test_a_caller_without_permissions_cannot_tell_keys_apart(name, is_signed):
    """The caller may only list a prefix that has none of these keys."""
    store = Store(
        user_with(rule("Allow", "s3:ListBucket", "*", {"StringLike": {"s3:prefix": "ann/*"}}))
    )
    marker = (await Client(store.objects)("DELETE", "/bkt/gone")).headers["x-amz-version-id"]
    for query in ({}, {"prefix": "ann/"}, {"versionId": marker}):
        answers = set()
        for key in ("k", "gone", "missing"):
            response = await store.send(at(SAMPLES[name], key).adding(**query), is_signed=is_signed)
            answers.add(
                (
                    response.status,
                    store.events[-1].code,
                    tuple(name for name, _ in response.headers),
                )
            )
        assert len(answers) == 1
        assert response.status >= 400


@pytest.mark.parametrize("name", ["GetObjectTagging", "GetObjectAcl", "GetObjectLegalHold"])
async def test_an_etag_cannot_be_tested_without_the_permission_to_read(name):
    store = await store_that_denies("user", "s3:GetObject")
    for header in ("if-match", "if-none-match"):
        right, wrong = [
            await store.send(SAMPLES[name].adding({header: tag})) for tag in (etag(CONTENT), '"0"')
        ]
        assert right.status == wrong.status


@pytest.mark.parametrize("tags", ["team=hr&TEAM=public", "TEAM=public&team=hr"])
async def test_tags_that_differ_only_in_case_pass_neither_an_allow_nor_a_deny(tags):
    sample = PUT.adding({"x-amz-tagging": tags})
    allow = rule("Allow", "s3:*", "*", {"StringEquals": {"s3:RequestObjectTag/team": "hr"}})
    assert (await Store(user_with(allow)).send(sample)).status == 403
    denying = await store_that_denies(
        "bucket", "s3:*", {"StringEquals": {"s3:RequestObjectTag/team": "public"}}
    )
    assert (await denying.send(sample)).status == 403
    assert (await Store(user_with(ALL)).send(sample)).status == 200


@pytest.mark.parametrize("tags", ['"x"', '"x", "y"'])
async def test_only_a_star_satisfies_a_write_once_policy(tags):
    store = await store_that_denies(
        "bucket", "s3:PutObject", {"Null": {"s3:if-none-match": "true"}}
    )
    assert (await store.send(at(PUT, "new").adding({"if-none-match": "*"}))).status == 200
    assert (await store.send(PUT.adding({"if-none-match": tags}))).status == 403


async def test_the_version_of_a_copy_is_that_of_its_source():
    store = Store()
    only = {"StringEquals": {"s3:VersionId": store.ids["{version}"]}}
    store.grant(
        user_with(rule("Allow", "s3:PutObject*"), rule("Allow", "s3:GetObjectVersion*", "*", only))
    )
    for version, status in (("{version}", 200), ("null", 403)):
        sample = at(COPY, "copy").adding({"x-amz-copy-source": f"bkt/k?versionId={version}"})
        assert (await store.send(sample)).status == status


async def test_parts_and_completions_use_the_condition_keys_of_the_request_that_created_the_upload():
    store = await store_that_denies(
        "bucket", "s3:PutObject", {"StringNotEquals": {f"s3:{SSE}": "AES256"}}
    )
    steps = [SAMPLES["UploadPart"], SAMPLES["UploadPartCopy"], SAMPLES["CompleteMultipartUpload"]]
    for step in steps:  # of the upload that was created without encryption
        assert (await store.send(step)).status == 403
        assert (await store.send(step.adding({SSE: "AES256"}))).status in {400, 403}
    created = await store.send(SAMPLES["CreateMultipartUpload"].adding({SSE: "AES256"}))
    store.ids["{upload}"] = re.search("<UploadId>(.*)</UploadId>", created.body.decode())[1]
    part = await store.send(
        attrs.evolve(steps[0], query=(("uploadId", "{upload}"), ("partNumber", "1")))
    )
    complete = attrs.evolve(
        steps[2], body=steps[2].body.replace(etag(CONTENT), dict(part.headers)[b"ETag"].decode())
    )
    for step in (steps[1], complete, complete):
        assert (await store.send(step)).status == 200


@pytest.mark.parametrize(
    ("key", "value", "sample"),
    [
        ("s3:x-amz-copy-source", "/bkt/a *", COPY),
        (f"s3:{SSE}-aws-kms-key-id", "arn:aws:kms:eu:1:key/shop",
         PUT.adding({SSE: "aws:kms", f"{SSE}-aws-kms-key-id": "shop"})),
        ("s3:x-amz-grant-read", f'uri="{EVERYBODY}"', PUT.adding({"x-amz-acl": "public-read"})),
        ("s3:if-match", etag(CONTENT), PUT.adding({"if-match": etag(CONTENT)})),
        ("s3:authType", "POST", form()),
        ("s3:signatureversion", "AWS4-HMAC-SHA256", form()),
    ],
)  # fmt: skip
async def test_a_policy_may_spell_values_as_it_would_for_aws(key, value, sample):
    store = await store_that_denies("bucket", "s3:PutObject", {"StringLike": {key: value}})
    assert (await store.send(sample)).status == 403


@pytest.mark.parametrize(
    "date", ["", "20130524", "20130524T250000Z", "20130524T000000+0100", UNTIL, "20130601T000000Z"]
)
async def test_a_form_must_be_dated_on_the_day_of_its_credential(date):
    assert (await Store().send(form(**{"X-Amz-Date": date}))).status == 400


async def test_only_allowed_requests_count_for_the_rate_limit_of_a_bucket(autojump_clock):
    store = Store(
        user_with(rule("Allow", "s3:*", "arn:aws:s3:::bkt/mine/*")),
        limits=RateLimits(bucket=RateLimit(1)),
    )
    for sample in (*SAMPLES.values(), attrs.evolve(GET, query=(("torrent", ""),))):
        for is_signed in (True, False):
            assert (await store.send(sample, is_signed=is_signed)).status != 503
    store.grant(user_with(ALL))
    assert [(await store.send(SAMPLES["DeleteObjects"])).status for _ in range(2)] == [200, 503]
