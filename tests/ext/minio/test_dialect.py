"""What MinIO's dialect must preserve. tests/interop/test_odd_requests.py compares the rest with a real MinIO."""

import hmac
import json
from hashlib import sha256

import pytest
from msgspec.structs import replace

from ext.doctor.buckets import check_buckets
from ext.minio.content_types import content_type_of
from ext.minio.extension import MinioSettings, setup_minio
from ext.minio.translation import as_sorted_list
from s3.objects.imports import IMPORTED_TIME, SLASHES_HEADER
from s3.policies.language import ARN, NO_GRANTS, grants_of
from s3.protocol.messages import Headers, RequestHead
from s3.signatures.sigv4 import ALGORITHM, EMPTY_SHA256, signing_key
from tests.support.s3.client import Client, Raw
from tests.support.s3.sample_requests import ACCESS, DATE, SECRET, Sample, Store

AS_IMPORT = {IMPORTED_TIME: "2010-01-01T00:00:00Z"}
PUBLIC = {"x-amz-acl": "public-read"}
OF_STORECTL = {"user-agent": "storectl"}


async def new_store(*keys, lenient=True):
    """The bucket `app` has objects that contain their own keys, and were written without the extension."""
    store = Store(extension=setup_minio(MinioSettings(lenient=lenient)))
    client = Client(store.objects)
    await client("PUT", "/app")
    for key in keys:
        await client.put(f"/app/{key}", key.encode())
    return store


async def send(store, method, key="", *, body="", headers=None, is_signed=True, **query):
    sample = Sample(method, f"/app/{key}", body=body, headers=headers or {})
    return await store.send(sample.adding(**query), is_signed=is_signed)


async def keys_of(store):
    return (await Client(store.objects)("GET", "/app")).texts("Contents/Key")


def rule(effect, action, resource="app/*", **more):
    return {"Effect": effect, "Action": f"s3:{action}", "Resource": ARN + resource, **more}


def for_everybody(*rules):
    return json.dumps({"Statement": [{"Principal": "*"} | one for one in rules]})


@pytest.mark.parametrize(
    ("before", "method", "after"),
    [
        ([], "PUT", ["a"]),
        (["a"], "DELETE", []),
        (["/a"], "PUT", ["/a"]),
        (["/a", "a"], "DELETE", ["a"]),
        (["/b"], "PUT", ["/a", "/b"]),
        (["/b", "a"], "PUT", ["/a", "/b", "a"]),
        (["/b", "a"], "DELETE", ["/b", "a"]),
    ],
)
async def test_an_older_bucket_keeps_slashes_for_good_if_it_had_such_keys(before, method, after):
    store = await new_store(*before)
    for _ in range(2):
        await send(store, method, "/a")
    assert await keys_of(store) == after


async def test_a_stored_key_with_a_slash_hides_the_other_even_behind_a_delete_marker():
    store = await new_store("/a", "a")
    enabled = (
        "<VersioningConfiguration><Status>Enabled</Status><MFADelete/></VersioningConfiguration>"
    )
    await send(store, "PUT", body=enabled, versioning="")
    assert (await send(store, "GET", "/a")).body == b"/a"
    for _ in range(2):
        await send(store, "DELETE", "/a")
    assert (await send(store, "GET", "/a")).status == 404
    assert await keys_of(store) == ["a"]


async def test_an_upload_from_before_the_extension_keeps_its_key():
    store = await new_store()
    upload = (await Client(store.objects)("POST", "/app//a", "uploads")).text("UploadId")
    assert (await send(store, "PUT", "/a", uploadId=upload, partNumber="1")).status == 200


async def test_without_the_dialect_the_slash_stays():
    store = await new_store("a", lenient=False)
    await send(store, "PUT", "/a")
    assert await keys_of(store) == ["/a", "a"]


@pytest.mark.parametrize(("method", "query"), [("PUT", {}), ("POST", {"uploads": ""})])
async def test_an_import_neither_merges_keys_nor_changes_what_a_slash_means(method, query):
    store = await new_store("a")
    refused = await send(store, method, "/a", headers=AS_IMPORT, **query)
    assert (refused.status, b"bucket slashes app keep" in refused.body) == (400, True)
    assert (await send(store, "GET", "/a")).body == b"a"


