"""Every member of every supported request in botocore's model is honoured, or refused.

A member counts as honoured if leaving it out of a sample request changes the answer or the store. A member that a new
botocore adds fails these tests until samples.py classifies it.
"""

import xml.etree.ElementTree as ET
from collections.abc import Iterator
from functools import partial

import pytest

from tests.s3.protocol.model.requests import (
    STORE,
    SUPPORTED,
    documents_of,
    is_listed,
    payload_of,
    request_of,
    sample_requests,
    send,
    shape_of,
)
from tests.support.s3 import model_samples as samples
from tests.support.s3.model_samples import CONFIGURATIONS, FUTURE, SSE_C
from tests.support.s3.model_store import MODEL

NOT_UNDERSTOOD = {"NotImplemented", "MalformedXML"}


def members_of(shape, path) -> Iterator[tuple[str, ...]]:
    """Yields the paths of all members that have a value of their own, or that are refused as a whole."""
    if shape.type_name == "list":
        yield from members_of(shape.member, path)
    elif shape.type_name == "structure" and not is_listed(path, samples.REFUSED):
        for name, member in shape.members.items():
            yield from members_of(member, (*path, name))
    else:
        yield path


def without(value, path):
    """Returns a copy of a request that lacks a member, in all items of the lists on its path."""
    if isinstance(value, list):
        return [without(item, path) for item in value]
    name, *rest = path
    if name not in value:
        return value
    others = {key: item for key, item in value.items() if key != name}
    return others | {name: without(value[name], rest)} if rest else others


def with_any_value(value, shape, path):
    """Returns a copy of a request with an arbitrary value for a member."""
    if shape.type_name == "list":
        return [with_any_value(item, shape.member, path) for item in value or [None]]
    if shape.type_name == "structure" and not shape.members:
        return {}
    if shape.type_name == "structure":
        name, *rest = path or [next(iter(shape.members))]
        value = value or {}
        return value | {name: with_any_value(value.get(name), shape.members[name], rest)}
    if shape.type_name == "string":
        return (shape.enum or ["text"])[0]
    return {"boolean": True, "timestamp": FUTURE}.get(shape.type_name, 1)


@pytest.mark.parametrize("operation", SUPPORTED)
async def test_each_member_is_honoured_or_refused(operation):
    shape, undecided = shape_of(operation), set()
    for _, *path in members_of(shape, (operation,)):
        if is_listed((operation, *path), samples.REFUSED):
            outcome = await STORE.copy().call(
                operation, with_any_value(request_of(operation), shape, path)
            )
            assert (outcome.code, outcome.objects) == ("NotImplemented", STORE.objects), path
        elif is_listed((operation, *path), samples.WITHOUT_EFFECT):
            if len(path) == 1:
                outcome = await STORE.copy().call(
                    operation, with_any_value(request_of(operation), shape, path)
                )
                assert outcome == await STORE.copy().call(operation, request_of(operation)), path
        elif shape.members[path[0]].serialization.get("location") != "uri" and path != ["UploadId"]:
            undecided.add(tuple(path))
    for request, sampled in sample_requests(operation):
        present = {path for path in undecided if without(sampled, path) != sampled}
        if present:
            outcome = await STORE.copy().call(operation, request)
            assert outcome.code not in NOT_UNDERSTOOD, request
        for path in present:
            if await STORE.copy().call(operation, without(request, path)) != outcome:
                undecided.remove(path)
    assert not undecided, "these members are ignored, or have no sample"


def unordered(value):
    if isinstance(value, dict):
        return {name: unordered(item) for name, item in sorted(value.items())}
    return sorted(map(unordered, value), key=repr) if isinstance(value, list) else value


@pytest.mark.parametrize("operation", CONFIGURATIONS)
async def test_a_configuration_is_read_back_as_it_was_given(operation):
    getter = "Get" + operation.removeprefix("Put")
    wrapper = MODEL.operation_model(getter).output_shape.serialization.get("payload")
    for document in CONFIGURATIONS[operation]:
        store = STORE.copy()
        await store.must(operation, **request_of(operation, {payload_of(operation): document}))
        found = await store.must(getter, **request_of(getter))
        found = found[wrapper] if wrapper else {name: found.get(name) for name in document}
        assert unordered(found) == unordered(document)


@pytest.mark.parametrize("operation", ["PutObject", "CopyObject", "CreateMultipartUpload"])
async def test_the_attributes_of_an_object_are_read_back(operation):
    for group in samples.ATTRIBUTES:
        store, members = STORE.copy(), shape_of(operation).members
        made = await store.must(
            operation, **request_of(operation, {n: v for n, v in group.items() if n in members})
        )
        if "UploadId" in made:
            upload = {"Bucket": "bkt", "Key": "k", "UploadId": made["UploadId"]}
            part = {
                "PartNumber": 1,
                "ETag": (await store.must("UploadPart", **upload, PartNumber=1))["ETag"],
            }
            await store.must("CompleteMultipartUpload", **upload, MultipartUpload={"Parts": [part]})
        found = await store.must("HeadObject", Bucket="bkt", Key="k")
        expected = without(group, ["MetadataDirective"])
        assert {name: found.get(name) for name in expected} == expected


