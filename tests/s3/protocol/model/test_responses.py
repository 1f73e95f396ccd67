"""Every member of every supported response in botocore's model is sent where it applies, and nothing else is.

A member that a new botocore adds fails this test until a request here makes it appear, or NEVER_SENT explains it.
"""

import base64
import xml.etree.ElementTree as ET
from collections.abc import Iterator

import attrs

from s3.ops.buckets import EMPTY_CONFIGURATIONS
from s3.protocol.checksums import ALGORITHMS
from tests.s3.protocol.model.requests import (
    STORE,
    SUPPORTED,
    documents_of,
    is_listed,
    payload_of,
    request_of,
    shape_of,
)
from tests.support.s3 import model_samples as samples
from tests.support.s3.model_store import MODEL, Store

# By the end of their path. What a request cannot set (samples.REFUSED) is not sent either.
NEVER_SENT = {
    "RequestCharged": "nobody charges",
    "MissingMeta": "all metadata fits into headers",
    **dict.fromkeys(
        [
            f"ListObjectAnnotations.{name}"
            for name in ("Annotations", "AnnotationPrefix", "ContinuationToken", "MaxAnnotationResults",
                         "NextContinuationToken")
        ],
        "the list of annotations is always empty",
    ),
    "EmailAddress": "accounts have none",
    **dict.fromkeys(
        ["BucketArn", "BucketLocationName", "BucketLocationType", "PutObject.Size"], "only for directory buckets"
    ),
    **dict.fromkeys(
        [
            "AccelerateConfiguration.Status", "AnalyticsConfiguration", "ArchiveStatus",
            "IntelligentTieringConfiguration",
            "InventoryConfiguration", "MetricsConfiguration", "RestoreOutputPath",
        ],
        "the feature cannot be turned on",
    ),
    **dict.fromkeys(
        [
            f"{name}.VersionId"
            for name in ("AbortMultipartUpload", "CreateMultipartUpload", "ListParts", "UploadPart",
                         "UploadPartCopy", "Uploads")
        ],
        "a version gets its id when its upload is completed",
    ),
}  # fmt: skip
# These are sent, but not in a successful answer of this store in memory.
TESTED_ELSEWHERE = {
    "ContentLength": "the HTTP server adds it",
    "LocationConstraint": "botocore parses it outside of the model",
    "ReplicationStatus": "tests/e2e/replication",
    **dict.fromkeys(["Restore", "RestoreStatus"], "tests/e2e/tier"),
    **dict.fromkeys(
        ["GetObject.DeleteMarker", "HeadObject.DeleteMarker", "GetObjectAttributes.DeleteMarker"],
        "it comes with an error",
    ),
}
_CONTEXT = {"SSEKMSEncryptionContext": base64.b64encode(b'{"a":"b"}').decode()}
_RULE = {
    "ID": "r", "Status": "Enabled", "Prefix": "", "Expiration": {"Days": 1},
    "AbortIncompleteMultipartUpload": {"DaysAfterInitiation": 2},
}  # fmt: skip
_ALL_ATTRIBUTES = ["ETag", "Checksum", "ObjectParts", "StorageClass", "ObjectSize"]


@attrs.define
class Survey:
    """The paths of the members that responses have had, and of the elements that the model lacks."""

    seen: set[tuple[str, ...]] = attrs.field(factory=set)
    unknown: set[tuple[str, ...]] = attrs.field(factory=set)

    async def ask(self, store: Store, operation: str, **offered):
        """Sends the simplest request, with those of the offered members that the operation has."""
        more = {name: one for name, one in offered.items() if name in shape_of(operation).members}
        outcome = await store.call(operation, request_of(operation, more))
        shape = MODEL.operation_model(operation).output_shape
        if outcome.status < 300 and shape is not None:
            self.seen.update(paths_in(outcome.parsed, (operation,)))
            if outcome.body.startswith(b"<?xml"):
                root = shape.members.get(shape.serialization.get("payload"), shape)
                self.unknown.update(unknown_in(ET.fromstring(outcome.body), root, (operation,)))
        return outcome.parsed


async def test_responses_have_the_members_of_the_model_and_no_others():
    survey = Survey()
    await read_configurations(survey)
    await read_listings(survey)
    for attributes in (
        samples.ATTRIBUTES[0] | samples.ATTRIBUTES[1] | samples.ATTRIBUTES[2] | _CONTEXT | {"Tagging": "a=b"},
        samples.SSE_C,
        *({"ChecksumAlgorithm": name} for name in ALGORITHMS),
    ):  # fmt: skip
        await write_and_read_objects(survey, attributes)
    shapes = {name: MODEL.operation_model(name).output_shape for name in SUPPORTED}
    missing = [
        ".".join(path)
        for name, shape in shapes.items()
        if shape is not None and not (name.startswith("List") and name in EMPTY_CONFIGURATIONS)
        for path in missing_from(survey.seen, shape, (name,))
    ]
    assert not missing, " ".join(missing)
    assert not survey.unknown
    assert not [path for path in survey.seen if is_listed(path, NEVER_SENT)]