@pytest.mark.parametrize(("choice", "keys"), [("", ["/a", "b"]), ("keep", ["/a", "/b"])])
async def test_the_content_of_a_new_bucket_does_not_change_its_setting(choice, keys):
    store = Store(extension=setup_minio(MinioSettings()))
    await send(store, "PUT", headers={SLASHES_HEADER: choice} if choice else {})
    await Client(store.objects).put("/app//a")  # as a node without the dialect would
    await send(store, "PUT", "/b")
    assert await keys_of(store) == keys
    findings = await check_buckets(store.objects, has_dialect=True, has_old_imports=False)
    assert ["cannot reach" in finding.message for finding in findings] == ([] if choice else [True])


async def test_a_plus_in_the_source_of_a_copy_never_reaches_another_key():
    store = await new_store("a b")
    assert (await send(store, "PUT", "c", headers={"x-amz-copy-source": "app/a+b"})).status == 404


@pytest.mark.parametrize("stored", [["secret+"], ["/secret+", "secret+"]])
@pytest.mark.parametrize("key", ["/secret+", "//secret+", "%2Fsecret+"])
async def test_policies_are_evaluated_on_the_effective_key(key, stored):
    store = await new_store(*stored)
    rules = [rule("Allow", "*Object"), rule("Deny", "*Object", "app/secret+")]
    store.grant(grants_of((json.dumps({"Statement": rules}),)))
    for method in ("GET", "PUT", "DELETE"):
        assert (await send(store, method, key)).status == 403
    assert (await send(store, "PUT", key, headers=AS_IMPORT)).status == 403
    assert (
        await send(store, "PUT", "b", headers={"x-amz-copy-source": f"app/{key}"})
    ).status == 403
    await send(store, "POST", body=f"<Delete><Object><Key>{key}</Key></Object></Delete>", delete="")
    assert await keys_of(store) == stored


async def test_only_a_caller_who_could_read_a_key_learns_that_it_is_missing():
    store = await new_store()
    tagged = {"StringEquals": {"s3:ExistingObjectTag/open": "yes"}}
    rules = rule("Allow", "GetObject", "app/a"), rule("Allow", "GetObject", Condition=tagged)
    await send(store, "PUT", body=for_everybody(*rules), policy="")
    assert [(await send(store, "GET", key, is_signed=False)).status for key in "ab"] == [404, 403]


@pytest.mark.parametrize("denied", ["GetObject", "*", ["GetObject", "ListBucket"]])
@pytest.mark.parametrize("others", [(), (rule("Deny", "ListBucket", "app"),)])
async def test_a_deny_for_everybody_binds_everybody_and_round_trips(denied, others):
    store = await new_store("a")
    actions = [f"s3:{action}" for action in as_sorted_list(denied)]
    denial = rule("Deny", "", Action=actions, Resource=[f"{ARN}app", f"{ARN}app/a"])
    text = for_everybody(rule("Allow", "*"), denial, *others)
    for _ in range(2):
        assert (await send(store, "PUT", body=text, policy="")).status == 204
        assert json.loads((await send(store, "GET", policy="")).body) == json.loads(text)
        for is_signed in (False, True):
            for query in ({}, {"versionId": "null"}, {"versionId": ""}):
                assert (await send(store, "GET", "a", is_signed=is_signed, **query)).status == 403


async def test_a_deny_of_listing_spares_only_signed_callers_who_may_list():
    store = await new_store("a")
    denials = rule("Deny", "ListBucket", "app"), rule("Deny", "DeleteObject")
    text = for_everybody(rule("Allow", "List*", "app"), *denials)
    for _ in range(2):
        await send(store, "PUT", body=text, policy="")
        assert json.loads((await send(store, "GET", policy="")).body) == json.loads(text)
        assert (await send(store, "GET")).status == 200
        assert (await send(store, "DELETE", "a")).status == 403
    store.grant(NO_GRANTS)
    for is_signed in (False, True):
        for query in ({}, {"versions": ""}):
            assert (await send(store, "GET", is_signed=is_signed, **query)).status == 403


async def test_a_stored_deny_that_spares_signed_callers_shows_that_and_survives_a_round_trip():
    store = await new_store("a")
    unsigned = {"Null": {"aws:PrincipalAccount": "true"}}
    allow = rule("Allow", "*")
    denial = rule("Deny", "PutObject", Condition=unsigned)
    stored = for_everybody(allow | {"Condition": unsigned}, denial)
    await send(store, "PUT", body=stored, headers=OF_STORECTL, policy="")
    shown = (await send(store, "GET", policy="")).body.decode()
    assert json.loads(shown) == json.loads(for_everybody(allow, denial))
    await send(store, "PUT", body=shown, policy="")
    written = await send(store, "GET", headers=OF_STORECTL, policy="")
    assert json.loads(written.body) == json.loads(stored)