async def test_the_settings_of_a_new_bucket_are_read_back():
    store, request = STORE.copy(), request_of("CreateBucket")
    for _ in range(2):
        await store.must("CreateBucket", **request)
    assert (await store.must("GetBucketTagging", Bucket="new"))["TagSet"] == [samples.TAG]
    assert b">eu-west-1<" in (await store.call("GetBucketLocation", {"Bucket": "new"})).body
    assert (await store.must("HeadBucket", Bucket="new"))["BucketRegion"] == "eu-west-1"
    again = await store.call("CreateBucket", request | {"ObjectLockEnabledForBucket": True})
    assert again.code == "BucketAlreadyOwnedByYou"


async def test_the_minimum_size_for_transitions_is_read_back():
    name, operation = "TransitionDefaultMinimumObjectSize", "PutBucketLifecycleConfiguration"
    for more in ({}, {name: "varies_by_storage_class"}):
        store = STORE.copy()
        put = await store.must(operation, **request_of(operation, more))
        got = await store.must("GetBucketLifecycleConfiguration", Bucket="bkt")
        assert put[name] == got[name] == more.get(name, "all_storage_classes_128K")
    assert (
        await store.call(operation, request_of(operation, {name: "other"}))
    ).code == "InvalidArgument"


async def test_a_bucket_that_blocks_customer_keys_still_serves_their_objects():
    store = STORE.copy()
    await store.must("PutBucketEncryption", **request_of("PutBucketEncryption"))
    for operation in ("PutObject", "CopyObject", "CreateMultipartUpload"):
        assert (await store.call(operation, request_of(operation, SSE_C))).code == "AccessDenied"
    await store.must("GetObject", Bucket="bkt", Key="secret", **SSE_C)
    assert (await store.must("PutObject", Bucket="bkt", Key="k"))["BucketKeyEnabled"]


@pytest.mark.parametrize(
    ("before", "asked"),
    [
        (SSE_C, {f"CopySource{name}": value for name, value in SSE_C.items()}),
        ({"ServerSideEncryption": "AES256"}, {}),
        ({"StorageClass": "STANDARD_IA"}, {}),
        ({"WebsiteRedirectLocation": "/new"}, {}),
        ({"Tagging": "a=b"}, {"TaggingDirective": "REPLACE"}),
        ({}, {"ChecksumAlgorithm": "SHA256"}),
    ],
)
async def test_a_copy_onto_itself_is_refused_only_if_it_changes_nothing(before, asked):
    store, copy = STORE.copy(), request_of("CopyObject", {"CopySource": "bkt/k"})
    await store.must("PutObject", **request_of("PutObject", before))
    await store.must("CopyObject", **copy, **asked)
    assert (await store.call("GetObject", request_of("GetObject"))).body == b"data"
    assert (await store.call("CopyObject", copy)).code == "InvalidRequest"


def repeatable_names(shape) -> Iterator[str]:
    """Yields the names of the elements that the model allows more than once."""
    for name, member in getattr(shape, "members", {}).items():
        if member.type_name == "list":
            named = member if member.serialization.get("flattened") else member.member
            yield named.serialization.get("name", name)
        yield from repeatable_names(member.member if member.type_name == "list" else member)


def corrupt(change, index, request) -> None:
    root = ET.fromstring(request["body"])
    parent = list(root.iter())[index]
    change(parent)
    request["body"] = ET.tostring(root)


@pytest.mark.parametrize(
    "operation",
    [name for name in SUPPORTED if isinstance(next(iter(documents_of(name)), None), dict)],
)
async def test_unknown_and_repeated_elements_are_refused_everywhere(operation):
    # A deprecated operation sends the same request as its successor, which allows several transitions or rules.
    is_deprecated = operation in {"PutBucketLifecycle", "PutBucketNotification"}
    newest = f"{operation}Configuration" if is_deprecated else operation
    repeatable, seen = set(repeatable_names(shape_of(newest))), set()
    for document in documents_of(operation):
        request, sent = request_of(operation, {payload_of(operation): document}), []
        await STORE.copy().call(operation, request, edit=sent.append)
        for index, node in enumerate(ET.fromstring(sent[0]["body"]).iter()):
            changes = {(node.tag, "unknown"): lambda parent: ET.SubElement(parent, "Unknown")}
            for number, child in enumerate(node):
                if child.tag.rpartition("}")[2] not in repeatable:
                    changes[node.tag, child.tag] = lambda parent, n=number: parent.append(parent[n])
            for name in changes.keys() - seen:
                outcome = await STORE.copy().call(
                    operation, request, edit=partial(corrupt, changes[name], index)
                )
                assert (outcome.code, outcome.objects) == ("MalformedXML", STORE.objects), name
            seen |= changes.keys()