async def read_configurations(survey):
    for operation in SUPPORTED:
        await survey.ask(STORE.copy(), operation)
        getter = "Get" + operation.removeprefix("Put")
        for document in documents_of(operation) if getter in SUPPORTED else ():
            store = STORE.copy()
            await survey.ask(store, operation, **{payload_of(operation): document})
            await survey.ask(store, getter)
            if operation == "PutBucketPolicy":
                await survey.ask(store, "GetBucketPolicyStatus")


async def read_listings(survey):
    store = STORE.copy()
    marker = await survey.ask(store, "DeleteObject", Key="gone")
    entries = [
        {"Key": "gone"},
        *({"Key": "gone", "VersionId": v} for v in (marker["VersionId"], "?")),
    ]
    await survey.ask(store, "DeleteObjects", Delete={"Objects": entries})
    options = {
        "Delimiter": "e",
        "EncodingType": "url",
        "FetchOwner": True,
        "StartAfter": "a",
        "Prefix": "",
    }
    for operation in (
        "ListBuckets",
        "ListObjects",
        "ListObjectsV2",
        "ListObjectVersions",
        "ListMultipartUploads",
    ):
        await survey.ask(store, operation)
        await survey.ask(store, operation, **options)
        for more in ({}, options):
            page = await survey.ask(store, operation, **more, MaxKeys=1, MaxUploads=1, MaxBuckets=1)
        if token := page.get("NextContinuationToken"):
            await survey.ask(store, operation, ContinuationToken=token)


async def write_and_read_objects(survey, attributes):
    store = STORE.copy()
    await store.must("PutBucketLifecycle", Bucket="bkt", LifecycleConfiguration={"Rules": [_RULE]})
    checksum = {}
    if name := attributes.get("ChecksumAlgorithm"):
        hasher = ALGORITHMS[name].new()
        hasher.update(b"data")
        checksum[f"Checksum{name}"] = base64.b64encode(hasher.digest()).decode()
    await survey.ask(store, "PutObject", **attributes, **checksum)
    await survey.ask(store, "CopyObject", **attributes)
    made = await survey.ask(store, "CreateMultipartUpload", **attributes)
    upload = attributes | {"UploadId": made["UploadId"]}
    await survey.ask(store, "UploadPartCopy", **upload)
    part = await survey.ask(store, "UploadPart", **upload, **checksum)
    upload["MultipartUpload"] = {"Parts": [{"PartNumber": 1, "ETag": part["ETag"]}]}
    for operation in ("ListParts", "ListMultipartUploads", "CompleteMultipartUpload"):
        await survey.ask(store, operation, **upload)
    await survey.ask(store, "ListObjectAnnotations")
    reading = attributes | {"ChecksumMode": "ENABLED", "ObjectAttributes": _ALL_ATTRIBUTES}
    for operation in ("GetObject", "HeadObject", "GetObjectAttributes"):
        await survey.ask(store, operation, **reading)
        await survey.ask(store, operation, **reading, PartNumber=1)


def paths_in(value, path) -> Iterator[tuple[str, ...]]:
    yield path
    for item in value if isinstance(value, list) else ():
        yield from paths_in(item, path)
    for name, item in value.items() if isinstance(value, dict) else ():
        yield from paths_in(item, (*path, name))


def missing_from(seen, shape, path) -> Iterator[tuple[str, ...]]:
    for name, member in getattr(getattr(shape, "member", shape), "members", {}).items():
        if (*path, name) in seen:
            yield from missing_from(seen, member, (*path, name))
        elif not is_listed((*path, name), [*NEVER_SENT, *TESTED_ELSEWHERE, *samples.REFUSED]):
            yield (*path, name)


def unknown_in(node, shape, path) -> Iterator[tuple[str, ...]]:
    members = (
        {"member": shape.member} if shape.type_name == "list" else getattr(shape, "members", {})
    )
    known = {one.serialization.get("name", name): one for name, one in members.items()}
    for child in node:
        name = child.tag.rpartition("}")[2]
        if (member := known.get(name)) is None:
            yield (*path, name)
        else:
            inner = member.member if member.serialization.get("flattened") else member
            yield from unknown_in(child, inner, (*path, name))
