"""For each operation and condition key, all accepted spellings of one request get one decision.

A probe in the caller's policy records every authorization query of a request: the action, the resource and the value of
every condition key. Two requests that make the same queries get the same decision from every possible policy.
"""

import attrs
import pytest

from s3.authorization.facts import ARGUMENT_KEYS
from s3.policies.language import CONDITION_KEYS, EXISTING_TAG, REQUEST_TAG, Grants, Statement
from s3.policies.patterns import UnknownFactError, compile_pattern
from tests.support.s3.client import etag
from tests.support.s3.sample_requests import (
    CONTENT,
    CUSTOMER_KEY,
    EVERYBODY,
    SAMPLES,
    UNTIL,
    Store,
    form,
    tagging,
)

# How a request is signed is a difference that policies are meant to see.
ALL_KEYS = sorted(
    CONDITION_KEYS - {"s3:authtype"}
    | {f"{REQUEST_TAG}team", f"{REQUEST_TAG}old", f"{EXISTING_TAG}old"}
)
SSE, KEY_ID = "x-amz-server-side-encryption", "x-amz-server-side-encryption-aws-kms-key-id"
LOCK = {"x-amz-object-lock-mode": "GOVERNANCE", "x-amz-object-lock-retain-until-date": UNTIL}
# Everything from which a condition key could take its value. Each is added to every operation.
HEADERS = [
    {"if-match": etag(CONTENT)}, {"if-none-match": "*"}, {"x-amz-acl": "public-read"},
    *({f"x-amz-grant-{what}": f"uri={EVERYBODY}"}
      for what in ("read", "write", "read-acp", "write-acp", "full-control")),
    {"x-amz-copy-source": "bkt/k"}, {"x-amz-metadata-directive": "REPLACE"}, LOCK,
    {"x-amz-object-lock-legal-hold": "ON"},
    {"x-amz-object-ownership": "BucketOwnerPreferred"}, {SSE: "AES256"}, {SSE: "aws:kms", KEY_ID: "shop"}, CUSTOMER_KEY,
    {"x-amz-storage-class": "STANDARD_IA"}, {"x-amz-tagging": "team=other"}, {"x-amz-website-redirect-location": "/x"},
]  # fmt: skip
PARAMETERS = [{"prefix": "p"}, {"delimiter": "/"}, {"max-keys": "1"}, {"versionId": "{version}"}]


@attrs.define
class Probe:
    """A condition that never holds, and records the queries whose facts are all known."""

    questions: set = attrs.field(factory=set)

    def applies(self, facts, *, allow):
        try:
            values = frozenset(
                (key, tuple(sorted(found))) for key in ALL_KEYS if (found := facts.get(key))
            )
        except UnknownFactError:
            if facts.need.arguments is None:
                return False
            raise  # which makes the gateway read the version
        self.questions.add((facts.need.action, facts.need.bucket, facts.need.key, values))
        return False


async def observe(sample):
    """Returns the status, the effect (the response and what is stored), and the authorization queries."""
    probe, anything = Probe(), (compile_pattern("*"),)
    deny = Statement(False, anything, anything, conditions=(probe,))
    store = Store(Grants([Statement(True, anything, anything), deny]))
    response = await store.send(sample)
    return response.status, (response.headers, response.body, store.content()), probe.questions


def respellings(sample):
    yield attrs.evolve(sample, is_presigned=True)
    yield attrs.evolve(sample, is_overencoded=True)
    yield attrs.evolve(sample, is_presigned=True, is_overencoded=True)
    if sample.path.startswith("/bkt"):
        yield attrs.evolve(sample, host="bkt.s3.test", path=sample.path.removeprefix("/bkt") or "/")


def variants(sample):
    yield from (
        (sample.adding(more), more) for more in HEADERS if not more.keys() & sample.headers.keys()
    )
    yield from ((sample.adding(**more), more) for more in PARAMETERS)