@pytest.mark.parametrize("operation", ["CopyObject", "UploadPartCopy"])
async def test_a_copy_with_a_body_is_refused(operation):
    outcome = await STORE.copy().call(
        operation, request_of(operation), edit=lambda r: r.update(body=b"data")
    )
    assert outcome.code == "InvalidRequest"


# The AWS Common Runtime splits a large copy into an upload, and sends these with all of its requests.
REPEATED_BY_THE_CRT = {
    "x-amz-source-expected-bucket-owner": "root",
    "x-amz-copy-source-if-match": "etag",
}


@pytest.mark.parametrize("operation", SUPPORTED)
async def test_extensions_and_unknown_features_are_refused(operation):
    assert (await send(operation, {"x-goog-if-generation-match": "0"})).status == 501
    if MODEL.operation_model(operation).http["method"] not in {"GET", "HEAD"}:
        assert (await send(operation, {"x-amz-feature-of-next-year": "on"})).status == 501


@pytest.mark.parametrize(
    ("operation", "headers", "query", "status"),
    [
        ("DeleteObject", {"x-minio-force-delete": "true"}, {}, 501),
        ("DeleteObject", {}, {"X-Minio-Force-Delete": "true"}, 501),
        ("DeleteBucket", {"x-minio-force-delete": "true"}, {}, 409),
        ("GetObject", {"x-minio-extract": "true"}, {}, 501),
        ("PutObject", {"X-Amz-Meta-Snowball-Auto-Extract": "true"}, {}, 501),
        ("PutObject", {}, {"append": "true", "position": "0"}, 501),
        ("ListObjects", {}, {"events": "s3:ObjectCreated:*"}, 501),
        ("PutObject", {"Content-Range": "bytes 1-4/9"}, {}, 501),
        ("DeleteObject", {"If-Unmodified-Since": "Mon, 01 Jan 2001 00:00:00 GMT"}, {}, 501),
        ("PutObjectRetention", {"x-amz-object-lock-mode": "COMPLIANCE"}, {}, 501),
        ("PutObjectTagging", {"If-Match": "other"}, {}, 501),
        ("UploadPart", {"If-None-Match": "*"}, {}, 501),
        ("CopyObject", {"x-amz-copy-source-range": "bytes=0-0"}, {}, 501),
        ("CopyObject", {}, {"versionId": "null"}, 400),
        ("PutObject", {}, {"x-amz-acl": "public-read"}, 400),
        ("PutObjectAcl", {"x-amz-acl": "private"}, {}, 400),
        ("GetObject", {"x-amz-server-side-encryption": "AES256"}, {}, 400),
        ("UploadPart", {"x-amz-server-side-encryption": "AES256"}, {}, 400),
        ("UploadPartCopy", {"x-amz-tagging": "a=b"}, {}, 400),
        ("CompleteMultipartUpload", {"x-amz-meta-a": "b"}, {}, 400),
        # What clients and proxies send without asking for anything:
        ("DeleteObject", {"x-minio-force-delete": "false", "x-amz-acl": "private"}, {"x-id": "DeleteObject"}, 204),
        ("PutObject", {"x-amz-user-agent": "js", "x-amz-cf-id": "1", "x-goog-api-client": "go"}, {}, 200),
        ("CreateBucket", {"x-amz-bucket-namespace": "global"}, {}, 200),
        ("UploadPart", {"x-amz-storage-class": "STANDARD", "Content-Type": "text/plain"}, {}, 200),
        ("GetObject", {"x-amz-te": "append-md5", "x-amz-unknown": "1"}, {"cache-buster": "1"}, 200),
        ("GetObject", {}, {"layout": "grid", "events": "all", "usage": "thumbnail"}, 200),
        ("HeadObject", {}, {"layout": "grid"}, 200),
        ("PutObject", {"x-amz-replication-status": "COMPLETED", "x-amz-restore": 'ongoing-request="false"'}, {}, 200),
        ("CreateMultipartUpload", REPEATED_BY_THE_CRT, {}, 200),
        ("UploadPart", {"x-amz-mp-object-size": "1"}, {}, 200),
        ("CompleteMultipartUpload", REPEATED_BY_THE_CRT, {}, 200),
        ("AbortMultipartUpload", REPEATED_BY_THE_CRT, {}, 204),
    ],
)  # fmt: skip
async def test_a_request_is_refused_if_it_would_be_answered_in_part(
    operation, headers, query, status
):
    outcome = await send(operation, headers, query)
    assert outcome.status == status
    assert status < 300 or outcome.objects == STORE.objects