@pytest.mark.parametrize(
    ("others", "condition", "headers"),
    [
        ([rule("Allow", "GetObject")], {"StringNotEquals": {"aws:username": "bob"}}, {}),
        ([rule("Allow", "GetObject")], {}, OF_STORECTL),
    ],
)
async def test_other_denials_of_listing_bind_signed_requests(others, condition, headers):
    store = await new_store("a")
    text = for_everybody(*others, rule("Deny", "ListBucket", "app", Condition=condition))
    await send(store, "PUT", body=text, headers=headers, policy="")
    assert (await send(store, "GET")).status == 403


@pytest.mark.parametrize(
    "text",
    [
        "[]", '{"Statement": [1]}', '{"Statement": [{"Resource": [{}]}]}', '{"Statement": [], "statement": []}',
        for_everybody(rule("Allow", "*"), rule("Deny", "GetObject", Condition={"StringLike": {"s3:prefix": "a"}})),
    ],
)  # fmt: skip
async def test_a_malformed_policy_is_refused(text):
    assert (await send(await new_store(), "PUT", body=text, policy="")).status == 400


@pytest.mark.parametrize(
    ("kind", "status"), [("image/png", 200), ("text/html", 400), ("image/png;,text/html", 400)]
)
async def test_a_public_link_cannot_turn_an_object_into_a_page(kind, status):
    store = await new_store("a")
    await send(store, "PUT", body=for_everybody(rule("Allow", "GetObject")), policy="")
    answer = await send(store, "GET", "a", is_signed=False, **{"response-content-type": kind})
    assert answer.status == status


async def test_a_deny_that_binds_signed_requests_still_does_after_the_bucket_is_opened():
    store = await new_store("a")
    closed = for_everybody(rule("Deny", "ListBucket", "app"))
    await send(store, "PUT", body=closed, headers=OF_STORECTL, policy="")
    kept = rule("Deny", "", "app", Action=["s3:ListBucket"])  # as mc writes it back
    for _ in range(2):
        text = for_everybody(rule("Allow", "GetObject"), kept)
        assert (await send(store, "PUT", body=text, policy="")).status == 204
        assert (await send(store, "GET")).status == 403


async def block(store, **settings):
    content = "".join(f"<{name}>{value}</{name}>" for name, value in settings.items())
    body = f"<PublicAccessBlockConfiguration>{content}</PublicAccessBlockConfiguration>"
    return (await send(store, "PUT", body=body, publicAccessBlock="")).status


async def test_public_acls_are_discarded_while_the_bucket_ignores_them():
    store = Store(extension=setup_minio(MinioSettings()))
    source = {"x-amz-copy-source": "app/put"}
    answers = [
        await send(store, "PUT", headers=PUBLIC),
        await send(store, "PUT", headers=PUBLIC, acl=""),
        await send(store, "PUT", "put", headers=PUBLIC),
        await send(store, "PUT", "copied", headers=PUBLIC | source),
        await send(store, "PUT", "changed"),
        await send(store, "PUT", "changed", headers=PUBLIC, acl=""),
    ]
    assert {answer.status for answer in answers} == {200}
    await send(store, "DELETE", publicAccessBlock="")
    for key in ("", "put", "copied", "changed"):
        assert (await send(store, "GET", key, is_signed=False)).status == 403
    await send(store, "PUT", "published", headers=PUBLIC)
    assert (await send(store, "GET", "published", is_signed=False)).status == 200


@pytest.mark.parametrize(
    ("settings", "status", "unsigned"),
    [
        ({"BlockPublicAcls": "true", "BlockPublicPolicy": "true"}, 200, 403),
        ({"BlockPublicAcls": "true", "IgnorePublicAcls": "false"}, 400, 403),
        ({"BlockPublicPolicy": "false"}, 200, 403),
        ({"IgnorePublicAcls": "false"}, 200, 200),
    ],
)
async def test_blocking_never_brings_a_stored_acl_into_force(settings, status, unsigned):
    store = Store(extension=setup_minio(MinioSettings()))
    await send(store, "PUT")
    await send(store, "PUT", "a", headers=PUBLIC | OF_STORECTL)
    for _ in range(2):
        assert await block(store, **settings) == status
        assert (await send(store, "GET", "a", is_signed=False)).status == unsigned