@pytest.mark.parametrize("name", SAMPLES)
async def test_an_input_that_the_operation_ignores_is_also_ignored_by_policies(name):
    status, effect, questions = await observe(SAMPLES[name])
    assert status < 300 or (status == 404 and name.startswith("Get")), effect[1]
    assert questions
    for spelling in respellings(SAMPLES[name]):
        assert (await observe(spelling))[::2] == (status, questions), spelling
    for variant, added in variants(SAMPLES[name]):
        other_status, other_effect, other_questions = await observe(variant)
        if (other_status, other_effect) == (status, effect):
            if "if-match" in added and other_questions != questions:
                # The condition holds. It is not ignored if another ETag makes the request fail.
                assert (await observe(variant.adding({"if-match": '"0"'})))[0] == 412
            elif "versionId" in added and other_questions != questions:
                # Both versions are alike. The parameter is not ignored if another id makes the request fail.
                assert (await observe(SAMPLES[name].adding(versionId="0" * 32)))[0] == 404
            else:
                assert other_questions == questions, added
        elif other_status < 300:
            assert (await observe(attrs.evolve(variant, is_presigned=True)))[::2] == (
                other_status,
                other_questions,
            )


def with_headers(name, *spellings):
    return [SAMPLES[name].adding(headers) for headers in spellings]


def with_bodies(name, *bodies):
    return [attrs.evolve(SAMPLES[name], body=body) for body in bodies]


PUBLIC_READ = (
    {"x-amz-acl": "public-read"},
    {"x-amz-grant-read": f"uri={EVERYBODY}"},
    {"x-amz-grant-read": f'URI="{EVERYBODY}" , uri={EVERYBODY}'},
)
PUBLIC_DOCUMENT = (
    f"<AccessControlPolicy><AccessControlList><Grant><Grantee><URI>{EVERYBODY}</URI></Grantee>"
    "<Permission>READ</Permission></Grant></AccessControlList></AccessControlPolicy>"
)
DATES = (UNTIL, "2013-06-01T00:00:00.000Z", "2013-06-01T02:00:00+02:00")
NEW_OBJECTS = ("PutObject", "CopyObject", "CreateMultipartUpload")
SOURCES = ("bkt/a%20b", "/bkt/a+b", "//bkt%2Fa%20%62", "%62kt/a b?versionId=")
# For each condition key: requests that mean the same, and the value that all of them must give it.
SPELLINGS = [
    *(("s3:x-amz-acl", "public-read", with_headers(name, *PUBLIC_READ)) for name in (*NEW_OBJECTS, "CreateBucket")),
    *(
        ("s3:x-amz-grant-read", f"uri={EVERYBODY}", [
            *(attrs.evolve(one, body="") for one in with_headers(name, *PUBLIC_READ)),
            *with_bodies(name, PUBLIC_DOCUMENT),
        ])
        for name in ("PutObjectAcl", "PutBucketAcl")
    ),
    ("s3:x-amz-acl", "public-read", [*with_headers("PutObject", PUBLIC_READ[0]), form(acl="public-read")]),
    *(
        (f"s3:{KEY_ID}", "shop", with_headers(name, *(
            {SSE: "aws:kms", KEY_ID: key} for key in ("shop", "alias/shop", "arn:aws:kms:x:1:key/shop")
        )))
        for name in NEW_OBJECTS
    ),
    (f"s3:{KEY_ID}", "aws/s3", with_headers("PutObject", {SSE: "aws:kms"}, {SSE: "aws:kms", KEY_ID: "alias/aws/s3"})),
    *(
        ("s3:object-lock-retain-until-date", DATES[1], with_headers(name, *(
            LOCK | {"x-amz-object-lock-retain-until-date": date} for date in DATES
        )))
        for name in NEW_OBJECTS
    ),
    ("s3:object-lock-remaining-retention-days", "8", with_bodies("PutObjectRetention", *(
        f"<Retention><RetainUntilDate> {date} </RetainUntilDate><Mode>GOVERNANCE</Mode></Retention>" for date in DATES
    ))),
    *(
        ("s3:x-amz-copy-source", "bkt/a b", with_headers(name, *({"x-amz-copy-source": text} for text in SOURCES)))
        for name in ("CopyObject", "UploadPartCopy")
    ),
    (f"{REQUEST_TAG}team", "h r", [
        *with_headers("PutObject", *({"x-amz-tagging": text} for text in ("team=h+r", "&t%65am=h%20r&"))),
        form(tagging=tagging(team="h r")), form(x_amz_tagging="team=h r"),
    ]),
    (f"{REQUEST_TAG}team", "hr",
     with_bodies("PutObjectTagging", tagging(team="hr"), tagging(team="&#104;<![CDATA[r]]>"))),
    (f"{REQUEST_TAG}old", "tag",
     [SAMPLES["CopyObject"], SAMPLES["CopyObject"].adding({"x-amz-tagging-directive": "COPY"})]),
    *(
        ("s3:if-match", etag(CONTENT)[1:-1], with_headers(name, *(
            {"if-match": text} for text in (etag(CONTENT), etag(CONTENT)[1:-1], f"W/{etag(CONTENT)}")
        )))
        for name in ("PutObject", "CopyObject", "CompleteMultipartUpload", "DeleteObject")
    ),
    ("s3:if-none-match", "*", [
        attrs.evolve(one, path="/bkt/new")
        for one in with_headers("PutObject", {"if-none-match": "*"}, {"if-none-match": '"x", *'})
    ]),
    *(
        spellings
        for name in ("ListObjects", "ListObjectsV2", "ListObjectVersions")
        for spellings in (
            ("s3:max-keys", "7", [SAMPLES[name].adding(**{"max-keys": text}) for text in ("7", "007")]),
            ("s3:max-keys", "1000", [SAMPLES[name].adding(**{"max-keys": text}) for text in ("1000", "5000")]),
            ("s3:prefix", "", [SAMPLES[name], SAMPLES[name].adding(prefix="", delimiter="", **{"max-keys": ""})]),
        )
    ),
]  # fmt: skip