async def test_a_block_that_is_repeated_with_explicit_values_publishes_nothing():
    store = Store(extension=setup_minio(MinioSettings()))
    await send(store, "PUT")
    await send(store, "PUT", "a", headers=PUBLIC | OF_STORECTL)
    assert await block(store, BlockPublicAcls="true") == 200
    assert await block(store, BlockPublicAcls="true", IgnorePublicAcls="false") == 400
    assert (await send(store, "GET", "a", is_signed=False)).status == 403


async def send_as_old_curl(store, key, body, query=""):
    """curl before version 8 signs the hash of an empty body, and sends no x-amz-content-sha256."""
    headers = [(b"host", b"h"), (b"x-amz-date", DATE.encode())]
    head = RequestHead(
        method="PUT", path=f"/app/{key}".encode(), query=query.encode(), headers=Headers(headers), remote="test"
    )  # fmt: skip
    scope = f"{DATE[:8]}/us-east-1/s3/aws4_request"
    canonical = (
        f"PUT\n/app/{key}\n{query}\nhost:h\nx-amz-date:{DATE}\n\nhost;x-amz-date\n{EMPTY_SHA256}"
    )
    to_sign = f"{ALGORITHM}\n{DATE}\n{scope}\n{sha256(canonical.encode()).hexdigest()}"
    signature = hmac.digest(signing_key(SECRET, DATE[:8], "us-east-1"), to_sign.encode(), "sha256")
    fields = (
        f"Credential={ACCESS}/{scope}, SignedHeaders=host;x-amz-date, Signature={signature.hex()}"
    )
    headers.append((b"authorization", f"{ALGORITHM} {fields}".encode()))
    headers.append((b"content-length", str(len(body)).encode()))
    return await store.gateway.handle(replace(head, headers=Headers(headers)), Raw(body.encode()))


async def test_an_unsigned_body_is_accepted_only_as_object_data():
    store = await new_store()
    assert (await send_as_old_curl(store, "a", "data")).status == 200
    documents = [
        ("", for_everybody(rule("Allow", "GetObject")), "policy="),
        ("a", "<Tagging><TagSet/></Tagging>", "tagging="),
    ]
    for document in documents:
        refused = await send_as_old_curl(store, *document)
        assert (refused.status, b"x-amz-content-sha256" in refused.body) == (400, True)


@pytest.mark.parametrize(("lenient", "status"), [(True, 200), (False, 400)])
async def test_a_client_that_does_not_know_the_region_can_list_and_locate_buckets(lenient, status):
    store = Store(extension=setup_minio(MinioSettings(lenient=lenient)), region="office-1")
    assert (await store.send(Sample("GET", "/"))).status == status
    assert (await store.send(Sample("GET", "/bkt").adding(location=""))).status == status
    assert (await store.send(Sample("GET", "/bkt"))).status == 400


@pytest.mark.parametrize(
    ("key", "kind"),
    [
        ("a.b/c.PNG", "image/png"), (".webp", "image/webp"), ("a.tar.gz", "application/gzip"),
        ("png", "application/octet-stream"), ("a.png/b", "application/octet-stream"),
    ],
)  # fmt: skip
def test_the_last_ending_of_a_key_gives_its_type(key, kind):
    assert content_type_of(key) == kind


@pytest.mark.parametrize("denials", [(), (rule("Deny", "GetObject", "app/a"),)])
async def test_a_bucket_policy_reads_back_as_it_was_written_until_it_is_edited_elsewhere(denials):
    store = await new_store("a")
    text = for_everybody(rule("Allow", "GetObject", "app*"), *denials)
    await send(store, "PUT", body=text, policy="")
    assert json.loads((await send(store, "GET", policy="")).body) == json.loads(text)
    stored = json.loads((await send(store, "GET", headers=OF_STORECTL, policy="")).body)
    stored["Statement"][0]["Action"] = "s3:PutObject"
    await send(store, "PUT", body=json.dumps(stored), headers=OF_STORECTL, policy="")
    shown = json.loads((await send(store, "GET", policy="")).body)
    assert (list(shown), shown["Statement"][0]["Action"]) == (["Statement"], "s3:PutObject")


@pytest.mark.parametrize(
    ("lenient", "max_keys", "has_marker"),
    [(True, "2", True), (True, "3", False), (False, "2", False)],
)
async def test_every_truncated_listing_has_a_next_marker(lenient, max_keys, has_marker):
    store = await new_store("a", "b", "c", lenient=lenient)
    answer = await send(store, "GET", **{"max-keys": max_keys})
    assert (b"<NextMarker>b</NextMarker>" in answer.body) is has_marker