def values_of(key, questions):
    return {
        value
        for *_, values in questions
        for name, found in values
        if name == key
        for value in found
    }


@pytest.mark.parametrize(("key", "value", "samples"), SPELLINGS, ids=[key for key, *_ in SPELLINGS])
async def test_equivalent_requests_make_the_same_authorization_queries(key, value, samples):
    *_, questions = await observe(samples[0])
    assert values_of(key, questions) == {value}
    for sample in samples:
        status, effect, others = await observe(sample)
        assert status < 300, effect[1]
        assert others == questions, sample


@pytest.mark.parametrize(
    ("entry", "single"),
    [
        ("", SAMPLES["DeleteObject"]),
        (
            "<VersionId> {version} </VersionId>",
            SAMPLES["DeleteObject"].adding(versionId="{version}"),
        ),
        (
            f"<ETag>{etag(CONTENT)}</ETag>",
            SAMPLES["DeleteObject"].adding({"if-match": etag(CONTENT)}),
        ),
    ],
)
async def test_an_entry_of_delete_objects_is_authorized_like_delete_object(entry, single):
    (many,) = with_bodies("DeleteObjects", f"<Delete><Object><Key>k</Key>{entry}</Object></Delete>")
    *_, questions = await observe(many)
    assert {one for one in questions if one[2] == b"k"} == (await observe(single))[2]


async def test_every_condition_key_has_a_request_that_gives_it_a_value():
    """This ensures that the tests above cover each new key."""
    seen = set()
    for name in ("PutObject", "CopyObject", "GetObject", "ListObjects", "CreateBucket"):
        for variant, _ in variants(SAMPLES[name]):
            sent = (
                attrs.evolve(variant, path="/bkt/new")
                if "if-none-match" in variant.headers
                else variant
            )
            seen |= {key for *_, values in (await observe(sent))[2] for key, _ in values}
    assert set(ALL_KEYS) - seen == set()
    assert set().union(*ARGUMENT_KEYS.values()) <= CONDITION_KEYS | {REQUEST_TAG}
